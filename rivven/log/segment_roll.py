"""Decides when a log needs a new segment, begins it, and finishes the full one. `writer` calls it.

A roll is due when the segment is too large or too old, when a batch is too new for it (`retention_bound`),
when its index is full, when encryption was switched on or off, or when the topic has a newer key.

A segment's `sealed` is its encryption header, its `seal` is the cipher for new batches, and `seals` counts
the uses of its key. An encrypted log whose key is unavailable refuses appends.

A rolled segment is *finishing* until its last queued batch is written, and the janitor thread has saved its
indexes and a snapshot of the producers at its end. Everything else runs on the event loop.

That takes several syncs, so rolls can outrun the janitor. A stop does not wait for them: the janitor skips
them, and `clean_shutdown` saves what they need in one go.

Why a crash is safe
-------------------
- A new file and its directory are noted as unsynced, so the commit round of its first batch syncs both.
- The recovery point stays below a finishing segment. Until then, recovery rebuilds its indexes and the
  producers from the batches.
"""

from __future__ import annotations

import logging
from functools import partial

from msgspec import Struct

from rivven.config.settings import LONG_MAX
from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log import abort_index_files
from rivven.log.aborted_transactions import AbortedIndex
from rivven.log.encryption import plain_history
from rivven.log.encryption.sealing import (
    FRAME_CLEAR_BYTES,
    SEALS_MAX,
    KeyUnavailable,
    Seal,
    SegmentHeader,
)
from rivven.log.files import File
from rivven.log.framed_file import write_whole
from rivven.log.index import SegmentIndex
from rivven.log.producer_snapshots import encode_snapshot, save_snapshot
from rivven.log.retention_bound import timestamp_limit
from rivven.log.segment import RELATIVE_OFFSET_MAX, Segment
from rivven.log.segment_index import index_paths, save_index
from rivven.log.store import FullSegment, LoadedLog, LogStore

_log = logging.getLogger("rivven.log")


class SegmentRoom(Struct, frozen=True):
    """The bounds within which appends to a segment need no roll. A writer keeps them, so that most appends
    need not call `append_limits`. They say nothing about an encrypted segment's key, which may change at any
    time: see `may_seal`.
    """

    segment: Segment | None = None
    config: TopicConfig | None = None
    """The settings that the bounds follow from."""
    position_max: int = 0
    offset_max: int = 0
    timestamp_max: int = 0
    began_ms: int = 0
    roll_ms: int = 0
    """From this time on, the segment is too old. Before `began_ms`, the clock has gone back."""


NO_ROOM = SegmentRoom()
"""Holds for no append."""


def append_limits(
    store: LogStore, segment: Segment, size: int, last_offset: int, timestamp: int, now_ms: int
) -> SegmentRoom | None:
    """Returns the active segment's bounds if a batch can be appended to it without a roll, or else None.

    The segment must have room and be young enough. It must be plaintext, or encrypted under the newest
    topic key, as the topic's configuration demands. Raises KAFKA_STORAGE_ERROR when the segment's key is
    not available.
    """
    config = store.config
    position, offset_max = segment.end_position, segment.base_offset + RELATIVE_OFFSET_MAX
    if not position or position + size > config.segment_bytes or last_offset > offset_max:
        return None
    if segment.unindexed_bytes > config.index_interval_bytes and segment.index_bytes_left <= 0:
        return None
    age_max = config.segment_ms
    if config.max_compaction_lag_ms < age_max and "compact" in config.cleanup_policy:
        age_max = config.max_compaction_lag_ms  # the active segment is never compacted
    began_ms = segment.began_ms(now_ms)
    if now_ms - began_ms >= age_max:
        return None
    timestamp_max = timestamp_limit(config, segment.first_timestamp, now_ms)
    if timestamp > timestamp_max:
        return None
    position_max = min(config.segment_bytes, position + segment.index_bytes_left)
    room = SegmentRoom(segment, config, position_max, offset_max, timestamp_max, began_ms, began_ms + age_max)
    header = segment.sealed
    if header is None or not isinstance(header, SegmentHeader):
        return None if config.encryption_enabled else room
    keys = store.context.keys
    if not config.encryption_enabled or keys is None or segment.seals >= SEALS_MAX:
        return None
    if keys.newest(store.topic_id) != header.topic_key_id:
        return None
    if segment.seal is None:
        # The segment was written before a restart, so its size gives an upper bound on the nonces used.
        segment.seals = max(segment.seals, segment.end_position // FRAME_CLEAR_BYTES)
        try:
            segment.seal = store.context.segment_cipher(header)
        except StorageFailed as error:
            store.context.log_error(f"{store!r}: cannot seal: {error}")
            raise
    return room


def may_seal(segment: Segment, newest_key_id: bytes | None) -> bool:
    """Whether a segment has its cipher, under the topic's newest key, and may use it once more."""
    seal = segment.seal
    return seal is not None and segment.seals < SEALS_MAX and seal.header.topic_key_id == newest_key_id


def empty_segment(store: LogStore, loaded: LoadedLog, last_offset: int, now_ms: int) -> Segment:
    """Return an empty segment to append to, encrypted if the topic is. Raises KAFKA_STORAGE_ERROR."""
    segment = loaded.active
    seal = _new_seal(store, segment)
    if seal is None and not store.context.may_begin_plain(store.topic_id):
        store.context.log_error(
            f"{store!r}: no plain segment is begun, as the topic is only sealed or is checked for that"
        )
        raise StorageFailed("the key store does not yet allow unencrypted segments for this topic")
    try:
        if segment.end_position or last_offset - segment.base_offset > RELATIVE_OFFSET_MAX:
            segment = roll(store, loaded, now_ms)
        else:
            _create_file(store, loaded, segment, now_ms)
        if seal is None and loaded.never_plain:
            plain_history.remove_marker(store.context.files, store.path)
            loaded.never_plain, loaded.directory_dirty = False, True
    except OSError as error:
        raise store.refused(error, "create a segment") from error
    segment.seal = seal
    segment.sealed = None if seal is None else seal.header
    segment.seals = 0
    return segment


def _new_seal(store: LogStore, active: Segment) -> Seal | None:
    """Returns the header and cipher for the next segment, or None if the topic is not encrypted.

    Raises KAFKA_STORAGE_ERROR unless the key of the active segment is available. Without that key the key
    store may be an old copy. Data encrypted under its keys would be lost when the current store, which
    has dropped them, is restored.
    """
    if not store.config.encryption_enabled:
        return None
    keys = store.context.keys
    try:
        if keys is None:
            raise KeyUnavailable("the topic is encrypted and this broker has no keys")
        seal = Seal(*keys.create(store.topic_id, store.partition))
        if active.end_position and isinstance(active.sealed, SegmentHeader):
            keys.sealer(active.sealed)
        return seal
    except StorageFailed as error:
        store.context.log_error(f"{store!r}: cannot seal: {error}")
        raise


def _create_file(store: LogStore, loaded: LoadedLog, segment: Segment, now_ms: int) -> None:
    """Create the file of an empty segment unless it exists already. Raises OSError."""
    segment.first_append_ms = now_ms
    if segment in loaded.dirty:
        return
    # An empty file may be left from before a restart, so the mode is not "new".
    mark_dirty(store, loaded, segment, store.context.cache.get(segment.data, "create"))
    loaded.directory_dirty = True


def roll(store: LogStore, loaded: LoadedLog, now_ms: int) -> Segment:
    """End the active segment and begin a new one. Raises OSError, with nothing changed."""
    old = loaded.active
    old.seal = None
    new = Segment(store.path, store.log_end_offset)
    new.index = SegmentIndex()
    _create_file(store, loaded, new, now_ms)
    loaded.segments.append(new)
    if old.end_position:
        # The snapshot is taken here: later batches of the same producers must not be in it.
        loaded.finishing.append(FullSegment(old, new.base_offset, loaded.producers.for_snapshot()))
        for full in loaded.finishing:
            full.failed = False
        finish_rolled_segments(store, loaded)
    return new


def finish_rolled_segments(store: LogStore, loaded: LoadedLog) -> None:
    """Save the index and the producer snapshot of each rolled segment whose batches are all written."""
    for full in loaded.finishing:
        segment = full.segment
        if segment.written_position < segment.end_position:
            break
        if not full.submitted and not full.failed:
            _save_in_background(store, loaded, full)


def _save_in_background(store: LogStore, loaded: LoadedLog, full: FullSegment) -> None:
    """Have a background thread save a full segment's indexes and producer snapshot."""
    index = full.segment.index
    assert index is not None
    full.submitted = True
    full.segment.finish_index()
    contents = (index.encode_offsets(), index.encode_times())
    directory = store.path
    aborted = abort_index_files.unsaved_indexes(loaded.producers, full.end_offset)
    aborted_contents = [abort_index_files.encode_index(directory, each) for each in aborted]
    # A new replica of a tiered log may begin at any of its segments.
    keep_from = loaded.segments[0].base_offset if store.config.remote_storage_enable else LONG_MAX

    def job() -> None:
        if store.context.stopping:
            return
        error = None
        try:
            for path, content in aborted_contents:
                write_whole(store.context.files, path, content).sync()
            save_index(store.context.files, index_paths(full.segment), contents)
            snapshot = encode_snapshot(full.snapshot)
            save_snapshot(store.context.files, directory, full.end_offset, snapshot, keep_from)
        except OSError as raised:
            error = raised
        store.context.threads.post(partial(_on_segment_saved, store, loaded, full, aborted, error))

    store.context.janitor.submit(job)


def _on_segment_saved(
    store: LogStore, loaded: LoadedLog, full: FullSegment, aborted: list[AbortedIndex], error: OSError | None
) -> None:
    """Handles the result of saving a full segment's indexes and producer snapshot. After a success, the
    recovery point may pass the segment.
    """
    if error is not None:
        if not store.deleted:
            # The recovery point stays below this segment, and the next roll tries again.
            _log.warning("%s: index not saved: %s", full.segment.data.path, error)
        full.submitted = False
        full.failed = True
        return
    abort_index_files.mark_indexes_saved(loaded.producers, aborted)
    if full in loaded.finishing:
        loaded.finishing.remove(full)
    store.context.checkpoints.note(store)
    store.context.index_memory.touch(full.segment)


def mark_dirty(store: LogStore, loaded: LoadedLog, segment: Segment, file: File | None) -> None:
    """Note that the segment's file has unsynced bytes, and keep it open if the budget allows."""
    if segment in loaded.dirty:
        return
    if file is not None and store.context.pins_left > 0:
        store.context.pins_left -= 1
        loaded.dirty[segment] = file
    else:
        loaded.dirty[segment] = None
