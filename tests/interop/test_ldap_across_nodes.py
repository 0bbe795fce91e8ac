"""Nodes that read the directory differently say so, and they share what it says of their account."""

import pytest

from rivven_client.admin import rest
from rivven_client.failures import ClientFailed
from tests.cli.in_process import Terminal
from tests.health.stage import findings_of
from tests.shipped.cluster import ShippedCluster
from tests.shipped.slapd import GROUPS, SERVICE, Slapd, account
from tests.shipped.tenants import api_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]


def test_node_without_group_base_differs_and_one_with_other_servers_does_not(tmp_path):
    def auth(**changes):
        return {"password_provider": {"name": "ldap", "settings": slapd.settings(**changes)}}

    (tmp_path / "slapd").mkdir()
    with Slapd(tmp_path / "slapd") as slapd:
        cluster = ShippedCluster(tmp_path / "cluster", extra={"auth": auth()})
        cluster[2].change(auth=auth(urls=[slapd.starttls], group_base=GROUPS.upper()))
        cluster[3].change(auth=auth(group_base=None))
        with cluster:
            cluster.wait_whole()
            status = Terminal(cluster[1]).json("cluster status")
    assert [(each["key"], each["nodes"]) for each in status["config_problems"]] == [
        ("auth.password_provider.settings.group_base", [3])
    ]
    assert not status["healthy"]


def test_nodes_that_share_a_refused_password_send_it_once_until_it_is_cleared(tmp_path):
    def refused_on():
        found = findings_of(cluster[1])
        return [each.nodes for each in found if each.code == "DIRECTORY_REFUSES_BROKER"]

    def logs_in(node_id):
        try:
            return bool(rest.whoami(api_of(cluster[node_id], account("ann"))))
        except ClientFailed:
            return False

    with Slapd(tmp_path / "slapd") as slapd:
        slapd.lock_after(2)
        slapd.replace(SERVICE.user, userPassword="changed-by-the-yearly-policy")
        auth = {"password_provider": {"name": "ldap", "settings": slapd.settings()}}
        with ShippedCluster(tmp_path / "cluster", extra={"auth": auth}) as cluster:
            assert not logs_in(2)
            cluster.until(lambda: refused_on() == [(1, 2, 3)])
            assert cluster[3].stop() == 0
            cluster.start(3)
            cluster.until(lambda: refused_on() == [(1, 2, 3)])
            assert not any(map(logs_in, (1, 2, 3)))
            assert slapd.binds(SERVICE.user) == 1

            slapd.replace(SERVICE.user, userPassword=SERVICE.password)
            assert Terminal(cluster[1]).json(f"auth clear-refusals {SERVICE.user}")["cleared"] == 3
            cluster.until(lambda: all(map(logs_in, (1, 2, 3))))
            assert refused_on() == []
