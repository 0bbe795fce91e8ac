"""Key files that are symbolic links or have hard links, on a real disk and across power cuts."""

from __future__ import annotations

import errno
import itertools
import os
import random
from pathlib import Path

import pytest

from rivven.keys import key_file
from rivven.keys.key_file import KeyFileRefused, PrivateOsFiles
from rivven.keys.key_store import open_key_store
from rivven.keys.secrets import MASK_TOKEN, PLAIN_FILES, Secrets
from rivven.log.offline.overlay_files import DryRun
from rivven.testing.files import CrashFiles, Fault, PowerCut
from rivven_keys.keyring_file import KeyringFile, keyring_at
from rivven_keys.provider import KeyGone, KeyProviderError, ProviderUnavailable

CONTEXT = {"purpose": "test"}
SECRET = b"a secret of thirty-two bytes ..."
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to other users")


@pytest.fixture
def volume(private_path: Path) -> Path:
    (private_path / "volume").mkdir(0o700)
    return private_path / "volume"


def shredded(keyring: KeyringFile):
    """Returns a key that was wrapped by a KEK which is then replaced and destroyed."""
    wrapped = keyring.wrap("", SECRET, CONTEXT)
    keyring.rotate("")
    keyring.rotate("")
    assert keyring.destroy(wrapped.key_id).complete
    return wrapped


def write(path: Path, content: bytes) -> Path:
    path.touch(0o600)
    path.write_bytes(content)
    return path


# -- symbolic links ------------------------------------------------------------------------------------------


def test_kek_is_destroyed_at_the_end_of_a_chain_of_relative_links(private_path: Path, volume: Path) -> None:
    keyring_at(volume / "real").create()
    (private_path / "mounted").symlink_to("volume")
    (volume / "current").symlink_to("../volume/real")
    (private_path / "keyring").symlink_to("mounted/current")
    wrapped = shredded(keyring_at(private_path / "keyring"))
    with pytest.raises(KeyGone, match="was destroyed"):
        keyring_at(volume / "real").unwrap(wrapped, CONTEXT)
    assert (private_path / "keyring").is_symlink() and (volume / "current").is_symlink()
    assert sorted(os.listdir(private_path)) == ["keyring", "mounted", "volume"]


def test_link_and_target_share_one_lock(private_path: Path, volume: Path) -> None:
    keyring_at(volume / "real").create()
    (private_path / "keyring").symlink_to(volume / "real")
    held = PrivateOsFiles().lock(f"{volume}/real.lock")
    with pytest.raises(ProviderUnavailable, match="another process"):
        keyring_at(private_path / "keyring").rotate("")
    held.release()


def test_dangling_link_gets_no_new_file_and_proves_no_destruction(private_path: Path, volume: Path) -> None:
    link = private_path / "keyring"
    link.symlink_to(volume / "real")
    keyring = keyring_at(link)
    for call in (
        keyring.create,
        lambda: keyring.current_id(""),
        lambda: keyring.destroy("k1-00000000"),
        lambda: key_file.replace_plain(PrivateOsFiles(), str(link), SECRET),
        lambda: key_file.remove(PrivateOsFiles(), str(link)),
    ):
        with pytest.raises(ProviderUnavailable, match=f"points to {volume}/real, which is missing"):
            call()
    assert link.is_symlink() and not os.listdir(volume)


def test_keyring_in_a_kubernetes_secret_is_read_but_never_changed(private_path: Path, volume: Path) -> None:
    made = keyring_at(volume / "..2026_01_01/keyring").create()
    (volume / "..data").symlink_to("..2026_01_01")
    (volume / "keyring").symlink_to("..data/keyring")
    (private_path / "keyring").symlink_to(volume / "keyring")
    keyring = keyring_at(private_path / "keyring")
    for change in (lambda: keyring.rotate(""), keyring.check_changeable):
        with pytest.raises(KeyFileRefused, match="Kubernetes Secret"):
            change()
    assert keyring.current_id("") == made


def test_keyring_on_a_read_only_volume_is_read_although_a_leftover_cannot_be_removed() -> None:
    files = CrashFiles()
    made = KeyringFile(files, "/keyring").create()
    files.put("/keyring.tmp", b"left")
    files.faults.append(Fault("remove", errno.EROFS, times=9))
    keyring = KeyringFile(files, "/keyring")
    assert keyring.current_id("") == made
    with pytest.raises(KeyFileRefused, match="Read-only file system"):
        keyring.rotate("")


def test_leftover_temporary_files_are_removed_without_following_them(
    private_path: Path, volume: Path
) -> None:
    keyring_at(volume / "real").create()
    (private_path / "keyring").symlink_to(volume / "real")
    write(private_path / "keyring.tmp", (volume / "real").read_bytes())
    (volume / "real.tmp").symlink_to(write(volume / "bystander", SECRET))
    keyring_at(private_path / "keyring").current_id("")
    assert not [*private_path.rglob("*.tmp")]
    assert (volume / "bystander").read_bytes() == SECRET


def test_linked_plain_secret_is_removed_from_its_volume_when_it_is_sealed(
    private_path: Path, volume: Path
) -> None:
    files, link = PrivateOsFiles(), private_path / PLAIN_FILES[MASK_TOKEN]
    link.symlink_to(write(volume / "secret", b"the first secret"))
    Secrets(files, str(private_path), os.urandom).rotate(MASK_TOKEN, lambda: SECRET)
    assert (volume / "secret").read_bytes() == SECRET
    store = open_key_store(files, f"{private_path}/store", "cluster", may_create=True)
    assert Secrets(files, str(private_path), os.urandom, store, bytes(32)).load(MASK_TOKEN) == SECRET
    assert not os.listdir(volume) and sorted(os.listdir(private_path)) == ["store", "volume"]


def test_dry_run_changes_no_linked_file(private_path: Path, volume: Path) -> None:
    link = private_path / "key"
    link.symlink_to(write(volume / "key", SECRET))
    files = DryRun().view(PrivateOsFiles())
    key_file.replace(files, str(link), b"TEST", b"new", erase=True, every_name=True)
    assert key_file.read(files, str(link), b"TEST", "test file") == (0, b"new")
    key_file.remove(files, str(link))
    assert not files.exists(str(link)) and link.read_bytes() == SECRET


@as_root
def test_keyring_and_lock_stay_their_owners_when_root_changes_them(private_path: Path) -> None:
    keyring_at(private_path / "keyring").create()
    (private_path / "keyring.lock").unlink()
    os.chown(private_path / "keyring", 4711, 4711)
    keyring_at(private_path / "keyring").rotate("")
    assert {path.stat().st_uid for path in private_path.iterdir()} == {4711}


# -- hard links ----------------------------------------------------------------------------------------------


def test_hard_links_of_a_keyring_gain_new_keks_and_lose_destroyed_ones(
    private_path: Path, volume: Path
) -> None:
    keyring = keyring_at(private_path / "keyring")
    keyring.create()
    os.link(private_path / "keyring", volume / "backup")
    early = keyring.wrap("", SECRET, CONTEXT)
    keyring.rotate("")
    assert keyring_at(volume / "backup").unwrap(early, CONTEXT) == SECRET, "a rotation ruins no backup"
    keyring.destroy(early.key_id)
    with pytest.raises(KeyGone, match="was destroyed"):
        keyring_at(volume / "backup").unwrap(early, CONTEXT)
    assert (volume / "backup").samefile(private_path / "keyring")


@pytest.mark.medium
def test_no_name_of_a_keyring_stays_unsealed_once_it_has_a_passphrase(
    private_path: Path, volume: Path
) -> None:
    made = keyring_at(volume / "real").create()
    os.link(volume / "real", volume / "second")
    (private_path / "keyring").symlink_to(volume / "real")
    KeyringFile(PrivateOsFiles(), f"{private_path}/keyring", lambda: "a passphrase").current_id("")
    assert not [path for path in volume.iterdir() if made.encode() in path.read_bytes()]
    assert (volume / "second").samefile(volume / "real")


def test_hard_link_of_another_key_file_is_left_whole(private_path: Path, volume: Path) -> None:
    os.link(write(private_path / "key", SECRET), volume / "backup")
    assert key_file.remove(PrivateOsFiles(), f"{private_path}/key")
    assert (volume / "backup").read_bytes() == SECRET


def test_hard_link_made_during_an_unfinished_change_stops_a_destruction() -> None:
    files = CrashFiles()
    keyring = KeyringFile(files, "/keyring")
    first = keyring.create()
    files.link("/keyring", "/backup")
    files.faults.append(Fault("write", errno.EIO, "/keyring.linked", times=2))
    with pytest.raises(ProviderUnavailable):
        keyring.rotate("")
    files.faults.clear()
    files.link("/keyring", "/later")
    with pytest.raises(KeyFileRefused, match="got a hard link while a change was unfinished"):
        keyring.destroy(first)
    files.remove("/later")
    keyring.destroy(first)
    assert KeyringFile(files, "/backup").state(first) == "destroyed"


# -- power cuts ----------------------------------------------------------------------------------------------


def power_cuts(prepare, change):
    """Yields the disk and what `prepare` returned, after a power cut at each step of `change`."""
    for step in itertools.count(1):
        for seed in range(8):
            files = CrashFiles()
            files.make_directory("/volume")
            prepared = prepare(files)
            files.sync_all("/")
            files.cut_power_at = files.operations + step
            try:
                change(files, prepared)
            except PowerCut:
                files.crash(random.Random(seed))
                yield files, prepared
            else:
                assert step > 4, "the power was cut nowhere"
                return


def test_power_cut_during_a_destruction_loses_neither_a_kek_nor_a_name() -> None:
    def prepare(files):
        keyring = KeyringFile(files, "/volume/real")
        doomed = keyring.create()
        keyring.rotate("")
        files.put_symlink("/keyring", "/volume/real")
        files.link("/volume/real", "/backup")
        return doomed, keyring.wrap("", SECRET, CONTEXT)

    def destroy(files, prepared):
        KeyringFile(files, "/keyring").destroy(prepared[0])

    for files, (doomed, kept) in power_cuts(prepare, destroy):
        assert KeyringFile(files, "/keyring", read_only=True).unwrap(kept, CONTEXT) == SECRET
        again = KeyringFile(files, "/keyring")
        assert again.state(doomed) == KeyringFile(files, "/backup").state(doomed), "opening has finished it"
        again.destroy(doomed)
        files.crash(random.Random(0))
        assert KeyringFile(files, "/backup").state(doomed) == "destroyed"
        assert files.list("/volume") == ["real", "real.lock"]
        assert files.status("/volume/real") == files.status("/backup")


def test_power_cut_while_a_linked_secret_is_sealed_loses_nothing_and_leaves_nothing_plain() -> None:
    def prepare(files):
        files.put("/volume/secret", SECRET)
        files.make_directory("/data")
        files.put_symlink(f"/data/{PLAIN_FILES[MASK_TOKEN]}", "/volume/secret")
        open_key_store(files, "/store", "cluster", may_create=True).close()

    def load(files, _=None):
        store = open_key_store(files, "/store", "cluster", may_create=False)
        return Secrets(files, "/data", os.urandom, store, bytes(32)).load(MASK_TOKEN)

    for files, _ in power_cuts(prepare, load):
        assert load(files) == SECRET
        assert files.list("/volume") == files.list("/data") == []


def test_loop_of_links_is_refused(private_path: Path) -> None:
    (private_path / "keyring").symlink_to("keyring")
    with pytest.raises(KeyProviderError, match="symbolic links"):
        keyring_at(private_path / "keyring").rotate("")
