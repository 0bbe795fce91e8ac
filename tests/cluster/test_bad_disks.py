"""One node's disk is full, slow or dead under load. The other two go on, and nothing is lost."""

from __future__ import annotations

import shutil
from contextlib import ExitStack, contextmanager

import pytest

from tests.cluster.workload import SPREAD, Workload, roles, status, three_racks
from tests.shipped.cluster import ShippedCluster
from tests.shipped.file_systems import SLOW_SYNCS, failing_ext4, fill, small_ext4

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(480)]

ROLES = ("controller", "leader", "follower")


@contextmanager
def on_own_disks(directory, file_system):
    cluster = three_racks(directory, settings={"log.dir.reserve.bytes": 0})
    with ExitStack() as disks:
        for node in cluster.nodes.values():
            data = disks.enter_context(file_system(node.directory / "disk", 96)) / "data"
            if node.data.exists():
                shutil.move(node.data, data)
            node.data = data
            node.change(data_dir=str(data))
        with cluster:
            yield cluster


@contextmanager
def under_load(cluster, role, java=None):
    """Yield the load, the node that has this role, and the ids of the others."""
    others = roles(cluster)
    victim = others.pop(0 if role == "controller" else 1)
    replicas = [(*others, victim), (*reversed(others), victim)] if role == "follower" else SPREAD
    with Workload(cluster, java, replicas=replicas) as load:
        load.burst()
        yield load, cluster[victim], others


def goes_on_with(load, others):
    load.wait_synced(others)
    load.wait_served(others)
    with load.cluster.client(others[0]) as client:
        load.cluster.until(lambda: client.try_create_topic("meanwhile").error_code in (0, 36), "a new topic")


def is_named(cluster, asked, node_id, disk):
    """Whether the status blames the node's disk, and not the network."""
    found = status(cluster, via=asked)
    [node] = [node for node in found["nodes"] if node["id"] == node_id]
    advice = str(found["advice"])
    blamed = f"the disk of node {node_id} {'hangs' if disk == 'hanging' else 'is slow'}" in advice
    return node["disk"] == disk and blamed and "network" not in advice and "start it" not in advice


def test_cluster_status_names_a_slow_disk_and_a_hanging_one(tmp_path):
    cluster = ShippedCluster(tmp_path, 2)
    cluster.patch(2, SLOW_SYNCS)
    with cluster:
        delay = cluster[2].directory / "delay"
        for seconds, disk in (("0.2", "slow"), ("inf", "hanging")):
            delay.write_text(seconds)
            cluster.until(lambda disk=disk: is_named(cluster, 1, 2, disk), f"a {disk} disk")
        assert not status(cluster)["whole"]
        delay.unlink()


@pytest.mark.parametrize("role", ROLES)
def test_node_with_a_full_disk_leaves_the_isr_and_rejoins_by_itself(tmp_path, java, role):
    with (
        on_own_disks(tmp_path, small_ext4) as cluster,
        under_load(cluster, role, java) as (load, node, others),
    ):
        ballast = node.data.with_name("ballast")
        load.wait_synced(others, lambda: fill(ballast))  # The node frees a reserve, which is taken too.
        goes_on_with(load, others)
        load.wait_for_producers()
        ballast.unlink()
        load.check()
        assert node.running


@pytest.mark.parametrize("role", ROLES)
def test_cluster_waits_for_a_slow_disk_and_excludes_a_hanging_one(tmp_path, role):
    cluster = three_racks(tmp_path)
    for node_id in cluster.nodes:
        cluster.patch(node_id, SLOW_SYNCS)
    with cluster, under_load(cluster, role) as (load, node, others):
        delay = node.directory / "delay"
        delay.write_text("0.2")
        load.wait_for_producers()
        node_id = next(key for key in cluster.nodes if key not in others)
        cluster.until(lambda: is_named(cluster, others[0], node_id, "slow"), "the status to name the disk")
        delay.write_text("inf")
        goes_on_with(load, others)
        for asked in cluster.nodes:
            cluster.until(
                lambda asked=asked: is_named(cluster, asked, node_id, "hanging"), "each node to name the disk"
            )
        delay.unlink()
        load.check()
        assert node.running


@pytest.mark.parametrize("role", ROLES)
def test_cluster_continues_without_a_node_whose_disk_has_died(tmp_path, role):
    with on_own_disks(tmp_path, failing_ext4) as cluster, under_load(cluster, role) as (load, node, others):
        fill(node.directory / "disk-place" / "ballast")
        goes_on_with(load, others)
        load.wait_for_producers()
        node.kill()
        load.check()
