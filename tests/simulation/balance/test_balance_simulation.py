"""`cluster.balance: auto` under deaths, returns, new machines, growing topics and changes of controller."""

import math
from collections import Counter

import pytest

from rivven.cluster.metadata import auto_balance, balance, partition_state
from rivven.cluster.metadata.auto_balance import AutoBalance
from rivven.cluster.metadata.disks import DiskRoom
from tests.seeds import seeds
from tests.simulation.balance.world import World

SEEDS = seeds(6)
_count_running_moves, _other_replica_domains, _count = (
    AutoBalance._count_running_moves,
    balance._Planner._other_replica_domains,
    DiskRoom.count,
)


@pytest.mark.slow
def test_auto_balance_keeps_every_invariant_and_settles_under_random_faults():
    seen = Counter()
    for seed in SEEDS:
        print("seed", seed)
        seen += World(seed).run()
    wanted = {"down", "full", "racks", "bytes", "partitions", "leaders", "paused", "waiting", "resting"}
    if len(SEEDS) > 1:  # One seed alone cannot meet every case.
        assert seen.keys() >= wanted | {"a target died", "a controller changed during a move"}


def counting(own, foreign):
    def under_way(*arguments):
        counts = yield from _count_running_moves(*arguments)
        return own * counts[0], foreign * counts[1], counts[2]

    return under_way


def forgetting_moves(self, *arguments):
    room = dict(self.room)
    size, self.room = _count(self, *arguments), room
    return size


def ending_at_once(row, _rules):
    return partition_state.next_partition_state(row, replicas=row.target, adding=(), removing=())


def restless(self, movable):
    """Numbers are evened whatever that does to the bytes, so the plans undo each other."""
    self._unevenness = lambda *_: 0
    for step in (self._relieve_full_disks, self._balance_counts, self._balance_bytes):
        if (yield from balance._for_each_partition(step, movable)):
            return


def nothing(*_):
    return ""


WITHOUT_A_RULE = {
    "half of the machines": (auto_balance, "_outage_pause_reason", nothing),
    "during an upgrade": (auto_balance, "_upgrade_pause_reason", nothing),
    "during a drain": (auto_balance, "_drain_pause_reason", nothing),
    "during a manual move": (AutoBalance, "_count_running_moves", counting(1, 0)),
    "too many at once": (AutoBalance, "_count_running_moves", counting(0, 1)),
    "only be restarting": (AutoBalance, "_seconds_in_state", lambda *_: math.inf),
    "target is filled": (DiskRoom, "fits", lambda *_: True),
    "the target is filled": (DiskRoom, "take", nothing),
    "is filled": (DiskRoom, "count", forgetting_moves),
    "a rack": (balance, "_count_in_rack", lambda *_: 0),
    "on one machine": (
        balance._Planner,
        "_other_replica_domains",
        lambda *given: ([], _other_replica_domains(*given)[1]),
    ),
    "before its replacement|min.insync": (partition_state, "_finish_move_if_done", ending_at_once),
    "stays on a dead node": (balance._Planner, "_repair", nothing),
    "stays paused|too many": (auto_balance, "is_stalled", nothing),
    "disk stays full": (balance._Planner, "_relieve_full_disks", lambda *_: False),
    "node stays empty|rack stays": (balance._Planner, "_balance_counts", lambda *_: False),
    "come to rest": (balance._Planner, "_improve_balance", restless),
}


@pytest.mark.nightly
@pytest.mark.parametrize("complaint", WITHOUT_A_RULE)
def test_auto_balance_simulation_detects_each_disabled_safety_rule(monkeypatch, complaint):
    monkeypatch.setattr(*WITHOUT_A_RULE[complaint])
    with pytest.raises(AssertionError, match=complaint):
        [World(seed).run() for seed in range(300)]
