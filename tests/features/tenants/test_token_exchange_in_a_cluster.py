"""All nodes sign alike, and judge a token's origin alike."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from rivven_client.admin.http import path
from tests.features.tenants.exchanging import (
    EXTRA,
    SETTINGS,
    accepted,
    exchanged,
    form,
    issuer_body,
    key_set,
    login,
)
from tests.shipped.cluster import ShippedCluster
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.tenants import api_of, make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(300)]


def test_token_exchanged_on_one_node_is_accepted_by_the_others(tmp_path):
    with (
        ShippedCluster(tmp_path, settings=SETTINGS, extra=EXTRA) as cluster,
        ScriptedIssuer(cluster[1].pki) as issuer,
    ):
        nodes = list(cluster.nodes.values())
        first = {"idp_issuers": [issuer_body(issuer)], "initial_admin_principals": ["p:bob"]}
        acme = make_tenant(cluster[1], "acme", **first)
        for node in nodes:
            node.until(lambda node=node: accepted(node, issuer.token("bob"), "acme/prod"))
        with ThreadPoolExecutor(3) as threads:  # Each node tries to make the secret.
            tokens = list(threads.map(lambda node: exchanged(node, issuer.token("bob")), nodes))
        by_password = {"grant_type": "client_credentials", "auth": ("alice@acme/prod", acme.password)}
        tokens.append(form(cluster[2], **by_password).json()["access_token"])
        assert all(accepted(node, token) for node in nodes for token in tokens)

        api_of(cluster[1]).post(path("tenants", "acme", "rotate-key"))
        cluster[3].restart()
        assert key_set(cluster[1]) == key_set(cluster[2]) == key_set(cluster[3])
        assert all(accepted(cluster[3], token) for token in tokens)
        with login(cluster[3], tokens[0]) as client:
            acme.api().delete(path("tenants", "acme", "idp-issuers", issuer.url))
            assert client.is_closed()


@pytest.mark.nightly
def test_exchanged_tokens_survive_enabling_encryption_and_growing_into_a_cluster(tmp_path):
    passphrase = tmp_path / "passphrase"
    passphrase.touch(0o600)
    passphrase.write_text("a long enough passphrase for a test\n")

    def encrypted(node_id):
        section = {"enabled": True, "key_directory": str(tmp_path / f"keys-{node_id}")}
        return {"encryption": section | {"file": {"passphrase": f"file:{passphrase}"}}}

    cluster = ShippedCluster(tmp_path / "cluster", 2, settings=SETTINGS, extra=EXTRA)
    cluster[1].change(cluster=None)
    with cluster[1], make_tenant(cluster[1], "acme").admin() as admin:
        token = admin.exchange_token("acme")["access_token"]
        assert (cluster[1].data / "token-signing.key").exists()
    for node_id in cluster.nodes:
        cluster[node_id].change(storage=encrypted(node_id))
    cluster.change(1)
    with cluster:
        assert accepted(cluster[1], token) and accepted(cluster[2], token)
        cluster.until(lambda: list((tmp_path / "keys-2").rglob("token-signing")))
        assert not any((node.data / "token-signing.key").exists() for node in cluster.nodes.values())
