"""The nodes of a new cluster pass /syncedz only once a topic would get all its replicas."""

import shutil

import pytest

from tests.conformance.web import web_of
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(240)]

LATE = """
import asyncio
from rivven.app.cluster import Cluster
async def never(*_):
    await asyncio.Event().wait()
Cluster.register = never
"""
"""The node answers the founder, and never serves."""


@pytest.fixture
def empty_cluster(tmp_path):
    """As on Kubernetes: all disks are empty, all list all, and the user is in a file."""
    made = []

    def make(size):
        made.append(cluster := ShippedCluster(tmp_path, size))
        admin, password, users = cluster[1].admin, tmp_path / "password", tmp_path / "users.yaml"
        for file, text in (
            (password, admin.password),
            (users, f"users: {{{admin.user}: {{password_file: {password}}}}}"),
        ):
            file.touch(0o600)
            file.write_text(text)
        shutil.rmtree(cluster[1].data)
        addresses = [section["listener"]["bind"] for section in cluster.sections.values()]
        for key, node in cluster.nodes.items():
            node.change(auth={"users_file": str(users)})
            cluster.change(key, join=addresses, found=True)
        return cluster

    yield make
    made[0].__exit__(None)


def is_synced(node):
    return web_of(node).get("/syncedz").status == 200


def test_first_two_nodes_wait_for_the_third_but_not_for_the_fourth_and_not_after_a_restart(empty_cluster):
    cluster = empty_cluster(4)
    for key in (3, 4):
        cluster.patch(key, LATE)
        cluster[key].spawn()
    cluster.start(1, 2)
    cluster.until(lambda: len(cluster.metadata(1).brokers) == 2, "two nodes")
    assert not is_synced(cluster[1]) and not is_synced(cluster[2])

    cluster[2].stop()
    cluster.start(2)
    cluster.until(lambda: is_synced(cluster[2]), "the restarted node")
    assert not is_synced(cluster[1])

    cluster[3].kill()
    cluster.patch(3, "")
    cluster.start(3)
    cluster.until(lambda: is_synced(cluster[1]) and is_synced(cluster[3]), "three nodes")


def test_new_cluster_of_one_waits_for_nobody_even_if_it_is_listed_twice(empty_cluster):
    cluster = empty_cluster(1)
    cluster.change(1, join=[cluster.sections[1]["listener"]["bind"]] * 2)
    cluster.start(1)
    cluster.until(lambda: is_synced(cluster[1]), "the only node")


def test_founder_is_ready_alone_if_the_others_need_approval(empty_cluster):
    """On Kubernetes, `rivven cluster admit` reaches only a pod that is ready."""
    cluster = empty_cluster(3)
    for key in cluster.nodes:
        cluster.change(key, enrolment="approve")
    cluster[2].spawn()
    cluster[3].spawn()
    cluster.start(1)
    cluster.until(lambda: is_synced(cluster[1]), "the founder")
    assert len(cluster.metadata(1).brokers) == 1


def test_founder_that_brings_data_serves_it_alone(tmp_path):
    """A single node that grows, and a restored one, have their metadata before they found the cluster."""
    cluster = ShippedCluster(tmp_path, 3)
    cluster.change(1, join=[section["listener"]["bind"] for section in cluster.sections.values()], found=True)
    try:
        cluster.start(1)
        cluster.until(lambda: is_synced(cluster[1]), "the founder")
    finally:
        cluster.__exit__(None)
