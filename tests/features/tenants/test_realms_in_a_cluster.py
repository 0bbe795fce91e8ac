"""Tenants in a cluster: changes through any node, and snapshots."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from rivven_client.admin.http import path
from tests.conformance.client import fresh
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.tenants import api_of, make_tenant, rivven_as

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(240)]


def test_tenant_changes_through_any_node_keep_quota_counts_exact(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        odd, topic = "@acme/default.2/billing", cluster.create_topic()

        def committed(node):
            with cluster.client(node) as client:
                return client.commit(odd, topic, 0) == 0

        with cluster.client(1) as client:
            client.call(ApiKey.FIND_COORDINATOR, 3, m.FindCoordinatorRequest(key=odd))
        coordinator = cluster.until(lambda: next(filter(committed, cluster.nodes), None))
        other = cluster[coordinator % 3 + 1]
        assert odd in web_of(other).post("/v1/tenants", {"name": "acme"}).json["detail"]
        assert rivven_as(other, None, "group", "delete", odd, "--yes").returncode == 0

        follower = next(key for key in cluster.nodes if key != cluster.quorum().leader_id)
        acme = make_tenant(cluster[follower], "acme", quotas={"topics": 5})

        def create(node):
            cluster.until(lambda: web_of(cluster[node]).get("/v1/tenants/acme/namespaces/prod").status == 200)
            with cluster.client(node, acme.account()) as client:
                return [client.try_create_topic(f"t-{node}-{number}").error_code for number in range(4)]

        with ThreadPoolExecutor(3) as threads:
            codes = [code for some in threads.map(create, cluster.nodes) for code in some]
        assert sorted(codes) == [0] * 5 + [ErrorCode.POLICY_VIOLATION] * 7
        console = Visitor(web_of(cluster[follower]).as_user(acme.account()))
        cluster.until(lambda: [topic["end"] for topic in console.get("/topics")["items"]] == [0] * 5)


@pytest.mark.nightly
def test_metadata_snapshot_installs_tenants_and_ends_only_sessions_of_deleted_users(tmp_path):
    with ShippedCluster(tmp_path, 2) as cluster:
        acme = make_tenant(cluster[2], "acme")
        with cluster.client(2, acme.account()) as alice:
            made = alice.create_user("bob")
            with cluster.client(2, Account("bob@acme/prod", made.password)) as bob:
                cluster[2].signal(signal.SIGSTOP)
                cluster.until(lambda: len(cluster.metadata(1).brokers) == 1)
                with cluster.client(1) as operator:
                    for _ in range(300):  # More than Raft sends without an answer.
                        operator.allow(fresh(), Operation.READ, ResourceType.TOPIC, "orders")
                api_of(cluster[1], acme.account()).delete(path("users", "bob"))
                zeta = make_tenant(cluster[1], "zeta")
                cluster.add(
                    3, join=cluster.sections[2]["join"]
                ).start()  # The leader makes a snapshot for it.
                cluster[2].signal(signal.SIGCONT)
                assert bob.is_closed(60)
            cluster[2].logs("a snapshot has replaced")
            assert alice.metadata().brokers
        for node in 2, 3:
            assert api_of(cluster[node], zeta.account()).get(path("tenants", "zeta"))["used"]["users"] == 1
