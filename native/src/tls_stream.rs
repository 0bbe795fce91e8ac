//! One TLS connection on its socket: reads, writes, what waits between calls, and the limits.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::mem::take;
use std::net::TcpStream;

use rustls::pki_types::CertificateDer;
use rustls::{ContentType, Error, HandshakeKind, InvalidMessage};

use crate::tls_connection::{Connection, DATA_BYTES_MAX};

const HEADER_BYTES: usize = 5;
const CIPHERTEXT_BYTES_MAX: usize = DATA_BYTES_MAX + 256;
/// The most bytes that one call reads or sends.
pub const CALL_BYTES_MAX: usize = 1 << 20;

thread_local! {
    /// The ciphertext of all connections of a thread passes through this buffer, which has room for a partial
    /// record or the headers beside the bytes of a call. Only the pages that were reached take memory.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; CALL_BYTES_MAX + 2 * DATA_BYTES_MAX]);
}

/// `rivven/server/rustls.py` sets them.
#[derive(Clone, Copy)]
pub struct Limits {
    pub first_read_bytes: usize,
    pub dataless_bytes_max: usize,
    pub ciphertext_per_data: usize,
}

#[derive(Clone)]
pub enum Fault {
    Tls(Error),
    Dataless,
    CutHandshake,
    /// This side has sent close_notify, which no data may follow.
    Closed,
    Panic,
}

pub enum Stop {
    Blocked,
    Socket(io::Error),
    Fault(Fault),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::Interrupted => Self::Blocked,
            _ => Self::Socket(error),
        }
    }
}

/// Bytes that wait for a later call. An idle connection has no allocation in these.
#[derive(Default)]
struct Waiting {
    bytes: Vec<u8>,
    from: usize,
}

impl Waiting {
    fn of(bytes: Vec<u8>) -> Self {
        Self { bytes, from: 0 }
    }

    fn get(&self) -> &[u8] {
        &self.bytes[self.from..]
    }

    fn get_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.from..]
    }

    fn skip(&mut self, size: usize) {
        self.from += size;
        if self.from == self.bytes.len() {
            *self = Self::default();
        }
    }
}

pub struct Stream {
    /// A fault drops the connection with its keys.
    tls: Result<Connection, Fault>,
    limits: Limits,
    pub peer_chain: Vec<CertificateDer<'static>>,
    /// Ciphertext: a partial record, and whole ones for which the caller had no room.
    unread: Waiting,
    /// The rest of the data of one record, for which the caller had no room.
    plain: Waiting,
    unsent: Waiting,
    /// The plain bytes whose records are in `unsent`.
    pub sending_bytes: usize,
    dataless_bytes: usize,
    /// The read size that the peer's data has earned.
    earned_bytes: usize,
    ended: bool,
}

impl Stream {
    pub fn new(mut connection: Connection, limits: Limits) -> Result<Self, Error> {
        let mut hello = Vec::new();
        connection.receive(&mut [], &mut hello, |_| {})?;
        Ok(Self {
            tls: Ok(connection),
            limits,
            peer_chain: Vec::new(),
            unread: Waiting::default(),
            plain: Waiting::default(),
            unsent: Waiting::of(hello),
            sending_bytes: 0,
            dataless_bytes: 0,
            earned_bytes: 0,
            ended: false,
        })
    }

    pub fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_ok_and(|tls| tls.state().is_handshaking())
    }

    pub fn wants_write(&self) -> bool {
        !self.unsent.get().is_empty()
    }

    /// Give up the keys and all bytes, whose counts the panic may have left wrong.
    pub fn panicked(&mut self) {
        (self.unread, self.plain, self.unsent) = Default::default();
        self.tls = Err(Fault::Panic);
    }

    fn check(&self) -> Result<(), Stop> {
        self.tls.as_ref().map(drop).map_err(|fault| Stop::Fault(fault.clone()))
    }

    pub fn accepts(&mut self, hello: &[u8]) -> bool {
        self.take_record(&mut hello.to_vec(), &mut []) == Some((hello.len(), 0)) && self.has_hello()
    }

    /// Whether the first hello was enough, so that all further messages are encrypted.
    fn has_hello(&self) -> bool {
        self.tls.as_ref().is_ok_and(|tls| tls.state().handshake_kind() == Some(HandshakeKind::Full))
    }

    pub fn handshake(&mut self, mut socket: &TcpStream) -> Result<(), Stop> {
        while self.is_handshaking() {
            let mut unread = take(&mut self.unread);
            let taken = self.take_record(unread.get_mut(), &mut []);
            self.unread = unread;
            if let Some((used, _)) = taken {
                self.unread.skip(used);
            } else if self.is_handshaking() {
                self.flush(socket)?;
                let mut arrived = [0; 4096];
                match socket.read(&mut arrived)? {
                    0 => self.tls = Err(Fault::CutHandshake),
                    size => self.unread.bytes.extend_from_slice(&arrived[..size]),
                }
            }
        }
        self.check()?;
        self.flush(socket)
    }

    /// Data comes before the end or the fault behind it, which the next call reports.
    pub fn receive(&mut self, socket: &TcpStream, out: &mut [u8], most: usize) -> Result<usize, Stop> {
        let mut unread = take(&mut self.unread);
        let (used, mut filled) = self.decrypt(unread.get_mut(), out);
        self.unread = unread;
        self.unread.skip(used);
        if filled < out.len() && self.pending() == 0 {
            match SCRATCH.with_borrow_mut(|scratch| self.pull(socket, scratch, &mut out[filled..], most)) {
                Ok(more) => filled += more,
                Err(Stop::Blocked) => {}
                Err(_) if filled > 0 => {} // A broken socket reads as ended from now on.
                Err(stop) => return Err(stop),
            }
        }
        self.earned_bytes = CALL_BYTES_MAX.min(self.earned_bytes + 2 * filled);
        if filled == 0 {
            self.check()?;
        }
        if filled > 0 || self.ended { Ok(filled) } else { Err(Stop::Blocked) }
    }

    /// Read the socket once, behind the partial record that waits, and decrypt.
    fn pull(
        &mut self,
        mut socket: &TcpStream,
        scratch: &mut [u8],
        out: &mut [u8],
        most: usize,
    ) -> Result<usize, Stop> {
        let partial = self.unread.get();
        let start = partial.len();
        // What does not fit into `out` would have to be copied and kept.
        let useful = self.earned_bytes.min(out.len() + out.len() / 32).max(self.limits.first_read_bytes);
        let size = socket.read(&mut scratch[start..start + useful.min(most)])?;
        self.ended = size == 0;
        self.earned_bytes = self.earned_bytes.saturating_sub(size);
        scratch[..start].copy_from_slice(partial);
        let input = &mut scratch[..start + size];
        let (used, filled) = self.decrypt(input, out);
        self.unread = Waiting::of(input[used..].to_vec());
        Ok(filled)
    }

    /// Returns the bytes used of `input` and of `out`.
    fn decrypt(&mut self, input: &mut [u8], out: &mut [u8]) -> (usize, usize) {
        let (mut used, mut filled) = (0, 0);
        while filled < out.len() {
            let size = self.plain.get().len().min(out.len() - filled);
            if size > 0 {
                out[filled..filled + size].copy_from_slice(&self.plain.get()[..size]);
                self.plain.skip(size);
                filled += size;
            } else if let Some((record, data)) = self.take_record(&mut input[used..], &mut out[filled..]) {
                (used, filled) = (used + record, filled + data);
            } else {
                break;
            }
        }
        (used, filled)
    }

    /// Take the first record of `input`, and return its size and the bytes of data in `out`. None if it is
    /// partial, and after the end or a fault.
    fn take_record(&mut self, input: &mut [u8], out: &mut [u8]) -> Option<(usize, usize)> {
        if self.ended || self.tls.is_err() {
            return None;
        }
        let (size, wrong) = self.first_record(input)?;
        let taken = self.hand_over(&mut input[..size], out);
        // rustls also sees a record with a wrong header, so that it can answer with its alert.
        let taken = wrong.map_or(taken, |wrong| Err(Fault::Tls(wrong.into())));
        if let Err(fault) = &taken {
            (self.tls, self.plain, self.ended) = (Err(fault.clone()), Waiting::default(), false);
        }
        Some((size, taken.ok()?))
    }

    /// Give rustls one record, and return the bytes of data in `out`.
    fn hand_over(&mut self, record: &mut [u8], out: &mut [u8]) -> Result<usize, Fault> {
        let tls = self.tls.as_mut().map_err(|fault| fault.clone())?;
        let was_handshaking = tls.state().is_handshaking();
        let (mut size, mut filled) = (0, 0);
        self.dataless_bytes += record.len();
        let deliver = |data: &[u8]| {
            (size, filled) = (data.len(), data.len().min(out.len()));
            out[..filled].copy_from_slice(&data[..filled]);
            self.plain = Waiting::of(data[filled..].to_vec());
            self.ended = data.is_empty();
        };
        tls.receive(record, &mut self.unsent.bytes, deliver).map_err(Fault::Tls)?;
        self.dataless_bytes = self.dataless_bytes.saturating_sub(self.limits.ciphertext_per_data * size);
        if was_handshaking && !tls.state().is_handshaking() {
            self.peer_chain = tls.state().peer_certificates().unwrap_or_default().to_vec();
            self.dataless_bytes = 0;
        }
        if self.dataless_bytes > self.limits.dataless_bytes_max {
            return Err(Fault::Dataless);
        }
        Ok(filled)
    }

    /// The size of the first record once it is whole. With a wrong header, what has arrived counts at once.
    /// rustls does not authenticate the type and version of encrypted records, as OpenSSL does, so they are
    /// checked here.
    fn first_record(&self, input: &[u8]) -> Option<(usize, Option<InvalidMessage>)> {
        let [kind, major, minor, high, low, ..] = *input else { return None };
        let size = usize::from(u16::from_be_bytes([high, low]));
        let expected = match (kind.into(), major, minor) {
            (ContentType::ApplicationData, 3, 3) => true,
            (ContentType::ChangeCipherSpec, 3, 3) => self.is_handshaking() && size == 1,
            (ContentType::Alert, 3, _) => self.is_handshaking() && size == 2,
            (ContentType::Handshake, 3, _) => self.is_handshaking() && !self.has_hello(),
            _ => false,
        };
        let wrong = match size {
            _ if !expected => Some(InvalidMessage::InvalidContentType),
            0..=CIPHERTEXT_BYTES_MAX => None,
            _ => Some(InvalidMessage::MessageTooLarge),
        };
        let whole = HEADER_BYTES + size;
        (wrong.is_some() || whole <= input.len()).then_some((whole.min(input.len()), wrong))
    }

    /// `parts` have at most `CALL_BYTES_MAX` bytes. They are ignored while earlier ones are on their way.
    pub fn send(&mut self, socket: &TcpStream, parts: &[&[u8]]) -> Result<usize, Stop> {
        self.check()?;
        self.flush(socket)?;
        if self.sending_bytes == 0 {
            self.sending_bytes = parts.iter().map(|part| part.len()).sum();
            self.write(socket, |tls, scratch| tls.send(parts, scratch))?;
        }
        if self.wants_write() {
            return Err(Stop::Blocked);
        }
        Ok(take(&mut self.sending_bytes))
    }

    /// Write the records that `make` puts into the scratch buffer, and keep what the socket does not take.
    fn write(
        &mut self,
        mut socket: &TcpStream,
        make: impl FnOnce(&mut Connection, &mut [u8]) -> Result<usize, Error>,
    ) -> Result<(), Stop> {
        let Ok(tls) = &mut self.tls else { return self.check() };
        SCRATCH
            .with_borrow_mut(|scratch| match make(tls, scratch) {
                Ok(made) => {
                    let sent = socket.write(&scratch[..made]);
                    self.unsent = Waiting::of(scratch[*sent.as_ref().unwrap_or(&0)..made].to_vec());
                    sent.map(drop).map_err(Stop::from)
                }
                Err(error) => Err(Stop::Fault(Fault::Tls(error))),
            })
            .inspect_err(|stop| {
                if let Stop::Fault(fault) = stop {
                    self.tls = Err(fault.clone());
                }
            })
    }

    pub fn flush(&mut self, mut socket: &TcpStream) -> Result<(), Stop> {
        while self.wants_write() {
            let sent = socket.write(self.unsent.get())?;
            self.unsent.skip(sent);
        }
        Ok(())
    }

    /// Behind unsent data nothing is said, because the peer would think that it has got everything.
    pub fn notify_close(&mut self, socket: &TcpStream) -> Result<(), Stop> {
        if self.wants_write() || self.is_handshaking() || self.tls.is_err() {
            return Ok(());
        }
        let written = self.write(socket, Connection::close);
        self.tls = Err(Fault::Closed);
        written
    }

    pub fn pending(&self) -> usize {
        let unread = self.unread.get();
        let unannounced = if self.first_record(unread).is_some() { unread.len() } else { 0 };
        self.plain.get().len() + unannounced + usize::from(self.ended || self.tls.is_err())
    }

    pub fn held(&self) -> usize {
        self.plain.get().len() + self.unread.get().len()
    }
}
