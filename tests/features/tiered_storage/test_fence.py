"""Old copies of disks and clones, as real processes on SeaweedFS. The simulation has the many variants."""

import json
import shutil
import signal

import pytest

from rivven.core.start_failures import ExitCode
from tests.conformance.client import Client
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    ORDERS,
    backed_up,
    key_store,
    lose_disks,
    offline,
    restore,
    status,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, produce, segments
from tests.golden.released.features import OLD, PREFIX, Features
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.earlier import THIRD_RELEASE
from tests.shipped.tenants import admin_of, rivven_as

pytestmark = pytest.mark.timeout(400)

ALL = {0: list(enumerate(ORDERS))}


@pytest.fixture
def remote(seaweed):
    return seaweed.settings(backup=True, backup_interval=0.5)


def is_fenced(node):
    return node.metric('rivven_remote_faults{reason="superseded"}') == 1


def was_fenced(node):
    return "another copy of this cluster has used the bucket" in node.logged()


def contents(seaweed, prefix):
    return {key: seaweed.read(key) for key in seaweed.keys(prefix) if "/probe/" not in key}


def copy_disks(node, target):
    for disk in filter(lambda path: path.exists(), (node.data, key_store(node))):
        shutil.copytree(disk, target / disk.name)
    return target


def put_back(copy, *disks):
    for disk in disks:
        shutil.rmtree(disk)
        shutil.copytree(copy / disk.name, disk)


def add_topic(node, name):
    with admin_of(node) as admin:
        admin.create_topic(name, partitions=1)
    produce(node.connection(), name, ORDERS)
    wait_for_backup(node)


def delete_topic(node, name):
    with admin_of(node) as admin:
        admin.delete_topic(name)


@pytest.mark.nightly
def test_node_started_from_an_old_disk_copy_does_not_overwrite_its_newer_bucket_backup(
    seaweed, remote, tmp_path
):
    with ShippedBroker(tmp_path / "node", settings=FEW_PARTITIONS, extra=backed_up(remote)) as node:
        add_topic(node, "orders")
        node.signal(signal.SIGSTOP)
        snapshot = copy_disks(node, tmp_path / "snapshot")
        node.signal(signal.SIGCONT)
        add_topic(node, "payments")
        node.kill()
        before = None
        while before != (now := contents(seaweed, remote["prefix"])):  # An upload may outlive the broker.
            before = now

        put_back(snapshot, node.data, key_store(node))
        node.start()
        node.until(lambda: is_fenced(node) and was_fenced(node))
        assert consume(node.connection(), "orders") == ALL
        delete_topic(node, "orders")
        assert status(node)["complete_ms"] is None
        shown = rivven_as(node, None, "remote", "status")
        assert "superseded" in shown.stdout and "an old copy or a clone" in shown.stderr
    assert contents(seaweed, remote["prefix"]) == before
    assert restore(node, "--keyring", lose_disks(node, tmp_path / "keyring"), "--force").returncode == 0
    with node:
        assert consume(node.connection(), "orders") == consume(node.connection(), "payments") == ALL
        assert wait_for_backup(node)["faults"] == []


@pytest.mark.nightly
def test_cloned_node_deletes_nothing_in_the_bucket_and_a_moved_disk_is_not_a_clone(seaweed, tmp_path):
    remote = seaweed.settings()
    original, clone, moved = (
        ShippedBroker(tmp_path / name, settings=QUICK, extra={"storage": {"remote": remote}})
        for name in ("original", "clone", "moved")
    )
    with original, Client(original.connection()) as client:
        topic_id = client.topic_id(client.create_topic("orders", **TIERED))
        produce(original.connection(), "orders", ORDERS)
        original.until(lambda: min(segments(original, topic_id)) > 0)
        original.signal(signal.SIGSTOP)
        shutil.copytree(original.data, clone.data)
        original.signal(signal.SIGCONT)
        clone.admin = moved.admin = original.admin
        with clone:
            delete_topic(clone, "orders")
            clone.until(lambda: is_fenced(clone))
        assert consume(original.connection(), "orders") == ALL
        original.kill()
    shutil.copytree(original.data, moved.data)
    with moved:
        assert consume(moved.connection(), "orders") == ALL
        delete_topic(moved, "orders")
        moved.until(lambda: not seaweed.keys(f"{remote['prefix']}{topic_id}/"))
    assert not was_fenced(original) and not was_fenced(moved)


@pytest.mark.nightly
def test_outdated_key_store_does_not_overwrite_the_bucket_backup_of_a_newer_one(remote, tmp_path):
    with ShippedBroker(tmp_path / "node", settings=FEW_PARTITIONS, extra=backed_up(remote)) as node:
        add_topic(node, "orders")
        old = copy_disks(node, tmp_path / "old")
        add_topic(node, "payments")
    put_back(old, key_store(node))
    with node:
        node.until(lambda: "has the only remote key of topic payments" in node.logged())
    assert restore(node, "--keyring", lose_disks(node, tmp_path / "keyring"), "--force").returncode == 0
    with node:
        assert consume(node.connection(), "payments") == ALL


@pytest.mark.nightly
@pytest.mark.cluster
def test_cluster_nodes_started_from_old_disk_copies_do_not_change_the_bucket_backup(
    seaweed, remote, tmp_path
):
    with ShippedCluster(tmp_path / "cluster", settings=FEW_PARTITIONS, extra=backed_up(remote)) as cluster:
        nodes = list(cluster.nodes.values())

        def stop_and_copy(name):
            for node in nodes:
                node.stop()
            return {node: copy_disks(node, tmp_path / name / node.directory.name) for node in nodes}

        def start_from(copies):
            for node, copy in copies.items():
                put_back(copy, node.data, key_store(node))
            cluster.start()

        add_topic(cluster[1], "orders")
        old = stop_and_copy("old")
        assert all(each["stopped"] for each in offline(cluster[1], "remote", "status").facts["key_stores"])
        cluster.start()
        cluster.wait_whole()
        add_topic(cluster[1], "payments")
        new = stop_and_copy("new")
        assert not any(map(was_fenced, nodes))
        before = contents(seaweed, remote["prefix"])

        start_from(old)
        cluster.until(lambda: all(map(is_fenced, nodes)))
        delete_topic(cluster[1], "orders")
        for node in nodes:
            node.stop()
        assert contents(seaweed, remote["prefix"]) == before

        start_from(new)
        cluster.wait_whole()
        assert wait_for_backup(cluster[1])["faults"] == []
        cluster[3].stop()
        put_back(old[cluster[3]], cluster[3].data, key_store(cluster[3]))
        own = contents(seaweed, f"{remote['prefix']}backup/0/node-3")
        cluster[3].spawn()
        assert cluster[3].wait(60) == ExitCode.CLUSTER
        assert contents(seaweed, f"{remote['prefix']}backup/0/node-3") == own
        assert not is_fenced(cluster[1]) and consume(cluster.connection(), "payments") == ALL


@pytest.mark.nightly
@pytest.mark.cluster
def test_upgraded_cluster_writes_the_bucket_fencing_object_at_its_old_cluster_level(seaweed, tmp_path):
    with Features(tmp_path, seaweed).unpack(THIRD_RELEASE).running() as features:
        cluster, key = features.cluster, f"{PREFIX}fence"
        wait_for_backup(cluster[1])
        cluster.until(lambda: seaweed.keys(key))
        number = json.loads(seaweed.read(key))["number"]
        cluster[2].restart()
        produce(cluster.connection(), "tiered", [b"new"])
        for node in cluster.nodes.values():
            assert wait_for_backup(node)["faults"] == [] and not was_fenced(node)
        assert json.loads(seaweed.read(key))["number"] > number
        assert [value for _, value in consume(cluster.connection(), "tiered")[0]] == [*OLD, b"new"]
