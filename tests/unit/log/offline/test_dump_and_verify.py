"""`rivven log verify` and `rivven log dump`, as functions."""

from __future__ import annotations

import errno

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.encryption.sealing import parse_frame
from rivven.log.files import File, Lock, OpenMode, WrappedFiles
from rivven.log.identity import DirectoryLocked
from rivven.log.offline.dump import BatchDamaged, dump_segment
from rivven.log.offline.verify import verify
from rivven.records.batch import assemble_batch, parse_header
from rivven.testing.files import CrashFiles
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import DIRECTORY, ROOT, batch_of, broker

SEGMENT = f"{DIRECTORY}/00000000000000000000.log"


@pytest.fixture
def files() -> CrashFiles:
    """Ten batches of two records in several segments, after a clean stop."""
    with broker(config=TopicConfig(segment_bytes=500, index_interval_bytes=0)) as b:
        for number in range(10):
            b.commit(batch_of(b"%d" % number * 30, b"second", producer_id=1, sequence=2 * number))
        return b.stop()


def test_log_verify_has_no_findings_for_an_intact_directory(files: CrashFiles) -> None:
    report = verify(files, ROOT)
    assert (report.partitions, report.batches, report.records) == (1, 10, 20)
    assert report.segments > 2 and report.size_bytes > 1000
    assert report.findings == [] and not report.damaged


class ReadOnlyFiles(WrappedFiles):
    """Refuses to open a file for writing, as a disk that is mounted read-only does."""

    def open(self, path: str, mode: OpenMode) -> File:
        if mode != "read":
            raise OSError(errno.EROFS, "Read-only file system", path)
        return super().open(path, mode)

    def lock(self, path: str) -> Lock | None:
        raise OSError(errno.EROFS, "Read-only file system", path)


def test_log_verify_checks_a_read_only_directory_and_says_that_it_is_not_locked(files: CrashFiles) -> None:
    report = verify(ReadOnlyFiles(files), ROOT)
    assert report.records == 20 and not report.damaged
    [finding] = report.findings
    assert "not locked" in finding.reason

    files.put(SEGMENT, files.content(SEGMENT)[:-1])
    assert verify(ReadOnlyFiles(files), ROOT).damaged


def test_log_verify_reports_damage_that_follows_the_maximum_number_of_hints(
    files: CrashFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rivven.log.offline.verify.FINDINGS_MAX", 1)
    segments = [f"{DIRECTORY}/{name}" for name in files.list(DIRECTORY) if name.endswith(".log")]
    for path in segments:
        files.put(path, files.content(path)[:-1])

    # A read-only directory gives a hint before any segment is read.
    report = verify(ReadOnlyFiles(files), ROOT)

    assert report.damaged
    assert [finding.damage for finding in report.findings] == [False, True]


@pytest.mark.medium
@pytest.mark.parametrize("path", [ROOT, DIRECTORY, SEGMENT])
def test_log_verify_reports_every_flipped_bit_as_damage_at_its_batch(files: CrashFiles, path: str) -> None:
    content = files.content(SEGMENT)
    size = len(content) // 4
    for position in range(size + 16, 2 * size):
        damaged = bytearray(content)
        damaged[position] ^= 1
        files.put(SEGMENT, bytes(damaged))
        report = verify(files, path)
        assert report.damaged
        assert (report.findings[0].path, report.findings[0].position) == (SEGMENT, size)


def test_log_verify_reports_a_wrong_index_as_a_finding_but_not_as_damage(files: CrashFiles) -> None:
    for suffix, at in (("index", 7), ("index", 3), ("timeindex", 7)):
        path = SEGMENT.replace(".log", f".{suffix}")
        content = files.content(path)
        damaged = bytearray(content)
        damaged[at] ^= 2
        files.put(path, bytes(damaged))
        report = verify(files, ROOT)
        assert report.findings and not report.damaged
        assert report.findings[0].path == path or "index" in report.findings[0].path
        files.put(path, content)


def test_log_verify_reports_decreasing_offsets_as_damage(files: CrashFiles) -> None:
    content = bytearray(files.content(SEGMENT))
    size = len(content) // 4
    content[size : size + 8] = (0).to_bytes(8, "big")
    files.put(SEGMENT, bytes(content))
    report = verify(files, DIRECTORY)
    assert report.damaged and "offset 0 after 1" in report.findings[0].reason


def test_log_verify_reports_missing_durable_bytes_as_damage(files: CrashFiles) -> None:
    last = max(name for name in files.list(DIRECTORY) if name.endswith(".log"))
    files.remove(f"{DIRECTORY}/{last}")
    report = verify(files, ROOT)
    assert report.damaged
    assert any("are missing" in finding.reason for finding in report.findings)


def test_log_verify_reports_damaged_metadata_files(files: CrashFiles) -> None:
    snapshot = next(name for name in files.list(DIRECTORY) if name.endswith(".snapshot"))
    files.put(f"{DIRECTORY}/{snapshot}", b"x")
    files.put(f"{DIRECTORY}/leader-epochs", b"x")
    files.put(f"{ROOT}/log-checkpoint", b"x")
    found = {finding.path.rpartition("/")[2]: finding.damage for finding in verify(files, ROOT).findings}
    assert found == {snapshot: False, "leader-epochs": False, "log-checkpoint": True}


def test_log_verify_refuses_a_directory_in_use() -> None:
    with broker() as b:
        b.commit(batch_of(b"x"))
        with pytest.raises(DirectoryLocked):
            verify(b.files, ROOT)
        assert verify(b.files, DIRECTORY).batches == 1


def test_log_verify_refuses_a_file_that_is_not_named_like_a_segment(files: CrashFiles) -> None:
    files.put(f"{DIRECTORY}/x.log", b"")
    with pytest.raises(ValueError, match="not named like a segment"):
        verify(files, f"{DIRECTORY}/x.log")


def test_log_dump_shows_batch_headers_and_records(files: CrashFiles) -> None:
    batches = list(dump_segment(files, SEGMENT, records=True))
    assert [batch.header.base_offset for batch in batches] == [0, 2, 4, 6]
    assert all(batch.crc_matches for batch in batches)
    assert [(record.offset, record.value) for record in batches[1].records] == [
        (2, b"1" * 30),
        (3, b"second"),
    ]
    assert next(dump_segment(files, SEGMENT)).records == ()


def test_log_dump_continues_after_a_wrong_crc_and_stops_where_no_batch_begins(files: CrashFiles) -> None:
    content = bytearray(files.content(SEGMENT))
    content[80] ^= 1
    files.put(SEGMENT, bytes(content) + b"garbage")
    seen = []
    with pytest.raises(BatchDamaged) as stopped:
        for batch in dump_segment(files, SEGMENT, records=True):
            seen.append(batch.crc_matches)
    assert seen == [False, True, True, True]
    assert stopped.value.position == len(content)


@pytest.fixture
def sealed() -> CrashFiles:
    """Ten sealed batches in several segments, after a clean stop."""
    config = TopicConfig(segment_bytes=800, index_interval_bytes=0, encryption_enabled=True)
    with broker(config=config, keys=StaticSegmentKeys()) as b:
        for number in range(10):
            b.commit(batch_of(b"%d" % number * 30, b"second", producer_id=1, sequence=2 * number))
        return b.stop()


def test_log_verify_checks_encrypted_segments_without_keys(sealed: CrashFiles) -> None:
    report = verify(sealed, ROOT)
    assert report.findings == []
    assert (report.batches, report.records) == (10, 20)
    assert report.sealed_segments == report.segments > 2


@pytest.mark.medium
@pytest.mark.parametrize("path", [ROOT, DIRECTORY, SEGMENT])
def test_log_verify_reports_every_flipped_bit_of_an_encrypted_segment_as_damage(
    sealed: CrashFiles, path: str
) -> None:
    content = sealed.content(SEGMENT)
    size = parse_frame(content, 128)[1]
    for position in range(4, 128 + size):
        damaged = bytearray(content)
        damaged[position] ^= 1
        sealed.put(SEGMENT, bytes(damaged))
        report = verify(sealed, path)
        assert report.damaged
        found = report.findings[0]
        assert (found.path, found.position) == (SEGMENT, 0 if position < 128 else 128)


def test_log_verify_reports_a_segment_of_another_partition_as_damage(sealed: CrashFiles) -> None:
    other = DIRECTORY.removesuffix("-0") + "-1"
    sealed.make_directory(other)
    sealed.put(SEGMENT.replace(DIRECTORY, other), sealed.content(SEGMENT))
    report = verify(sealed, ROOT)
    assert any("was encrypted for partition" in finding.reason for finding in report.findings)


def test_log_dump_of_an_encrypted_segment_shows_headers_and_no_records(sealed: CrashFiles) -> None:
    batches = list(dump_segment(sealed, SEGMENT, records=True))
    assert len(batches) >= 2
    assert batches[0].position == 128
    for number, batch in enumerate(batches):
        assert batch.sealed and batch.crc_matches and batch.records == ()
        assert batch.unreadable == "they are sealed"
        assert (batch.header.base_offset, batch.header.producer_id) == (2 * number, 1)
    content = bytearray(sealed.content(SEGMENT))
    content[200] ^= 1
    sealed.put(SEGMENT, bytes(content))
    assert [batch.crc_matches for batch in dump_segment(sealed, SEGMENT)] == [
        False,
        *[True] * (len(batches) - 1),
    ]
    sealed.put(SEGMENT, bytes(content[:50]))
    with pytest.raises(BatchDamaged, match="cut short"):
        list(dump_segment(sealed, SEGMENT))


def test_log_verify_reports_an_unreadable_batch_with_its_offsets(files: CrashFiles) -> None:
    content = files.content(SEGMENT)
    size = len(content) // 4
    header = parse_header(content, size)
    unreadable = assemble_batch(header._replace(attributes=1), content[size + 61 : 2 * size])
    files.put(SEGMENT, content[:size] + unreadable + content[2 * size :])
    [finding] = verify(files, ROOT).findings
    assert (finding.path, finding.position, finding.damage) == (SEGMENT, size, True)
    assert "offsets 2 to 3" in finding.reason
