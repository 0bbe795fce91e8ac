"""`rivven debug` in a cluster whose nodes are unreachable, down, cut off or older."""

import pytest

from rivven_cli.exits import Exit
from tests.shipped.bundle import bundle_of, log_level
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of
from tests.shipped.trail import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


def third_without_admin(node_id):
    return {"admin": None} if node_id == 3 else {}


def test_debug_command_reaches_all_nodes_and_names_missing_ones(tmp_path):
    with ShippedCluster(tmp_path, extra=third_without_admin) as cluster:
        cluster.wait_whole()
        first = cluster[1]
        assert log_level(first, "alter", "debug") == {(node, "root"): "debug" for node in (1, 2, 3)}
        wait_for(cluster[3], lambda event: event["resource"] == "broker-logger:3")
        assert log_level(first, "reset", "--node", "2") == {(2, "root"): "info"}
        listed = log_level(first, "list")
        assert [listed[node, "rivven.log"] for node in (1, 2, 3)] == ["debug", "info", "debug"]
        files, _ = bundle_of(first)
        assert all(str(cluster[node].data) in files[f"node-{node}/configuration.json"] for node in (1, 2, 3))

        cluster[2].kill()
        cluster[3].kill()
        cluster.until(lambda: not api_of(first).get("/v1/cluster")["quorum"])
        files, problems = bundle_of(first)
        assert "no quorum" in problems[1]
        assert files["node-1/log.txt"]
        assert all("are missing" in problems[node] for node in (2, 3))
        assert log_level(first, "alter", "error", code=Exit.UNREACHABLE) == {(1, "root"): "error"}


def test_support_bundle_of_a_node_that_stopped_serving_in_isolation_has_only_status_and_metrics(tmp_path):
    with ShippedCluster(tmp_path, cluster={"isolated": "stop"}) as cluster:
        cluster.wait_whole()
        cluster[2].kill()
        cluster[3].kill()
        cluster.until(lambda: "isolated: stop" in bundle_of(cluster[1], "--node", "1")[1][1])
        files, _ = bundle_of(cluster[1], "--node", "1")
        assert set(files) == {"summary.json", "cluster.json", "node-1/status.json", "node-1/metrics.txt"}
