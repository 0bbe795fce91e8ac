"""A real broker whose bucket loses objects, and one that is started with a mistyped prefix."""

import time

import pytest

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal
from tests.conformance.client import Client
from tests.features.erasure.restoring import ERASABLE, certificate_after
from tests.features.tiered_storage.backups import (
    AGE,
    FEW_PARTITIONS,
    ORDERS,
    backed_up,
    commit,
    go_on,
    key_store,
    lose_disks,
    offline,
    pieces,
    refused,
    restore,
    status,
    topic_id,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, delete_records, produce, segments
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.erasures import NO_WAIT, let_erase
from tests.shipped.tenants import admin_of, api_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

DAMAGED = 'rivven_remote_faults{reason="backup_damaged"}'
ERASED = b"ann-the-customer"


@pytest.fixture
def remote(seaweed):
    return seaweed.settings(backup=True, backup_interval=0.5)


def come_back(node, tmp_path):
    done = restore(node, "--force", "--keyring", lose_disks(node, tmp_path / "kept"))
    assert done.returncode == 0, done.stderr
    node.start()


def backup_lines(rivven, code):
    return [
        (each["result"], each["found"]) for each in rivven.json("doctor", code) if each["check"] == "backup"
    ]


def test_emptied_bucket_is_filled_again_without_erased_trimmed_or_shredded_records(seaweed, remote, tmp_path):
    with ShippedBroker(tmp_path, settings=FEW_PARTITIONS | NO_WAIT, extra=backed_up(remote)) as node:
        rivven = Terminal(node)
        let_erase(api_of(node), node.admin.user)
        with admin_of(node) as admin, Client(node.connection()) as client:
            admin.create_topic("orders", partitions=1)
            admin.create_topic("secrets", partitions=1)
            # Without encryption, the test can see the records in the bucket's objects.
            admin.create_topic("people", partitions=1, settings=ERASABLE | {"encryption.enabled": "false"})
            produce(node.connection(), "orders", ORDERS)
            client.produced("secrets", b"to be shredded")
            for key in (b"bob", ERASED, b"eve"):
                produce(node.connection(), "people", [key], key=key)
            commit(node.connection(), "billing", "orders", 120)
            wait_for_backup(node)
            shredded = topic_id(node, "secrets")
            [order] = rivven.json(f"erase people --key {ERASED.decode()} --yes")["orders"]
            certificate_after(admin, order)
            api_of(node).post("/v1/keys/shred", {"topic": "secrets"})
            assert delete_records(client, "orders", 50).error_code == 0

        for key in seaweed.keys(remote["prefix"]):
            seaweed.delete(key)
        # An earlier check may have passed a partition whose objects were deleted after it.
        emptied_ms = time.time() * 1000
        node.until(lambda: (status(node)["checked_ms"] or 0) > emptied_ms, 120)
        node.until(lambda: "backup of orders-0" in node.logged())
        assert wait_for_backup(node)["damage"] == []
        node.kill()
        keys = seaweed.keys(remote["prefix"])
        assert not [key for key in keys if shredded in key or ERASED in seaweed.read(key)]

        come_back(node, tmp_path)
        assert go_on(node.connection(), "all", "orders", 150) == list(range(50, 200))
        assert go_on(node.connection(), "billing", "orders", 1) == [120]
        assert consume(node.connection(), "people") == {0: [(0, b"bob"), (2, b"eve")]}


def test_lost_piece_that_no_disk_has_is_named_until_it_is_put_back(seaweed, remote, tmp_path):
    with ShippedBroker(tmp_path, settings=FEW_PARTITIONS | QUICK, extra=backed_up(remote)) as node:
        rivven = Terminal(node)
        with Client(node.connection()) as client:
            folder = str(client.topic_id(client.create_topic("orders", **TIERED)))
            client.create_topic("local", remote_storage_enable="true", remote_log_copy_disable="true")
            client.produced("local", b"never uploaded")
        produce(node.connection(), "orders", ORDERS)
        node.until(lambda: segments(node, folder)[0] > 0)
        assert wait_for_backup(node)["excluded_topics"] == ["local"]

        lost = pieces(seaweed, remote, folder)[0]
        key, content = lost.removeprefix(remote["prefix"]), seaweed.read(lost)
        seaweed.delete(lost)
        node.until(lambda: node.metric(DAMAGED) == 1 and node.metric(AGE) == float("inf"))
        shown = rivven("remote status")
        assert key in shown.out and "a restore would fail" in shown.err and "local" in shown.err
        [(result, found), excluded] = backup_lines(rivven, Exit.STORAGE)
        assert result == "failed" and "topic orders" in found and excluded[0] == "warning"
        assert key in rivven("remote verify --quick", Exit.STORAGE).out

        node.stop()
        facts = offline(node, "remote", "status").facts
        assert (facts["complete_ms"], [each["key"] for each in facts["damage"]]) == (None, [key])
        elsewhere = "--data-dir", tmp_path / "empty", "--keyring", key_store(node) / "keyring"
        assert key in refused(restore(node, "--force", "--dry-run", *elsewhere), 7)
        node.start()
        found = status(node)
        assert (found["age_seconds"], [each["topic"] for each in found["damage"]]) == (None, ["orders"])

        seaweed.write(lost, content)
        assert wait_for_backup(node)["faults"] == []
        assert backup_lines(rivven, Exit.OK)[0][0] == "ok"


def test_backup_goes_on_after_a_start_with_a_mistyped_prefix(seaweed, remote, tmp_path):
    with ShippedBroker(tmp_path, settings=FEW_PARTITIONS, extra=backed_up(remote)) as node:
        with admin_of(node) as admin:
            admin.create_topic("orders", partitions=1)
        for prefix in (seaweed.settings()["prefix"], remote["prefix"]):
            produce(node.connection(), "orders", ORDERS)
            wait_for_backup(node)
            node.change(**backed_up(remote | {"prefix": prefix}))
            node.restart()
        assert wait_for_backup(node)["faults"] == [] and "another copy" not in node.logged()
        node.stop()
        come_back(node, tmp_path)
        assert consume(node.connection(), "orders") == {0: list(enumerate(ORDERS * 2))}


@pytest.mark.nightly
@pytest.mark.cluster
def test_cluster_fills_its_emptied_bucket_again(seaweed, remote, tmp_path):
    with ShippedCluster(tmp_path, settings=FEW_PARTITIONS, extra=backed_up(remote)) as cluster:
        cluster.create_topic(name="orders", replicas=[[1, 2, 3], [2, 3, 1], [3, 1, 2]])
        for index in range(3):
            produce(cluster.connection(), "orders", ORDERS, index)
        wait_for_backup(cluster[1])
        nodes = list(cluster.nodes.values())
        for key in seaweed.keys(remote["prefix"]):
            seaweed.delete(key)
        for index, node in enumerate(nodes):
            node.until(
                lambda index=index: any(f"backup of orders-{index}" in each.logged() for each in nodes)
            )
        for node in nodes:
            assert wait_for_backup(node)["damage"] == []
        for node in nodes:
            node.kill()
        keyrings = [lose_disks(node, tmp_path / f"keyring-{number}") for number, node in enumerate(nodes)]
        done = restore(cluster[1], "--force", *(word for each in keyrings for word in ("--keyring", each)))
        assert done.returncode == 0, done.stderr
        cluster.start(1)
        assert list(consume(cluster.connection(), "orders", range(3)).values()) == [[*enumerate(ORDERS)]] * 3
