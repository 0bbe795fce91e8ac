"""What is found in one stored segment."""

from __future__ import annotations

import pytest

from rivven.errors import CorruptMessage
from rivven.log.corrected_timestamps import times_path
from rivven.log.index import SegmentIndex
from rivven.log.segment_rewrite import SourceSegment
from rivven.log.upgrade_check_jobs import UNREADABLE_LISTED_MAX, check_batches_decode
from rivven.records.batch import assemble_batch, parse_header, patch_max_timestamp, patch_offset_and_epoch
from rivven.testing.files import CrashFiles
from tests.unit.log.harness import NOW, batch_of

PATH = "/p/00000000000000000100.log"


def stored(files: CrashFiles, *batches: memoryview) -> SourceSegment:
    for number, batch in enumerate(batches):
        patch_offset_and_epoch(batch, 100 + number, 0)
    content = b"".join(batches)
    if not files.exists("/p"):
        files.make_directory("/p")
    files.put(PATH, content)
    return SourceSegment(100, 100 + len(batches), PATH, len(content))


def test_post_upgrade_segment_scan_writes_corrections_only_for_wrong_batch_timestamps() -> None:
    files = CrashFiles()
    batches = [batch_of(b"v", timestamp=NOW + number) for number in range(5)]
    source = stored(files, *batches)
    assert check_batches_decode(files, source, 0, keep=True) == (False, 0, ())
    assert not files.exists(times_path(PATH))
    patch_max_timestamp(batches[3], -1)
    source = stored(files, *batches)
    assert check_batches_decode(files, source, 0, keep=False) == (True, 0, ())
    assert not files.exists(times_path(PATH))
    assert check_batches_decode(files, source, 0, keep=True) == (True, 0, ())
    content = files.content(times_path(PATH))
    index = SegmentIndex.decode(b"", content[12 + 32 : -4], 0)
    assert index is not None
    assert index.last_time() == (NOW + 4, 4)


def test_post_upgrade_segment_scan_counts_every_unreadable_batch_and_lists_the_first_ones() -> None:
    files = CrashFiles()
    header = parse_header(batch_of(b"v"))._replace(attributes=2, max_timestamp=-1)
    bad = [memoryview(assemble_batch(header, b"\xff\xff")) for _ in range(UNREADABLE_LISTED_MAX + 5)]
    lies, count, places = check_batches_decode(files, stored(files, batch_of(b"v"), *bad), 0, keep=False)
    assert lies, "they expire with the time they began at"
    assert (count, len(places)) == (UNREADABLE_LISTED_MAX + 5, UNREADABLE_LISTED_MAX)
    position, first, last, reason = places[1]
    assert (position, first, last) == (len(batch_of(b"v")) + len(bad[0]), 102, 102)
    assert "snappy" in reason


def test_post_upgrade_segment_scan_reports_a_crc_failure_as_damage_not_as_an_unreadable_batch() -> None:
    files = CrashFiles()
    batch = batch_of(b"v")
    batch[-1] ^= 1
    with pytest.raises(CorruptMessage):
        check_batches_decode(files, stored(files, batch), 0, keep=True)
