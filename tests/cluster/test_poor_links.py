"""Links become slow, narrow or silently dropped under load, between clients and nodes and between nodes.

A series has each fault once on each kind of link. Its seed chooses the order, the nodes and the severity.
The cluster must acknowledge records while a fault lasts, and lose or repeat none.
"""

from __future__ import annotations

import itertools
import random
from concurrent.futures import wait
from contextlib import ExitStack
from functools import partial

import pytest

from rivven_client import sync
from rivven_client.client_thread import in_thread
from rivven_client.connection import UNREACHABLE_AFTER_S
from tests.cluster.workload import Workload, three_racks
from tests.seeds import seeds
from tests.shipped.cluster import ShippedCluster
from tests.shipped.poor_link import PoorLink, Quality
from tests.shipped.ports import free_port

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(900)]

SEEDS = seeds(1)

CLIENTS_RESET_SECONDS = 8
"""Clients need minutes to give up a silent connection. Nodes get no such help, and must notice it."""

ROUNDS_UNDER_FAULT = 3


def put_links_before_nodes(
    cluster: ShippedCluster, protocol: str, stack: ExitStack
) -> dict[str, list[PoorLink]]:
    """Make every node advertise a relay to clients, and another to nodes. Returns them by their users."""
    links: dict[str, list[PoorLink]] = {"clients": [], "nodes": []}
    for node in cluster.nodes:
        port = free_port()
        for_clients = stack.enter_context(PoorLink(port))
        listener = {"bind": f"127.0.0.1:{port}", "advertised": for_clients.address}
        cluster[node].change(listeners=[{"name": protocol, "protocol": protocol, **listener}])
        links["clients"].append(for_clients)

        bind = cluster.sections[node]["listener"]["bind"]
        for_nodes = stack.enter_context(PoorLink(int(bind.rpartition(":")[2])))
        cluster.change(node, listener={"bind": bind, "advertised": for_nodes.address})
        links["nodes"].append(for_nodes)
    return links


def impair(link: PoorLink, fault: str, users: str, chance: random.Random) -> None:
    if fault == "slow":
        link.quality = Quality(delay_s=chance.uniform(0.05, 0.3))
    elif fault == "narrow":
        link.quality = Quality(bytes_per_s=chance.randrange(16_000, 64_000))
    else:
        link.drop(CLIENTS_RESET_SECONDS if users == "clients" else None)


def test_admin_request_waits_for_a_dead_broker_in_the_metadata_while_another_answers(tmp_path):
    cluster = three_racks(tmp_path)
    with ExitStack() as stack:
        links = put_links_before_nodes(cluster, "sasl_plaintext", stack)["clients"]
        stack.enter_context(cluster)
        account = cluster.connection().account
        login = account.user, account.password
        admin = sync.Admin(servers=links[0].address, tls=False, auth=login, timeout_s=60)
        stack.enter_context(admin)
        admin.create_topic("events", partitions=3)
        with links[1].refusing():
            describing = in_thread(partial(admin.topic, "events"))  # It asks each leader for its offsets.
            wait([describing], timeout=3 * UNREACHABLE_AFTER_S)
        assert describing.result(90).name == "events"


@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_serves_and_loses_no_record_over_slow_narrow_and_dropped_links(tmp_path, seed):
    chance = random.Random(seed)
    protocol = "sasl_ssl" if seed % 2 else "sasl_plaintext"
    cluster = three_racks(tmp_path, protocol=protocol)
    with ExitStack() as stack:
        links = put_links_before_nodes(cluster, protocol, stack)
        stack.enter_context(cluster)
        load = stack.enter_context(Workload(cluster, seed=seed))
        series = list(itertools.product(("slow", "narrow", "dropped"), links))
        chance.shuffle(series)
        for fault, users in series:
            load.prefer_leaders()
            load.burst()
            victims = chance.sample(links[users], chance.randint(1, 3))
            print(f"{len(victims)} links of {users} are {fault} after {load.ledger.acknowledged} records")
            for link in victims:
                impair(link, fault, users, chance)
            for _ in range(ROUNDS_UNDER_FAULT):
                load.wait_for_producers()
            for link in victims:
                link.quality = Quality()
            load.check()
            assert len(cluster.running) == 3, "a node ended by itself"
        assert all(link.passed_bytes for each in links.values() for link in each), "a relay was bypassed"
