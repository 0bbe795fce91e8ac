"""Nodes that read the directory differently say so."""

import pytest

from tests.cli.in_process import Terminal
from tests.shipped.cluster import ShippedCluster
from tests.shipped.slapd import GROUPS, Slapd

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
