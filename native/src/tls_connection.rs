//! Drives rustls's unbuffered connection, a record at a time. The keys never leave rustls: it makes the
//! handshake, encrypts and decrypts, updates the keys and writes the alerts.

use std::mem::take;

use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{CommonState, Error, PeerMisbehaved};

/// The most data in one record.
pub const DATA_BYTES_MAX: usize = 16 << 10;

pub enum Side {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

/// rustls has one type for each side, and no trait for both.
macro_rules! either {
    ($side:expr, $tls:ident => $work:expr) => {
        match $side {
            Side::Server($tls) => $work,
            Side::Client($tls) => $work,
        }
    };
}

pub struct Connection {
    side: Side,
    /// The records of an incomplete handshake message. rustls must be shown them again in every call.
    kept: Vec<u8>,
}

impl Connection {
    pub fn new(side: Side) -> Self {
        Self { side, kept: Vec::new() }
    }

    pub fn state(&self) -> &CommonState {
        either!(&self.side, tls => tls)
    }

    /// Take one record, or none to begin. rustls decrypts it in place, and `deliver` gets its data, which is
    /// empty only for close_notify. The answer is added to `output`. After an error that is the alert, and
    /// the connection must be dropped.
    pub fn receive(
        &mut self,
        record: &mut [u8],
        output: &mut Vec<u8>,
        mut deliver: impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        let mut kept = take(&mut self.kept);
        let continues = !kept.is_empty();
        let mut input = record;
        if continues {
            kept.extend_from_slice(input);
            input = &mut kept;
        }
        let mut outcome = Ok(true);
        // An error leaves its alert in rustls, which hands that out before it reads any more.
        while outcome == Ok(true) || (outcome.is_err() && self.state().wants_write()) {
            let (used, more) = either!(&mut self.side, tls => {
                obey(tls.process_tls_records(input), continues, output, &mut deliver)
            });
            input = &mut input[used..];
            if outcome.is_err() && more.is_err() {
                break;
            }
            outcome = outcome.and(more);
        }
        let left = input.len();
        if continues && left > 0 {
            kept.drain(..kept.len() - left);
            self.kept = kept;
        } else {
            self.kept = input.to_vec();
        }
        outcome.map(drop)
    }

    /// Encrypt `parts` as one stream into the front of `out`, and return the size of the records.
    pub fn send(&mut self, parts: &[&[u8]], out: &mut [u8]) -> Result<usize, Error> {
        either!(&mut self.side, tls => match tls.process_tls_records(&mut self.kept).state? {
            ConnectionState::WriteTraffic(mut traffic) => {
                let mut made = 0;
                in_full_records(parts, |data| {
                    made += traffic.encrypt(data, &mut out[made..]).map_err(|_| Error::EncryptError)?;
                    Ok(())
                })?;
                Ok(made)
            }
            _ => Err(Error::EncryptError),
        })
    }

    /// Write close_notify into the front of `out`, and return its size.
    pub fn close(&mut self, out: &mut [u8]) -> Result<usize, Error> {
        either!(&mut self.side, tls => match tls.process_tls_records(&mut self.kept).state? {
            ConnectionState::WriteTraffic(mut traffic) => {
                traffic.queue_close_notify(out).map_err(|_| Error::EncryptError)
            }
            _ => Err(Error::EncryptError),
        })
    }
}

/// Do what rustls asks for. Returns the input that it has used, and whether it may ask for more.
fn obey<Data>(
    status: UnbufferedStatus<Data>,
    continues: bool,
    output: &mut Vec<u8>,
    deliver: &mut impl FnMut(&[u8]),
) -> (usize, Result<bool, Error>) {
    let mut used = status.discard;
    let more = status.state.and_then(|state| match state {
        // rustls keeps an empty handshake record and lets data follow it, so `kept` could grow for ever.
        ConnectionState::ReadTraffic(_) if continues => {
            Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into())
        }
        ConnectionState::ReadTraffic(mut traffic) => {
            while let Some(record) = traffic.next_record().transpose()? {
                used += record.discard;
                deliver(record.payload);
            }
            Ok(false)
        }
        ConnectionState::EncodeTlsData(mut record) => {
            if let Err(EncodeError::InsufficientSize(wanted)) = record.encode(&mut []) {
                let start = output.len();
                output.resize(start + wanted.required_size, 0);
                record.encode(&mut output[start..]).map_err(|_| Error::EncryptError)?;
            }
            Ok(true)
        }
        ConnectionState::TransmitTlsData(records) => {
            records.done();
            Ok(true)
        }
        ConnectionState::PeerClosed => {
            deliver(&[]);
            Ok(false)
        }
        ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => Ok(false),
        _ => Err(Error::General("an unexpected state".into())),
    });
    (used, more)
}

/// rustls begins a record with each slice. So only the bytes around the ends of `parts` are joined, and the
/// rest is passed on without a copy.
fn in_full_records(
    parts: &[&[u8]],
    mut encrypt: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut left: usize = parts.iter().map(|part| part.len()).sum();
    let mut joined = Vec::new();
    for mut part in parts.iter().copied() {
        while !part.is_empty() {
            let size = left.min(DATA_BYTES_MAX);
            let (mut data, rest) = part.split_at(part.len().min(size - joined.len()));
            part = rest;
            if data.len() < size {
                joined.reserve_exact(size - joined.len());
                joined.extend_from_slice(data);
                data = &joined;
            }
            if data.len() == size {
                encrypt(data)?;
                joined.clear();
                left -= size;
            }
        }
    }
    Ok(())
}
