"""Every node advertises the hosts of a client's namespace, and ends a suspended tenant's sessions."""

from contextlib import ExitStack
from dataclasses import replace
from functools import partial

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven_client.admin.http import path
from tests.conformance.client import Client
from tests.conformance.wire import Refused
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of, make_tenant

pytestmark = [pytest.mark.nightly, pytest.mark.cluster]


def listeners(node_id):
    named = {"name": "named", "advertised": f"{{namespace}}.b{node_id}.test:0"}
    return {
        "listeners": [
            {"bind": "127.0.0.1:0", "protocol": "sasl_ssl", **keys} for keys in ({"name": "sasl_ssl"}, named)
        ]
    }


def hosts(client):
    """The hosts that the three APIs name."""
    described = client.call(ApiKey.DESCRIBE_CLUSTER, 1, m.DescribeClusterRequest())
    found = client.call(ApiKey.FIND_COORDINATOR, 3, m.FindCoordinatorRequest(key="billing"))
    if found.error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE:
        return None
    return [{each.host for each in part} for part in (client.metadata().brokers, described.brokers, [found])]


def test_every_node_advertises_namespace_hosts_and_ends_a_suspended_tenants_sessions(tmp_path):
    with ShippedCluster(tmp_path, extra=listeners) as cluster, ExitStack() as stack:
        acme, zeta = make_tenant(cluster[1], "acme"), make_tenant(cluster[1], "zeta")

        def connect(node_id, account):
            def attempt():
                try:
                    return Client(
                        replace(
                            cluster[node_id].connection("sasl_ssl", account),
                            bootstrap=cluster[node_id].ready["listeners"]["named"],
                        )
                    )
                except Refused:  # This node has not heard of the namespace yet.
                    return None

            return stack.enter_context(cluster.until(attempt))

        ours, theirs = ([connect(node, each.account()) for node in cluster.nodes] for each in (acme, zeta))
        root = connect(2, cluster[1].admin)
        for client, label in (ours[0], "prod--acme."), (theirs[2], "prod--zeta."), (root, ""):
            in_metadata, described, coordinator = cluster.until(partial(hosts, client))
            assert (
                coordinator < in_metadata == described == {f"{label}b{node}.test" for node in cluster.nodes}
            )
        api_of(cluster[2]).post(path("tenants", "acme", "suspend"))
        assert all(client.is_closed() for client in ours)
        assert all(client.metadata().brokers for client in theirs)
