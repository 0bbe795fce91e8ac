"""A seed gives the same history of transactions again, step by step, in any process."""

import asyncio
import hashlib
import os
import subprocess
import sys

import pytest

from tests.architecture.source import ROOT
from tests.effort import examples
from tests.simulation.membership.machines import Loop
from tests.simulation.transactions.world import World


def trace(seed):
    """Each callback of the loop with its time, then each stored byte and the outcome of each attempt."""
    steps, run_callback = [], Loop.gate

    def gate(loop, callback, args):
        owner = getattr(callback, "__self__", None)
        code = owner.get_coro() if isinstance(owner, asyncio.Task) else callback
        steps.append((loop.now, getattr(code, "__qualname__", type(code).__name__)))
        run_callback(loop, callback, args)

    class Traced(World):
        def check(self):
            # Afterwards asyncio cancels the remaining tasks in any order, which is no part of the history.
            self.steps = steps.copy()
            super().check()

    world = Traced(seed)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Loop, "gate", gate)
        world.run()
    return [
        *world.steps,
        *((topic, bytes(batch)) for topic, leader in world.leaders.items() for batch in leader.batches),
        *((value, sorted(each.topics), each.committed) for value, each in world.attempts.items()),
    ]


def digests(count):
    return [hashlib.sha256(repr(trace(seed)).encode()).hexdigest() for seed in range(count)]


@pytest.mark.medium
@pytest.mark.parametrize("seed", [3, 5])
def test_transaction_simulation_repeats_the_same_trace_for_a_seed(seed):
    first = trace(seed)
    assert len(first) > 1_000
    assert trace(seed) == first


@pytest.mark.slow
def test_transaction_simulation_gives_the_same_traces_under_other_hash_seeds():
    count = examples(12)
    code = f"from tests.simulation.transactions.test_repeating import digests; print(*digests({count}))"
    expected = digests(count)
    assert len(set(expected)) == len(expected)
    for hash_seed in ("1", "2"):
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        printed = subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, env=environment, text=True)
        assert printed.split() == expected
