//! One member's engine, as Python calls it.

use std::collections::BTreeMap;

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, Message, MessageType, Snapshot,
};
use raft::{Config, INVALID_ID, RawNode, SnapshotStatus, StateRole, Storage};

use crate::records::{self, Record, StoredRecord};
use crate::store::Store;
use crate::{EntriesLost, decode, encode, invalid, messages};

const HEARTBEAT_TICKS: usize = 2;
const MESSAGE_BYTES: u64 = 1 << 20;
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// The driver applies this much in one turn of its event loop.
const COMMITTED_BYTES_PER_READY: u64 = 64 << 10;

/// The receiver, the message, and whether it is a snapshot.
type Outgoing = (u64, Vec<u8>, bool);

fn outgoing(message: &Message) -> Outgoing {
    (message.to, encode(message), message.msg_type == MessageType::MsgSnapshot)
}

fn content(snapshot: &Snapshot) -> Option<(u64, Vec<u8>)> {
    (!snapshot.is_empty()).then(|| (snapshot.get_metadata().index, snapshot.data.to_vec()))
}

#[pyclass(get_all, frozen)]
pub struct Ready {
    number: u64,
    term: u64,
    records: Vec<Record>,
    snapshot: Option<(u64, Vec<u8>)>,
    messages: Vec<Outgoing>,
    promises: Vec<Outgoing>,
    committed: Vec<(u64, u64, Vec<u8>)>,
}

#[pyclass]
pub struct Node {
    raw: RawNode<Store>,
}

#[pymethods]
impl Node {
    #[new]
    fn new(member_id: u64, records: Vec<StoredRecord>, election_ticks: usize) -> PyResult<Self> {
        let store = records::replay(records)?;
        let config = Config {
            id: member_id,
            applied: store.base(),
            election_tick: election_ticks,
            heartbeat_tick: HEARTBEAT_TICKS,
            max_size_per_msg: MESSAGE_BYTES,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_READY,
            check_quorum: true,
            pre_vote: true,
            ..Default::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        Ok(Self { raw: RawNode::new(&config, store, &logger).map_err(invalid)? })
    }

    fn tick(&mut self, timeout: usize) {
        // This replaces the engine's only use of chance, so that a simulated run can be repeated.
        if self.raw.raft.election_elapsed == 0 {
            self.raw.raft.set_randomized_election_timeout(timeout);
        }
        if self.leads() || messages::can_campaign(&self.raw.raft) {
            self.raw.tick();
        }
    }

    fn campaign_if_alone(&mut self) -> PyResult<()> {
        if messages::votes_alone(&self.raw.raft) && messages::can_campaign(&self.raw.raft) {
            self.raw.campaign().map_err(invalid)?;
        }
        Ok(())
    }

    fn step(&mut self, sender: u64, message: &[u8]) -> PyResult<bool> {
        let message = match decode::<Message>(message) {
            Ok(message) if messages::is_acceptable(&self.raw.raft, sender, &message) => message,
            _ => return Ok(false),
        };
        if messages::proves_loss(&self.raw.raft, &message) {
            return Err(EntriesLost::new_err(format!(
                "this node has acknowledged entry {} of the metadata, but its log now ends at {}",
                message.commit,
                self.last_index()
            )));
        }
        Ok(self.raw.step(message).is_ok())
    }

    fn propose(&mut self, term: u64, entries: Vec<PyBackedBytes>) -> Option<u64> {
        if self.deciding_term() != Some(term) || entries.is_empty() {
            return None;
        }
        let first = self.last_index() + 1;
        let entry = |data: &PyBackedBytes| Entry { data: data.to_vec().into(), ..Default::default() };
        let message = Message {
            msg_type: MessageType::MsgPropose,
            from: self.raw.raft.id,
            entries: entries.iter().map(entry).collect(),
            ..Default::default()
        };
        self.raw.step(message).is_ok().then_some(first)
    }

    fn change_members(&mut self, voters: Vec<u64>, learners: Vec<u64>, removed: Vec<u64>) -> bool {
        let mut change = ConfChangeV2::default();
        for (change_type, ids) in [
            (ConfChangeType::AddNode, voters),
            (ConfChangeType::AddLearnerNode, learners),
            (ConfChangeType::RemoveNode, removed),
        ] {
            for node_id in ids {
                change.changes.push(ConfChangeSingle { change_type, node_id, ..Default::default() });
            }
        }
        self.leads() && !self.changing() && self.raw.propose_conf_change(vec![], change).is_ok()
    }

    fn transfer_to(&mut self, member_id: u64) {
        if self.leads() {
            self.raw.transfer_leader(member_id);
        }
    }

    fn stand_back(&mut self) {
        let matched = self.matched();
        let raft = &mut self.raw.raft;
        let voters = &raft.store().members.voters;
        let others = matched.into_iter().filter(|(id, _)| *id != raft.id && voters.contains(id));
        if let Some((successor, _)) = others.max_by_key(|(_, index)| *index) {
            raft.send_timeout_now(successor);
        }
        let term = raft.term;
        raft.become_follower(term, INVALID_ID);
    }

    fn unreachable(&mut self, member_id: u64) {
        self.raw.report_unreachable(member_id);
    }

    fn snapshot_sent(&mut self, member_id: u64, ok: bool) {
        let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(member_id, status);
    }

    fn ready(&mut self) -> PyResult<Ready> {
        let mut ready = self.raw.ready();
        let committed = ready.take_committed_entries();
        let (prompt, promises): (Vec<_>, Vec<_>) =
            ready.take_persisted_messages().into_iter().partition(messages::promises_nothing);
        let mut result = Ready {
            number: ready.number(),
            term: self.term(),
            records: records::of_change(ready.snapshot(), ready.entries(), ready.hs()),
            snapshot: content(ready.snapshot()),
            messages: ready.messages().iter().chain(&prompt).map(outgoing).collect(),
            promises: promises.iter().map(outgoing).collect(),
            committed: Vec::new(),
        };
        let store = self.raw.mut_store();
        if !ready.snapshot().is_empty() {
            store.install(ready.snapshot().clone());
        }
        for entry in ready.take_entries() {
            store.append(entry).map_err(invalid)?;
        }
        if let Some(state) = ready.hs() {
            store.state = state.clone();
        }
        self.raw.advance_append_async(ready);
        for mut entry in committed {
            if entry.entry_type != EntryType::EntryNormal {
                self.apply_change(&decode(&entry.take_data())?)?;
            }
            result.committed.push((entry.index, entry.term, entry.data.to_vec()));
        }
        Ok(result)
    }

    fn persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    fn applied(&mut self, index: u64) {
        let last = self.last_index();
        self.raw.advance_apply_to(index);
        // The engine appends the end of a joint step here, but would send it only after a heartbeat.
        if self.last_index() > last {
            self.raw.raft.bcast_append();
        }
    }

    fn snapshot(&self) -> Option<(u64, Vec<u8>)> {
        content(&self.raw.store().snapshot)
    }

    fn snapshot_head(&self) -> Option<Vec<u8>> {
        let mut snapshot = Snapshot::default();
        let head = snapshot.mut_metadata();
        head.index = self.raw.raft.raft_log.applied;
        head.term = self.raw.store().term(head.index).ok()?;
        head.set_conf_state(self.raw.store().members.clone());
        Some(encode(&snapshot))
    }

    fn compact(&mut self, head: &[u8], data: &[u8]) -> PyResult<()> {
        self.raw.mut_store().compact(Snapshot { data: data.to_vec().into(), ..decode(head)? });
        Ok(())
    }

    fn records(&self) -> Vec<Record> {
        records::of_store(self.raw.store())
    }

    fn members(&self) -> (Vec<u64>, Vec<u64>) {
        let members = &self.raw.store().members;
        (members.voters.clone(), [&members.learners[..], &members.learners_next[..]].concat())
    }

    fn matched(&self) -> BTreeMap<u64, u64> {
        if !self.leads() {
            return BTreeMap::new();
        }
        self.raw.raft.prs().iter().map(|(id, progress)| (*id, progress.matched)).collect()
    }

    #[getter]
    fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    #[getter]
    fn snapshot_wanted(&self) -> bool {
        self.raw.store().snapshot_wanted()
    }

    #[getter]
    fn deciding_term(&self) -> Option<u64> {
        (self.leads() && self.raw.raft.lead_transferee.is_none()).then_some(self.term())
    }

    #[getter]
    fn changing(&self) -> bool {
        self.raw.raft.has_pending_conf() || !self.raw.store().members.voters_outgoing.is_empty()
    }

    #[getter]
    fn term(&self) -> u64 {
        self.raw.raft.term
    }

    #[getter]
    fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    #[getter]
    fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    #[getter]
    fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }
}

impl Node {
    fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    fn apply_change(&mut self, change: &ConfChangeV2) -> PyResult<()> {
        self.raw.mut_store().members = self.raw.apply_conf_change(change).map_err(invalid)?;
        // The engine would go on leading without a vote, and panic at its next commit if it was removed.
        if self.raw.raft.state != StateRole::Follower && !self.raw.raft.promotable() {
            self.stand_back();
        }
        Ok(())
    }
}
