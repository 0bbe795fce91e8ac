"""A mask on read covers the copies that `dlq.NAME` got before the mask was made."""

import json

import pytest

from rivven_client import ClientFailed, Reject, sync
from rivven_client.jobs.queues import create_queue
from rivven_client.jobs.redrive import Redrive
from tests.cli.in_process import QUICK_LOGINS
from tests.conformance.client import Client, fresh, read_all
from tests.conformance.web import web_of
from tests.features.data_rules.masks import CARD, mask, ok
from tests.features.dead_letters.queues import letters, queue, reject_all
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import RegistryHttp, user_with
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.waiting import until
from tests.shipped.workers import login_of

pytestmark = pytest.mark.slow

JOB, MASKED = (json.dumps({"card": card}).encode() for card in (CARD, "****-1234"))


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"offsets.topic.num.partitions": 1, "delete.topic.grace.ms": 3_600_000}
    with ShippedBroker(
        tmp_path_factory.mktemp("later"), settings=settings, extra=QUICK_LOGINS
    ).unharmed() as up:
        yield up


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as opened:
        yield opened


@pytest.fixture
def admin(broker):
    with admin_of(broker) as opened:
        yield opened


def records_for(broker, account, topic):
    with Client(broker.connection(account=account)) as reader:
        return read_all(reader.fetch(topic, 0).records)


def reader_of(broker, name):
    return user_with(broker, {f"topic:dlq.{name}": ["consume", "describe"]})


def reject(job):
    raise Reject(f"declined: {job.value.decode()}")


def test_later_mask_hides_the_copy_and_its_error_text_and_a_redrive_sends_the_whole_job(
    broker, client, admin
):
    create_queue(admin.connection, name := fresh())
    client.produced(name, JOB)
    sync.Worker(name, group=name, handler=reject, **login_of(broker)).run(until_empty=True)
    assert CARD in until(lambda: letters(client, name))[0]["cause"]
    warnings = admin.add_data_rules([mask(name, name)])["warnings"]
    assert f"dlq.{name}" not in str(warnings)

    reader = reader_of(broker, name)
    [letter] = records_for(broker, reader, f"dlq.{name}")
    assert letter.value == MASKED and CARD not in str(letter)
    assert ok(web_of(broker).as_user(reader).get(f"/v1/topics/dlq.{name}/masks"))["on_read"]

    assert [each.result for each in Redrive(admin.connection, name, name, f"dlq.{name}").run()] == ["sent"]
    assert read_all(client.fetch(name, 1).records)[-1].value == JOB


def test_mask_on_write_does_not_spread_to_the_dead_letters(broker, client, admin):
    name = queue(client, JOB)
    admin.add_data_rules([mask(name, name, when="write")])
    reject_all(client, name)
    until(lambda: letters(client, name))
    assert [each.value for each in records_for(broker, reader_of(broker, name), f"dlq.{name}")] == [JOB]


def test_tags_of_the_queues_schema_select_in_the_copies_and_plain_json_is_withheld(broker, client, admin):
    name = queue(client, JOB)
    schema = {"type": "object", "properties": {"card": {"type": "string", "confluent:tags": ["PII"]}}}
    with RegistryHttp(broker) as registry:
        prefix = b"\0" + registry.register(f"{name}-value", json.dumps(schema), schemaType="JSON").to_bytes(4)
    client.produced(name, prefix + JOB)
    reject_all(client, name)
    until(lambda: len(letters(client, name)) == 2)
    admin.add_data_rules([mask(name, name, fields=[], tags=["PII"])])
    seen = records_for(broker, reader_of(broker, name), f"dlq.{name}")
    assert [each.value for each in seen] == [prefix + MASKED]


def test_masked_dead_letters_are_not_restored_under_a_name_without_the_mask(client, admin):
    client.create_topic(f"dlq.{(name := fresh())}")
    client.produced(f"dlq.{name}", JOB)
    admin.add_data_rules([mask(name, name)])
    admin.delete_topic(f"dlq.{name}")
    with pytest.raises(ClientFailed, match=f"the mask {name} covered dlq.{name}"):
        admin.restore_topic(f"dlq.{name}", new_name=fresh())
    admin.restore_topic(f"dlq.{name}")


def test_mask_of_a_namespace_covers_its_own_dead_letters_also_for_an_importer(broker, client):
    owner, importer = (make_tenant(broker, name) for name in ("owner", "importer"))
    client.produced(client.create_topic("dlq.pay"), JOB)
    with owner.admin() as own, importer.admin() as other:
        with Client(broker.connection(account=owner.account())) as inside:
            inside.produced(inside.create_topic("dlq.pay"), JOB)
        own.export_topic("dlq.pay", to="importer/prod")
        other.import_topic("owner/prod/dlq.pay", alias="theirs")
        own.add_data_rules([mask("pay")])
    assert [each.value for each in records_for(broker, importer.account(), "theirs")] == [MASKED]
    assert [each.value for each in records_for(broker, reader_of(broker, "pay"), "dlq.pay")] == [JOB]
