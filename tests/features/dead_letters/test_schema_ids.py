"""The copy in a dead letter keeps the schema ids that its job has in headers."""

import json

import pytest

from rivven.records.batch import build_batch
from rivven.records.record import Record
from rivven_client.jobs.redrive import Redrive
from tests.conformance.client import Client, now_ms, read_all
from tests.conformance.sharing import TAKES_LETTERS, send_dead_letters
from tests.features.dead_letters.queues import reject_all
from tests.features.tiered_storage.tiered import delete_records
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import record, user_with
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

KEY_ID, VALUE_ID = "__key_schema_id", "__value_schema_id"
CARD = b"\x084111"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"offsets.topic.num.partitions": 1}
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as running:
        yield running


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as opened:
        yield opened


@pytest.fixture
def admin(broker):
    with admin_of(broker) as opened:
        yield opened


def new_queue(client, admin, copy="true"):
    """Returns a queue's name, and the headers with the ids of its schemas."""
    name = client.create_topic()
    client.create_topic(f"dlq.{name}", **TAKES_LETTERS)
    assert send_dead_letters(client, name, f"dlq.{name}", copy) == 0
    schemas = {KEY_ID: ("key", json.dumps("long")), VALUE_ID: ("value", record("card"))}
    return name, {
        header: b"\0" + admin.register_schema(f"{name}-{part}", schema).to_bytes(4)
        for header, (part, schema) in schemas.items()
    }


def fail_job(client, name, headers):
    """Returns the dead letter of a new job."""
    job = Record(0, now_ms(), b"\x0e", CARD, [*headers.items(), ("trace", b"1")])
    assert client.produce(name, bytes(build_batch([job]))).error_code == 0
    reject_all(client, name)
    [letter] = until(lambda: read_all(client.fetch(f"dlq.{name}", 0).records))
    return letter


def producers_headers(letter):
    return {name: value for name, value in letter.headers if not name.startswith(("__dlq.", "rivven.dlq."))}


def mask(admin, name, when):
    config = {"fields": ["card"], "when": when}
    rule = {"name": f"{name}-{when}", "topics": [f"dlq.{name}"], "type": "MaskField", "config": config}
    admin.add_data_rules([rule])


def masked_letter(broker, name):
    with Client(broker.connection(account=user_with(broker, {f"topic:dlq.{name}": ["consume"]}))) as reader:
        [letter] = read_all(reader.fetch(f"dlq.{name}", 0).records)
    return letter


def test_copy_keeps_its_schema_ids_through_a_redrive(client, admin):
    name, ids = new_queue(client, admin)
    assert producers_headers(fail_job(client, name, ids)) == ids
    assert delete_records(client, name, 1).error_code == 0
    outcomes = Redrive(admin.connection, name, name, f"dlq.{name}", force=True).run()
    assert [each.result for each in outcomes] == ["sent"]
    [again] = read_all(client.fetch(name, 1).records)
    assert (again.key, again.value, dict(again.headers)) == (b"\x0e", CARD, ids)


def test_letter_without_a_copy_has_no_schema_ids(client, admin):
    name, ids = new_queue(client, admin, copy="false")
    assert producers_headers(fail_job(client, name, ids)) == {}


def test_mask_on_the_letters_decodes_a_copy_by_its_header(broker, client, admin):
    name, ids = new_queue(client, admin)
    mask(admin, name, "read")
    fail_job(client, name, ids)
    letter = masked_letter(broker, name)
    assert (letter.value, dict(letter.headers)[VALUE_ID]) == (b"\x08****", ids[VALUE_ID])


@pytest.mark.parametrize("masks", [["read"], ["write", "read"]], ids="+".join)
def test_seal_of_a_letter_takes_no_false_schema_id_past_a_mask(broker, client, admin, masks):
    name, ids = new_queue(client, admin)
    for when in masks:
        mask(admin, name, when)
    fail_job(client, name, ids | {KEY_ID: b"\1" + b"4111" * 4})
    letter = masked_letter(broker, name)
    assert producers_headers(letter) == {VALUE_ID: ids[VALUE_ID]}
    assert dict(letter.headers)["__dlq.errors.topic"] == name.encode()
