"""The guide and the runbooks for encryption in docs/secure, each line typed against the shipped command."""

from __future__ import annotations

import re
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.dev.key_operator import DOCS, GUIDE, MARKER, RUNBOOKS, KeyOperator, disk_copy_scripts
from tests.dev.runbook import blocks
from tests.dev.transcript import parse_steps
from tests.shipped.broker import RIVVEN
from tests.shipped.kms import ScriptedKms, environment
from tests.shipped.plain_texts import PLAIN_TEXTS, leave_plain_texts, offset_metadata, plain_files

pytestmark = pytest.mark.nightly

UNTYPED = ("secure/key-providers.md", "secure/encrypted-cluster.md", "reference/encryption.md")
FIRST, ROTATE, LOSE, RESTORE, SHRED = (
    "Turn it on",
    "Runbook: rotate keys",
    "Runbook: lose a KMS",
    "Runbook: restore a backup",
    "Runbook: shred for a GDPR request",
)
PASSPHRASE = "Runbook: change the keyring's passphrase"
VAULT = "Runbook: lose a Vault key"  # test_key_provider_runbooks.py types it.
KEYS_FAILED = 8


def below(heading: str) -> list[tuple[str, str]]:
    return blocks(GUIDE if heading == FIRST else RUNBOOKS, heading)


def scripts(heading: str) -> list[str]:
    return [text for language, text in below(heading) if language in ("sh", "console")]


def configuration(heading: str) -> str:
    [found] = [text for language, text in below(heading) if language == "yaml"]
    return found


def test_every_code_block_of_the_encryption_guide_is_run_by_a_test() -> None:
    expected = {FIRST: 4, ROTATE: 5, LOSE: 4, VAULT: 3, RESTORE: 1, SHRED: 6, PASSPHRASE: 4}
    counts = {heading: len(scripts(heading)) for heading in expected}
    assert counts == expected
    pages = "".join(page.read_text() for page in (GUIDE, RUNBOOKS, *(DOCS / name for name in UNTYPED)))
    fences = re.findall(r"^```(\w+)$", pages, re.MULTILINE)
    assert len(fences) == sum(counts.values()) + len([FIRST, LOSE, VAULT, PASSPHRASE]) + fences.count("text")


@pytest.fixture
def keeper(tmp_path: Path) -> Iterator[KeyOperator]:
    made = KeyOperator(tmp_path)
    made.prepares()
    yield made
    made.stops()


@pytest.fixture
def encrypted(keeper: KeyOperator) -> KeyOperator:
    """A broker with the first runbook's settings, and `customers` with one record."""
    keeper.adds(configuration(FIRST))
    keeper.starts()
    keeper.asks("topic create customers")
    keeper.asks(f"produce customers '{MARKER}'")
    return keeper


def test_encryption_guide_setup_leaves_no_plaintext_of_encrypted_topics_on_disk(keeper: KeyOperator) -> None:
    keeper.starts()
    keeper.asks("topic create orders")
    keeper.asks(f"produce orders '{MARKER}'")
    leave_plain_texts(keeper.client_settings(), "orders")
    keeper.asks("topic create gone")
    keeper.asks("produce gone 'Canary of a deleted topic'")
    keeper.asks("topic delete gone --yes")
    keeper.stops()
    texts = (MARKER, "Canary of a deleted topic", *PLAIN_TEXTS)
    assert all(map(keeper.files_with, texts)), "the control: in plain they are found"

    make, look, rewrite, more = scripts(FIRST)
    keeper.adds(configuration(FIRST))
    init, start = make.strip().splitlines()
    assert "keyring" in keeper.types(init)
    refused = keeper.types(init, code=5)
    assert "has keys already" in refused
    keeper.serves(start)
    assert "in plain" in keeper.types(look)
    assert keeper.topics()["orders"]["plain_segments"] == 1
    assert keeper.files_with(MARKER)
    assert "no encrypted topic has plain data" in keeper.types(rewrite)
    assert plain_files(keeper.data, MARKER.encode(), b"Canary of a deleted topic") == []
    orders = keeper.topics()["orders"]
    assert (orders["plain_segments"], orders["plaintext_history"], orders["newest_percent"]) == (
        0,
        True,
        100.0,
    )
    keeper.types(more)
    for topic in ("weather", "customers"):
        keeper.asks(f"produce {topic} 'Canary of {topic}'")
    assert keeper.asks("consume orders --from-beginning --count 1") == f"{MARKER}\n"
    keeper.stops()
    keeper.serves(start)
    assert keeper.asks("consume orders --from-beginning --count 1") == f"{MARKER}\n"
    assert offset_metadata(keeper.client_settings(), "orders") in PLAIN_TEXTS
    keeper.stops()
    assert not keeper.files_with(MARKER)
    assert not keeper.files_with("Canary of customers")
    assert keeper.files_with("Canary of weather"), "the control: this topic is not encrypted"


def test_key_rotation_runbook_works_as_written(encrypted: KeyOperator) -> None:
    before = encrypted.topics()["customers"]["keks"]
    rotate, rewrap, reencrypt, signing, secrets = scripts(ROTATE)
    assert "In effect now" in encrypted.types(rotate)
    assert encrypted.topics()["customers"]["keks"] == before
    assert re.search(r"\bk1-\w+ .* yes$", encrypted.types(rewrap), re.MULTILINE), "retirable"
    assert encrypted.topics()["customers"]["keks"] != before
    assert "newest topic key" in encrypted.types(reencrypt)
    assert "intact" in encrypted.types(signing)
    assert encrypted.types(secrets).count("a new key is in effect") == 2
    encrypted.restarts_and_reads()


def test_passphrase_runbook_works_as_written(encrypted: KeyOperator) -> None:
    first, change, stopped, restart = scripts(PASSPHRASE)
    file = encrypted.etc / "rivven.yaml"
    settings, added = (
        yaml.safe_load(file.read_text()),
        yaml.safe_load(encrypted.adapted(configuration(PASSPHRASE))),
    )
    settings["storage"]["encryption"] |= added["storage"]["encryption"]
    file.write_text(yaml.safe_dump(settings))
    [shown] = [text for language, text in below(PASSPHRASE) if language == "text"]
    assert encrypted.adapted(shown) in encrypted.types(first)
    assert "is now sealed" in encrypted.types(change)
    encrypted.stops()
    assert "was already sealed" in encrypted.types(stopped)

    # The broker is gone between the second line of step 2 and its third.
    (encrypted.directory / "old.passphrase").unlink()
    encrypted.types("\n".join(change.splitlines()[:2]))
    encrypted.types("\n".join(change.splitlines()[:2]), code=1)  # A second run keeps the old passphrase.
    start, *read = restart.strip().splitlines()
    assert "rivven keys passphrase" in encrypted.types(start, code=KEYS_FAILED)
    assert "is now sealed" in encrypted.types(stopped)
    encrypted.serves(start)
    assert encrypted.types("\n".join(read)) == f"{MARKER}\n"


def test_encrypted_backup_restore_runbook_works_as_written(encrypted: KeyOperator) -> None:
    encrypted.stops()
    back_up, put_back = disk_copy_scripts()
    [read] = scripts(RESTORE)
    for _ in range(2):
        encrypted.types(back_up)
    places = encrypted.directory / "mounts"
    for archive in ("data-backup/data.tar", "key-backup/key-store.tar"):
        with tarfile.open(places / archive) as packed:
            assert not {Path(name).name for name in packed.getnames()} & {"keyring", "encryption.key"}
    assert [file.name for file in (places / "keyring-backup").iterdir()] == ["keyring"]
    assert all(file.stat().st_mode & 0o077 == 0 for file in places.glob("*/*"))
    unpack = put_back.partition("rivven log verify")[0]
    assert str(encrypted.data) in encrypted.types(unpack, code=1), "a restore overwrites no data and no keys"
    encrypted.loses_data_and_keys()
    encrypted.types(put_back)
    start, consume = read.strip().splitlines()
    encrypted.serves(start)
    assert encrypted.types(consume) == f"{MARKER}\n"
    encrypted.stops()

    for missing in ("data-keys/keyring", "data-keys", "data/encryption.key"):
        encrypted.loses_data_and_keys()
        encrypted.types(put_back)
        away = encrypted.directory / missing
        shutil.rmtree(away) if away.is_dir() else away.unlink()
        said = encrypted.types("rivven server --config /etc/rivven/rivven.yaml", code=KEYS_FAILED)
        assert missing.rpartition("/")[2] in said
        assert not away.exists(), "nothing is made in the place of what is missing"


def test_topic_shredding_runbook_works_as_written(encrypted: KeyOperator) -> None:
    encrypted.asks("topic create applicants")
    encrypted.asks("produce applicants 'forget me'")
    encrypted.stops()
    keep, put_back = disk_copy_scripts()
    [read] = scripts(RESTORE)
    encrypted.types(keep)
    start, consume = read.strip().splitlines()
    encrypted.serves(start)
    look, shred, certificate, without_rivven, back_up, back_up_keyring = scripts(SHRED)
    assert "applicants" in encrypted.types(look)
    assert "is shredded: complete" in encrypted.types(shred)
    assert re.search(r"^state: +complete$", encrypted.types(certificate), re.MULTILINE)
    assert "Verified Successfully" in encrypted.types(without_rivven)
    file = encrypted.directory / "erasure-applicants.json"
    file.write_text(file.read_text().replace("complete", "completed"))
    encrypted.types(parse_steps(certificate)[1].command, code=16)
    assert "Failure" in encrypted.types(without_rivven, code=1)
    encrypted.types(back_up + back_up_keyring)
    assert "applicants" not in encrypted.topics()
    encrypted.stops()

    # Data from before, keys from after: everything else is there again.
    encrypted.loses_data_and_keys()
    encrypted.types(put_back)
    encrypted.serves(start)
    assert encrypted.types(consume) == f"{MARKER}\n"
    # By its path, because a forked `rivven` would not get the signal of `timeout`.
    reading = f"timeout 3 {RIVVEN} consume applicants --from-beginning || true"
    assert "forget me" not in encrypted.types(reading)


@pytest.fixture
def kms() -> Iterator[ScriptedKms]:
    with ScriptedKms() as server:
        yield server


def test_lost_kms_runbook_works_as_written(keeper: KeyOperator, kms: ScriptedKms) -> None:
    keeper.environment |= environment() | {
        "RIVVEN_STORAGE__ENCRYPTION__KMS__ENDPOINT_URL": kms.url,
        "RIVVEN_STORAGE__ENCRYPTION__PROVIDER_TIMEOUT_SECS": "1",
    }
    keeper.adds(configuration(LOSE))
    keeper.starts()
    keeper.asks("topic create customers")
    keeper.asks(f"produce customers '{MARKER}'")
    running, restarted, back, rescue = scripts(LOSE)
    kms.stop()
    assert MARKER in keeper.types(running)
    keeper.asks("topic create late")
    hurried = "rivven --timeout 2"
    for refused in ("produce late x", "keys rotate"):
        keeper.types(f"{hurried} {refused} && exit 1 || true")
    keeper.stops()
    said = keeper.types(restarted, code=KEYS_FAILED)
    assert "the key provider kms gave no keys within 1 s" in said
    kms.start()
    start, consume, look = back.strip().splitlines()
    keeper.serves(start)
    assert keeper.types(consume) == f"{MARKER}\n"
    [first] = kms.keys
    assert first in keeper.types(look)
    keeper.asks("produce late 'what waited'")

    keeper.stops()
    kms.keys[first].state = "Disabled"
    assert first in keeper.types(restarted, code=KEYS_FAILED), "step 4"
    kms.keys[first].state = "Enabled"
    keeper.serves(start)

    kms.keys[first].state = "PendingDeletion"  # step 5
    keeper.asks("keys rotate")
    keeper.types(rescue)
    del kms.keys[first]
    keeper.restarts_and_reads()
