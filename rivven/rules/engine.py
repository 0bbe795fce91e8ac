"""Applies data rules to whole batches: on produce, on a masked fetch, and in a scan for personal data.

Every call may raise SchemasLacking. The caller then supplies those schemas and calls again. On the event loop
the caller passes `work_max`, a budget in decompressed bytes, and a call that exceeds it raises NeedsWorker.

The engine handles a batch's header, checksum and compression. `walk_records` goes through its records,
`payloads` chooses the walker for a key's or value's format, and `field_selection` tells which fields are
masked.

What cannot be understood never passes a mask. On write it is refused. On read it is *withheld*: a record is
left out or replaced by a mark, and an unreadable batch is emptied. The batch keeps its offsets, so that the
consumer moves on.

A call collects the missing schemas that it meets, and raises SchemasLacking only at its end, so that one
repetition can bring many. Its partial result is discarded. An engine is not thread-safe.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Any

from rivven.records.batch import (
    CODEC_MASK,
    BatchHeader,
    BytesLike,
    CorruptBatch,
    assemble_batch,
    batch_body,
    crc_matches,
    parse_header,
)
from rivven.records.compression import INFLATE_BYTES_MAX, compress
from rivven.records.decode_errors import InflateLimitExceeded, RecordsUnreadable
from rivven.rules import walk_records
from rivven.rules.outcomes import Masked, NeedsWorker, OutOfTime, Scanned, SchemasLacking, Written
from rivven.rules.rule import DetectPii, MaskField, Relatives, RulePlan
from rivven.rules.schema_catalog import STRANGE_IDS_MAX, SchemaCatalog
from rivven.rules.walk_records import READING, SCANNING, WRITING, RecordWalker
from rivven.schemas.shape import Shape

COMPILED = not walk_records.__file__.endswith(".py")
"""Whether the mypyc build is in use. It is about twenty times as fast as plain Python."""

_BATCH_WORK_BYTES = 256
"""The fixed amount that each batch is charged against the rule engine's work budget, which is counted in
bytes.
"""

_HIGHEST_RATIO = 32_768
"""An upper bound on the compression ratio of every codec."""


class RuleEngine:
    """Applies one `RulePlan` to batches. Reuse the engine while the plan is valid, because it caches a walker
    for each schema.
    """

    def __init__(self, plan: RulePlan) -> None:
        self.plan = plan
        self._catalog = SchemaCatalog(frozenset(each for ids in plan.subjects.values() for each in ids))

    def supply(
        self,
        named: int | bytes,
        schema_id: int,
        shape: tuple[Any, ...] | None,
        relatives: tuple[Any, ...] = (),
    ) -> None:
        """Gives the engine the compiled schema (`Shape`) that an id or a GUID names, or None if there is no
        such schema.
        """
        self._catalog.supply(
            named, schema_id, None if shape is None else Shape(*shape), Relatives(*relatives)
        )

    def forget_unknown(self) -> None:
        """Clear the cache of unknown schema ids, because the registry has changed and may have them now."""
        self._catalog.forget_unknown()

    def write(self, batch: BytesLike, work_max: int | None = None) -> Written:
        """Validate, mask and inspect one batch that has passed the usual checks.

        Raises RecordsUnreadable for malformed records, and for masks that make them too large.
        """
        walker, header = self._begin_call(self._write_walker, work_max), parse_header(batch)
        records = walker.walk(_decompress(batch, 0, header, work_max), header.record_count, work_max)
        self._end_call()
        tally = walker.tally
        sealed = (
            None if records is None or tally.refusals else bytes(_build_batch(header, records, walker.kept))
        )
        return Written(sealed, tally.refusals, tally.warnings, tally.findings, tally.warned, walker.counts())

    def read(
        self,
        buffers: Iterable[BytesLike],
        work_max: int | None = None,
        size_max: int = INFLATE_BYTES_MAX,
        is_late: Callable[[], bool] = lambda: False,
        mark: str = "",
    ) -> Masked:
        """Mask stored batches, which may be split between buffers. A truncated last batch is omitted.

        Masking stops after the batch with which the decompressed or the masked records reach `size_max`
        bytes, or after which `is_late` returns True. If `mark` is given, each withheld record is replaced by
        a record that has only a header with this text.
        """
        walker, data = self._begin_call(self._read_walker, work_max), memoryview(b"".join(buffers))
        walker.mark = walk_records.withheld_placeholder(mark) if mark else b""
        masked: list[BytesLike] = []
        done, complete = 0, True
        for at, header in _batches(data):
            # The first batch is always masked, or the consumer would never advance.
            if masked and (done >= size_max or is_late()):
                complete = False
                break
            left = None if work_max is None else work_max - done
            batch, work = self._mask_batch(walker, data[at : at + header.size_bytes], header, left)
            masked.append(batch)
            done += work + _BATCH_WORK_BYTES
            if len(self._catalog.lacking) >= STRANGE_IDS_MAX:
                break
        self._end_call()
        return Masked(
            b"".join(masked), walker.tally.withheld, complete, walker.counts(), walker.tally.refusals
        )

    def scan(self, buffers: Iterable[BytesLike]) -> Scanned:
        """Returns the personal data that the plan's detection rules find in stored batches."""
        walker, data = self._begin_call(self._scan_walker, None), memoryview(b"".join(buffers))
        records = unread = 0
        for at, header in _batches(data):
            if header.is_control:
                continue
            try:
                _require_intact(data[at:], header)
                walker.walk(batch_body(data, at, header), header.record_count, None)
            except RecordsUnreadable, OutOfTime:
                unread += header.record_count
            else:
                records += header.record_count
            if len(self._catalog.lacking) >= STRANGE_IDS_MAX:
                break
        self._end_call()
        return Scanned(records, walker.tally.findings, unread)

    def _mask_batch(
        self, walker: RecordWalker, batch: memoryview, header: BatchHeader, work_max: int | None
    ) -> tuple[BytesLike, int]:
        """Returns one masked batch, and the work that it took in bytes."""
        if work_max is not None and work_max <= 0:
            raise NeedsWorker
        before, work = dict(walker.tally.withheld), 0
        try:
            _require_intact(batch, header)
            if header.is_control:
                return batch, len(batch)
            if header.codec:  # Charge the worst case, because decompression may fail at its very end.
                work = min(INFLATE_BYTES_MAX, len(batch) * _HIGHEST_RATIO)
            body = _decompress(batch, 0, header, work_max)
            work = len(body)
            records = walker.walk(body, header.record_count, work_max)
            if records is None and not header.codec:
                return batch, work
            # A compressed stream can hide bytes outside the records, so even unchanged records are compressed
            # again.
            records = body if records is None else records
            return _build_batch(header, records, walker.kept), max(work, len(records))
        except RecordsUnreadable, OutOfTime:
            # The whole batch is withheld. Do not count the records twice that the walk had withheld already.
            walker.tally.withheld = before
            walker.tally.withhold(walker.rule, header.record_count)
            if walker.mark and not header.is_control:
                plain = header._replace(attributes=header.attributes & ~CODEC_MASK)
                return _build_batch(
                    plain, walk_records.placeholder_record(header.last_offset_delta, walker.mark), 1
                ), work
            return _build_batch(header, b"", 0), work

    def _begin_call(self, walker: RecordWalker, work_max: int | None) -> RecordWalker:
        self._catalog.lacking.clear()
        walker.begin_call(work_max)
        return walker

    def _end_call(self) -> None:
        """Finishes one call of the rule engine. Raises SchemasLacking if records named schemas that the
        engine has not been given.
        """
        if self._catalog.lacking:
            raise SchemasLacking(tuple(self._catalog.lacking))
        self._catalog.end_call()

    @cached_property
    def _write_walker(self) -> RecordWalker:
        rules = [
            rule
            for rule in self.plan.rules
            if not isinstance(rule.config, MaskField) or rule.config.when == "write"
        ]
        return RecordWalker(self.plan, rules, self._catalog, WRITING)

    @cached_property
    def _read_walker(self) -> RecordWalker:
        rules = [rule for rule in self.plan.rules if isinstance(rule.config, MaskField)]
        return RecordWalker(self.plan, rules, self._catalog, READING)

    @cached_property
    def _scan_walker(self) -> RecordWalker:
        rules = [rule for rule in self.plan.rules if isinstance(rule.config, DetectPii)]
        return RecordWalker(self.plan, rules, self._catalog, SCANNING)


def _batches(data: memoryview) -> Iterator[tuple[int, BatchHeader]]:
    """Yields the position and header of each whole batch. It stops at a corrupt header, after which the next
    batch cannot be located.
    """
    at = 0
    while at < len(data):
        try:
            header = parse_header(data, at)
        except CorruptBatch:
            return
        if at + header.size_bytes > len(data):
            return
        yield at, header
        at += header.size_bytes


def _require_intact(batch: memoryview, header: BatchHeader) -> None:
    if not crc_matches(batch, 0, header):
        raise RecordsUnreadable("the batch is damaged")


def _decompress(data: BytesLike, at: int, header: BatchHeader, work_max: int | None) -> bytes:
    """Return a batch's decompressed records. Raises NeedsWorker if they exceed `work_max` bytes."""
    if work_max is None:
        return batch_body(data, at, header)
    if header.batch_length > work_max:
        raise NeedsWorker
    try:
        return batch_body(data, at, header, work_max)
    except InflateLimitExceeded:
        raise NeedsWorker from None


def _build_batch(header: BatchHeader, records: bytes, count: int) -> bytearray:
    """Build a record batch of `count` encoded records with the offsets and codec of `header`, and a new
    checksum.
    """
    if not count:  # As after compaction: clients expect no codec in an empty batch.
        header = header._replace(attributes=header.attributes & ~CODEC_MASK)
    return assemble_batch(header._replace(record_count=count), compress(header.codec, records))
