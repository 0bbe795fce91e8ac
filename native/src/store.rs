//! The log as the engine reads it: the newest snapshot and the entries after it, in memory.

use std::sync::atomic::{AtomicBool, Ordering};

use protobuf::Message;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Result, Storage, StorageError};

#[derive(Default)]
pub struct Store {
    pub state: HardState,
    /// The members after the last applied entry.
    pub members: ConfState,
    pub snapshot: Snapshot,
    pub entries: Vec<Entry>,
    /// Atomic only because the engine asks for snapshots through a shared reference.
    snapshot_wanted: AtomicBool,
}

impl Store {
    /// The index of the snapshot.
    pub fn base(&self) -> u64 {
        self.snapshot.get_metadata().index
    }

    pub fn last(&self) -> u64 {
        self.base() + self.entries.len() as u64
    }

    pub fn snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.load(Ordering::Relaxed)
    }

    /// Replaces all entries from the new one's index on.
    pub fn append(&mut self, entry: Entry) -> std::result::Result<(), String> {
        if entry.index <= self.base() || entry.index > self.last() + 1 {
            return Err(format!(
                "entry {} does not fit a log from {} to {}",
                entry.index,
                self.base(),
                self.last()
            ));
        }
        self.entries.truncate(self.position(entry.index));
        self.entries.push(entry);
        Ok(())
    }

    /// Replaces the whole log.
    pub fn install(&mut self, snapshot: Snapshot) {
        self.members = snapshot.get_metadata().get_conf_state().clone();
        self.entries.clear();
        self.snapshot = snapshot;
    }

    /// Replaces the entries that the snapshot covers, unless a newer one was installed while it was made.
    pub fn compact(&mut self, snapshot: Snapshot) {
        if let Some(covered) = snapshot.get_metadata().index.checked_sub(self.base()) {
            self.entries.drain(..covered as usize);
            self.snapshot = snapshot;
        }
        self.snapshot_wanted.store(false, Ordering::Relaxed);
    }

    fn position(&self, index: u64) -> usize {
        (index - self.base() - 1) as usize
    }
}

impl Storage for Store {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.state.clone(), self.members.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.base() {
            return Err(StorageError::Compacted.into());
        }
        let limit = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let fits = |entry: &&Entry| {
            size += u64::from(entry.compute_size());
            size <= limit || entry.index == low
        };
        Ok(self.entries[self.position(low)..self.position(high)].iter().take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index < self.base() {
            Err(StorageError::Compacted.into())
        } else if index == self.base() {
            Ok(self.snapshot.get_metadata().term)
        } else if index <= self.last() {
            Ok(self.entries[self.position(index)].term)
        } else {
            Err(StorageError::Unavailable.into())
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.base() + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    /// A member ignores a snapshot that does not name it, so the driver has to make a newer one first.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let members = self.snapshot.get_metadata().get_conf_state();
        let groups = [&members.voters, &members.voters_outgoing, &members.learners];
        if self.base() < request_index || !groups.iter().any(|ids| ids.contains(&to)) {
            self.snapshot_wanted.store(true, Ordering::Relaxed);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        Ok(self.snapshot.clone())
    }
}
