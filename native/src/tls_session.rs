//! A TLS connection as Python sees it: checked buffers, the socket's descriptor, and the errors of `ssl`.

use std::mem::ManuallyDrop;
use std::net::TcpStream;
use std::num::NonZeroUsize;
use std::os::fd::{FromRawFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::slice;

use pyo3::buffer::PyUntypedBuffer;
use pyo3::exceptions::PyOSError;
use pyo3::intern;
use pyo3::prelude::*;
use rustls::{CertificateError, Error, InvalidMessage, PeerMisbehaved};

use crate::invalid;
use crate::tls_settings::TlsSettings;
use crate::tls_stream::{CALL_BYTES_MAX, Fault, Limits, Stop, Stream};

const SEND_BUFFERS_MAX: usize = 1024;
const EBADF: i32 = 9;
/// rustls updates a key of AES-GCM after this many records.
const RECORDS_PER_KEY: u64 = 1 << 24;

#[pyclass(module = "rivven_raft")]
pub struct TlsSession {
    socket: Py<PyAny>,
    settings: Py<TlsSettings>,
    limits: Limits,
    stream: Stream,
}

#[pymethods]
impl TlsSession {
    #[new]
    #[pyo3(signature = (sock, settings, *, first_read_bytes, dataless_bytes_max, ciphertext_per_data, records_per_key = RECORDS_PER_KEY))]
    fn new(
        sock: Py<PyAny>,
        settings: Py<TlsSettings>,
        first_read_bytes: NonZeroUsize,
        dataless_bytes_max: usize,
        ciphertext_per_data: u16,
        records_per_key: u64,
    ) -> PyResult<Self> {
        if records_per_key != RECORDS_PER_KEY {
            return Err(invalid("rustls updates a key after 2^24 records"));
        }
        let (first_read_bytes, ciphertext_per_data) = (first_read_bytes.get(), ciphertext_per_data.into());
        let limits = Limits { first_read_bytes, dataless_bytes_max, ciphertext_per_data };
        let stream = catch_unwind(AssertUnwindSafe(|| Stream::new(settings.get().connection(0)?, limits)));
        match stream.map_err(|_| Fault::Panic).and_then(|stream| stream.map_err(Fault::Tls)) {
            Ok(stream) => Ok(Self { socket: sock, settings, limits, stream }),
            Err(fault) => Err(Python::attach(|py| ssl_error(py, &fault))?),
        }
    }

    fn accepts(&mut self, py: Python<'_>, hello: &[u8]) -> bool {
        let (settings, limits) = (self.settings.get(), self.limits);
        let try_each = |stream: &mut Stream| {
            for attempt in 0..settings.attempts() {
                *stream = settings
                    .connection(attempt)
                    .and_then(|connection| Stream::new(connection, limits))
                    .map_err(|error| Stop::Fault(Fault::Tls(error)))?;
                if stream.accepts(hello) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        py.detach(|| guarded(&mut self.stream, try_each)).unwrap_or(false)
    }

    fn handshake(&mut self, py: Python<'_>) -> PyResult<bool> {
        Ok(self.run(py, |stream, socket| stream.handshake(socket).map(|()| 0))? == 0)
    }

    fn wants_write(&self) -> bool {
        self.stream.wants_write()
    }

    fn receive_into(&mut self, buffer: &Bound<'_, PyAny>, most: usize) -> PyResult<isize> {
        let most = self.check(most)?;
        let view = contiguous(buffer)?;
        if view.readonly() || view.len_bytes() == 0 {
            return Err(invalid("the buffer must be writable and not empty"));
        }
        // SAFETY: The view pins this writable memory until the call ends. As with `socket.recv_into`, the
        // caller keeps other threads away from it.
        let out = unsafe { slice::from_raw_parts_mut(view.buf_ptr().cast::<u8>(), view.len_bytes()) };
        self.run(buffer.py(), |stream, socket| stream.receive(socket, out, most))
    }

    fn send(&mut self, buffers: &Bound<'_, PyAny>, most: usize) -> PyResult<isize> {
        let most = self.check(most)?;
        let (mut views, mut parts, mut room) = (Vec::new(), Vec::new(), most);
        let wanted = if self.stream.sending_bytes == 0 { SEND_BUFFERS_MAX } else { 0 };
        for buffer in buffers.try_iter()?.take(wanted) {
            let view = contiguous(&buffer?)?;
            let size = view.len_bytes().min(room);
            if size > 0 {
                // SAFETY: `views` pins this memory until the call ends, and it is only read.
                parts.push(unsafe { slice::from_raw_parts(view.buf_ptr().cast::<u8>(), size) });
                views.push(view);
            }
            room -= size;
            if room == 0 {
                break;
            }
        }
        self.run(buffers.py(), |stream, socket| stream.send(socket, &parts))
    }

    fn pending(&self) -> usize {
        self.stream.pending()
    }

    fn held(&self) -> usize {
        self.stream.held()
    }

    fn peer_chain(&self) -> Vec<&[u8]> {
        self.stream.peer_chain.iter().map(AsRef::as_ref).collect()
    }

    fn notify_close(&mut self, py: Python<'_>) {
        let _ = self.run(py, |stream, socket| stream.notify_close(socket).map(|()| 0));
    }
}

impl TlsSession {
    /// The bytes that a call for data may move.
    fn check(&self, most: usize) -> PyResult<usize> {
        if most == 0 {
            return Err(invalid("`most` must be at least 1"));
        }
        if self.stream.is_handshaking() {
            return Err(invalid("the handshake is not done"));
        }
        Ok(most.min(CALL_BYTES_MAX))
    }

    /// Do `work` without the interpreter's lock. -1 means that the socket is not ready.
    fn run(
        &mut self,
        py: Python<'_>,
        work: impl FnOnce(&mut Stream, &TcpStream) -> Result<usize, Stop> + Send,
    ) -> PyResult<isize> {
        // The socket is asked each time, because the number of a closed one may belong to another file.
        let descriptor: RawFd = self.socket.call_method0(py, intern!(py, "fileno"))?.extract(py)?;
        if descriptor < 0 {
            return Err(PyOSError::new_err((EBADF, "Bad file descriptor")));
        }
        // SAFETY: The descriptor is open, only the calling thread closes it, and this value never does.
        let socket = ManuallyDrop::new(unsafe { TcpStream::from_raw_fd(descriptor) });
        let outcome = py.detach(|| {
            guarded(&mut self.stream, |stream| {
                let outcome = work(stream, &socket);
                if let Err(Stop::Fault(_)) = outcome {
                    let _ = stream.flush(&socket); // The alert tells the peer why.
                }
                outcome
            })
        });
        match outcome {
            Ok(count) => Ok(count as isize),
            Err(Stop::Blocked) => Ok(-1),
            Err(Stop::Socket(error)) => {
                let code = error.raw_os_error().unwrap_or(0);
                let text = py.import("os")?.call_method1("strerror", (code,))?;
                Err(PyOSError::new_err((code, text.unbind())))
            }
            Err(Stop::Fault(fault)) => Err(ssl_error(py, &fault)?),
        }
    }
}

/// A panic ends this connection only.
fn guarded<T>(stream: &mut Stream, work: impl FnOnce(&mut Stream) -> Result<T, Stop>) -> Result<T, Stop> {
    catch_unwind(AssertUnwindSafe(|| work(stream))).unwrap_or_else(|_| {
        stream.panicked();
        Err(Stop::Fault(Fault::Panic))
    })
}

fn contiguous(buffer: &Bound<'_, PyAny>) -> PyResult<PyUntypedBuffer> {
    let view = PyUntypedBuffer::get(buffer)?;
    if !view.is_c_contiguous() || view.item_size() != 1 {
        return Err(invalid("the buffer must be of contiguous bytes"));
    }
    Ok(view)
}

fn ssl_error(py: Python<'_>, fault: &Fault) -> PyResult<PyErr> {
    let refusal = match fault {
        Fault::Tls(Error::InvalidCertificate(CertificateError::Other(why))) => Some(why.to_string()),
        Fault::Tls(Error::InvalidCertificate(why)) => Some(why.to_string()),
        _ => None,
    };
    let class = match fault {
        _ if refusal.is_some() => "SSLCertVerificationError",
        Fault::CutHandshake => "SSLEOFError",
        _ => "SSLError",
    };
    let reason = reason(fault);
    let error = py.import("ssl")?.call_method1(class, (1, refusal.as_ref().unwrap_or(&reason)))?;
    error.setattr("reason", reason)?;
    error.setattr("library", "rustls")?;
    if let Some(why) = refusal {
        error.setattr("verify_message", why)?;
    }
    Ok(PyErr::from_value(error))
}

/// OpenSSL's name for the fault where Python looks for one, and otherwise words.
fn reason(fault: &Fault) -> String {
    match fault {
        Fault::Panic => "an internal error in rustls",
        Fault::CutHandshake => "UNEXPECTED_EOF_WHILE_READING",
        Fault::Closed => "PROTOCOL_IS_SHUTDOWN",
        Fault::Dataless
        | Fault::Tls(Error::PeerMisbehaved(
            PeerMisbehaved::TooManyEmptyFragments | PeerMisbehaved::TooManyKeyUpdateRequests,
        )) => "the peer sends messages without data",
        Fault::Tls(Error::InvalidCertificate(_)) => "CERTIFICATE_VERIFY_FAILED",
        Fault::Tls(Error::NoCertificatesPresented) => "PEER_DID_NOT_RETURN_A_CERTIFICATE",
        Fault::Tls(Error::DecryptError) => "DECRYPTION_FAILED_OR_BAD_RECORD_MAC",
        Fault::Tls(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => "WRONG_VERSION_NUMBER",
        Fault::Tls(Error::InvalidMessage(InvalidMessage::MessageTooLarge)) => "ENCRYPTED_LENGTH_TOO_LONG",
        Fault::Tls(Error::PeerSentOversizedRecord) => "DATA_LENGTH_TOO_LONG",
        Fault::Tls(Error::AlertReceived(alert)) => {
            let mut name = String::from("TLSV1_ALERT");
            let mut after_small = true;
            for letter in format!("{alert:?}").chars() {
                if letter.is_uppercase() && after_small {
                    name.push('_');
                }
                after_small = letter.is_lowercase();
                name.push(letter.to_ascii_uppercase());
            }
            return name;
        }
        Fault::Tls(other) => return other.to_string(),
    }
    .into()
}
