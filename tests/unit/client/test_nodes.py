"""Finding the Admin API of every node."""

from rivven_client.admin import nodes
from rivven_client.admin.http import AdminApi
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import Profile


def test_only_a_node_that_cannot_be_reached_gets_the_hint_on_its_advertised_url(monkeypatch):
    kinds = {"https://localhost:2": FailureKind.UNREACHABLE, "https://localhost:3": FailureKind.DENIED}

    def cluster_status(api):
        if api.url not in kinds:
            return {"node_id": 1}
        raise ClientFailed("no status", kinds[api.url])

    monkeypatch.setattr(nodes.rest, "cluster_status", cluster_status)
    others = [{"id": int(url[-1]), "state": "up", "version": "0.6.0", "admin": url} for url in kinds]
    api = AdminApi(Profile("test", {}, "https://localhost:1"))
    missing = nodes.NodeFinder(api, {"node_id": 1, "nodes": others}).missing
    assert "admin.advertised_url" in missing[2].hint
    assert missing[3].hint == ""


def test_url_at_which_two_nodes_have_answered_is_used_for_neither(monkeypatch):
    balancer = "https://localhost:1"
    monkeypatch.setattr(nodes.rest, "cluster_status", lambda _: {"node_id": 2})
    listed = [{"id": node, "state": "up", "version": "0.6.0", "admin": f"{balancer}/"} for node in (1, 2)]
    found = nodes.NodeFinder(AdminApi(Profile("test", {}, balancer)), {"node_id": 1, "nodes": listed})
    assert not found.apis and list(found.missing) == [1, 2]
