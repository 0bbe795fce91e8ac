"""The Admin API and the commands on three running nodes."""

from __future__ import annotations

import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from rivven.http.admin.cluster.cluster_status import APPLY_SECONDS
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_shared.cluster_findings.judge import INCOMPLETE, judge_cluster
from tests.cluster.machines import CONFIG, Site, until
from tests.shipped.cluster import NodeClient
from tests.shipped.command import RIVVEN, execute
from tests.shipped.connection import Connection
from tests.shipped.trail import wait_for

pytestmark = [pytest.mark.medium, pytest.mark.cluster, pytest.mark.timeout(180)]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("site")) as site:
        site.found()
        yield site


def client(site, node, account=None):
    return NodeClient(Connection(f"127.0.0.1:{site.ports[node]['9093']}", site.pki.ca, account or site.admin))


def test_status_and_metrics_show_three_voters(site):
    found = site.json("rivven cluster status --wait")
    assert [(node["state"], node["voter"]) for node in found["nodes"]] == [("up", True)] * 3
    assert {len(row["in_sync"]) for row in site.json("rivven topic describe orders")["partitions"]} == {3}
    samples = dict(
        re.findall(r"^rivven_cluster_(\w+) (\d+)", site.web(2).get("/metrics").text.decode(), re.MULTILINE)
    )
    assert samples.items() > {"nodes": "3", "nodes_alive": "3", "partitions_without_leader": "0"}.items()


def test_metadata_changes_in_flight_leave_the_cluster_healthy(site):
    """A follower applies each change a moment after the controller."""
    controller = site.json("rivven cluster status --wait")["leader"]
    follower = site.web(controller % 3 + 1)

    def change_acls():
        with client(site, controller) as admin:
            for number in range(100):
                admin.allow("nobody", Operation.READ, ResourceType.GROUP, f"group-{number}")

    with ThreadPoolExecutor() as threads:
        changes = threads.submit(change_acls)
        while not changes.done():
            began = time.monotonic()
            findings = judge_cluster(follower.get("/v1/cluster").json)
            if time.monotonic() - began < APPLY_SECONDS:  # On a busy machine, the node may really lag.
                assert INCOMPLETE not in [finding.text for finding in findings]
        changes.result()


def test_metadata_watch_continues_from_node_to_node(site):
    place = site.web(1).get("/v1/metadata").json["metadata"]

    def new_topics(node):
        answer = site.web(node).get(f"/v1/metadata/changes?since={place['index']}").json
        place.update(answer["metadata"])
        return [item["name"] for item in answer["items"] if item["kind"] == "topic"]

    with ThreadPoolExecutor() as threads, client(site, 2) as admin:
        for node in (1, 2, 3):
            waiting = threads.submit(until, partial(new_topics, node))
            assert [admin.create_topic()] == waiting.result()


def test_topic_with_one_replica_is_reported_until_it_has_three(site):
    site.types("rivven topic create lonely --replication-factor 1")
    until(lambda: b"lonely" in site.web().get("/v1/cluster").text)  # Another node may have made it.
    assert len(site.json("rivven topic alter lonely --replication-factor 3 --dry-run")[0]["after"]) == 3
    site.types("rivven topic alter lonely --replication-factor 4", code=16)
    assert "lonely" in site.json("rivven cluster status")["few_copies"]["names"]
    with client(site, 1) as admin:
        user = admin.create_user()
        admin.allow(user.user, Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    assert b"lonely" not in site.web().as_user(user).get("/v1/cluster").text
    site.types("rivven topic alter lonely --replication-factor 3")
    assert "lonely" not in site.json("rivven cluster status --wait")["few_copies"]["names"]
    wanted = {"event_type": "cluster_change", "resource": "topic:lonely", "result": "success"}
    wait_for(site.machines[1], lambda event: wanted.items() <= event.items(), 2)


def move(**changed):
    return {"items": [{"topic": "orders", "partition": 0, "before": [1], "after": [2], **changed}]}


@pytest.mark.parametrize(
    ("path", "body", "status", "words"),
    [
        ("nodes/9/drain", {}, 404, "no node 9"),
        ("nodes/one/remove", {}, 404, "node id in the path must be a number"),
        ("topics/missing/replicas", {"replicas": 3}, 404, "no topic"),
        ("topics/__consumer_offsets/replicas", {"replicas": 1}, 422, "cannot be set below 3"),
        ("elections", {"unclean": True}, 422, "name of a topic"),
        ("rebalance", move(), 422, "plan again"),
        ("rebalance", move(partition=99), 422, "plan again"),
        ("rebalance", move(after=[2**70]), 422, "no broker"),
    ],
)
def test_invalid_cluster_admin_requests_are_refused_with_status_and_reason(site, path, body, status, words):
    answer = site.web(2).post(f"/v1/cluster/{path}", body)
    assert (answer.status, words in answer.json["detail"]) == (status, True)


def test_client_sessions_can_be_listed_and_ended_on_every_node(site):
    with client(site, 3) as admin:
        user = admin.create_user()
    with client(site, 3, user):
        assert user.user in site.types("rivven top --count 1 --interval 0.2")
        [live] = site.json(f"rivven session list --principal {user.user}")
        assert live["id"].startswith("3/")
        site.types(f"rivven session delete --principal {user.user} --yes")
        until(lambda: not site.json(f"rivven session list --principal {user.user}"))


def test_doctor_command_checks_the_other_nodes_that_the_metadata_names(site):
    findings = site.json("rivven --bootstrap-server broker-2.example.com:9093 doctor")
    assert [found["result"] for found in findings if found["check"] in ("broker", "record")] == ["ok"] * 3
    timed = [
        found["tried"] for found in findings if found["check"] == "disk" and found["result"] != "skipped"
    ]
    assert timed == [f"syncs of node {node}" for node in (1, 2, 3)]


@pytest.mark.slow
def test_new_cli_profile_gets_the_admin_api_addresses_of_all_three_nodes(site, tmp_path):
    file = Connection(f"127.0.0.1:{site.ports[2]['9093']}", site.pki.ca, site.admin).librdkafka_file(
        tmp_path / "f"
    )
    command = [RIVVEN, "profile", "create", "p", "--from", file, "-o", "json"]
    made = json.loads(execute(command, env={**os.environ, "XDG_CONFIG_HOME": str(tmp_path)}).stdout)
    expected = [f"https://127.0.0.1:{site.ports[node]['9094']}" for node in (1, 2, 3)]
    assert sorted(made["settings"]["admin.url"].split(",")) == sorted(expected)


def test_config_check_reports_a_missing_raft_engine(site, monkeypatch, capsys):
    from rivven_cli.main import run

    monkeypatch.setattr("rivven.app.raft_engine.find_spec", lambda _name: None)
    assert run(["config", "check", site.adapted(CONFIG, 4)]) == 3
    assert "rivven-raft" in capsys.readouterr().err


def test_one_node_lists_the_authorization_denials_of_all_nodes(site):
    with client(site, 1) as admin:
        user = admin.create_user()
    for node in (1, 2, 3):
        until(lambda node=node: site.web(node).as_user(user).get("/v1/users").status == 403)
    [denial] = site.json(f"rivven authz denials user:{user.user}")["items"]
    assert (denial["resource"], denial["count"], denial["state"]) == ("cluster", 3, "missing")
