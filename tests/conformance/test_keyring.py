"""The keyring of a shipped broker: behind links, and with a passphrase that changes."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from rivven_cli.exits import Exit
from rivven_keys.keyring_file import keyring_at
from tests.conformance.keys_commands import MARKER, EncryptedPlace, encrypted, found_in
from tests.shipped.plain_texts import leave_plain_texts, plain_files
from tests.shipped.wal import WIDE, make_live

pytestmark = pytest.mark.slow


def topic_with_a_record(place: EncryptedPlace) -> str:
    with place.client() as client:
        name = client.create_topic()
        client.produced(name, MARKER)
    return name


def test_shredding_reaches_every_name_of_a_linked_keyring(tmp_path: Path) -> None:
    place, volume = EncryptedPlace(tmp_path), tmp_path / "volume"
    with place.broker as broker:
        doomed, kept = topic_with_a_record(place), topic_with_a_record(place)
        old = place.keys.current_kek()
        volume.mkdir(0o700)
        links = [place.store / "keyring", broker.data / "encryption.key", *place.store.glob("topics/*")]
        broker.stop()
        for link in links:
            link.symlink_to(link.rename(volume / link.name))
        os.link(volume / "keyring", tmp_path / "second-name")
        broker.start()

        volume.chmod(0o777)
        for options in (("--dry-run",), ("--yes",)):
            assert "chmod 700" in place.keys("shred", "--topic", doomed, *options, code=Exit.REFUSED)
        volume.chmod(0o700)
        assert "is shredded: complete" in place.keys("shred", "--topic", doomed, "--yes")
        for name in (volume / "keyring", tmp_path / "second-name"):
            assert keyring_at(name).state(old) == "destroyed"
        assert sum(link.is_symlink() for link in links) == len(links) - 1
        assert len([*volume.glob("*.keys")]) == len(links) - 3
        broker.restart()
        with place.client() as client:
            assert client.values(kept) == [MARKER]


def test_passphrase_is_set_rescued_and_removed(tmp_path: Path) -> None:
    place, file = EncryptedPlace(tmp_path), tmp_path / "passphrase"
    keys, sealed = place.keys, encrypted(tmp_path, file={"passphrase": f"file:{file}"})
    with place.broker as broker:
        stopped = ("passphrase", "--config", broker.config_path)
        topic = topic_with_a_record(place)
        assert "names no passphrase" in keys("passphrase", code=Exit.CONFIG)
        broker.change(**sealed)
        file.write_text("")
        assert "the secret is empty" in keys("passphrase", code=Exit.REFUSED)
        file.write_text("the first\n")
        assert "Backups" in keys("passphrase")
        assert keys.current_kek().encode() not in (place.store / "keyring").read_bytes()

        file.write_text("the second\n")  # Nobody has the first any more.
        for refused in (("rotate",), ("rewrap",), ("shred", "--topic", topic, "--yes")):
            assert " keys passphrase" in keys(*refused, code=Exit.REFUSED)
        topic_with_a_record(place)
        assert "leave out --config" in keys(*stopped, code=Exit.DATA_DIRECTORY)
        assert "out of the configuration" in keys("passphrase", "--remove", code=Exit.REFUSED)
        assert keys.json("passphrase")["items"][0]["changed"]
        keys("rotate")
        broker.restart()

        broker.change(**encrypted(tmp_path))
        assert "--remove" in keys("passphrase", code=Exit.REFUSED)
        assert "is now without a passphrase" in keys("passphrase", "--remove")
        keys("rotate")
        broker.stop()

        broker.change(**sealed)
        assert "is now sealed" in keys(*stopped)
        broker.change(**encrypted(tmp_path))
        assert "--old-passphrase-file" in keys(*stopped, "--remove", code=Exit.USAGE)
        (tmp_path / "wrong").write_text("the first\n")
        said = keys(*stopped, "--remove", "--old-passphrase-file", tmp_path / "wrong", code=Exit.KEYS)
        assert "the old passphrase does not open" in said
        keys(*stopped, "--remove", "--old-passphrase-file", file)
        broker.start()
        with place.client() as client:
            assert client.values(topic) == [MARKER]


@pytest.mark.nightly
def test_turning_encryption_on_after_a_crash_leaves_nothing_plain_in_the_write_ahead_log(
    tmp_path: Path,
) -> None:
    place = EncryptedPlace(tmp_path)
    place.broker.change(storage={})
    with place.broker as broker:
        with place.client() as client:
            wide = client.create_topic(partitions=WIDE)
        make_live(broker.connection(), wide, broker)
        leave_plain_texts(broker.connection().librdkafka(), wide)
        topic_with_a_record(place)
        broker.kill()
        assert any("wal-" in name for name in found_in(broker.data, b"noise")), "the control"
        broker.change(**encrypted(tmp_path))
        broker.start()
        assert "no encrypted topic has plain data" in place.keys("reencrypt", "--plain", "--wait")
        assert plain_files(broker.data, MARKER, b"noise") == []
