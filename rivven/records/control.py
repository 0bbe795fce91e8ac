"""Markers: the control batches that end a transaction in a partition (KIP-98). Pure.

A marker has one record. Its key is version i16 and type i16 (0 abort, 1 commit). Its value is version i16 and
the coordinator's epoch i32.
"""

from __future__ import annotations

from struct import Struct
from typing import NamedTuple

from rivven.records.batch import BatchHeader, BytesLike, Record, RecordsUnreadable, build_batch, read_records

_key = Struct(">hh")
_value = Struct(">hi")
_COMMITS = {_key.pack(0, commit): commit for commit in (False, True)}


class Marker(NamedTuple):
    commit: bool
    coordinator_epoch: int


def build_marker(producer_id: int, producer_epoch: int, marker: Marker, now_ms: int) -> bytearray:
    """Build a marker's batch. A negative coordinator epoch, as in an operator's abort, is stored as 0."""
    record = Record(0, now_ms, _key.pack(0, marker.commit), _value.pack(0, max(0, marker.coordinator_epoch)))
    return build_batch(
        [record], producer_id=producer_id, producer_epoch=producer_epoch, transactional=True, control=True
    )


def read_marker(buf: BytesLike, pos: int, header: BatchHeader) -> Marker:
    """The marker in a control batch. Raises RecordsUnreadable."""
    if header.record_count == 1 and header.producer_id >= 0 and header.is_transactional:
        (record,) = read_records(buf, pos, header)
        commit, value = _COMMITS.get(record.key or b""), record.value or b""
        if commit is not None and len(value) == _value.size and (epoch := _value.unpack(value)[1]) >= 0:
            return Marker(commit, epoch)
    raise RecordsUnreadable("the control batch is not a transaction's marker")
