//! Decrypts a run of an encrypted segment's frames in one call. `rivven/log/encryption/sealing.py` has their
//! format, and `frame_runs.py` beside it has this module's twin in Python.
//!
//! Why it is safe:
//! - It judges nothing. It stops before the first frame that is unusual in any way, and the twin decides what
//!   that frame means.
//! - A frame's batch is returned only if its tag has matched. The header in the result is the very copy that
//!   was authenticated.
//! - The result is allocated without clearing, which would cost as much as decrypting a large batch. Only the
//!   part that whole batches have filled leaves this module.
//! - It keeps the interpreter lock, so no Python code changes the input meanwhile.
//! - The key lives only in aws-lc's context, which aws-lc overwrites when the `FrameKey` is dropped. Each
//!   call clears the stack that it has used.

use std::hint::black_box;
use std::{ptr, slice};

use aws_lc_rs::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use pyo3::buffer::PyBuffer;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::invalid;

/// A frame's magic and format version.
const BEGINNING: &[u8; 5] = b"RVNF\x01";

// Positions in a frame.
const SIZE_AT: usize = 8;
const HEADER_AT: usize = 16;
const NONCE_AT: usize = HEADER_AT + HEADER_BYTES;
const SEALED_AT: usize = NONCE_AT + 12;

// Positions in a batch.
const LENGTH_AT: usize = 8;
const CRC_AT: usize = 17;
const LAST_OFFSET_DELTA_AT: usize = 23;
const COUNT_AT: usize = HEADER_BYTES - 4;

const HEADER_BYTES: usize = 61;
const TAG_BYTES: usize = 16;
const BINDING_BYTES: usize = 37;
/// What a frame has beyond its batch.
const OVERHEAD_BYTES: usize = 48;
/// The start of a batch, which its length field does not count.
const UNCOUNTED_BYTES: usize = 12;

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut found = [0; N];
    found.copy_from_slice(&bytes[at..at + N]);
    found
}

/// A buffer's bytes without a copy, for as long as the caller holds the interpreter lock and runs no Python.
fn bytes_of(buffer: &PyBuffer<u8>) -> PyResult<&[u8]> {
    match buffer.len_bytes() {
        _ if !buffer.is_c_contiguous() => Err(invalid("the buffer must be contiguous")),
        0 => Ok(&[]),
        // SAFETY: `buffer` keeps these bytes alive, and the interpreter lock keeps them unchanged.
        length => Ok(unsafe { slice::from_raw_parts(buffer.buf_ptr().cast(), length) }),
    }
}

/// Overwrites the stack below the caller, where the ciphers' assembly leaves parts of their key.
#[inline(never)]
fn clear_stack() {
    black_box(&mut [0u8; 8192]);
}

/// The whole frames at the start of some bytes, each with the offset that follows its batch.
#[derive(Clone)]
struct Frames<'a> {
    rest: &'a [u8],
    bytes_left: usize,
    upper_bound: i64,
}

impl<'a> Iterator for Frames<'a> {
    type Item = (&'a [u8], i64);

    fn next(&mut self) -> Option<Self::Item> {
        let front: &[u8; HEADER_BYTES + OVERHEAD_BYTES] = self.rest.first_chunk()?;
        let size = u32::from_be_bytes(field(front, SIZE_AT)) as usize;
        let length = usize::try_from(i32::from_be_bytes(field(front, HEADER_AT + LENGTH_AT))).ok()?;
        let batch_bytes = length + UNCOUNTED_BYTES;
        if !front.starts_with(BEGINNING) || size != batch_bytes + OVERHEAD_BYTES || size < front.len() {
            return None;
        }
        let base_offset = i64::from_be_bytes(field(front, HEADER_AT));
        let delta = i32::from_be_bytes(field(front, HEADER_AT + LAST_OFFSET_DELTA_AT));
        let next_offset = base_offset.checked_add(i64::from(delta) + 1)?;
        if batch_bytes > self.bytes_left || next_offset > self.upper_bound {
            return None;
        }
        let (frame, rest) = self.rest.split_at_checked(size)?;
        self.rest = rest;
        self.bytes_left -= batch_bytes;
        Some((frame, next_offset))
    }
}

/// A segment's data key.
#[pyclass(frozen)]
pub struct FrameKey(LessSafeKey);

impl FrameKey {
    /// Fills `batch` from its frame, and returns whether that is authentic.
    #[inline(never)] // So that `clear_stack` reaches all that it has used.
    fn open_frame(
        &self,
        frame: &[u8],
        binding: &[u8; BINDING_BYTES],
        position: u64,
        batch: &mut [u8],
    ) -> bool {
        let header: [u8; HEADER_BYTES] = field(frame, HEADER_AT);
        let mut associated = [0; BINDING_BYTES + 8 + HEADER_BYTES];
        associated[..BINDING_BYTES].copy_from_slice(binding);
        associated[BINDING_BYTES..BINDING_BYTES + 8].copy_from_slice(&position.to_be_bytes());
        associated[BINDING_BYTES + 8..].copy_from_slice(&header);
        let nonce = Nonce::assume_unique_for_key(field(frame, NONCE_AT));
        let (sealed, tag) = frame[SEALED_AT..].split_at(frame.len() - SEALED_AT - TAG_BYTES);
        // The plaintext is the batch's CRC and its records, so the CRC lands in the place of the record count.
        let plain = &mut batch[COUNT_AT..];
        if self.0.open_separate_gather(nonce, Aad::from(&associated), sealed, tag, plain).is_err() {
            return false;
        }
        let crc: [u8; 4] = field(batch, COUNT_AT);
        batch[..HEADER_BYTES].copy_from_slice(&header);
        batch[CRC_AT..CRC_AT + 4].copy_from_slice(&crc);
        true
    }
}

#[pymethods]
impl FrameKey {
    #[new]
    fn new(key: PyBuffer<u8>, algorithm: u8) -> PyResult<Self> {
        let algorithm = match algorithm {
            1 => &AES_256_GCM,
            2 => &CHACHA20_POLY1305,
            _ => return Err(invalid("unknown algorithm")),
        };
        let key =
            UnboundKey::new(algorithm, bytes_of(&key)?).map_err(|_| invalid("a data key has 32 bytes"))?;
        clear_stack();
        Ok(Self(LessSafeKey::new(key)))
    }

    #[allow(clippy::too_many_arguments)]
    fn open_run<'py>(
        &self,
        py: Python<'py>,
        data: PyBuffer<u8>,
        binding: &[u8],
        position: u64,
        bytes_max: usize,
        frames_max: usize,
        upper_bound: i64,
    ) -> PyResult<(Bound<'py, PyBytes>, usize, i64)> {
        let binding = binding.try_into().map_err(|_| invalid("a segment's binding has 37 bytes"))?;
        let frames = Frames { rest: bytes_of(&data)?, bytes_left: bytes_max, upper_bound }.take(frames_max);
        let size: usize = frames.clone().map(|(frame, _)| frame.len() - OVERHEAD_BYTES).sum();
        // SAFETY: the new object has `size` bytes, and nothing else refers to it until it is returned.
        let (whole, batches) = unsafe {
            let made = ffi::PyBytes_FromStringAndSize(ptr::null(), size as ffi::Py_ssize_t);
            let whole = Bound::from_owned_ptr_or_err(py, made)?.cast_into_unchecked::<PyBytes>();
            (whole, slice::from_raw_parts_mut(ffi::PyBytes_AsString(made).cast::<u8>(), size))
        };
        let (mut filled, mut count, mut next_offset) = (0, 0, 0);
        for (frame, following) in frames {
            let end = filled + frame.len() - OVERHEAD_BYTES;
            let at = position.wrapping_add((filled + count * OVERHEAD_BYTES) as u64);
            if !batches.get_mut(filled..end).is_some_and(|batch| self.open_frame(frame, binding, at, batch)) {
                break;
            }
            (filled, count, next_offset) = (end, count + 1, following);
        }
        clear_stack();
        let result = if filled == size { whole } else { PyBytes::new(py, &batches[..filled]) };
        Ok((result, count, next_offset))
    }
}
