"""Nodes that advertise one address for clients are named in the log, in `cluster status` and by `doctor`."""

import pytest

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal
from tests.console.pages import Console
from tests.shipped.browser import CHROMIUM
from tests.shipped.cluster import ShippedCluster
from tests.shipped.ports import free_port

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def listeners(port, advertised_port):
    bind, advertised = f"127.0.0.1:{port}", f"127.0.0.1:{advertised_port}"
    return [{"name": "sasl_ssl", "protocol": "sasl_ssl", "bind": bind, "advertised": advertised}]


def test_nodes_that_advertise_one_address_are_named_until_one_is_corrected(tmp_path):
    ports = {1: free_port(), 2: free_port()}
    problem = f"nodes 1 and 2 advertise the same address, 127.0.0.1:{ports[1]}"
    with ShippedCluster(
        tmp_path, 2, extra=lambda key: {"listeners": listeners(ports[key], ports[1])}
    ) as nodes:
        rivven = Terminal(nodes[1])
        assert nodes[1].logs(problem)
        assert nodes[2].logs(problem)
        assert nodes[2].logs(f"port {ports[1]} must be forwarded to port {ports[2]}")
        # --wait ends all the same, or the rolling restart that cures this could not use it.
        status = rivven.json("cluster status --wait --nodes 2 --within 120")
        assert not status["whole"]
        assert status["shared_addresses"] == [{"address": f"127.0.0.1:{ports[1]}", "nodes": [1, 2]}]
        [note] = [note for note in status["advice"] if problem in note["problem"]]
        assert "listeners[].advertised" in note["next"]
        findings = rivven("doctor", Exit.UNREACHABLE).out
        assert "2 brokers" in findings and problem in findings

        nodes[2].change(listeners=listeners(ports[2], ports[2]))
        nodes[2].restart()
        nodes.until(lambda: rivven.json("cluster status")["whole"])
        assert nodes[1].logged().count(problem) == 1


@pytest.mark.nightly
@pytest.mark.interop
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_console_names_the_nodes_that_advertise_one_address(tmp_path):
    ports = {1: free_port(), 2: free_port()}
    with (
        ShippedCluster(
            tmp_path, 2, extra=lambda key: {"listeners": listeners(ports[key], ports[1])}
        ) as nodes,
        Console(tmp_path / "chromium", nodes[1].pki.certificate) as console,
    ):
        assert nodes[1].logs("advertise the same address")
        console.open(f"{nodes[1].admin_url()}/console/")
        console.log_in(nodes[1].admin)
        console.go("brokers")
        console.sees(f"nodes 1 and 2 advertise the same address, 127.0.0.1:{ports[1]}", "Degraded")
