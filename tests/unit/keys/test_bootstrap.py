"""The bootstrap file: made once, opened by its cluster's provider alone, never replaced by a guess."""

from __future__ import annotations

import json
import os
import random

import pytest

from rivven.keys.bootstrap import MetadataKey
from rivven.keys.key_file import KeyFileRefused
from rivven.testing.canary import leaks
from rivven.testing.files import CrashFiles, Fault, PowerCut
from rivven_keys.provider import KeyGone, KeyMismatch, KeyProviderError, KeyRefused
from tests.unit.keys.scripted_provider import ScriptedProvider

PATH = "/encryption.key"


def loaded(files: CrashFiles, provider: ScriptedProvider, cluster: str = "c") -> MetadataKey:
    return MetadataKey.load_or_create(files, PATH, provider, cluster, os.urandom)


def test_master_key_file_yields_the_same_keys_on_each_load_and_a_distinct_key_per_purpose() -> None:
    files, provider = CrashFiles(), ScriptedProvider()
    assert MetadataKey.load(files, PATH, provider, "c") is None
    first = loaded(files, provider)
    second = loaded(files, provider)
    assert first.journal_key() == second.journal_key() != first.secrets_key() == second.secrets_key()
    assert len(first.journal_key()) == len(first.secrets_key()) == 32


def test_keys_derived_from_the_metadata_key_match_those_of_earlier_versions() -> None:
    key = MetadataKey(CrashFiles(), PATH, "c", None, bytearray(range(32)))  # type: ignore[arg-type]
    assert key.journal_key().hex() == JOURNAL
    assert key.secrets_key().hex() == SECRETS


JOURNAL = "092534623598e3cbdf1a315d658092e173cd27b060a5c0d219e46bab78973526"
SECRETS = "fe035710abf202a1791e2bb5e733bb8741a4a0f9719f23f1321654dd14d2a2bf"


def test_master_key_file_is_readable_json_but_reveals_no_key() -> None:
    files, provider, drawn = CrashFiles(), ScriptedProvider(), [b"m" * 31 + b"k"]
    key = MetadataKey.load_or_create(files, PATH, provider, "c", lambda _size: drawn[0])
    content = json.loads(files.content(PATH))
    assert (content["version"], content["provider"], content["cluster"]) == (1, "file", "c")
    assert content["kek"] == key.kek_id == provider.keyring.current_id("")
    secrets = [*drawn, key.journal_key(), key.secrets_key()]
    assert not leaks(secrets, {"file": files.content(PATH), "repr": repr(key)})


def test_rewrapped_metadata_key_is_the_same_key_under_another_kek() -> None:
    files, provider = CrashFiles(), ScriptedProvider()
    key = loaded(files, provider)
    old = key.kek_id
    assert not key.rewrap(provider)
    made = provider.keyring.rotate("")
    assert key.rewrap(provider) and key.kek_id == made
    provider.keyring.destroy(old)
    assert loaded(files, provider).journal_key() == key.journal_key()


def test_key_provider_without_the_kek_neither_opens_nor_changes_the_master_key_file() -> None:
    files = CrashFiles()
    loaded(files, ScriptedProvider())
    before = files.content(PATH)
    with pytest.raises(KeyGone, match="/keyring: the keyring has no key k1-"):
        loaded(files, ScriptedProvider())
    assert files.content(PATH) == before


def test_master_key_file_of_another_cluster_or_key_provider_is_refused() -> None:
    files, provider = CrashFiles(), ScriptedProvider()
    loaded(files, provider)
    with pytest.raises(
        KeyFileRefused, match=r"^/encryption.key: the metadata key file belongs to cluster c, not to d"
    ):
        loaded(files, provider, "d")
    provider.name = "kms"
    with pytest.raises(KeyRefused, match=r"wrapped by the provider file, .*key_source is kms"):
        loaded(files, provider)


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "the metadata key file is empty"),
        (b"x", "the metadata key file is damaged"),
        (b"[]", "the metadata key file is damaged"),
        (b"{}", "the metadata key file is damaged"),
        (b'{"version": 2}', "the file has format 2, this version reads 1"),
        (
            b'{"version": 1, "cluster": 3, "provider": "file", "kek": "k", "wrapped": ""}',
            "the metadata key file is damaged",
        ),
        (
            b'{"version": 1, "cluster": "c", "provider": "file", "kek": "k", "wrapped": "?"}',
            "the metadata key file is damaged",
        ),
    ],
)
def test_altered_master_key_file_is_refused_with_its_path_and_left_unchanged(
    content: bytes, reason: str
) -> None:
    files, provider = CrashFiles(), ScriptedProvider()
    files.put(PATH, content)
    with pytest.raises(KeyFileRefused, match=f"^{PATH}: {reason}"):
        loaded(files, provider)
    assert files.content(PATH) == content


def test_flipped_bit_in_the_master_key_file_is_detected_or_harmless() -> None:
    files, provider = CrashFiles(), ScriptedProvider()
    key = loaded(files, provider)
    whole = files.content(PATH)
    noticed = 0
    for at in range(len(whole)):
        changed = bytearray(whole)
        changed[at] ^= 1 << (at % 8)
        files.put(PATH, bytes(changed))
        try:
            assert loaded(files, provider).journal_key() == key.journal_key(), (
                "white space, or a letter's case"
            )
        except KeyProviderError:
            noticed += 1
    assert noticed > 0.9 * len(whole)


def test_unwrapped_metadata_key_of_the_wrong_length_is_refused() -> None:
    files, provider = CrashFiles(), ScriptedProvider()
    MetadataKey.load_or_create(files, PATH, provider, "c", lambda size: bytes(size - 1))
    with pytest.raises(KeyMismatch, match="is no metadata key"):
        loaded(files, provider)


@pytest.mark.parametrize("change", ["create", "rewrap"])
def test_power_cut_at_any_step_leaves_a_master_key_file_that_opens(change: str) -> None:
    reached = 0
    for step in range(1, 8):
        files, provider = CrashFiles(), ScriptedProvider()
        key = loaded(files, provider) if change == "rewrap" else None
        if key is not None:
            provider.keyring.rotate("")
        files.cut_power_at = files.operations + step
        try:
            key.rewrap(provider) if key is not None else loaded(files, provider)
            continue
        except PowerCut:
            reached += 1
        files.crash(random.Random(step))
        again = loaded(files, provider)
        assert key is None or again.journal_key() == key.journal_key()
    assert reached >= 4, "the power was cut nowhere"


def test_failed_rewrap_leaves_the_metadata_key_unchanged() -> None:
    files, provider = CrashFiles(), ScriptedProvider()
    key = loaded(files, provider)
    old = key.kek_id
    provider.keyring.rotate("")
    files.faults.append(Fault("write"))
    with pytest.raises(KeyProviderError):
        key.rewrap(provider)
    assert key.kek_id == old
    assert loaded(files, provider).kek_id == old


def test_wiping_the_metadata_encryption_key_zeroes_it_in_memory() -> None:
    key = loaded(CrashFiles(), ScriptedProvider())
    key.wipe()
    assert key._secret == bytes(32)
