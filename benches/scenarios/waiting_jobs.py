"""What many waiting jobs cost a queue: the rate of its quick jobs, and how late its due jobs start."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from statistics import median, quantiles
from threading import Timer

from benches.harness.report import Report
from rivven.testing import Broker
from rivven_client import Job, sync
from rivven_shared.job_delays import NOT_BEFORE_HEADER

WAITING = 100_000
ROUNDS, QUICK, SLOTS = 9, 8_000, 16
DUE, DUE_FROM_MS, DUE_OVER_MS = 3_000, 5_000, 15_000
DAY_MS = 86_400_000
TURN_SECONDS_MAX = 90


def _now_ms() -> float:
    return time.time() * 1000


def _queue(broker: Broker, dates: Iterable[float | None]) -> None:
    settings = {"batch.num.messages": 100}
    with sync.PipelinedClient(servers=broker.bootstrap_servers, tls=False, settings=settings) as producer:
        for date in dates:
            headers = None if date is None else {NOT_BEFORE_HEADER: b"%d" % date}
            producer.submit("jobs", bytes(100), headers=headers)


def _work(broker: Broker, count: int, look: Callable[[Job[bytes]], float]) -> list[float]:
    """Runs this many jobs, and returns what `look` has found at the start of each."""
    found: list[float] = []

    def handle(job: Job[bytes]) -> None:
        found.append(look(job))
        if len(found) >= count:
            worker.stop()

    worker = sync.Worker(
        "jobs", group="jobs", handler=handle, concurrency=SLOTS, servers=broker.bootstrap_servers, tls=False
    )
    (patience := Timer(TURN_SECONDS_MAX, worker.stop)).start()
    try:
        worker.run()
    finally:
        patience.cancel()
    if len(found) != count:
        raise RuntimeError(f"{len(found)} jobs have run, and not {count}")
    return found


def _rate(broker: Broker) -> float:
    _queue(broker, [None] * QUICK)
    times = _work(broker, QUICK, lambda _job: time.perf_counter())
    return (QUICK - SLOTS) / (times[-1] - times[SLOTS - 1])


def _lateness_ms(job: Job[bytes]) -> float:
    return _now_ms() - int(dict(job.headers)[NOT_BEFORE_HEADER] or b"")


def measure(report: Report, waiting: int = WAITING) -> None:
    """Each side has its own broker, so that what waiting jobs cost a whole process counts too."""

    def add(case: str, value: float, unit: str) -> None:
        report.add("waiting jobs", "sync.Worker", case, value, unit)

    with Broker(queues=["jobs"]) as empty, Broker(queues=["jobs"]) as full:
        tomorrow = _now_ms() + DAY_MS
        _queue(full, [*(tomorrow + 7919 * number % DAY_MS for number in range(waiting)), None])
        began = time.perf_counter()
        [reached] = _work(full, 1, lambda _job: time.perf_counter())
        add(f"a worker's start, until it runs a job behind {waiting:,} delayed ones", reached - began, "s")
        rates: dict[Broker, list[float]] = {empty: [], full: []}
        for number in range(ROUNDS):
            for broker in (empty, full) if number % 2 else (full, empty):
                rates[broker].append(_rate(broker))
        add("quick jobs, with none waiting", median(rates[empty]), "jobs/s")
        add(f"quick jobs, with {waiting:,} waiting", median(rates[full]), "jobs/s")
        kept = median(ours / its for ours, its in zip(rates[full], rates[empty], strict=True))
        add("the rate that quick jobs keep", 100 * kept, "%")
        first = _now_ms() + DUE_FROM_MS
        _queue(full, (first + 7919 * number % DUE_OVER_MS for number in range(DUE)))
        late = _work(full, DUE, _lateness_ms)
        add("a due job's delay, least", min(late), "ms")
        add("a due job's delay, p50", median(late), "ms")
        add("a due job's delay, p99", quantiles(late, n=100)[-1], "ms")
        if (left := full.lag("jobs")) != waiting:
            raise RuntimeError(f"{left} jobs wait, and not {waiting}")
