"""The fake disk forgets what it may forget, and only that."""

from __future__ import annotations

import errno
import random

import pytest

from rivven.testing.files import CrashFiles, Fault, PowerCut


def _after_crashes(prepare: object, observe: object) -> set[object]:
    """Everything that can be observed after a crash."""
    seen = set()
    for seed in range(200):
        files = CrashFiles()
        prepare(files)  # type: ignore[operator]
        files.crash(random.Random(seed))
        seen.add(observe(files))  # type: ignore[operator]
    return seen


def _synced(files: CrashFiles, path: str, content: bytes):
    """A new file whose content is on the disk, but not yet its name."""
    file = files.open(path, "new")
    file.write((content,), 0)
    file.sync()
    return file


def _content(files: CrashFiles) -> bytes | None:
    return files.content("/f") if files.exists("/f") else None


def test_fake_disk_crash_may_lose_a_file_whose_name_was_not_synced() -> None:
    def prepare(files: CrashFiles) -> None:
        _synced(files, "/f", b"x")

    assert _after_crashes(prepare, _content) == {None, b"x"}


def test_fake_disk_crash_keeps_synced_content_under_a_synced_name() -> None:
    def prepare(files: CrashFiles) -> None:
        _synced(files, "/f", b"x")
        files.sync_directory("/")

    assert _after_crashes(prepare, _content) == {b"x"}


def test_fake_disk_crash_loses_unsynced_pages_individually() -> None:
    page = b"1" * 4096

    def prepare(files: CrashFiles) -> None:
        file = _synced(files, "/f", page + page)
        files.sync_directory("/")
        file.write((b"2" * 8192,), 0)

    seen = {(content[:1], content[-1:]) for content in _after_crashes(prepare, _content)}  # type: ignore[index]
    assert seen == {(b"1", b"1"), (b"1", b"2"), (b"2", b"1"), (b"2", b"2")}


def test_fake_disk_crash_may_restore_an_older_version_of_a_page() -> None:
    def prepare(files: CrashFiles) -> None:
        file = files.open("/f", "new")
        file.sync()
        files.sync_directory("/")
        file.write((b"a",), 0)
        file.write((b"b",), 0)

    assert {b"", b"\0", b"a", b"b"} <= _after_crashes(prepare, _content)


def test_fake_disk_crash_keeps_or_undoes_a_rename_atomically() -> None:
    def prepare(files: CrashFiles) -> None:
        files.put("/f", b"old")
        _synced(files, "/g", b"new")
        files.sync_directory("/")
        files.rename("/g", "/f")

    assert _after_crashes(prepare, lambda files: (_content(files), files.exists("/g"))) == {
        (b"old", True),
        (b"new", False),
    }


def test_fake_disk_crash_may_undo_a_file_removal() -> None:
    def prepare(files: CrashFiles) -> None:
        files.put("/f", b"x")
        files.remove("/f")

    assert _after_crashes(prepare, _content) == {None, b"x"}


def test_fake_disk_drops_pages_on_a_failed_sync_and_lets_the_next_sync_succeed() -> None:
    files = CrashFiles()
    file = files.open("/f", "new")
    files.sync_directory("/")
    file.write((b"x" * 5000,), 0)
    files.faults.append(Fault("sync"))
    with pytest.raises(OSError):
        file.sync()
    file.sync()
    assert file.read(10, 0) == b"x" * 10, "still readable"
    files.crash(random.Random(1))
    assert b"x" not in files.content("/f"), "but not on the disk"


def test_fake_disk_loses_only_handles_and_locks_when_the_process_is_killed() -> None:
    files = CrashFiles()
    file = files.open("/f", "new")
    file.write((b"x",), 0)
    assert files.lock("/lock") is not None and files.lock("/lock") is None
    files.restart()
    assert files.content("/f") == b"x"
    assert files.lock("/lock") is not None
    with pytest.raises(AssertionError):
        file.read(1, 0)


def test_fake_disk_refuses_writes_when_it_is_full() -> None:
    files = CrashFiles(capacity_bytes=10)
    file = files.open("/f", "new")
    assert file.write((b"x" * 6,), 0) == 6
    assert file.write((b"y" * 6,), 6) == 4, "short"
    with pytest.raises(OSError) as full:
        file.write((b"z",), 10)
    assert full.value.errno == errno.ENOSPC
    assert file.write((b"over",), 0) == 4
    files.remove("/f")
    assert files.free_bytes("/") == 10


def test_fake_disk_can_lose_power_at_any_operation_and_stays_off() -> None:
    for number in range(1, 5):
        files = CrashFiles()
        files.cut_power_at = number
        with pytest.raises(PowerCut):
            file = files.open("/f", "new")
            file.write((b"x",), 0)
            file.sync()
            files.sync_directory("/")
        with pytest.raises(PowerCut):
            files.make_directory("/d")
        files.crash(random.Random(number))
        files.make_directory("/d")


def test_fake_disk_fault_hits_only_the_chosen_path_and_call() -> None:
    files = CrashFiles()
    files.faults.append(Fault("write", errno.EIO, path="b", skip=1, written=2))
    a, b = files.open("/a", "new"), files.open("/b", "new")
    assert a.write((b"1234",), 0) == b.write((b"1234",), 0) == 4
    with pytest.raises(OSError):
        b.write((b"5678",), 4)
    assert files.content("/b") == b"123456"
    assert b.write((b"78",), 6) == 2
