"""The live load, synced on a model of a cloud volume, beside Rivven without syncs."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benches.harness import cloud_volume, live
from benches.harness.brokers import RELAXED
from benches.harness.checkouts import OURS, Candidate
from benches.harness.cloud_volume import counters_of, written
from benches.harness.loads import LAP_TURNS, Load, live_run, select
from benches.harness.report import Report, number
from benches.harness.sides import rivven_side

ROWS = select(["live-100x5000", "live-1000x5000"])
ROUNDS = 2
CLOUD = "on a model of a cloud volume"
CLOUD_PLAIN = "Rivven, no sync"


class CloudTurn(NamedTuple):
    """Delays are in milliseconds."""

    p50: float
    p99: float
    writes_per_s: float
    bytes_per_byte: float


def measure(
    report: Report,
    directory: Path,
    loads: Sequence[Load],
    seconds: float,
    rounds: int | None,
    beside: Candidate | None = None,
) -> None:
    """The turns of all sides are as long as a synced one needs to include a checkpoint."""
    counters = counters_of(directory)
    length = 2 * seconds * LAP_TURNS
    if not counters.exists():
        report.note("the cloud rows are skipped: the temporary directory's device has no counters of writes")
        return
    entry = "-m", cloud_volume.__name__, str(counters)
    modelled = [OURS, beside] if beside else [OURS]
    with ExitStack() as brokers:
        sides = [(RELAXED, brokers.enter_context(rivven_side(OURS, directory)))]
        for each in modelled:
            sides.append(({}, brokers.enter_context(rivven_side(replace(each, entry=entry), directory))))
        for load in (load for load in ROWS if load in loads):
            with ExitStack() as stack:
                runs = [stack.enter_context(live_run(live.java, load.traffic, *side)) for side in sides]
                for run in runs:
                    _turn(run, length / 6, counters)
                turns = [[_turn(run, length, counters) for run in runs] for _ in range(rounds or ROUNDS)]
            add_rows(report, load.title, turns, [each.name for each in modelled])


def _turn(run: live.Run, seconds: float, counters: Path) -> CloudTurn:
    before, began = written(counters.read_bytes()), time.monotonic()
    records, p50, p99 = run(seconds)
    writes_per_s = (written(counters.read_bytes()).writes - before.writes) / (time.monotonic() - began)
    os.sync()  # The next checkpoint would write these bytes, so they count.
    size = written(counters.read_bytes()).size - before.size
    time.sleep(0.5)  # The model's queue has those writes too.
    return CloudTurn(p50 / 1000, p99 / 1000, writes_per_s, size / (records * live.RECORD_BYTES))


def add_rows(report: Report, title: str, rounds: Sequence[Sequence[CloudTurn]], names: Sequence[str]) -> None:
    """Each round has a turn without syncs, and one on the model for each name. The first name is ours."""
    for turns in rounds:
        print(title, *(" ".join(map(number, turn)) for turn in turns), sep=" | ", flush=True)
    plain, *synced = (CloudTurn(*map(median, zip(*side, strict=True))) for side in zip(*rounds, strict=True))
    modelled = {f"{name}, synced on the model": turn for name, turn in zip(names, synced, strict=True)}
    for figure in ("p50", "p99"):
        case, unit = f"{title}: delay, {figure}", f"ms {figure}"
        report.add(CLOUD, CLOUD_PLAIN, case, getattr(plain, figure), unit)
        for side, turn in modelled.items():
            report.add(CLOUD, side, case, getattr(turn, figure), unit)
            if turn is synced[0]:
                ratio = getattr(turn, figure) / getattr(plain, figure)
                report.add(CLOUD, "their ratio", case, ratio, "times")
    for side, turn in modelled.items():
        report.add(CLOUD, side, f"{title}: writes", turn.writes_per_s, "device writes/s")
        report.add(CLOUD, side, f"{title}: bytes", turn.bytes_per_byte, "bytes written for each one sent")
