"""`cluster rebalance` against the answers of a cluster in trouble."""

from inspect import unwrap
from types import SimpleNamespace

import pytest

from rivven_cli.cluster import rebalance as cluster_rebalance
from rivven_cli.cluster import status as cluster_status
from rivven_cli.exits import Exit
from rivven_client.failures import ClientFailed, FailureKind

PLAN = [{"topic": "t", "partition": index, "before": [1], "after": [2 + index % 2]} for index in range(4)]


class Answers:
    """Moves end at once, except those to a node that is down."""

    def __init__(self, failures=(), down=(), dying=None, outdated=None):
        self.failures, self.down, self.dying, self.outdated = list(failures), set(down), dying, outdated
        self.begun, self.elected = {}, False

    def get(self, _path):
        waiting = [f"t-{index}" for index, node in self.begun.items() if node in self.down]
        stalled = {"count": len(waiting), "names": waiting}
        nodes = [
            {"id": key, "state": "down" if key in self.down else "up", "draining": False} for key in (1, 2, 3)
        ]
        return {"quorum": True, "clustered": True, "nodes": nodes, "moving": stalled, "stalled": stalled}

    def post(self, path, body=None):
        if self.failures and (kind := self.failures.pop(0)):
            raise ClientFailed("no answer", kind)
        self.elected |= path.endswith("elections")
        for move in body["items"] if body else ():
            if move["partition"] == self.outdated:
                raise ClientFailed("plan again", FailureKind.INVALID)
            self.begun[move["partition"]] = move["after"][0]
            self.down |= {self.dying} & set(move["after"])

    def carry_out(self, at_once=1):
        session = SimpleNamespace(admin=self, admin_with_timeout=lambda _seconds: self)
        return cluster_rebalance._Rebalance(session, PLAN, at_once, None).run_moves(None)


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(cluster_rebalance, "RETURN_SECONDS", 0)
    monkeypatch.setattr(cluster_status, "POLL_SECONDS", 0)
    monkeypatch.setattr(cluster_status, "judge_cluster", lambda _found: [])


def test_cluster_rebalance_retries_an_unanswered_request_but_not_a_denial():
    answers = Answers(
        [FailureKind.TIMEOUT, None, FailureKind.UNREACHABLE, None, None, None, FailureKind.TIMEOUT]
    )
    assert (answers.carry_out(), list(answers.begun), answers.elected) == ([], [0, 1, 2, 3], True)
    with pytest.raises(ClientFailed):
        Answers([FailureKind.DENIED]).carry_out()


@pytest.mark.parametrize(("trouble", "begun"), [({"down": [2]}, [1, 3]), ({"dying": 2}, [0, 1, 3])])
def test_offline_node_blocks_only_its_own_moves_in_a_cluster_rebalance(trouble, begun):
    answers = Answers(**trouble)
    assert (answers.carry_out(), list(answers.begun)) == (["t-0", "t-2"], begun)


@pytest.mark.parametrize(("down", "code"), [([], Exit.OK), ([2], Exit.REFUSED)])
def test_cluster_rebalance_exit_code_tells_whether_moves_remain(monkeypatch, down, code):
    monkeypatch.setattr(cluster_rebalance, "_plan", lambda _session, _min_replicas: {"items": PLAN})
    answers = Answers(down=down)
    session = SimpleNamespace(admin=answers, admin_with_timeout=lambda _seconds: answers)
    assert (
        unwrap(cluster_rebalance.rebalance.callback)(session, 1, 1, None, None, True, False, "json") == code
    )


def test_cluster_rebalance_skips_an_outdated_move(capsys):
    answers = Answers(outdated=1)
    assert (answers.carry_out(8), list(answers.begun)) == (["t-1"], [0, 2, 3])
    assert "t-1 is left out: plan again" in capsys.readouterr().err


def rebalanced(monkeypatch, answers, plan, dry_run=False):
    monkeypatch.setattr(cluster_rebalance, "_plan", lambda _session, _min_replicas: {"items": plan})
    session = SimpleNamespace(admin=answers, admin_with_timeout=lambda _seconds: answers)
    return unwrap(cluster_rebalance.rebalance.callback)(session, 1, 8, None, None, True, dry_run, "table")


class Earlier(Answers):
    """A move of an earlier run ends after some polls."""

    polls = 0

    def get(self, path):
        self.polls += 1
        names = ["old-0"] * (self.polls < 5)
        return super().get(path) | {"moving": {"count": len(names), "names": names}}


@pytest.mark.parametrize(("dry_run", "said"), [(True, "are still under way"), (False, "have ended")])
def test_repeated_cluster_rebalance_names_and_awaits_the_running_moves(monkeypatch, capsys, dry_run, said):
    answers = Earlier()
    assert rebalanced(monkeypatch, answers, [], dry_run) == Exit.OK
    assert capsys.readouterr().out == f"1 earlier moves {said}\n"
    assert answers.polls == (1 if dry_run else 5)


def test_repeated_cluster_rebalance_fails_while_an_earlier_move_is_stalled(monkeypatch, capsys):
    answers = Answers(down=[2])
    answers.begun[0] = 2
    assert rebalanced(monkeypatch, answers, []) == Exit.REFUSED
    assert "not moved: 1 (t-0)" in capsys.readouterr().err


def test_cluster_rebalance_does_not_count_a_move_that_was_cancelled_meanwhile(monkeypatch, capsys):
    class Cancelling(Answers):
        def post(self, path, body=None):
            self.outdated = 1 if self.begun else None
            super().post(path, body)

    assert rebalanced(monkeypatch, Cancelling(), PLAN) == Exit.REFUSED
    assert "3 partitions have moved" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("changes", "is_explained"),
    [
        ({}, True),
        ({"stalled": {"count": 1, "names": ["t-0"]}}, False),
        ({"moving": {"count": 0, "names": []}}, False),
        ({"quorum": False}, False),
    ],
)
def test_copies_are_the_reason_to_wait_only_while_every_move_runs(changes, is_explained):
    found = Answers(down=[3]).get("") | {"moving": {"count": 2, "names": ["t-0", "t-1"]}} | changes
    assert (cluster_rebalance.explain_running_moves(found) is not None) is is_explained
