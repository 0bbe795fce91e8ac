"""Markers: the control batches that end a transaction in a partition (KIP-98). Pure.

A marker has one record. Its key is version i16 and type i16 (0 abort, 1 commit). Its value is version i16 and
the coordinator's epoch i32.
"""

from __future__ import annotations

from functools import lru_cache
from struct import Struct
from typing import NamedTuple

from rivven.records.batch import BatchHeader, BytesLike, Record, RecordsUnreadable, batch_body, build_batch
from rivven.records.record import iterate_record_spans, record_at

_key = Struct(">hh")
_value = Struct(">hi")
_RECORD_BYTES = 17
"""The size of a marker's record without headers."""
_COMMITS = {_key.pack(0, commit): commit for commit in (False, True)}


class Marker(NamedTuple):
    commit: bool
    coordinator_epoch: int


def build_marker(producer_id: int, producer_epoch: int, marker: Marker, now_ms: int) -> bytearray:
    """Build a marker's batch. A negative coordinator epoch, as in an operator's abort, is stored as 0."""
    return _marker_batch(producer_id, producer_epoch, marker, now_ms).copy()


@lru_cache(maxsize=1)  # All partitions of a transaction get the same marker, one after the other.
def _marker_batch(producer_id: int, producer_epoch: int, marker: Marker, now_ms: int) -> bytearray:
    record = Record(0, now_ms, _key.pack(0, marker.commit), _value.pack(0, max(0, marker.coordinator_epoch)))
    return build_batch(
        [record], producer_id=producer_id, producer_epoch=producer_epoch, transactional=True, control=True
    )


def read_marker(buf: BytesLike, pos: int, header: BatchHeader) -> Marker:
    """The marker in a control batch. Raises RecordsUnreadable."""
    if header.record_count == 1 and header.producer_id >= 0 and header.is_transactional:
        body = bytes(batch_body(buf, pos, header))
        read = _remembered_marker_in if len(body) == _RECORD_BYTES else _marker_in
        if (marker := read(body, header.last_offset_delta)) is not None:
            return marker
    raise RecordsUnreadable("the control batch is not a transaction's marker")


def _marker_in(body: bytes, last_offset_delta: int) -> Marker | None:
    (span,) = iterate_record_spans(body, 1, last_offset_delta, 0)
    record = record_at(body, span, 0, 0)
    commit, value = _COMMITS.get(record.key or b""), record.value or b""
    if commit is not None and len(value) == _value.size and (epoch := _value.unpack(value)[1]) >= 0:
        return Marker(commit, epoch)
    return None


_remembered_marker_in = lru_cache(maxsize=64)(_marker_in)
"""Markers have few different records: a commit and an abort for each coordinator epoch."""
