"""Users' files that commands replace, when they are links."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from rivven.app.serve import announce_ready
from rivven.core.private_files import write_for_service, write_private
from rivven.log.files import OsFiles
from rivven_keys import framed_file

STRANGER = 4711
WRITERS = {
    "private": lambda path: write_private(path, b"new"),
    "service": lambda path: write_for_service(path, b"new", public=True),
    "framed": lambda path: framed_file.replace(OsFiles(), str(path), b"new"),
    "ready": lambda path: announce_ready({"new": 1}, path),
}
each_writer = pytest.mark.parametrize("write", WRITERS.values(), ids=WRITERS)


@pytest.fixture
def link(tmp_path: Path) -> Path:
    for folder in ("here", "there"):
        (tmp_path / folder).mkdir(0o700)
    (tmp_path / "there/file").write_bytes(b"old")
    (tmp_path / "here/file").symlink_to("../there/file")
    return tmp_path / "here/file"


@each_writer
def test_link_stays_and_its_target_is_replaced(link: Path, write) -> None:
    write(link)
    assert link.is_symlink() and b"new" in link.read_bytes()


@each_writer
def test_link_into_a_missing_volume_gets_no_file(link: Path, write) -> None:
    link.resolve().parent.rename(link.parent / "away")
    with pytest.raises(OSError, match="mount its volume"):
        write(link)
    assert link.is_symlink() and not link.exists()


@each_writer
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to other users")
def test_another_users_link_is_followed_only_into_that_users_folder(link: Path, write) -> None:
    os.chown(link.parent, STRANGER, STRANGER)
    os.lchown(link, STRANGER, STRANGER)
    with pytest.raises(PermissionError, match="is not followed"):
        write(link)
    assert link.read_bytes() == b"old"
    os.chown(link.resolve().parent, STRANGER, STRANGER)
    write(link)
    assert b"new" in link.resolve().read_bytes()


def test_hard_link_keeps_the_old_content_with_a_warning(tmp_path: Path, caplog) -> None:
    write_private(tmp_path / "key", b"old")
    os.link(tmp_path / "key", tmp_path / "backup")
    write_private(tmp_path / "key", b"new")
    assert (tmp_path / "backup").read_bytes() == b"old"
    assert "keep its old content" in caplog.text
