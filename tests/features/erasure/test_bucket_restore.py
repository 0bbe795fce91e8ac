"""An erasure and a restore from the bucket: from the newest backup, and from an older copy of it."""

import json
import shlex
from pathlib import Path

import pytest

from rivven_cli.exits import Exit
from tests.dev.runbook import blocks
from tests.features.erasure.desk import Desk
from tests.features.erasure.restoring import (
    COMPACTED,
    ERASABLE,
    KEPT_FOR_EVER,
    certificate_after,
    keys_in,
    reasons,
    send_dated,
)
from tests.features.tiered_storage import backups
from tests.features.tiered_storage.conftest import seaweed as seaweed
from tests.shipped.broker import ShippedBroker
from tests.shipped.erasures import NO_WAIT, let_erase
from tests.shipped.tenants import admin_of, api_of

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(400)]

GUIDE = Path(__file__).parents[3] / "docs/secure/erasure.md"
ANN = "ann-the-customer"


def objects_of(seaweed, remote):
    return {key: seaweed.read(key) for key in seaweed.keys(remote["prefix"])}


def restore_from_the_bucket(broker):
    """The stopped broker loses its disks, and starts again from the bucket."""
    earlier = list(broker.directory.glob("keyring-*"))  # Each restore makes new keys.
    keyrings = [*earlier, backups.lose_disks(broker, broker.directory / f"keyring-{len(earlier)}")]
    done = backups.restore(broker, "--force", *(word for each in keyrings for word in ("--keyring", each)))
    assert done.returncode == 0, done.stderr
    broker.start()


def test_bucket_restores_no_erased_record_and_reapply_erases_those_of_an_older_backup(
    seaweed, tmp_path, capsys, monkeypatch
):
    remote = seaweed.settings(backup=True, backup_interval=0.2)
    settings = NO_WAIT | backups.FEW_PARTITIONS
    broker = ShippedBroker(tmp_path / "broker", settings=settings, extra=backups.backed_up(remote))
    monkeypatch.chdir(tmp_path)
    [(_, text)] = blocks(GUIDE, "After a restore")
    preview, command = (shlex.join(shlex.split(line)[1:]) + " -o json" for line in text.splitlines())
    with broker.unharmed(), admin_of(broker) as admin:
        desk = Desk(broker, admin)
        rivven = desk.typist(capsys)
        let_erase(api_of(broker), broker.admin.user)
        # Without encryption, the test can see the records in the bucket's objects.
        desk.topic(name="orders", settings=KEPT_FOR_EVER | ERASABLE | {"encryption.enabled": "false"})
        desk.topic(name="state", settings=COMPACTED)
        for name in ("orders", "state"):
            send_dated(desk, name, ("bob", 1), (ANN, 1), ("eve", 2))
        backups.wait_for_backup(broker)
        assert broker.stop() == 0
        older = objects_of(seaweed, remote)
        assert any(ANN.encode() in content for content in older.values()), "the control"
        broker.start()

        send_dated(desk, "orders", (ANN, 3))
        [order] = rivven(f"erase orders state --key {ANN} --yes -o json")["orders"]
        Path("certificates").mkdir()
        Path("certificates/first.json").write_bytes(certificate_after(admin, order))
        Path("erasure.pub").write_text(admin.erasure_key())
        backups.wait_for_backup(broker)
        assert broker.stop() == 0

        restore_from_the_bucket(broker)
        assert [keys_in(desk, name) for name in ("orders", "state")] == [["bob", "eve"]] * 2
        facts = rivven(command)
        assert (facts["orders"], facts["certificates"][0]["gone"]) == ([], 3)
        assert broker.stop() == 0

        for key in seaweed.keys(remote["prefix"]):
            seaweed.delete(key)
        for key, content in older.items():
            seaweed.write(key, content)
        restore_from_the_bucket(broker)
        assert [keys_in(desk, name) for name in ("orders", "state")] == [["bob", ANN, "eve"]] * 2
        assert admin.erasure_key() != Path("erasure.pub").read_text()
        # Only its leader epoch tells this record from the erased one, whose offset and timestamp it has.
        desk.producer = desk.new_producer()
        send_dated(desk, "orders", ("carl", 3))
        assert rivven(preview, Exit.UNFINISHED)["records"] == 2
        facts = rivven(command, Exit.UNFINISHED)
        assert reasons(facts) == {"after_bucket_restore": [3]}
        second = json.loads(certificate_after(admin, facts["orders"][0]))
        assert (second["records"], second["bucket"]) == (2, "checked")
        backups.wait_for_backup(broker)
        assert broker.stop() == 0
        assert not any(ANN.encode() in content for content in objects_of(seaweed, remote).values())

        restore_from_the_bucket(broker)
        assert (keys_in(desk, "orders"), keys_in(desk, "state")) == (["bob", "eve", "carl"], ["bob", "eve"])
        facts = rivven(command, Exit.UNFINISHED)
        assert (facts["orders"], reasons(facts)) == ([], {"after_bucket_restore": [3]})
        del desk.producer
