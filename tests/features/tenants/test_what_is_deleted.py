"""How long a tenant's deleted segments stay, and what `tenant delete` says of the backup."""

import json
from contextlib import suppress

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import make_tenant, rivven_as

pytestmark = pytest.mark.slow

DELAY, BROKER_DELAY = "file.delete.delay.ms", "log.segment.delete.delay.ms"
MONTH = "2592000000"


def described(connection, topic):
    admin = AdminClient(connection.librdkafka())
    [future] = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return future.result(60)[DELAY].value


def alter(connection, kind, name, setting, value):
    admin = AdminClient(connection.librdkafka())
    change = ConfigEntry(setting, value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(kind, name, incremental_configs=[change])
    admin.incremental_alter_configs([resource])[resource].result(60)


def is_large(file):
    with suppress(FileNotFoundError):
        return file.stat().st_size > 500_000


def write_and_delete_three_segments(connection, topic):
    with Client(connection) as client:
        end = [client.produced(topic, bytes(700_000)) for _ in range(3)][-1] + 1
    admin = AdminClient(connection.librdkafka())
    [future] = admin.delete_records([TopicPartition(topic, 0, end)]).values()
    future.result(60)


def test_tenants_delay_is_capped_at_the_brokers_also_if_it_was_stored_earlier(tmp_path):
    settings = {DELAY: MONTH, "segment.bytes": "1048576"}
    with ShippedBroker(tmp_path, settings={BROKER_DELAY: int(MONTH)}).unharmed() as broker:
        acme = make_tenant(broker, "acme")
        for connection in acme.connection(), broker.connection():
            with Client(connection) as client:
                client.create_topic("earlier", **settings)
            assert described(connection, "earlier") == MONTH
        broker.change(broker={BROKER_DELAY: 100}, tenants={"topic_limits": {DELAY: {"max": 5000}}})
        broker.restart()
        tenant, root = acme.connection(), broker.connection()
        assert (described(tenant, "earlier"), described(root, "earlier")) == ("100", MONTH)
        alter(tenant, "topic", "earlier", DELAY, MONTH)  # A topic's present value is not checked.

        with Client(tenant) as client:
            client.create_topic("later", **settings | {DELAY: "4000"})
        assert described(tenant, "later") == "100"
        alter(tenant, "topic", "later", DELAY, "20")
        assert described(tenant, "later") == "20"

        def deleted():
            return set(broker.data.rglob("*.log.deleted"))

        def large_files():
            return {file for file in deleted() | set(broker.data.rglob("*.log")) if is_large(file)}

        write_and_delete_three_segments(root, "earlier")
        broker.until(lambda: len(deleted()) == 3)
        of_the_root = deleted()
        write_and_delete_three_segments(tenant, "earlier")
        broker.until(lambda: large_files() == of_the_root)


def test_tenant_delete_says_in_its_help_question_and_dry_run_that_the_backup_loses_the_tenant(tmp_path):
    with ShippedBroker(tmp_path).unharmed() as broker:
        make_tenant(broker, "acme")
        for words in ["--help"], ["acme"], ["acme", "--dry-run"], ["acme", "--dry-run", "-o", "json"]:
            done = rivven_as(broker, None, "tenant", "delete", *words)
            said = " ".join((done.stdout + done.stderr).split())
            assert "leaves the running backup at once" in said and "cannot be undone" in said, words
        assert json.loads(done.stdout)["dry_run"]


def test_apply_compares_a_capped_delay_with_the_stored_value(tmp_path):
    with ShippedBroker(tmp_path).unharmed() as broker:
        acme, file = make_tenant(broker, "acme"), tmp_path / "topics.yaml"
        for delay in MONTH, "60000", MONTH:
            file.write_text(json.dumps({"topics": [{"name": "orders", "config": {DELAY: delay}}]}))
            first, again = (acme.rivven("apply", "-f", file) for _ in range(2))
            assert (first.returncode, again.returncode) == (0, 0), first.stderr + again.stderr
            assert DELAY in first.stdout and DELAY not in again.stdout
            assert described(acme.connection(), "orders") == "60000"
        assert MONTH in acme.rivven("export").stdout
