"""A tenant changes its rules through every node, and finds its sessions on all of them."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from rivven_client.admin.rbac import RbacApi
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import acting_in, admin_of, api_of, make_tenant

pytestmark = [pytest.mark.nightly, pytest.mark.cluster]


def answers(api):
    with suppress(ClientFailed):
        return api.get("/v1/whoami")


def test_tenant_manages_its_acls_and_sessions_through_any_of_three_nodes(tmp_path):
    with ShippedCluster(tmp_path) as cluster, ExitStack() as stack:
        acme = make_tenant(cluster[1], "acme")
        apis = [api_of(cluster[node], acme.account()) for node in cluster.nodes]
        for api in apis:
            cluster.until(partial(answers, api))

        def add(number):
            RbacApi(apis[number % 3]).add("role:busy", "stream.publish", f"stream:acme/prod/t{number}")

        with ThreadPoolExecutor(3) as threads:
            list(threads.map(add, range(6)))
        cluster.until(lambda: all(len(RbacApi(api).policies()) == 6 for api in apis))

        for node in cluster.nodes:
            stack.enter_context(Client(cluster[node].connection("sasl_ssl", acme.account())))
        listed = acme.rivven("session", "list", "-o", "json")
        assert listed.returncode == 0, listed.stderr
        assert {each["id"].partition("/")[0] for each in json.loads(listed.stdout)} == {"1", "2", "3"}
        changed = acme.rivven(
            "acl", "add", "--principal=user:bob", "--resource=topic:x", "--action=produce", "--deny"
        )
        warning = "rivven: warning: the ACL matches nothing: user:bob is not known\n"
        assert (changed.returncode, changed.stderr) == (0, acting_in("acme/prod") + warning)
        with admin_of(cluster[2], acme.account()) as admin:
            assert len(admin.remove_rules(principal="User:bob")) >= 1
            cluster.until(lambda: not admin.rules())
