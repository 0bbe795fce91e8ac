"""Closed audit files are compressed and bounded in size, and no crash or forgery goes unnoticed."""

import gzip
import json
import random

import pytest

from rivven.audit import rotated_files
from rivven.audit.compressed_format import BLOCK_BYTES, first_member
from rivven.audit.event_reader import EventFilter, search_page
from rivven.audit.file_sink import SIZE_RULE, FileRules, FileSink
from rivven.audit.rotated_files import COMPRESSED, chain_files, open_lines
from rivven.audit.time_range_search import read_lines
from rivven.audit.verify import Verifier
from rivven.testing.files import CrashFiles, Fault, PowerCut
from tests.unit.audit.trails import KEY, PUBLIC, START_MS, Written, empty_disk
from tests.unit.audit.world import LOG
from tests.unit.clock import ManualClock

FIRST = f"{LOG}.{0:020d}"


def compressing_sink(files: CrashFiles) -> FileSink:
    sink = FileSink(files, LOG, ManualClock(START_MS), FileRules(compress=True))
    sink.open()
    return sink


def compress_all(sink: FileSink) -> None:
    while sink.compress_step():
        pass


def trail_with_closed_file(lines: int = 900) -> Written:
    """900 lines fill two blocks."""
    trail = Written(empty_disk())
    trail.add(lines)
    trail.close_file()
    trail.add(3)
    return trail.store()


def all_lines(files: CrashFiles) -> list[bytes]:
    return [line for path in chain_files(files, LOG) for line, _ in read_lines(open_lines(files, path))]


def test_compressed_audit_file_is_ordinary_gzip_of_the_same_bytes() -> None:
    trail = trail_with_closed_file()
    plain = trail.files.content(FIRST)
    compress_all(compressing_sink(trail.files))
    assert sorted(trail.files.list("/data/audit")) == ["audit.log", f"audit.log.{0:020d}{COMPRESSED}"]
    assert gzip.decompress(trail.files.content(FIRST + COMPRESSED)) == plain
    assert trail.files.size(FIRST + COMPRESSED) < len(plain) / 5
    assert Verifier(trail.files).verify(chain_files(trail.files, LOG)).intact


def test_reader_that_listed_an_uncompressed_audit_file_gets_the_compressed_one() -> None:
    trail = trail_with_closed_file()
    plain = trail.files.content(FIRST)
    compress_all(compressing_sink(trail.files))
    file = open_lines(trail.files, FIRST)
    for size, position in (10, 0), (BLOCK_BYTES, 1_000), (len(plain), BLOCK_BYTES), (5, len(plain)):
        assert file.read(size, position) == plain[position : position + size]


def test_audit_compression_handles_one_block_per_step_so_that_changes_wait_little() -> None:
    trail = trail_with_closed_file(3_000)
    blocks = trail.files.size(FIRST) // BLOCK_BYTES
    sink, steps = compressing_sink(trail.files), 0
    while sink.compress_step():
        steps += 1
    assert steps > blocks >= 3


def check_power_cuts(seed: int) -> None:
    """Cuts the power at each operation of a compression in turn."""
    for operation in range(1, 100):
        trail = trail_with_closed_file()
        files = trail.files
        sink = compressing_sink(files)
        files.cut_power_at = files.operations + operation
        try:
            compress_all(sink)
            finished = True
        except PowerCut:
            finished = False
        files.cut_power_at = None
        files.crash(random.Random(seed * 100 + operation))
        try:
            found = all_lines(files)
        except OSError:
            found = []
        assert found == trail.lines, f"lines are lost after operation {operation}"
        compress_all(compressing_sink(files))
        assert all_lines(files) == trail.lines
        assert sorted(files.list("/data/audit")) == ["audit.log", f"audit.log.{0:020d}{COMPRESSED}"]
        if finished:
            assert operation > 6
            return
    pytest.fail("the compression never ended")


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_power_cut_at_any_step_of_audit_compression_loses_no_line(seed: int) -> None:
    check_power_cuts(seed)


def test_power_cuts_lose_audit_lines_if_the_compressed_file_is_not_synced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replace = rotated_files.Compression._replace_plain_file

    def without_sync(compression: rotated_files.Compression) -> None:
        with monkeypatch.context() as patched:
            patched.setattr(type(compression._target), "sync", lambda _: None)
            replace(compression)

    monkeypatch.setattr(rotated_files.Compression, "_replace_plain_file", without_sync)
    with pytest.raises(AssertionError, match="lines are lost"):
        check_power_cuts(0)


@pytest.mark.parametrize("operation", ["write", "sync", "rename"])
def test_failed_audit_compression_keeps_the_original_file_and_is_retried(operation: str) -> None:
    trail = trail_with_closed_file()
    sink = compressing_sink(trail.files)
    trail.files.faults.append(Fault(operation, times=1))
    with pytest.raises(OSError):
        compress_all(sink)
    assert sorted(trail.files.list("/data/audit")) == ["audit.log", f"audit.log.{0:020d}"]
    compress_all(sink)
    assert trail.files.exists(FIRST + COMPRESSED)
    assert all_lines(trail.files) == trail.lines


def test_audit_compression_does_not_use_the_last_free_disk_space() -> None:
    trail = trail_with_closed_file()
    trail.files.capacity_bytes = 1 << 20
    assert not compressing_sink(trail.files).compress_step()


@pytest.mark.parametrize("damage", ["bit", "cut", "appended", "earlier file time", "earlier block time"])
def test_audit_verify_finds_damage_and_an_index_that_would_hide_lines(damage: str) -> None:
    trail = trail_with_closed_file()
    compress_all(compressing_sink(trail.files))
    content = trail.files.content(FIRST + COMPRESSED)
    head = len(first_member(0, ""))
    changed = {
        "bit": content[:5_000] + bytes([content[5_000] ^ 1]) + content[5_001:],
        "cut": content[:-10],
        "appended": content + gzip.compress(b"forged\n"),
        "earlier file time": content.replace(b"2026-", b"2020-", 1),
        "earlier block time": content[:head] + content[head:].replace(b"2026-", b"2020-", 1),
    }[damage]
    assert changed != content
    trail.files.put(FIRST + COMPRESSED, changed)
    report = Verifier(trail.files).verify(chain_files(trail.files, LOG))
    assert "damaged or changed" in report.findings[0].reason
    assert report.findings[0].file == FIRST + COMPRESSED


def test_audit_size_limit_removes_the_oldest_files_and_records_that_in_a_signed_line() -> None:
    trail = Written(empty_disk())
    for _ in range(10):
        trail.add(100)
        trail.close_file()
    trail.add(1)
    files = trail.store().files
    sink = FileSink(
        files, LOG, ManualClock(START_MS), FileRules(bytes_max=5_000, keep_bytes_max=40_000, compress=True)
    )
    sink.open()
    compress_all(sink)
    (event,) = sink.apply_retention()
    assert len(chain_files(files, LOG)) == 11, "nothing goes before the line is written"
    sink.write([trail.chain.append(event, START_MS, KEY.sign)], durable=False)
    paths = chain_files(files, LOG)
    assert 3 < len(paths) < 11, "plain files would have left one"
    assert sum(map(files.size, paths)) <= 40_000
    first = json.loads(all_lines(files)[0])
    report = Verifier(files, PUBLIC).verify(paths)
    assert report.intact, report.findings
    assert report.removed.startswith(
        f"the {first['sequence']} lines before {first['timestamp']}, by {SIZE_RULE}"
    )
    files.remove(paths[0])
    assert "no record says" in Verifier(files, PUBLIC).verify(paths[1:]).findings[0].reason


def test_audit_verify_reports_a_rotated_file_renamed_to_a_wrong_sequence_number() -> None:
    trail = trail_with_closed_file(5)
    compress_all(compressing_sink(trail.files))
    trail.files.rename(FIRST + COMPRESSED, f"{LOG}.{999:020d}{COMPRESSED}")
    assert len(search_page(trail.files, LOG, EventFilter(), 100).items) == 3
    (finding,) = Verifier(trail.files).verify(chain_files(trail.files, LOG)).findings
    assert finding.reason == "the file was renamed: it begins with the line 0, not 999"
