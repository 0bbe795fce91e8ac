"""One node's revocation list ends a token on all nodes, and for good."""

import pytest

from tests.conformance.bearer import put
from tests.conformance.web import web_of
from tests.shipped.authority import Authority
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def cluster_with_lists(tmp_path, ca):
    """Two nodes, each with a list of its own."""
    cluster = ShippedCluster(tmp_path, 2)
    (tmp_path / "clients.crt").write_bytes(ca.pem)
    for key, node in cluster.nodes.items():
        put(tmp_path / f"{key}.crl", ca.crl(begin=-600).decode())
        tls = {
            "cert_path": str(node.pki.certificate),
            "key_path": str(node.pki.key),
            "client_auth": "optional",
        }
        tls |= {"ca_path": str(tmp_path / "clients.crt"), "crl_path": str(tmp_path / f"{key}.crl")}
        node.change(
            admin={"bind": "127.0.0.1:0", "tls": tls},
            auth={"mtls_mapping": {"type": "common_name", "prefix": "x509:"}},
        )
    return cluster


def files_of(issued, tmp_path):
    return ClientFiles(*issued.write(tmp_path / "issued", "client"))


def token_of(issued, cluster, tmp_path):
    web = web_of(cluster[1]).with_certificate(files_of(issued, tmp_path))
    return web.post("/v1/tokens", {"name": "test"}).json["token"]


def statuses(token, cluster):
    return {web_of(node).with_token(token).get("/v1/whoami").status for node in cluster.nodes.values()}


def test_list_of_one_node_revokes_tokens_everywhere_also_after_a_restart_and_a_later_list(tmp_path):
    ca = Authority("clients")
    cluster = cluster_with_lists(tmp_path, ca)
    stolen, lost, kept = ca.issue("stolen"), ca.issue("lost"), ca.issue("kept")
    with cluster:
        of_stolen, of_lost, of_kept = (token_of(each, cluster, tmp_path) for each in (stolen, lost, kept))
        cluster.until(lambda: statuses(of_kept, cluster) == {200})
        put(tmp_path / "2.crl", ca.crl(stolen, begin=-500).decode())
        cluster.until(lambda: statuses(of_stolen, cluster) == {401})
        later = token_of(stolen, cluster, tmp_path)  # The first node still accepts the certificate.
        cluster.until(lambda: statuses(later, cluster) == {401})

        cluster[2].stop()
        put(tmp_path / "2.crl", ca.crl(lost, begin=-400).decode())
        cluster[2].start()
        cluster.until(lambda: statuses(of_lost, cluster) == {401})
        assert [statuses(each, cluster) for each in (of_stolen, later, of_kept)] == [{401}, {401}, {200}]


def test_node_that_knows_only_the_superseded_issuing_ca_keeps_its_successors_tokens(tmp_path):
    root = Authority("clients")
    old, renewed = Authority("issuing", root), Authority("issuing", root)
    cluster = cluster_with_lists(tmp_path, root)
    leaver = root.issue("leaver")
    with cluster:
        at_second = web_of(cluster[2]).with_certificate(files_of(old.issue("shop"), tmp_path))
        assert at_second.get("/v1/whoami").status == 200
        put(tmp_path / "2.crl", root.crl((old, "superseded"), (leaver, "affiliationChanged")).decode())
        kept, last = (token_of(each, cluster, tmp_path) for each in (renewed.issue("shop"), leaver))
        cluster.until(
            lambda: "revoking API token" in cluster[2].logged() and statuses(last, cluster) == {401}
        )
        assert statuses(kept, cluster) == {200}
