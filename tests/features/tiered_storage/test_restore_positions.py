"""The bucket gets the positions of some work, but not its output. After a restore, none of it is skipped."""

import time

import pytest
from confluent_kafka import Consumer, TopicPartition

from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from tests.conformance.client import Client
from tests.conformance.sharing import ACCEPT, Sharer, configure
from tests.connect.postgres import Postgres
from tests.connect.shop import Shop
from tests.features.bridges.sites import Site
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    commit,
    go_on,
    key_store,
    restore,
    send,
    transactional,
    wait_for_backup,
    wait_for_partition,
)
from tests.features.tiered_storage.tiered import consume, produce
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

ORDERS = [b"%d" % number for number in range(10)]


@pytest.fixture
def remote(seaweed):
    return seaweed.settings(backup=True, backup_interval=0.5)


@pytest.fixture
def node(remote, tmp_path):
    # A stop uploads all that it can, and waits a third of its timeout for an open transaction.
    extra = backed_up(remote) | {"shutdown_timeout_secs": 18}
    settings = FEW_PARTITIONS | {"num.partitions": 1}
    with ShippedBroker(tmp_path / "node", settings=settings, extra=extra) as node:
        yield node


def hold_back_uploads(node, topic):
    """Nothing after an open transaction is uploaded. Returns its producer."""
    wait_for_backup(node)
    hanging = transactional(node, "hanging")
    send(hanging, topic, b"null")
    return hanging


def lose_data(node):
    """The key store survives, with its keyring."""
    assert (key_store(node) / "keyring").exists()
    node.data.rename(node.data.with_name(f"lost-{time.monotonic_ns()}"))


def bill(node, first, end):
    """Writes the invoices of some orders, and commits the group's offset in the same transaction."""
    consumer = Consumer(node.connection().librdkafka(group_id="billing"))
    producer = transactional(node, "billing")
    for order in ORDERS[first:end]:
        producer.produce("invoices", order)
    group = consumer.consumer_group_metadata()
    producer.send_offsets_to_transaction([TopicPartition("orders", 0, end)], group, 60)
    producer.commit_transaction(60)
    consumer.close()
    # The markers follow the commit, and a read of stable offsets waits for them.
    until(lambda: Site(node).committed("billing") == {("orders", 0): end})


def work_off(client, first, end):
    """Finishes some jobs as a member of the share group `queue`."""
    member = Sharer(client, "orders", "queue")
    assert [value for value, _ in member.wait()] == ORDERS[first:end]
    assert member.acknowledge((first, end - 1, ACCEPT)) == 0


def moves_of(facts):
    return {
        (each["namespace"], each["group"], each["topic"]): (each["from_offset"], each["to_offset"])
        for each in facts["moved_groups"]
    }


def test_restore_moves_groups_queues_and_transforms_back_to_where_the_backup_is_complete(
    node, seaweed, remote
):
    acme = make_tenant(node, "acme")
    with admin_of(node) as admin, acme.admin() as own:
        for creator, topic in ((admin, "orders"), (admin, "invoices"), (own, "orders")):
            creator.create_topic(topic, partitions=1)
    produce(acme.connection(), "orders", ORDERS)
    commit(acme.connection(), "billing", "orders", 2)
    with Client(node.connection()) as client:
        assert configure(client, "queue", auto_offset_reset="earliest") == 0
        produce(node.connection(), "orders", ORDERS[:4])
        work_off(client, 0, 4)
        bill(node, 0, 4)
        commit(node.connection(), "idle", "orders", 3)
        hanging = hold_back_uploads(node, "invoices")
        produce(node.connection(), "orders", ORDERS[4:])
        work_off(client, 4, 10)
    bill(node, 4, 10)
    commit(node.connection(), "new", "orders", 10)
    commit(acme.connection(), "billing", "orders", 9)
    for topic, index in (("orders", 0), (GROUP_TOPIC, 0), (GROUP_TOPIC, 1)):
        wait_for_partition(node, lambda key: seaweed.read(remote["prefix"] + key), topic, index)
    node.stop()
    del hanging
    lose_data(node)

    told = execute([RIVVEN, "cluster", "restore", "--config", node.config_path, "--dry-run"], timeout=120)
    assert "group billing would be moved back by 6 offsets in orders" in told.stderr, told.stderr
    assert "group billing of acme/prod would be moved back by 7 offsets" in told.stderr
    assert moves_of(restore(node).facts) == {
        (None, "billing", "orders"): (10, 4),
        (None, "new", "orders"): (10, 0),
        (None, "queue", "orders"): (10, 4),
        ("acme/prod", "billing", "orders"): (9, 2),
    }
    node.start()
    assert [value for _, value in consume(node.connection(), "invoices")[0]] == ORDERS[:4]
    assert go_on(node.connection(), "billing", "orders", 6) == list(range(4, 10))
    assert Site(node).committed("new") == {("orders", 0): 0}
    assert Site(node).committed("idle") == {("orders", 0): 3}
    with acme.admin() as own:
        assert [each.committed for each in own.group("billing").offsets] == [2]
    with Client(node.connection()) as client:
        work_off(client, 4, 10)

    # Now the bucket gets no more orders, but a transform that is to begin after them.
    with admin_of(node) as admin:
        admin.alter_topic("orders", {"remote.storage.enable": "true", "remote.log.copy.disable": "true"})
    produce(node.connection(), "orders", [b"lost"] * 5)
    with admin_of(node) as admin:
        import_module(admin, guests.copy(), "copy")
        admin.deploy_transform("copy", input="orders", outputs=["invoices"], start="latest")
    wait_for_backup(node)
    node.kill()
    lose_data(node)
    assert moves_of(restore(node, "--force").facts)[None, "transform.copy", "orders"] == (15, 10)
    node.start()
    assert Site(node).committed("transform.copy") == {("orders", 0): 10}
    # The first restore's moves last, though the commits that it undid are now older than the backup.
    assert Site(node).committed("new") == {("orders", 0): 0}
    with acme.admin() as own:
        assert [each.committed for each in own.group("billing").offsets] == [2]
    assert Site(node).committed("billing") == {("orders", 0): 10}


def test_source_whose_rows_the_backup_lacks_stops_after_a_restore_and_can_start_over(seaweed, remote, node):
    with Postgres() as postgres:
        shop = Shop(postgres, node)
        shop.sql("insert into orders select generate_series(1, 10)")
        with shop.streaming():
            shop.read(10)
            hanging = hold_back_uploads(node, f"{shop.name}.public.orders")
            shop.sql("insert into orders select generate_series(11, 20)")
            [(written,)] = shop.sql("select pg_current_wal_lsn()")
            confirmed = "select 1 from pg_replication_slots where confirmed_flush_lsn >= %s"
            until(lambda: shop.sql(confirmed, written), 120)
        position = f"connect.{shop.name}.position"
        wait_for_partition(node, lambda key: seaweed.read(remote["prefix"] + key), position)
        node.stop()
        del hanging
        lose_data(node)
        moved = restore(node).facts["moved_sources"]
        assert moved == [{"namespace": None, "source": shop.name, "to_start": False}]
        node.start()
        assert f"the slot {shop.slot} is ahead of the stored position" in shop.refusal()

        shop.released()
        shop.sql("select pg_drop_replication_slot(%s)", shop.slot)
        with admin_of(node) as admin:
            admin.delete_topic(position)
        with shop.streaming():
            shop.agrees()
