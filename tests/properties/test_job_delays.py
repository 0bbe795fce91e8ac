"""The sender and the broker judge a delay alike, around the end of the retention."""

import math
import random
from types import SimpleNamespace

import pytest

from rivven.records.batch import build_batch
from rivven.records.job_delays import delays_in
from rivven.records.record import Record
from rivven_client.jobs import delays
from rivven_shared.job_delays import NOT_BEFORE_HEADER, ROUNDING_MS, outlasts_hold
from tests.seeds import seeds

SEEDS = seeds(3)
DAY_MS = 86_400_000


def broker_keeps(headers, timestamp_ms, fetched_ms, retention_ms):
    batch = bytes(build_batch([Record(0, timestamp_ms, None, b"job", headers)]))
    [(_, _, too_late)], _ = delays_in(batch, 0, 1, fetched_ms, retention_ms)
    return not too_late


@pytest.mark.parametrize("seed", SEEDS)
def test_sender_and_broker_agree_at_the_bounds(seed, monkeypatch):
    chance = random.Random(seed)
    clock = SimpleNamespace(time=lambda: now_ms / 1000)
    monkeypatch.setattr(delays, "time", clock)
    verdicts = set()
    for _ in range(300):
        now_ms = 1_800_000_000_000 + chance.uniform(0, DAY_MS)
        retention_ms = chance.choice([1001, 30 * DAY_MS, chance.randrange(1000, 400 * DAY_MS)])
        age_ms = chance.choice([0, 0, chance.randrange(1, 900)])
        excess_ms = chance.choice([-2, -1, 0, 0, 1, 2, 3, chance.uniform(-2, 2)])
        delay_ms = retention_ms - age_ms + excess_ms
        stated = {"timestamp": math.ceil(1000 * clock.time()) - age_ms} if age_ms else {}
        job = delays.with_delay_header(stated, delay_ms / 1000)
        fetched_ms = int(now_ms) + chance.choice([-600_000, 0, 1, 500])  # The broker's clock may be behind.

        accepted = delays.Retention(retention_ms, log_append_time=False, known_at=0).fits(job)
        kept = broker_keeps(job["headers"], job["timestamp"], fetched_ms, retention_ms)
        verdicts.add((accepted, kept))
        assert accepted == (round(excess_ms, 3) <= 0)
        assert kept == (round(excess_ms, 3) <= ROUNDING_MS)
        assert job.due_ms >= now_ms + delay_ms - 0.01, "never early"
        if accepted:
            assert job.due_ms - job["timestamp"] <= retention_ms, "the rule of a broker of 0.7.0"
            assert not outlasts_hold(job.due_ms + 1000, job["timestamp"], retention_ms)
        if accepted and not age_ms:
            released = [(NOT_BEFORE_HEADER, b"%d" % math.ceil(now_ms + delay_ms))]
            assert broker_keeps(released, int(now_ms), fetched_ms, retention_ms), "a sender of 0.7.0"
    assert verdicts == {(True, True), (False, True), (False, False)}
