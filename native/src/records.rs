//! The log as records, which the driver keeps on its disk.

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};

use crate::store::Store;
use crate::{decode, encode, invalid};

const SNAPSHOT: &[u8] = b"s";
const ENTRY: &[u8] = b"e";
const STATE: &[u8] = b"h";

pub type Record = (&'static [u8], Vec<u8>);
pub type StoredRecord = (PyBackedBytes, PyBackedBytes);

pub fn of_change(snapshot: &Snapshot, entries: &[Entry], state: Option<&HardState>) -> Vec<Record> {
    let mut records = Vec::new();
    if !snapshot.is_empty() {
        records.push((SNAPSHOT, encode(snapshot)));
    }
    records.extend(entries.iter().map(|entry| (ENTRY, encode(entry))));
    records.extend(state.map(|state| (STATE, encode(state))));
    records
}

pub fn of_store(store: &Store) -> Vec<Record> {
    of_change(&store.snapshot, &store.entries, Some(&store.state))
}

pub fn replay(records: Vec<StoredRecord>) -> PyResult<Store> {
    let mut store = Store::default();
    for (key, value) in records {
        match &*key {
            SNAPSHOT => store.install(decode(&value)?),
            ENTRY => store.append(decode(&value)?).map_err(invalid)?,
            STATE => store.state = decode(&value)?,
            _ => return Err(invalid("a record is of a kind that this version does not know")),
        }
    }
    let (commit, base, last) = (store.state.commit, store.base(), store.last());
    if commit < base || commit > last {
        return Err(invalid(format!("entry {commit} is committed, but the log goes from {base} to {last}")));
    }
    Ok(store)
}

fn alone(member_id: u64) -> ConfState {
    ConfState { voters: vec![member_id], ..Default::default() }
}

#[pyfunction]
pub fn founded(member_id: u64, data: &[u8]) -> Vec<Record> {
    let mut snapshot = Snapshot { data: data.to_vec().into(), ..Default::default() };
    let head = snapshot.mut_metadata();
    head.index = 1;
    head.term = 1;
    head.set_conf_state(alone(member_id));
    of_change(&snapshot, &[], Some(&HardState { term: 1, commit: 1, ..Default::default() }))
}

#[pyfunction]
pub fn recovered(member_id: u64, records: Vec<StoredRecord>) -> PyResult<(Vec<Record>, u64, u64)> {
    let mut store = replay(records)?;
    if store.snapshot.is_empty() {
        return Err(invalid("this member has never received the metadata"));
    }
    store.snapshot.mut_metadata().set_conf_state(alone(member_id));
    // Changes of members become empty entries, or they would bring the lost members back.
    for entry in store.entries.iter_mut().filter(|entry| entry.entry_type != EntryType::EntryNormal) {
        *entry = Entry { index: entry.index, term: entry.term, ..Default::default() };
    }
    let commit = store.state.commit;
    store.state = HardState { term: store.state.term + 1, commit: store.last(), ..Default::default() };
    Ok((of_store(&store), commit, store.last()))
}
