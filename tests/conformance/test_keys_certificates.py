"""`keys shred` hands out all that it has certified, and names what it has not reached."""

import json

import pytest

from tests.conformance.client import Client, fresh
from tests.conformance.sharing import TAKES_LETTERS, send_dead_letters
from tests.features.tiered_storage.backups import FEW_PARTITIONS
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, rivven_as

pytestmark = pytest.mark.slow

GRACE = FEW_PARTITIONS | {"delete.topic.grace.ms": 3_600_000}


@pytest.fixture
def broker(tmp_path):
    extra = {"storage": {"encryption": {"enabled": True}}}
    with ShippedBroker(tmp_path / "broker", settings=GRACE, extra=extra).unharmed() as made:
        yield made


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as made:
        yield made


@pytest.fixture
def admin(broker):
    with admin_of(broker) as made:
        yield made


def test_shred_command_outputs_every_certificate_and_names_dead_letter_topics(
    broker, client, admin, tmp_path
):
    name = fresh()
    admin.create_topic(name, partitions=1, settings={"encryption.enabled": "false"})
    client.produced(name, b"plain")
    admin.alter_topic(name, {"encryption.enabled": "true"})
    client.produced(name, b"sealed")
    admin.delete_topic(name)
    client.produced(client.create_topic(name), b"new")
    letters = client.create_topic(f"dlq.{name}", **TAKES_LETTERS)
    assert send_dead_letters(client, name, letters) == send_dead_letters(client, name, "") == 0
    mask = {"name": name, "type": "MaskField", "topics": [fresh()], "config": {"fields": ["card"]}}
    warnings = admin.api.patch("/v1/rules", {"rules": [mask], "dry_run": True})["warnings"]
    assert any("earlier copies" in each and letters in each for each in warnings)

    words = "keys", "shred", "--topic", name, "--yes", "--accept-plaintext-history"
    said = rivven_as(broker, None, *words, "--certificate", str(tmp_path / "last.json")).stdout
    last = json.loads((tmp_path / "last.json").read_text())
    [other] = last["shredded_with"]
    kept = json.loads((file := tmp_path / f"last.{other}.json").read_text())
    assert (kept["plaintext_history"], last["plaintext_history"]) == (True, False)
    assert kept["dead_letter_topics"] == last["dead_letter_topics"] == [letters]
    assert str(file) in said
    assert letters in said
