"""`exists` is false only for a name that is certainly absent."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from rivven.log.files import OsFiles
from rivven.log.identity import refusal
from rivven_keys import key_file
from rivven_keys.files import KeyFileSystem, PrivateFiles
from rivven_keys.provider import KeyProviderError

both = pytest.mark.parametrize("files", [OsFiles(), PrivateFiles()], ids=["log", "keys"])


def fail_lookups(monkeypatch: pytest.MonkeyPatch, folder: Path, code: int) -> None:
    lstat = os.lstat

    def failing(path: str, **options: int) -> os.stat_result:
        if str(path).startswith(f"{folder}/"):
            raise OSError(code, os.strerror(code), path)
        return lstat(path, **options)

    monkeypatch.setattr(os, "lstat", failing)


@both
def test_file_existence_check_is_false_for_an_absent_file(files: KeyFileSystem, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to(tmp_path)
    assert files.exists(f"{tmp_path}/file")
    for absent in ("other", "folder/below/it", "file/below", "link/other"):
        assert not files.exists(f"{tmp_path}/{absent}")
    assert not files.exists("no-such-folder/name")


@both
@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO, errno.ESTALE])
def test_file_existence_check_raises_when_the_lookup_fails(
    files: KeyFileSystem, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    fail_lookups(monkeypatch, tmp_path, code)
    with pytest.raises(OSError, match=os.strerror(code)):
        files.exists(f"{tmp_path}/name")


@both
def test_file_existence_check_raises_for_a_path_behind_a_dangling_symlink(
    files: KeyFileSystem, tmp_path: Path
) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "volume/folder")
    assert files.exists(f"{tmp_path}/link")
    with pytest.raises(OSError, match="may not be mounted") as raised:
        files.exists(f"{tmp_path}/link/below/name")
    assert not isinstance(raised.value, FileNotFoundError)


def test_key_file_that_cannot_be_looked_up_is_not_reported_as_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "topic.keys").touch(mode=0o600)
    fail_lookups(monkeypatch, tmp_path, errno.EIO)
    with pytest.raises(KeyProviderError, match="Input/output error"):
        key_file.remove(PrivateFiles(), f"{tmp_path}/topic.keys")


def test_hint_for_read_only_file_system_names_the_disk() -> None:
    hint = refusal("/data", OSError(errno.EROFS, "Read-only file system", "/data/lock")).hint
    assert "disk error" in hint
    assert "chown" not in hint
