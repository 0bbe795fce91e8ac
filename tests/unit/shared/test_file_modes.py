"""Which modes let other users in. tests/deployment has the broker in a pod."""

from __future__ import annotations

import os
import struct

import pytest

from rivven_shared import file_modes
from rivven_shared.file_modes import WRITE, open_to_others

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="it takes root to give files away")


@pytest.fixture(autouse=True)
def members(monkeypatch):
    found = {os.geteuid()}
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setattr(file_modes, "_group_members", lambda _: found)
    return found


def key_in(directory, directory_mode, mode):
    directory.mkdir(parents=True)
    (key := directory / "key").touch()
    for path, bits in ((directory, directory_mode), (key, mode)):
        os.chown(path, -1, os.getegid())
        path.chmod(bits)
    return key


def is_open(path, *bits):
    return open_to_others(path, path.stat(), *bits)


@pytest.mark.parametrize(
    ("directory", "mode", "expected"),
    [
        (0o755, 0o600, False),
        (0o2770, 0o660, False),
        (0o2775, 0o440, False),
        (0o770, 0o660, True),
        (0o2770, 0o664, True),
        (0o755, 0o644, True),
    ],
)
def test_group_readable_key_file_is_accepted_only_with_the_modes_that_kubernetes_fs_group_sets(
    tmp_path, directory, mode, expected
):
    assert is_open(key_in(tmp_path / "keys", directory, mode)) is expected


@pytest.mark.parametrize(("mode", "expected"), [(0o2775, False), (0o775, True), (0o2777, True)])
def test_key_directory_counts_as_exposed_if_other_users_may_write_to_it(tmp_path, mode, expected):
    assert is_open(key_in(tmp_path / "keys", mode, 0o600).parent, WRITE) is expected


def test_key_file_of_a_group_with_other_members_counts_as_exposed_except_in_a_pod(
    tmp_path, members, monkeypatch
):
    key = key_in(tmp_path / "keys", 0o2770, 0o660)
    members.add(54321)
    assert is_open(key)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    assert not is_open(key)


@as_root
def test_key_file_of_a_foreign_group_counts_as_exposed(tmp_path):
    key = key_in(tmp_path / "keys", 0o2770, 0o660)
    for path in (key, key.parent):
        os.chown(path, -1, 54321)
    assert is_open(key)


def test_key_file_with_a_posix_acl_counts_as_exposed(tmp_path):
    key = key_in(tmp_path / "keys", 0o2770, 0o600)
    nobody = 0xFFFFFFFF
    entries = ((1, 6, nobody), (2, 4, 54321), (4, 0, nobody), (16, 4, nobody), (32, 0, nobody))
    listed = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
    try:
        os.setxattr(key, "system.posix_acl_access", listed)
    except OSError, AttributeError:
        pytest.skip("this file system has no access lists")
    assert is_open(key)


@as_root
@pytest.mark.parametrize(("mode", "expected"), [(0o440, False), (0o644, False), (0o666, True)])
def test_key_file_of_a_mounted_kubernetes_secret_may_have_wider_permissions(tmp_path, mode, expected):
    key = key_in(tmp_path / "..2026_01_01", 0o755, mode)
    (tmp_path / "key").symlink_to(key)
    assert is_open(tmp_path / "key"), "a link alone makes no Secret"
    (tmp_path / "..data").symlink_to(key.parent.name)
    assert is_open(tmp_path / "key") is expected
