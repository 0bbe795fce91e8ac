"""A cluster whose node certificates have all expired comes back when they are renewed."""

import pytest

from rivven.peers.certificates import node_name
from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal
from tests.shipped.authority import DAY_S, Authority
from tests.shipped.cluster import ShippedCluster
from tests.shipped.restarts import checked, reasons

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(300)]

DAYS = 'rivven_tls_expiry_days{file="cluster.tls.cert_path"}'


def test_renewed_node_waits_for_peers_whose_certificates_have_expired(tmp_path):
    authority, cluster = Authority(seconds=99 * DAY_S), ShippedCluster(tmp_path)
    (tmp_path / "ca.crt").write_bytes(authority.pem)

    def issue(node, seconds):
        return authority.issue(f"{node}", dns=[node_name(node)], begin=-90 * DAY_S, seconds=seconds).write(
            tmp_path, f"peer-{node}"
        )

    def due():
        rows = [row for row in Terminal(cluster[1]).json("doctor") if row["result"] == "warning"]
        return [row for row in rows if "cluster.tls.cert_path" in row["tried"]]

    for node in cluster.nodes:
        certificate, key = issue(node, 2 * DAY_S)
        files = {"cert_path": certificate, "key_path": key, "ca_path": tmp_path / "ca.crt"}
        cluster.change(node, tls={name: str(path) for name, path in files.items()})
    with cluster:
        assert len(due()) == 3
        for node in cluster.nodes:
            issue(node, 8)
        for node in cluster.nodes.values():
            cluster.until(lambda node=node: node.metric(DAYS) < 0)
        assert "peer-1.crt: certificate 1 ended" in reasons(checked(cluster[1], Exit.CLUSTER)[1])
        cluster[1].kill()
        issue(1, 90 * DAY_S)
        cluster[1].spawn()
        cluster.until(lambda: "the peer's certificate, or its authority, has expired" in cluster[1].logged())
        for node in (2, 3):
            issue(node, 90 * DAY_S)
        cluster[1].wait_until_ready()
        cluster.wait_whole()
        cluster.until(lambda: not due())
