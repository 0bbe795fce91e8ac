"""Which directories tell of a file, and whether they tell of everything."""

import os
import tempfile
from pathlib import Path

import pytest

from rivven.core import watched_directories
from rivven.core.watched_directories import (
    LINKS_MAX,
    DirectoriesToWatch,
    WatchedDirectory,
    directories_to_watch,
)


def mounted(monkeypatch: pytest.MonkeyPatch, directory: Path, **kinds: str) -> None:
    """Say what lies where: an ext4, and other kinds at names below the directory."""
    lines = ["22 1 0:21 / /proc rw,relatime - proc proc rw", "27 1 254:0 / / rw shared:1 - ext4 /dev/vda rw"]
    for name, kind in kinds.items():
        point = str(directory / name).replace(" ", "\\040")
        lines.append(f"40 27 0:50 / {point} rw shared:2 master:1 - {kind} server:/it rw")
    (directory / "mountinfo").write_text("\n".join(lines) + "\n")
    monkeypatch.setattr(watched_directories, "MOUNTS", directory / "mountinfo")


def directories(found: DirectoriesToWatch) -> set[str]:
    return {directory.path for directory in found.directories}


@pytest.fixture(autouse=True)
def local(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mounted(monkeypatch, tmp_path)


@pytest.mark.parametrize("there", [True, False])
def test_file_is_watched_through_its_directory_whether_or_not_it_exists(tmp_path: Path, there: bool) -> None:
    if there:
        (tmp_path / "users.yaml").write_text("a")
    found = directories_to_watch([tmp_path / "users.yaml"])
    status = tmp_path.stat()
    assert found == DirectoriesToWatch(
        frozenset({WatchedDirectory(str(tmp_path), status.st_dev, status.st_ino)}), True
    )


def test_directory_of_every_symlink_on_a_path_is_watched(tmp_path: Path) -> None:
    for name in ("secret/..2026", "etc", "store/v1"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "secret/..2026/tls.crt").write_text("a")
    (tmp_path / "secret/..data").symlink_to("..2026")
    (tmp_path / "secret/tls.crt").symlink_to("..data/tls.crt")
    (tmp_path / "store/v1/up").symlink_to("../../secret")
    (tmp_path / "etc/current").symlink_to(tmp_path / "store/v1")
    found = directories_to_watch([tmp_path / "etc/current/up/tls.crt"])
    assert found.notifies
    assert directories(found) == {
        str(tmp_path / name) for name in ("etc", "store/v1", "secret", "secret/..2026")
    }


def test_file_watcher_on_a_directory_also_watches_its_parent(tmp_path: Path) -> None:
    (tmp_path / "policies").mkdir()
    found = directories_to_watch([tmp_path / "policies"])
    assert found.notifies
    assert directories(found) == {str(tmp_path), str(tmp_path / "policies")}


def test_relative_path_is_watched_from_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "a").mkdir()
    monkeypatch.chdir(tmp_path)
    assert directories(directories_to_watch([Path("a/users.yaml")])) == {str(tmp_path / "a")}


@pytest.mark.parametrize("kind", ["nfs4", "cifs", "9p", "virtiofs", "fuse.sshfs", "overlayfs-of-nobody"])
def test_file_events_are_not_trusted_on_network_file_systems(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    mounted(monkeypatch, tmp_path, **{"a mount": kind})
    (tmp_path / "a mount/deep").mkdir(parents=True)
    (tmp_path / "beside").mkdir()
    assert not directories_to_watch([tmp_path / "beside/a", tmp_path / "a mount/deep/a"]).notifies
    assert directories_to_watch([tmp_path / "beside/a"]).notifies
    (tmp_path / "beside/a").symlink_to("../a mount/deep/a")
    assert not directories_to_watch([tmp_path / "beside/a"]).notifies


def test_last_mount_at_a_mount_point_decides_whether_file_events_are_trusted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounted(monkeypatch, tmp_path, data="nfs")
    (tmp_path / "data").mkdir()
    with (tmp_path / "mountinfo").open("a") as file:
        file.write(f"41 27 0:51 / {tmp_path}/data rw - tmpfs tmpfs rw\n")
    assert directories_to_watch([tmp_path / "data/a"]).notifies


def test_file_events_are_not_trusted_for_bind_mounted_or_hard_linked_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Mounted over a name, as containers get single files; or written by another name."""
    for name in ("mounted", "linked"):
        (tmp_path / name).write_text("a")
    assert directories_to_watch([tmp_path / "mounted", tmp_path / "linked"]).notifies
    mounted(monkeypatch, tmp_path, mounted="ext4")
    assert not directories_to_watch([tmp_path / "mounted"]).notifies
    assert directories_to_watch([tmp_path / "linked"]).notifies
    os.link(tmp_path / "linked", tmp_path / "other")
    assert not directories_to_watch([tmp_path / "linked"]).notifies


@pytest.mark.parametrize("what", ["no directory", "a loop", "no list of mounts", "a long list", "no text"])
def test_file_events_are_not_trusted_when_a_path_cannot_be_resolved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    path = tmp_path / "a"
    if what == "no directory":
        path = tmp_path / "gone" / "a"
    elif what == "a loop":
        path.symlink_to("a")
    elif what == "no list of mounts":
        monkeypatch.setattr(watched_directories, "MOUNTS", tmp_path / "none")
    elif what == "a long list":
        monkeypatch.setattr(watched_directories, "MOUNTS_BYTES_MAX", 50)
    else:
        path = tmp_path / os.fsdecode(b"\xff") / "a"
        path.parent.mkdir()
    assert directories_to_watch([path]) == DirectoriesToWatch(frozenset(), False)


def test_file_watch_follows_as_many_symlinks_as_the_system_does(tmp_path: Path) -> None:
    (tmp_path / "0").write_text("a")
    for i in range(LINKS_MAX + 1):
        (tmp_path / f"{i + 1}").symlink_to(str(i))
    assert directories_to_watch([tmp_path / f"{LINKS_MAX}"]).notifies
    assert (tmp_path / f"{LINKS_MAX}").read_text() == "a"
    assert not directories_to_watch([tmp_path / f"{LINKS_MAX + 1}"]).notifies


def test_file_events_are_not_trusted_in_a_directory_that_cannot_be_listed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Files in it can be opened by name, but inotify asks for the right to read it."""
    root = os.geteuid() == 0
    with tempfile.TemporaryDirectory() as made:
        directory = Path(made)
        mounted(monkeypatch, directory)
        for name, mode in (("open", 0o755), ("closed", 0o311)):
            (directory / name).mkdir()
            (directory / name / "a").write_text("a")
            (directory / name).chmod(mode)
        directory.chmod(0o755)
        if root:
            os.seteuid(65534)  # root may read every directory
        try:
            assert directories_to_watch([directory / "open/a"]).notifies
            assert not directories_to_watch([directory / "closed/a"]).notifies
        finally:
            if root:
                os.seteuid(0)
            (directory / "closed").chmod(0o755)
