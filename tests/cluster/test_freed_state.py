"""Leaders and followers free what is deleted or moved away, without the garbage collector."""

import pytest

from tests.features.bridges.sites import Site
from tests.shipped import churn
from tests.shipped.census import without_collector
from tests.shipped.churn import GROUPS, MEMBERS, PARTITIONS, alive, wait_until_freed
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

REPLICAS = PARTITIONS | {"Replica"}
"""Whatever belongs to a replica's role refers to the replica, or is held by it."""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    cluster = ShippedCluster(tmp_path_factory.mktemp("cluster"), settings=churn.SETTINGS)
    for node in cluster.nodes.values():
        without_collector(node, "uvloop")
    with cluster:
        site = Site(cluster)
        churn.begin_counting(site)
        yield site


def test_replicas_of_deleted_topics_are_freed_on_all_nodes(site):
    with churn.topics(site, "orders"):
        assert alive(site, REPLICAS).keys() == REPLICAS
    wait_until_freed(site, REPLICAS)


def test_replicas_that_move_away_are_freed(site):
    with churn.moved_topic(site, "moved"):
        site.until(lambda: alive(site, ["Replica", "PartitionLog"]) == {"Replica": 1, "PartitionLog": 1})
    wait_until_freed(site, REPLICAS)


def test_deleted_groups_are_freed_on_all_nodes(site):
    with churn.groups(site, "billing"):
        assert alive(site, GROUPS).keys() == GROUPS
    wait_until_freed(site, GROUPS | MEMBERS | REPLICAS)
