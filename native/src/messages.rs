//! Which messages may reach the engine, and which may leave before the disk has caught up.

use raft::eraftpb::{Message, MessageType::*};
use raft::{Raft, StateRole};

use crate::store::Store;

/// The engine trusts its input, and panics at much of what no member would send.
pub fn is_acceptable(raft: &Raft<Store>, sender: u64, message: &Message) -> bool {
    let leads = raft.state == StateRole::Leader;
    // A follower may not have heard of its leader yet, but a leader knows every member.
    let is_stranger = leads && raft.prs().get(sender).is_none();
    if message.from != sender || message.to != raft.id || message.term == 0 || is_stranger {
        return false;
    }
    match message.msg_type {
        MsgAppend => {
            let mut numbered = message.entries.iter().zip(1..);
            message.log_term > 0
                && numbered.all(|(entry, n)| message.index.checked_add(n) == Some(entry.index))
        }
        MsgAppendResponse => message.term != raft.term || message.index <= raft.raft_log.last_index(),
        MsgSnapshot => !message.get_snapshot().get_metadata().get_conf_state().voters.is_empty(),
        MsgTimeoutNow => can_campaign(raft),
        MsgHeartbeat | MsgHeartbeatResponse => true,
        MsgRequestVote | MsgRequestVoteResponse | MsgRequestPreVote | MsgRequestPreVoteResponse => true,
        _ => false,
    }
}

/// The engine panics if it campaigns before a received snapshot is applied, or wins with unwritten entries.
/// Only a lone voter can do the latter, because requests for votes wait for the disk.
pub fn can_campaign(raft: &Raft<Store>) -> bool {
    let log = &raft.raft_log;
    log.applied + 1 >= log.first_index() && (log.persisted == log.last_index() || !votes_alone(raft))
}

pub fn votes_alone(raft: &Raft<Store>) -> bool {
    raft.promotable() && raft.prs().conf().voters().ids().iter().all(|id| id == raft.id)
}

/// A leader's heartbeat commits only what the receiver has acknowledged.
pub fn proves_loss(raft: &Raft<Store>, message: &Message) -> bool {
    message.msg_type == MsgHeartbeat
        && message.term >= raft.term
        && message.commit > raft.raft_log.last_index()
}

/// These say nothing about the sender's disk. If they waited for it, a slow disk would cause elections.
pub fn promises_nothing(message: &Message) -> bool {
    matches!(message.msg_type, MsgHeartbeatResponse | MsgTimeoutNow)
}
