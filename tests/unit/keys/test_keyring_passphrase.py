"""A keyring whose passphrase is replaced, lost, set or removed."""

from __future__ import annotations

import errno
import itertools
import random
from functools import partial

import pytest

from rivven.testing.files import CrashFiles, Fault, PowerCut
from rivven_keys import keyring_file
from rivven_keys.keyring import PassphraseCosts
from rivven_keys.keyring_file import KeyringFile
from rivven_keys.provider import KeyProviderError, KeyRefused
from rivven_keys.secret_reference import SecretReference


@pytest.fixture(autouse=True)
def cheap_derivation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyring_file, "PassphraseCosts", partial(PassphraseCosts, passes=1, memory_kib=64))


@pytest.fixture
def source(tmp_path):
    (tmp_path / "passphrase").write_text("old\n")
    return tmp_path / "passphrase"


def opens_with(files: CrashFiles, passphrase: str | None) -> bool:
    """Whether the file is sealed with exactly this passphrase."""
    try:
        reader = KeyringFile(files, "/keyring", passphrase and (lambda: passphrase), read_only=True)
        return reader.is_sealed() == (passphrase is not None)
    except KeyProviderError:
        return False


@pytest.mark.parametrize("content", ["new\n", "ol", "", None])
def test_replaced_passphrase_stops_changes_but_not_reads_and_can_be_taken_over(source, content) -> None:
    files, reveal = CrashFiles(), SecretReference(f"file:{source}").reveal
    keyring = KeyringFile(files, "/keyring", reveal)
    first = keyring.create()
    second = keyring.rotate("")
    source.unlink() if content is None else source.write_text(content)
    for refused in (lambda: keyring.rotate(""), lambda: keyring.destroy(first), keyring.check_passphrase):
        with pytest.raises(KeyRefused, match=r"a restart would fail.*rivven keys passphrase"):
            refused()
    assert keyring.current_id("") == second and opens_with(files, "old")
    source.write_text("new\n")
    assert keyring.change_passphrase(reveal)
    assert not keyring.change_passphrase(reveal)
    keyring.destroy(first)
    assert opens_with(files, "new") and not opens_with(files, "old")


@pytest.mark.parametrize("content", ["", "\n", "  \n"])
def test_empty_passphrase_never_becomes_the_key(source, content) -> None:
    files, reveal = CrashFiles(), SecretReference(f"file:{source}").reveal
    keyring = KeyringFile(files, "/keyring", reveal)
    keyring.create()
    source.write_text(content)
    with pytest.raises(KeyRefused, match=r"empty|blank"):
        keyring.change_passphrase(reveal)
    assert opens_with(files, "old")


def test_passphrase_that_is_still_being_written_does_not_stay_the_key() -> None:
    files = CrashFiles()
    keyring = KeyringFile(files, "/keyring", lambda: "old")
    keyring.create()
    readings = itertools.chain(["half"], itertools.repeat("half and whole"))
    with pytest.raises(KeyRefused, match="changed while"):
        keyring.change_passphrase(lambda: next(readings))
    assert opens_with(files, "old")
    assert keyring.change_passphrase(lambda: next(readings))


@pytest.mark.parametrize("operation", ["write", "sync", "rename", "sync_directory"])
def test_failed_change_leaves_the_keyring_open_although_the_old_passphrase_is_lost(source, operation) -> None:
    files, reveal = CrashFiles(), SecretReference(f"file:{source}").reveal
    keyring = KeyringFile(files, "/keyring", reveal)
    made = keyring.create()
    source.write_text("new")
    files.faults.append(Fault(operation, errno.ENOSPC))
    with pytest.raises(KeyProviderError, match="No space"):
        keyring.change_passphrase(reveal)
    assert keyring.current_id("") == made
    keyring.change_passphrase(reveal)
    files.crash(random.Random(1))
    assert opens_with(files, "new")


@pytest.mark.medium
@pytest.mark.parametrize(("old", "new"), [(None, "new"), ("old", "new"), ("old", None)])
def test_power_cut_leaves_the_old_passphrase_or_the_new_one(old, new) -> None:
    for step in itertools.count(1):
        for seed in range(4):
            files = CrashFiles()
            keyring = KeyringFile(files, "/keyring", old and (lambda: old))
            keyring.create()
            files.link("/keyring", "/backup")
            files.sync_all("/")
            files.cut_power_at = files.operations + step
            try:
                keyring.change_passphrase(new and (lambda: new))
            except PowerCut:
                files.crash(random.Random(seed))
                assert opens_with(files, old) != opens_with(files, new)
            else:
                files.crash(random.Random(seed))
                assert step > 8 and opens_with(files, new)
                assert files.content("/backup") == files.content("/keyring")
                return


@pytest.mark.parametrize("operation", ["write", "sync", "rename", "sync_directory"])
@pytest.mark.parametrize(("old", "new"), [(None, "new"), ("old", "new"), ("old", None)])
def test_failed_change_goes_on_with_the_passphrase_that_the_file_has(old, new, operation) -> None:
    files = CrashFiles()
    keyring = KeyringFile(files, "/keyring", old and (lambda: old))
    keyring.create()
    wrapped = keyring.wrap("", b"key", {})
    files.faults.append(Fault(operation, errno.ENOSPC))
    with pytest.raises(KeyProviderError, match="No space"):
        keyring.change_passphrase(new and (lambda: new))
    assert keyring.unwrap(wrapped, {}) == b"key"
    keyring.rotate("")
    assert opens_with(files, new if operation == "sync_directory" else old)
