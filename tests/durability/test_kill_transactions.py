"""kill -9 at random moments of transactions: no aborted record is read, and every committed one exactly once.

Half of the runs have encryption at rest. A run's number is its seed, and is part of its records.
"""

from __future__ import annotations

import sys

import pytest

from tests.conformance.client import Client
from tests.durability.history import Attempt, History
from tests.durability.transacting import PROTOCOL, RUNS_PER_KILL, SETTINGS, run_together
from tests.seeds import seeds
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.on_disk import segments

pytestmark = pytest.mark.durability

SEEDS = seeds(10)
RUNS_PER_BROKER = min(max(len(SEEDS) // 2, 1), 250)


def run_on(broker, seeds):
    for seed in seeds[::RUNS_PER_KILL]:
        with Client(broker.connection(PROTOCOL)) as client:
            run_together(seed, [broker], client.create_topic)


@pytest.mark.medium
@pytest.mark.slow_variants
@pytest.mark.parametrize("series", range(len(SEEDS[::RUNS_PER_BROKER])))
def test_kills_of_a_single_node_keep_transactions_exactly_once(tmp_path, series):
    sealed = bool(series % 2)
    extra = {"storage": {"encryption": {"enabled": sealed}}}
    with ShippedBroker(tmp_path, settings=SETTINGS, protocols=(PROTOCOL,), extra=extra) as broker:
        run_on(broker, SEEDS[series * RUNS_PER_BROKER :][:RUNS_PER_BROKER])
    assert "Traceback" not in broker.logged(), broker.tail()
    assert {content[:4] == b"RVNS" for _, content in segments(broker.data)} == {sealed}
    done = execute([RIVVEN, "log", "verify", broker.data])
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_transaction_checker_catches_a_broker_that_forgets_aborts_in_a_crash(tmp_path):
    broker = ShippedBroker(tmp_path / "broker", protocols=(PROTOCOL,))
    broker.program = tmp_path / "forgetful"
    broker.program.write_text(
        f"#!{sys.executable}\n"
        "from rivven.log.producer_replay import Marker, ProducerReplay\n"
        "from rivven_cli.entry import main\n"
        "ProducerReplay._replay_marker = lambda *_: Marker(True, 0)\n"
        "raise SystemExit(main())"
    )
    broker.program.chmod(0o700)
    with (
        broker,
        pytest.raises(AssertionError, match=r"an aborted record was read|is split|offset is not|differs"),
    ):
        run_on(broker, range(20))


@pytest.mark.parametrize(
    ("first", "second", "reason"),
    [
        ("a b c d", "e", "aborted record"),
        ("a d", "e", "missing"),
        ("a b b d", "e", "doubled"),
        ("b a d", "e", "order"),
        ("a b d", "", "split"),
        ("a b", "", "offset"),
        ("a b d", "e z", "never sent"),
        ("a b d f", "e", "earlier read"),
    ],
)
def test_transaction_checker_detects_each_planted_violation(first, second, reason):
    attempts = [
        Attempt([("p", "a"), ("p", "b")], committed=True),
        Attempt([("p", "c")], has_offset=True, offset_after=-1),
        Attempt([("p", "d"), ("q", "e")], has_offset=True, committed=None, offset_after=2),
    ]
    history = History([attempts, [Attempt([("p", "f")], committed=None)]], [("p", ["a", "f"])])
    history.check({"p": ["a", "f", "b", "d"], "q": ["e"]})
    with pytest.raises(AssertionError, match=reason):
        history.check({"p": first.split(), "q": second.split()})
