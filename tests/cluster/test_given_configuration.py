"""`cluster status` says healthy only if the nodes run what the operator gave them."""

import json

import pytest

from rivven.peers.secret import new_secret
from tests.cli.in_process import Terminal
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]

WAIT = "cluster status --wait --within 120"
QUICK_WAIT = f"{WAIT} --no-restart-check"
"""For the way back to a healthy cluster. A restart check may start an interpreter on each node."""


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with ShippedCluster(tmp_path_factory.mktemp("given")) as nodes:
        is_healthy(nodes)
        yield nodes


@pytest.fixture
def nodes(running):
    """The shared cluster, which is healthy before and after each test."""
    yield running
    is_healthy(running, QUICK_WAIT)


def is_healthy(nodes, wait=WAIT):
    status = Terminal(nodes[1]).json(wait)
    assert status["config_problems"] == [] and status["healthy"], status["advice"]


def problems(status):
    return [note["problem"] for note in status["advice"]]


def test_secret_that_is_overwritten_in_place_is_named_as_refused(nodes):
    rivven, before, after = Terminal(nodes[1]), nodes.secret_path.read_text(), new_secret()
    nodes.secret_path.write_text(after)
    try:
        status = rivven.json("cluster status")
        refusal = (
            "a change was refused on nodes 1, 2, 3, and the previous version stays in use: cluster.secret"
        )
        assert any(refusal in problem for problem in problems(status)), problems(status)
        assert not status["healthy"]
        assert [nodes[key].metric("rivven_changes_refused") for key in (1, 2, 3)] == [1, 1, 1]
        assert before not in json.dumps(status) and after not in json.dumps(status)
    finally:
        nodes.secret_path.write_text(before)
    is_healthy(nodes, QUICK_WAIT)
    assert nodes[1].metric("rivven_changes_refused") == 0


def test_missing_file_of_a_secret_is_named_with_its_path(nodes):
    missing = nodes.directory / "no-such-secret"
    line = f"cluster.accepted_secret: file:{missing}: No such file"
    nodes.change(2, accepted_secret=f"file:{missing}")
    try:
        [found] = Terminal(nodes[1]).json("cluster status")["config_problems"]
        assert (found["kind"], found["nodes"]) == ("refused", [2]) and line in found["problem"]
        assert nodes[2].logs(line)
    finally:
        nodes.change(2, accepted_secret=None)


def test_node_that_alone_accepts_a_second_secret_is_not_healthy(nodes):
    rivven, second = Terminal(nodes[1]), nodes.directory / "second-secret"
    second.write_text(new_secret())
    nodes.change(2, accepted_secret=f"file:{second}")
    try:
        nodes.until(lambda: "the nodes have different secrets" in problems(rivven.json("cluster status")))
        assert not rivven.json(WAIT)["healthy"]
    finally:
        nodes.change(2, accepted_secret=None)
    nodes.until(lambda: rivven.json(QUICK_WAIT)["healthy"])


def test_broken_configuration_file_is_named(nodes):
    before = nodes[3].config_path.read_text()
    nodes[3].config_path.write_text(before + "\n}{")
    try:
        status = Terminal(nodes[1]).json("cluster status")
        assert {(each["kind"], *each["nodes"]) for each in status["config_problems"]} == {("refused", 3)}
        assert not status["healthy"]
    finally:
        nodes[3].config_path.write_text(before)


def test_change_is_named_until_it_is_rolled_out_and_never_blocks_the_wait(nodes):
    rivven = Terminal(nodes[1])

    def named():
        status = rivven.json(WAIT)
        assert status["whole"] and not status["healthy"]
        return problems(status)

    nodes.change(1, balance_moves=2)
    waiting = "changes to the configuration of {} wait for a restart: cluster.balance_moves"
    assert waiting.format("node 1") in named()
    nodes[1].restart()
    assert "cluster.balance_moves is 4 on nodes 2, 3 and 2 on node 1" in named()
    findings = [each for each in rivven.json("doctor") if each["check"] == "config"]
    assert [(each["result"], "balance_moves" in each["found"]) for each in findings] == [("warning", True)]
    for key in (2, 3):
        nodes.change(key, balance_moves=2)
    assert waiting.format("nodes 2, 3") in named()
    nodes[2].restart()
    assert "cluster.balance_moves is 2 on nodes 1, 2 and 4 on node 3" in named()
    nodes[3].restart()


def test_skipped_step_of_a_rotation_is_named_while_the_connections_still_stand(nodes):
    old, new = nodes.sections[3]["secret"], nodes.directory / "early-secret"
    new.write_text(new_secret())
    rivven = Terminal(nodes[1])
    nodes.change(3, accepted_secret=f"file:{new}")
    assert rivven.json("cluster status")["config_problems"] == []
    nodes.change(3, secret=f"file:{new}", accepted_secret=old)
    try:
        status = rivven.json("cluster status")
        assert [(each["key"], each["nodes"]) for each in status["config_problems"]] == [
            ("cluster.secret", [1, 2])
        ]
        assert "nodes 1, 2 would refuse the cluster secret that node 3 uses" in str(problems(status))
        assert not status["healthy"]
    finally:
        nodes.change(3, secret=old, accepted_secret=f"file:{new}")
        rivven("cluster status")  # A node refuses to drop the secret in use, so it goes back in two steps.
        # Heartbeats carry the secrets' ids. Until one has told of the change, the status is still healthy.
        nodes.until(lambda: "the nodes have different secrets" in problems(rivven.json("cluster status")))
        nodes.change(3, accepted_secret=None)
    nodes.until(lambda: rivven.json(QUICK_WAIT)["healthy"])


def test_node_that_missed_a_rotation_is_told_from_a_failed_network(nodes):
    old, new = f"file:{nodes.secret_path}", f"file:{nodes.directory / 'next-secret'}"
    (nodes.directory / "next-secret").write_text(new_secret())
    rivven = Terminal(nodes[1])
    for secret, accepted in ((old, new), (new, old), (new, None)):
        for key in (1, 2):
            nodes.change(key, secret=secret, accepted_secret=accepted)
        rivven("cluster status")  # The nodes look at their files before they answer.

    def says(key, words):
        def said():
            advice = str(Terminal(nodes[key]).json("cluster status")["advice"])
            return words in advice and "network" not in advice

        nodes.until(said, words)

    says(1, "node 3 runs, but its cluster secret differs")
    says(3, "node 3 has no quorum because its cluster secret differs")
    nodes[3].kill()
    says(1, "node 3 is down, and last ran with a cluster secret that differs")
    nodes.change(3, secret=new)
    nodes.start(3)
    nodes.secret_path.write_text((nodes.directory / "next-secret").read_text())
    for key in (1, 2, 3):
        nodes.change(key, secret=old)


@pytest.mark.nightly
def test_other_listener_name_and_crowded_rack_are_named(tmp_path):
    def extra(key):
        return {"node": {"rack": "aabc"[key - 1]}}

    with ShippedCluster(tmp_path, 3, extra=extra) as nodes:
        rivven = Terminal(nodes[1])
        topic = nodes.create_topic()
        status = rivven.json(WAIT)
        [weak] = status["weak_racks"]
        assert (weak["rack"], weak["voters"], weak["topics"]["names"]) == ("a", True, [topic])
        assert "__consumer_offsets" in weak["internal"]["names"]
        assert status["healthy"], "two racks allow nothing better"

        nodes.add(4)
        nodes.start(4)
        status = rivven.json(f"{WAIT} --nodes 4")
        assert any("the loss of rack a would stop" in each and topic in each for each in problems(status))
        assert not status["healthy"]
        rivven("cluster rebalance --yes")
        nodes.until(lambda: rivven.json(WAIT)["healthy"])

        nodes[4].stop()
        nodes[4].change(listeners=[{"name": "other", "protocol": "sasl_ssl", "bind": "127.0.0.1:0"}])
        nodes[4].spawn()
        status = rivven.json(WAIT)
        assert any("listener sasl_ssl of nodes 1, 2, 3 is missing on node 4" in p for p in problems(status))
        assert not status["healthy"]
