"""The benchmark's aged broker at its smaller size, for its checks alone. No figure is judged."""

import json

import pytest

from benches.harness.aging import USUAL_AGE, History
from benches.harness.checkouts import OURS, Candidate
from benches.scenarios.aged import aged_broker, start_and_use
from tests.shipped.command import RIVVEN, execute
from tests.shipped.earlier import FIFTH_RELEASE, export

pytestmark = [pytest.mark.nightly, pytest.mark.durability, pytest.mark.timeout(600)]


@pytest.mark.parametrize("written_by", ["this version", FIFTH_RELEASE])
def test_broker_with_a_long_generated_history_serves_all_of_it_after_two_starts(tmp_path, written_by):
    writer = OURS
    if written_by == FIFTH_RELEASE:
        writer = Candidate(FIFTH_RELEASE, tmp_path / FIFTH_RELEASE)
        if not export(FIFTH_RELEASE, writer.checkout):
            pytest.skip(f"this checkout lacks the history with commit {FIFTH_RELEASE}")
    history = History(USUAL_AGE)
    broker = aged_broker(tmp_path / "broker", history, writer)
    assert len(list(broker.data.glob("partitions/*/*.log"))) >= USUAL_AGE.segments

    broker.program = RIVVEN
    for _ in range(2):
        start_and_use(broker, history)

    execute([RIVVEN, "log", "verify", broker.data], check=True)
    verified = execute([RIVVEN, "audit", "verify", broker.data / "audit", "-o", "json"], check=True)
    assert json.loads(verified.stdout)["lines"] > USUAL_AGE.audit_lines
