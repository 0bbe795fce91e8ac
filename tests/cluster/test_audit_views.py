"""The trails of all nodes in the console and in a follower, while one node comes and goes."""

import json

import pytest

from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.shipped.browser import CHROMIUM
from tests.shipped.command import RIVVEN, spawn

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(300)]


def create_role(node, name):
    permissions = [{"resource": "topic:x", "actions": ["describe"]}]
    assert web_of(node).post("/v1/roles", {"name": name, "permissions": permissions}).status == 200


def test_audit_follow_reports_a_missing_node_and_resumes_when_it_returns(cluster, tmp_path):
    profile = cluster[1].connection().librdkafka_file(tmp_path / "client.properties")
    command = [RIVVEN, "--command-config", profile, "--admin-url", cluster[1].admin_url(), "audit", "tail"]
    command += ["--remote", "--follow", "--resource", "role:followed-*", "--result", "success", "-o", "json"]
    said = tmp_path / "said"

    def nodes():
        return [json.loads(line)["node"] for line in said.read_text().splitlines() if line.endswith("}")]

    with said.open("wb") as output:
        follower = spawn(command, output)
    try:
        create_role(cluster[3], "followed-a")
        cluster.until(lambda: nodes() == [3])
        cluster[3].stop()
        cluster.until(lambda: "node 3 is missing" in said.read_text())
        cluster.start()
        create_role(cluster[2], "followed-b")
        create_role(cluster[3], "followed-c")
        cluster.until(lambda: nodes() == [3, 2, 3])
    finally:
        follower.kill()
        follower.wait()


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_console_merges_the_audit_trails_and_names_missing_nodes(cluster, tmp_path):
    names = [f"paged-{number:02}" for number in range(60)]
    for number, name in enumerate(names):
        create_role(cluster[1 + number % 3], name)
    with Console(tmp_path, cluster[1].pki.certificate) as console:
        console.open(f"{cluster[1].admin_url()}/console")
        console.sees("Log in")
        console.log_in(cluster[1].admin)
        console.go("audit?text=paged-&result=success&event_type=role_change")
        first = console.texts("td code")
        console.click("Next")
        console.sees(names[0])
        assert first + console.texts("td code") == [f"role:{name}" for name in reversed(names)]
        cluster[3].stop()
        console.go("audit?text=paged-")
        console.sees("No answer from node 3.", names[-2])
        console.click("Verify")
        console.sees("node 1 is intact", "node 2 is intact", "node 3 was not checked")
        console.go("brokers")
        console.sees(cluster[2].connection().bootstrap)
        console.go(f"role?name={names[0]}")
        console.run(
            f'import("./api.js").then((api) => api.send("DELETE", "/v1/roles/{names[0]}", {{}})) && 0'
        )
        console.sees("Node 3 has not confirmed this change")
        cluster.until(lambda: web_of(cluster[1]).post("/v1/cluster/nodes/3/replace", {}).status == 204)
        console.go("audit?text=paged-")
        console.sees("The trail of node 3 is missing until", "its disk was replaced. It was not saved.")
