"""`cluster status` says healthy only if the nodes run what the operator gave them."""

import json

import pytest

from rivven.peers.secret import new_secret
from tests.cli.in_process import Terminal
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]

WAIT = "cluster status --wait --within 120"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with ShippedCluster(tmp_path_factory.mktemp("given")) as nodes:
        yield nodes


@pytest.fixture
def nodes(running):
    """The shared cluster, which is healthy before and after each test."""
    is_healthy(running)
    yield running
    is_healthy(running)


def is_healthy(nodes):
    status = Terminal(nodes[1]).json(WAIT)
    assert status["config_problems"] == [] and status["healthy"], status["advice"]


def problems(status):
    return [note["problem"] for note in status["advice"]]


def test_secret_that_is_overwritten_in_place_is_named_as_refused(nodes):
    rivven, before, after = Terminal(nodes[1]), nodes.secret_path.read_text(), new_secret()
    nodes.secret_path.write_text(after)
    try:
        status = rivven.json("cluster status")
        refusal = "a change was refused on nodes 1, 2, 3, and what was in force before stays: cluster.secret"
        assert any(refusal in problem for problem in problems(status)), problems(status)
        assert not status["healthy"]
        assert [nodes[key].metric("rivven_changes_refused") for key in (1, 2, 3)] == [1, 1, 1]
        assert before not in json.dumps(status) and after not in json.dumps(status)
    finally:
        nodes.secret_path.write_text(before)
    is_healthy(nodes)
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
