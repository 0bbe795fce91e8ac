"""A keyring on the operating system's own files: what is written is read again, and by its owner only."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from rivven_keys.files import PrivateFiles
from rivven_keys.key_file import KeyFileRefused
from rivven_keys.keyring_file import keyring_at
from rivven_keys.provider import KeyGone, ProviderUnavailable

USE = {"purpose": "a test"}


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "keys" / "keyring")


def test_keyring_on_real_files_is_created_reopened_and_rotated(path: str) -> None:
    first = keyring_at(path).create()
    wrapped = keyring_at(path).wrap("", b"a data key", USE)
    second = keyring_at(path).rotate("")
    assert wrapped.key_id == first != second == keyring_at(path).current_id("")
    assert keyring_at(path).unwrap(wrapped, USE) == b"a data key"
    assert keyring_at(path).destroy(first).complete
    with pytest.raises(KeyGone, match="was destroyed"):
        keyring_at(path).unwrap(wrapped, USE)


def test_keyring_file_is_readable_only_by_its_owner(path: str) -> None:
    keyring_at(path).create()
    directory = os.path.dirname(path)
    assert stat.S_IMODE(os.stat(directory).st_mode) == 0o700
    assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
    os.chmod(path, 0o640)
    with pytest.raises(KeyFileRefused, match=f"chmod 600 {path}"):
        keyring_at(path).current_id("")
    os.chmod(path, 0o600)
    os.chmod(directory, 0o770)
    with pytest.raises(KeyFileRefused, match=f"chmod 700 {directory}"):
        keyring_at(path).rotate("")


def test_keyring_file_cannot_be_changed_by_two_writers_at_once(path: str) -> None:
    keyring_at(path).create()
    lock = PrivateFiles().lock(f"{path}.lock")
    assert lock is not None
    with pytest.raises(ProviderUnavailable, match="another process is changing the keyring"):
        keyring_at(path).rotate("")
    lock.release()
    assert keyring_at(path).rotate("") == keyring_at(path).current_id("")
