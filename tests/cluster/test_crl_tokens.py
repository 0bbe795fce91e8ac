"""One node's revocation list ends a token on all nodes, and for good."""

import pytest

from tests.conformance.bearer import put
from tests.conformance.web import web_of
from tests.shipped.authority import Authority
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_list_of_one_node_revokes_tokens_everywhere_also_after_a_restart_and_a_later_list(tmp_path):
    ca, cluster = Authority("clients"), ShippedCluster(tmp_path, 2)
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
    stolen, lost, kept = ca.issue("stolen"), ca.issue("lost"), ca.issue("kept")

    def token_of(issued):
        web = web_of(cluster[1]).with_certificate(ClientFiles(*issued.write(tmp_path / "issued", "client")))
        return web.post("/v1/tokens", {"name": "test"}).json["token"]

    def statuses(token):
        return {web_of(node).with_token(token).get("/v1/whoami").status for node in cluster.nodes.values()}

    with cluster:
        of_stolen, of_lost, of_kept = map(token_of, (stolen, lost, kept))
        cluster.until(lambda: statuses(of_kept) == {200})
        put(tmp_path / "2.crl", ca.crl(stolen, begin=-500).decode())
        cluster.until(lambda: statuses(of_stolen) == {401})
        later = token_of(stolen)  # The first node still accepts the certificate.
        cluster.until(lambda: statuses(later) == {401})

        cluster[2].stop()
        put(tmp_path / "2.crl", ca.crl(lost, begin=-400).decode())
        cluster[2].start()
        cluster.until(lambda: statuses(of_lost) == {401})
        assert (statuses(of_stolen), statuses(later), statuses(of_kept)) == ({401}, {401}, {200})
