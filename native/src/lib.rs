//! tikv's raft for Python. It has no clock, socket, disk or thread: `rivven.machine.raft_member` brings those.
//! The modules `tls_*` are TLS 1.3 by rustls, for listeners and between nodes.
//! `frames` decrypts stored batches.
//!
//! `rivven_raft.pyi` describes each call.

mod frames;
mod messages;
mod node;
mod records;
mod store;
mod tls_connection;
mod tls_session;
mod tls_settings;
mod tls_stream;

use pyo3::exceptions::{PyException, PyValueError};
use pyo3::panic::PanicException;
use pyo3::prelude::*;

pyo3::create_exception!(rivven_raft, EntriesLost, PyException);

fn invalid(reason: impl ToString) -> PyErr {
    PyValueError::new_err(reason.to_string())
}

fn decode<M: protobuf::Message>(bytes: &[u8]) -> PyResult<M> {
    M::parse_from_bytes(bytes).map_err(invalid)
}

fn encode(message: &impl protobuf::Message) -> Vec<u8> {
    message.write_to_bytes().expect("no field of Raft's messages is required")
}

#[pymodule]
fn rivven_raft(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("EntriesLost", module.py().get_type::<EntriesLost>())?;
    module.add("Panic", module.py().get_type::<PanicException>())?;
    module.add("RUSTLS_PROTECTS_RECORDS", true)?;
    module.add_function(wrap_pyfunction!(records::founded, module)?)?;
    module.add_function(wrap_pyfunction!(records::recovered, module)?)?;
    module.add_class::<tls_settings::TlsSettings>()?;
    module.add_class::<tls_session::TlsSession>()?;
    module.add_class::<frames::FrameKey>()?;
    module.add_class::<node::Node>()?;
    module.add_class::<node::Ready>()
}
