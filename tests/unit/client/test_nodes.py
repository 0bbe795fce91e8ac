"""Finding the Admin API of every node."""

from rivven_client import nodes
from rivven_client.admin import AdminApi
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import Profile


def test_only_a_node_that_cannot_be_reached_gets_the_hint_on_its_advertised_url(monkeypatch):
    kinds = {"https://localhost:2": FailureKind.UNREACHABLE, "https://localhost:3": FailureKind.DENIED}

    def cluster_status(api):
        raise ClientFailed("no status", kinds[api.url])

    monkeypatch.setattr(nodes.rest, "cluster_status", cluster_status)
    others = [{"id": int(url[-1]), "state": "up", "version": "0.6.0", "admin": url} for url in kinds]
    api = AdminApi(Profile("test", {}, "https://localhost:1"))
    missing = nodes.NodeFinder(api, {"node_id": 1, "nodes": others}).missing
    assert "admin.advertised_url" in missing[2].hint
    assert missing[3].hint == ""
