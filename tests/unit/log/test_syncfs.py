"""One call for a whole file system counts only where it syncs everything and reports what was lost."""

from __future__ import annotations

import ctypes
import errno
import os
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from rivven.log.committer import SYNCFS_FROM
from rivven.log.files import OsFiles
from rivven.testing.files import CrashFiles, Fault
from tests.shipped.file_systems import overlay, small_ext4
from tests.unit.log.harness import batch_of, broker

linux = pytest.mark.skipif(sys.platform != "linux", reason="syncfs(2) is Linux'")


@linux
def test_syncfs_is_trusted_on_ext4(tmp_path: Path) -> None:
    with small_ext4(tmp_path / "disk", 8) as disk:
        assert OsFiles().sync_all(str(disk))


@linux
def test_syncfs_is_not_trusted_on_an_overlay_file_system(tmp_path: Path) -> None:
    with overlay(tmp_path / "disk") as disk:
        assert not OsFiles().sync_all(str(disk))


@linux
@pytest.mark.parametrize("path", ["/proc", "/dev/shm"])
def test_syncfs_is_not_trusted_where_it_is_not_known_to_report_errors(path: str) -> None:
    if not Path(path).is_dir():
        pytest.skip(f"there is no {path}")
    assert not OsFiles().sync_all(path)


def test_syncfs_is_not_trusted_for_partitions_on_another_disk() -> None:
    """Somebody has mounted one there."""

    class TwoDisks(CrashFiles):
        def disk_of(self, path: str) -> int:
            return int("/partitions" in path)

    with broker(files=TwoDisks()) as b:
        logs = [b.open(number) for number in range(SYNCFS_FROM)]
        b.files.faults.append(Fault("sync_all", times=1000))
        for log in logs:
            b.append(batch_of(b"x"), log)
        b.settle()
        assert [log.durable_end for log in logs] == [1] * SYNCFS_FROM
        assert b.directory.online


@linux
def test_syncfs_uses_the_watched_descriptor_and_reports_its_error_from_linux_5_8_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[int] = []

    def ext4(_fd: int, found: ctypes.Array[ctypes.c_char]) -> int:
        ctypes.c_ulong.from_buffer(found).value = 0xEF53
        return 0

    def fail_after_one(fd: int) -> int:
        synced.append(fd)
        ctypes.set_errno(errno.EIO)
        return 0 if len(synced) == 1 else -1

    monkeypatch.setattr(ctypes, "CDLL", lambda *_, **__: SimpleNamespace(fstatfs=ext4, syncfs=fail_after_one))
    monkeypatch.setattr("platform.release", lambda: "5.7.19")
    assert not OsFiles().sync_all(str(tmp_path))
    monkeypatch.setattr("platform.release", lambda: "5.8.0")
    files = OsFiles()
    assert files.sync_all(str(tmp_path))
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        files.sync_all(str(tmp_path))
    assert synced[0] == synced[1]
    assert os.fstat(synced[0]).st_ino == tmp_path.stat().st_ino
