"""Does the file work of compacting one partition, in a worker process.

`compaction.jobs` drives a `CompactionPass`. It first builds the key map, and then rewrites one group of
segments after another. `compaction.batch` decides about each batch. A pass touches only the new `.cleaned`
files that it creates, and the broker puts them in place. So a pass that fails or is killed does no harm.
Damage in a source raises CorruptMessage and ends the pass.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from rivven.errors import CorruptMessage, StorageFailed
from rivven.log.aborted_transactions import AbortedBatches, decode_entries
from rivven.log.compaction.batch import Cleaned, CleaningRules, Kept, clean_aborted, clean_batch, clean_marker
from rivven.log.compaction.key_map import KeyMap
from rivven.log.compaction.record_loops import map_records
from rivven.log.files import Files
from rivven.log.segment_rewrite import SegmentWriter, SourceSegment, Target, read_in_order, target_cipher
from rivven.records.batch import (
    NO_PRODUCER_ID,
    BatchHeader,
    RecordsUnreadable,
    decompressed_view,
    parse_header,
)
from rivven.records.compression import INFLATE_BYTES_MAX


class MappedKeys(NamedTuple):
    """The result of building a compaction's key map. The map has every key from the first uncompacted offset
    to `end_offset`.
    """

    end_offset: int
    keys: int
    unreadable_batches: int


class Rewritten(NamedTuple):
    """The result of compacting a group of segments. If `changed` is False, no new file is left behind."""

    changed: bool
    size_bytes: int
    max_timestamp: int
    records_removed: int
    tombstones_removed: int
    tombstones_end: int
    """The offset after the last batch from which compaction has dropped a tombstone or a transaction marker.
    """


@dataclass(frozen=True, slots=True)
class PassSettings:
    """The settings of one compaction pass.

    `producers` maps producer ids to their last offsets, and has the log's last offset under `NO_PRODUCER_ID`.
    `secret` is 16 to 64 random bytes for the hash of the key map.
    """

    now_ms: int
    delete_retention_ms: int
    buffer_bytes: int
    producers: Mapping[int, int]
    secret: bytes
    aborted: bytes = b""
    """The entries of the indexes of aborted transactions."""
    current: bool = True
    """Whether `now_ms` is the present time. If the clock is in doubt, it is only a time that has certainly
    passed, and no new delete horizon is set.
    """
    inflate_limit: int = INFLATE_BYTES_MAX


class CompactionPass:
    """One compaction of a partition. Call `map_keys` once, then `rewrite` for each group of segments in
    offset order, then `close`.

    Both ask `time_is_up` after each batch, so that no call lasts long, and each makes progress.
    """

    def __init__(
        self, files: Files, settings: PassSettings, time_is_up: Callable[[], bool] = lambda: False
    ) -> None:
        self._time_is_up = time_is_up
        self._rewriting: Iterator[Rewritten | None] | None = None
        self._files = files
        self._settings = settings
        self._key_map = KeyMap(settings.buffer_bytes, settings.secret)
        self._rules = self._rules_until(0)
        self._aborted = AbortedBatches(decode_entries(settings.aborted))
        self._unmarked: set[int] = set()
        """Ids of the producers for which this pass has seen a transactional batch but not yet its marker."""

    def map_keys(
        self, segments: Sequence[SourceSegment], first_dirty_offset: int, end_offset: int
    ) -> MappedKeys:
        """Builds the map from each key to its last offset, by reading the uncompacted records until they end,
        the map is full, or the time is up.

        Raises CorruptMessage and OSError.
        """
        unreadable = 0
        for segment in segments:
            if segment.end_offset <= first_dirty_offset:
                continue
            for batch, header, _ in read_in_order(self._files.open(segment.path, "read"), segment):
                if header.last_offset < first_dirty_offset:
                    continue
                try:
                    full_at = self._map_batch(batch, header, first_dirty_offset)
                except RecordsUnreadable:
                    unreadable += 1
                    full_at = None
                if full_at is not None:
                    return self._finish_key_map(full_at, unreadable)
                if self._time_is_up():
                    return self._finish_key_map(header.last_offset + 1, unreadable)
        return self._finish_key_map(end_offset, unreadable)

    def rewrite(self, group: Sequence[SourceSegment], target: Target) -> Rewritten | None:
        """Write the cleaned records of neighbouring segments to the new file of `target` and sync it.

        Returns None if the time is up. The next call, with the same arguments, then continues.
        Raises CorruptMessage, StorageFailed and OSError; the file is removed then, as it is when nothing
        changed.
        """
        steps, self._rewriting = self._rewriting, None
        if steps is None:
            seal = target_cipher(target)
            steps = self._rewrite(group, SegmentWriter(self._files.open(target.path, "new"), seal))
        try:
            result = next(steps)
        except OSError, CorruptMessage, StorageFailed:
            self._files.remove(target.path)
            raise
        if result is None:
            self._rewriting = steps
            return None
        if not result.changed:
            self._files.remove(target.path)
        return result

    def close(self) -> None:
        """Give the key map's memory back."""
        self._rewriting = None
        self._key_map.close()

    def _rules_until(self, end_offset: int) -> CleaningRules:
        settings = self._settings
        return CleaningRules(
            key_map=self._key_map,
            end_offset=end_offset,
            now_ms=settings.now_ms,
            delete_retention_ms=settings.delete_retention_ms,
            inflate_limit=settings.inflate_limit,
            current=settings.current,
        )

    def _finish_key_map(self, end_offset: int, unreadable: int) -> MappedKeys:
        self._rules = self._rules_until(end_offset)
        return MappedKeys(end_offset, self._key_map.size, unreadable)

    def _map_batch(self, batch: memoryview, header: BatchHeader, first_dirty_offset: int) -> int | None:
        """Add a batch's keys to the map.

        Return the offset of the first record that does not fit, or None if all do.
        """
        if header.record_count == 0 or header.is_control or self._is_aborted(header):
            return None
        body = decompressed_view(batch, 0, header, self._settings.inflate_limit)
        return map_records(body, header, self._key_map, first_dirty_offset)

    def _is_aborted(self, header: BatchHeader) -> bool:
        return header.is_transactional and bool(self._aborted.find(header.producer_id, header.base_offset))

    def _clean(self, batch: memoryview, header: BatchHeader) -> Cleaned:
        """Apply the rule for the batch's kind: a marker, an aborted batch, or ordinary records."""
        producer_id, last_offset = header.producer_id, header.last_offset
        last_of_producer = self._settings.producers.get(producer_id) == last_offset
        # Without the last batch, a consumer's position could not reach the last stable offset.
        needed = last_of_producer or last_offset + 1 == self._rules.end_offset
        if header.is_control:
            # A marker stays until a pass has seen none of its transaction's batches before it.
            needed = needed or producer_id in self._unmarked
            self._unmarked.discard(producer_id)
            return clean_marker(batch, header, self._rules, needed)
        if header.is_transactional:
            self._unmarked.add(producer_id)
            if self._is_aborted(header):
                return clean_aborted(header, needed)
        ends_the_log = self._settings.producers.get(NO_PRODUCER_ID) == last_offset
        return clean_batch(batch, header, self._rules, last_of_producer or ends_the_log)

    def _rewrite(self, group: Sequence[SourceSegment], writer: SegmentWriter) -> Iterator[Rewritten | None]:
        """Yields None whenever the time is up, and at last the result."""
        # Merging segments is a change, even if every record stays.
        changed = len(group) > 1
        removed = tombstones_removed = tombstones_end = 0
        max_timestamp = -1
        for segment in group:
            for batch, header, _ in read_in_order(self._files.open(segment.path, "read"), segment):
                cleaned = self._clean(batch, header)
                if self._time_is_up():
                    yield None
                dropped = cleaned.kept is Kept.DROPPED
                removed += cleaned.removed
                if cleaned.tombstones_removed or (dropped and header.is_control):
                    tombstones_removed += cleaned.tombstones_removed
                    tombstones_end = header.last_offset + 1
                changed = changed or dropped or cleaned.batch is not None
                if dropped:
                    continue
                if cleaned.batch is None:
                    writer.add(batch)
                else:
                    writer.add(cleaned.batch)
                    header = parse_header(cleaned.batch)
                max_timestamp = max(max_timestamp, header.max_timestamp)
        size = writer.finish() if changed else 0
        yield Rewritten(changed, size, max_timestamp, removed, tombstones_removed, tombstones_end)
