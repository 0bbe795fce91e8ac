"""The routes that report on all nodes name a node that is down, and work across versions."""

import re
from contextlib import closing

import pytest

from tests.conformance.file_directory import Folder
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.shipped.cluster import ShippedCluster
from tests.shipped.earlier import NINTH_RELEASE, RELEASED, program_of
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]

DETECTION = {"patterns": [{"name": "email"}], "actions": [{"type": "mask", "severity": "high"}]}
PII_RULE = {"name": "pii", "topics": ["pii-1", "pii-2"], "type": "DetectPii", "config": DETECTION}


def cluster_with_a_directory(tmp_path):
    """Only node 2 has the password provider, without which a node refuses to clear refusals."""
    folder = Folder(tmp_path / "directory")
    auth = {"mechanism": ["SCRAM-SHA-256", "PLAIN"], "password_provider": folder.section}
    cluster = ShippedCluster(tmp_path / "cluster", extra=lambda node: {"auth": auth} if node == 2 else {})
    cluster.patch(2, folder.installation)
    return cluster


def furnish(cluster):
    """Makes a lagging group and a transform. Returns a tenant."""
    cluster.wait_whole()
    for topic in "orders", "copies":
        cluster.create_topic(replicas=[[1, 2]], name=topic)
    with cluster.client(1) as client:
        client.produced("orders", b"{}", b"{}")
    console = Visitor(web_of(cluster[1]))
    reset = {"group": "readers", "topic": "orders", "offsets": {0: 1}}
    cluster.until(lambda: console.ask("PUT", "/group/offsets", **reset).status == 204)
    with closing(admin_of(cluster[1])) as admin:
        import_module(admin, guests.copy(), "copy")
        admin.api.put("/v1/transforms/copy", {"input": "orders", "outputs": ["copies"]})
    return make_tenant(cluster[1], "acme")


def missing_by_route(broker, tenant):
    """The nodes that each route says it has no answer from."""
    api, console = api_of(broker), Visitor(web_of(broker))
    secret_id = api.get("/v1/cluster")["nodes"][0]["secret_ids"][0]
    restarts = api.get("/v1/cluster/restart-check?check=latest")["nodes"]
    configuration = api.get("/v1/cluster/config-check")
    unreported = [each["nodes"] for each in configuration["problems"] if each["kind"] == "unknown"]
    secrets = api.get(f"/v1/cluster/secret-check?uses={secret_id}")["nodes"]
    obstacles = api.post("/v1/cluster/shared-secrets/rotate", {"dry_run": True})["obstacles"]
    clocks = api.post("/v1/cluster/trust-clock", {"dry_run": True})["nodes"]
    trails = api_of(broker, tenant.account(None)).get("/v1/audit/coverage")["nodes"]
    unchecked = api.get("/v1/groups/readers/lag")["unchecked"]
    return {
        "restart": [node["id"] for node in restarts if node["verdict"] != "would_start"],
        "configuration": sum(unreported, configuration.get("down_nodes", [])),
        "expiries": [each["node_id"] for each in api.get("/v1/expiries")["unknown"]],
        "secret": [node["id"] for node in secrets if node["verdict"] != "proven"],
        "shared secrets": named_nodes(obstacles),
        "clocks": [node["id"] for node in clocks if node["clock_ms"] is None],
        "denials": api.get("/v1/authz/denials")["silent_nodes"],
        "personal data": api.get("/v1/rules/findings")["unavailable"],
        "transform": api.get("/v1/transforms/copy/logs")["missing_nodes"],
        "tenant's trail": [int(node) for node, stored in trails.items() if not stored],
        "lag": named_nodes(unchecked),
        "history": console.get("/history")["silent"],
        "disks": console.get("/disks")["silent"],
    }


def named_nodes(sentences):
    return [int(node) for node in re.findall(r"node (\d+)", " ".join(sentences))]


def wait_until_all_routes_miss(cluster, broker, tenant, nodes):
    """Coordinators and leaders take a moment to settle, and meanwhile a route may refuse."""

    def agree():
        if web_of(broker).get("/v1/groups/readers/lag").status != 200:
            return False
        seen.update(missing_by_route(broker, tenant))
        return all(missing == nodes for missing in seen.values())

    seen = {}
    cluster.until(agree, seen)


def uncleared_nodes(broker):
    return api_of(broker).post("/v1/users/lea/clear-refusals", None)["silent_nodes"]


def test_every_route_that_reports_on_all_nodes_names_a_stopped_node(tmp_path):
    with cluster_with_a_directory(tmp_path) as cluster:
        tenant = furnish(cluster)
        wait_until_all_routes_miss(cluster, cluster[2], tenant, [])
        assert uncleared_nodes(cluster[2]) == []

        cluster[3].end()
        wait_until_all_routes_miss(cluster, cluster[2], tenant, [3])
        assert uncleared_nodes(cluster[2]) == [3]
        cluster.until(lambda: api_of(cluster[2]).get("/v1/cluster/config-check")["down_nodes"] == [3])


@pytest.mark.parametrize("commit", [RELEASED, pytest.param(NINTH_RELEASE, marks=pytest.mark.nightly)])
def test_nodes_of_this_version_and_of_a_release_answer_each_other(tmp_path, commit):
    cluster = cluster_with_a_directory(tmp_path)
    cluster[1].program = program_of(commit, tmp_path)
    with cluster:
        tenant = furnish(cluster)
        for asked in 1, 2:
            wait_until_all_routes_miss(cluster, cluster[asked], tenant, [])
        assert uncleared_nodes(cluster[2]) == []

        api_of(cluster[2]).put("/v1/rules", {"rules": [PII_RULE]})
        for node in 1, 2:
            leave_traces(cluster, node)
        for asked, other in (1, 2), (2, 1):
            api, console = api_of(cluster[asked]), Visitor(web_of(cluster[asked]))
            assert [line["text"] for line in api.get("/v1/transforms/copy/logs")["items"]] == ["1", "2"]
            assert {row["topic"] for row in api.get("/v1/rules/findings")["findings"]} == {"pii-1", "pii-2"}
            assert len({row["principal"] for row in api.get("/v1/authz/denials")["items"]}) == 2
            assert api.get("/v1/groups/readers/lag")["partitions"][0]["seconds_behind"] is not None
            assert api.get(f"/v1/debug/nodes/{other}/log-levels")["loggers"]
            assert console.get("/audit", node=other)["items"]
            assert console.get("/audit/verification", node=other)["findings"] == []
            assert "server.tls.cert_path" in console.get("/expiries", node=other)["ends"]

            visitor = Visitor(web_of(cluster[other]))
            session = visitor.get("/me")["session"]
            assert session in [each["id"] for each in console.get("/sessions", node=other)["items"]]
            console.do("DELETE", f"/sessions/{session}", node=other)
            assert visitor.ask("GET", "/me").status == 401


def leave_traces(cluster, node):
    """Gives only this node a transform's log line, a detection of personal data and a denial."""
    api = api_of(cluster[node])
    api.post("/v1/transforms/copy/logs", {"runner": "runner", "serial": 1, "lines": [str(node)]})
    topic = cluster.create_topic(replicas=[[node]], name=f"pii-{node}")
    with cluster.client(node) as client:
        client.produced(topic, b'{"mail": "lea@example.com"}')
        stranger = client.create_user()
    cluster.until(lambda: web_of(cluster[node]).as_user(stranger).get("/v1/expiries").status == 403)
