"""Loads, rebuilds and saves the index files of segments, and limits the memory that loaded indexes take.

A segment has an offset index (`.index`) and a time index (`.timeindex`), as in Kafka. They are loaded when a
read, retention or compaction first needs them. They carry no checksum, and are only hints: files that are
missing, or do not fit the batches, are replaced by an index that is built from the batches. So a lost or torn
index file only costs time.

The functions block. `IndexMemory` belongs to the event loop.

Terms
-----
- A *relative* offset counts from the segment's base offset. An entry names the last offset of its batch.
- `interval` is index.interval.bytes, the distance between entries.
- `corrected_timestamps` corrects the time index of an old segment whose batch headers have wrong timestamps.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from struct import Struct

from rivven.log import corrected_timestamps
from rivven.log.encryption_header import headers_from, load_header
from rivven.log.files import FileCache, Files
from rivven.log.framed_file import write_whole
from rivven.log.index import SegmentIndex
from rivven.log.segment import RELATIVE_OFFSET_MAX, Segment
from rivven.log.segment_scan import BatchDamaged

INDEX_MEMORY_BYTES = 32 << 20
"""Memory for the indexes of closed segments: sixteen full 1 GiB segments being read from the start."""
SEGMENTS_PER_JOB = 64
"""Most segments whose timestamps one job loads, so that reads need not wait long for its thread."""
NOT_INDEXED = -1
"""Stands for the last offset of a batch that no index entry describes, so that there is nothing to compare.
"""
_index_entry = Struct(">II")


def index_paths(segment: Segment) -> tuple[str, str]:
    """Paths of the offset and the time index."""
    stem = segment.data.path.removesuffix(".log")
    return f"{stem}.index", f"{stem}.timeindex"


def companion_files(segment: Segment) -> tuple[str, ...]:
    """The paths of the files that are removed together with the segment."""
    return (*index_paths(segment), corrected_timestamps.times_path(segment.data.path))


def load_index(files: Files, cache: FileCache, segment: Segment, interval: int) -> SegmentIndex:
    """Load a segment's index and largest timestamp from its files or its batches, and return the index.

    Raises BatchDamaged and OSError.
    """
    if segment.written_position:
        load_header(cache, segment)
    index = None if segment.rebuild_index else _read(files, segment)
    if index is None or not _attach_index(cache, segment, index):
        index = rebuild(cache, segment, interval)
    corrected_timestamps.apply(files, segment, index)
    return index


def load_timestamps(files: Files, cache: FileCache, segments: Iterable[Segment], interval: int) -> None:
    """Loads the first and the largest timestamp of closed segments. Raises BatchDamaged and OSError."""
    for segment in segments:
        load_index(files, cache, segment, interval)
        segment.max_timestamp = max(segment.max_timestamp, -1)


def rebuild(cache: FileCache, segment: Segment, interval: int) -> SegmentIndex:
    """Build index and timestamps from the batches. Raises BatchDamaged and OSError."""
    scratch, index = _build(cache, segment, interval)
    segment.max_timestamp, segment.max_timestamp_offset = scratch.max_timestamp, scratch.max_timestamp_offset
    segment.first_timestamp = scratch.first_timestamp
    segment.unindexed_bytes = scratch.unindexed_bytes
    segment.index = index
    return index


def _build(cache: FileCache, segment: Segment, interval: int) -> tuple[Segment, SegmentIndex]:
    """Builds a segment's index from its batches. They are added to a scratch segment without a file, as
    appends would add them, so that a failure leaves the real one unchanged. Returns that segment and the
    index.
    """
    scratch = Segment("", segment.base_offset)
    index = scratch.index = SegmentIndex()
    for position, header in headers_from(cache, segment):
        if not 0 <= header.last_offset - segment.base_offset <= RELATIVE_OFFSET_MAX:
            raise BatchDamaged(
                position, f"the batch with offset {header.base_offset} is outside its segment's offset range"
            )
        size = position + header.size_bytes + segment.overhead - scratch.end_position
        scratch.note(header.last_offset, size, header.trusted_timestamp, interval)
    scratch.finish_index()
    return scratch, index


def save_index(files: Files, paths: tuple[str, str], contents: tuple[bytes, bytes]) -> None:
    """Write both index files durably, names included: a crash must not bring an older one back. Raises
    OSError."""
    for path, content in zip(paths, contents, strict=True):
        write_whole(files, path, content).sync()
    files.sync_directory(paths[0].rpartition("/")[0])


def _read(files: Files, segment: Segment) -> SegmentIndex | None:
    contents = []
    for path in index_paths(segment):
        if not files.exists(path):
            return None
        file = files.open(path, "read")
        contents.append(file.read(file.size(), 0))
    offsets, times = contents
    index = SegmentIndex.decode(offsets, times, segment.written_position)
    # An empty time index beside batches may have lost its entries, which would hide the largest timestamp.
    if index is None or (not times and segment.written_position > segment.start):
        return None
    return index


def _attach_index(cache: FileCache, segment: Segment, index: SegmentIndex) -> bool:
    """Attach an index to the segment and find its largest timestamp. False if it does not fit the batches.

    Only the last offset entry and time entry are checked here; the others are checked when used. The batches
    after the last entry are scanned, so an index that ends too early only costs time.
    """
    last_time = index.last_time()
    largest, largest_relative = last_time or (-1, -1)
    try:
        if last_time is not None and not _has_time(cache, segment, index, last_time):
            return False
        position, relative = index.entry_before(RELATIVE_OFFSET_MAX)
        for at, header in headers_from(cache, segment, position):
            if at == position and relative >= 0 and header.last_offset != segment.base_offset + relative:
                return False
            if header.trusted_timestamp > largest:
                largest = header.trusted_timestamp
                largest_relative = header.last_offset - segment.base_offset
    except BatchDamaged:
        return False
    if segment.first_timestamp < 0:
        for _, first in headers_from(cache, segment):
            segment.first_timestamp = first.trusted_timestamp
            break
    segment.max_timestamp = largest
    segment.max_timestamp_offset = segment.base_offset + largest_relative
    segment.index = index
    return True


def _has_time(cache: FileCache, segment: Segment, index: SegmentIndex, entry: tuple[int, int]) -> bool:
    """Whether the segment has a batch with exactly the timestamp and last offset of this time index entry."""
    timestamp, relative = entry
    last_offset = segment.base_offset + relative
    for _, header in headers_from(cache, segment, index.entry_before(relative)[0]):
        if header.last_offset >= last_offset:
            return header.last_offset == last_offset and header.trusted_timestamp == timestamp
    return False


def end_in_file(files: Files, cache: FileCache, segment: Segment) -> int:
    """The offset after the last batch of a closed segment. Its index saves reading it from the beginning.

    Raises BatchDamaged and OSError.
    """
    # Try the index's last entry first. If it does not fit the file, read from the first byte.
    for last_offset, position in (*_last_entry(files, segment), (NOT_INDEXED, 0)):
        end = segment.base_offset
        try:
            for at, header in headers_from(cache, segment, position):
                if at == position and last_offset not in (NOT_INDEXED, header.last_offset):
                    break
                end = header.last_offset + 1
            else:
                # A torn index may point behind the last batch.
                if end > segment.base_offset or last_offset == NOT_INDEXED:
                    return end
        except BatchDamaged:
            if last_offset == NOT_INDEXED:
                raise
    raise AssertionError("reading a segment from its beginning must find its end or raise")


def _last_entry(files: Files, segment: Segment) -> list[tuple[int, int]]:
    """Returns the last entry of a segment's offset index file as [(last offset, position)], or [] if it has
    none.
    """
    path = index_paths(segment)[0]
    if not files.exists(path) or files.size(path) < _index_entry.size:
        return []
    file = files.open(path, "read")
    content = file.read(_index_entry.size, file.size() - _index_entry.size)
    relative, position = _index_entry.unpack(content)
    return [(segment.base_offset + relative, position)]


class IndexMemory:
    """Limits the memory for the indexes of closed segments.

    The least recently used index is dropped first.
    """

    def __init__(self, capacity_bytes: int = INDEX_MEMORY_BYTES) -> None:
        self._capacity = capacity_bytes
        self._used = 0
        self._segments: OrderedDict[Segment, int] = OrderedDict()

    def touch(self, segment: Segment) -> None:
        """Note that a closed segment's index was loaded or used."""
        size = self._segments.get(segment)
        if size is not None:
            self._segments.move_to_end(segment)
            return
        if segment.index is None or segment.retired:
            return
        size = segment.index.bytes_used
        self._segments[segment] = size
        self._used += size
        while self._used > self._capacity and len(self._segments) > 1:
            oldest, freed = self._segments.popitem(last=False)
            oldest.index = None
            self._used -= freed

    def drop(self, segment: Segment) -> None:
        """Stop counting a segment that was removed or became the active one."""
        self._used -= self._segments.pop(segment, 0)
