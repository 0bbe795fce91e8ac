"""A cluster names the node certificates that have expired, and comes back when they are renewed."""

import pytest

from rivven.peers.certificates import node_name
from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal
from tests.health.stage import findings_of
from tests.shipped.authority import DAY_S, Authority
from tests.shipped.cluster import ShippedCluster
from tests.shipped.restarts import checked, reasons

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

DAYS = 'rivven_tls_expiry_days{file="cluster.tls.cert_path"}'


def cluster_with_certificates(directory):
    """Returns a cluster whose nodes' certificates are due, and a function that gives a node another."""
    authority, cluster = Authority(seconds=99 * DAY_S), ShippedCluster(directory)
    (directory / "ca.crt").write_bytes(authority.pem)

    def issue(node, seconds):
        issued = authority.issue(f"{node}", dns=[node_name(node)], begin=-90 * DAY_S, seconds=seconds)
        return issued.write(directory, f"peer-{node}")

    for node in cluster.nodes:
        certificate, key = issue(node, 2 * DAY_S)
        files = {"cert_path": certificate, "key_path": key, "ca_path": directory / "ca.crt"}
        cluster.change(node, tls={name: str(path) for name, path in files.items()})
    return cluster, issue


@pytest.mark.slow
def test_expired_certificate_is_an_error_also_where_its_node_cannot_be_asked(tmp_path):
    def errors():
        return [each for each in findings_of(cluster[asked]) if each.code == "CERTIFICATE_UNUSABLE"]

    cluster, issue = cluster_with_certificates(tmp_path)
    with cluster:
        cluster.wait_whole()
        # The controller restarts. If it handed over to the expired node, it could not join again.
        asked = cluster.quorum().leader_id
        expired = min(cluster.nodes.keys() - {asked})
        issue(expired, 20)
        [finding] = cluster.until(errors)
        assert finding.nodes == (expired,)
        cluster[asked].restart()  # Its open connections have outlasted the certificate.
        [finding] = cluster.until(errors)
        assert finding.nodes == (expired,) and "cannot be asked" in finding.text
        issue(expired, 90 * DAY_S)
        cluster.until(lambda: not errors())


@pytest.mark.nightly
def test_renewed_node_waits_for_peers_whose_certificates_have_expired(tmp_path):
    def due():
        rows = [row for row in Terminal(cluster[1]).json("doctor") if row["result"] == "warning"]
        return [row for row in rows if "cluster.tls.cert_path" in row["tried"]]

    cluster, issue = cluster_with_certificates(tmp_path)
    with cluster:
        assert len(due()) == 3
        for node in cluster.nodes:
            issue(node, 8)
        for node in cluster.nodes.values():
            cluster.until(lambda node=node: node.metric(DAYS) < 0)
        assert "peer-1.crt: certificate 1 expired" in reasons(checked(cluster[1], Exit.CLUSTER)[1])
        cluster[1].kill()
        issue(1, 90 * DAY_S)
        cluster[1].spawn()
        cluster.until(lambda: "the peer's certificate, or its authority, has expired" in cluster[1].logged())
        for node in (2, 3):
            issue(node, 90 * DAY_S)
        cluster[1].wait_until_ready()
        cluster.wait_whole()
        cluster.until(lambda: not due())
