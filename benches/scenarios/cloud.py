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
from benches.harness.checkouts import OURS
from benches.harness.cloud_volume import counters_of, written
from benches.harness.loads import LAP_TURNS, Load, live_run, select
from benches.harness.report import Report, number
from benches.harness.sides import rivven_side

ROWS = select(["live-100x5000", "live-1000x5000"])
ROUNDS = 2
CLOUD = "on a model of a cloud volume"
CLOUD_PLAIN, CLOUD_SIDE = "Rivven, no sync", "Rivven, synced on the model"
DELAY_TARGETS = {"p50": "<= 1.5", "p99": "<= 2"}
WRITES_TARGET, BYTES_TARGET = "<= 1000", "<= 3"


class CloudTurn(NamedTuple):
    """Delays are in milliseconds."""

    p50: float
    p99: float
    writes_per_s: float
    bytes_per_byte: float


def measure(
    report: Report, directory: Path, loads: Sequence[Load], seconds: float, rounds: int | None
) -> None:
    """The turns of both sides are as long as a synced one needs to include a checkpoint."""
    counters = counters_of(directory)
    length = 2 * seconds * LAP_TURNS
    if not counters.exists():
        report.note("the cloud rows are skipped: the temporary directory's device has no counters of writes")
        return
    modelled = replace(OURS, entry=("-m", cloud_volume.__name__, str(counters)))
    with rivven_side(OURS, directory) as plain, rivven_side(modelled, directory) as slow:
        for load in (load for load in ROWS if load in loads):
            with ExitStack() as stack:
                sides = ((RELAXED, plain), ({}, slow))
                runs = [stack.enter_context(live_run(live.java, load.traffic, *side)) for side in sides]
                for run in runs:
                    _turn(run, length / 6, counters)
                pairs = [[_turn(run, length, counters) for run in runs] for _ in range(rounds or ROUNDS)]
            add_rows(report, load.title, pairs)


def _turn(run: live.Run, seconds: float, counters: Path) -> CloudTurn:
    before, began = written(counters.read_bytes()), time.monotonic()
    records, p50, p99 = run(seconds)
    writes_per_s = (written(counters.read_bytes()).writes - before.writes) / (time.monotonic() - began)
    os.sync()  # The next checkpoint would write these bytes, so they count.
    size = written(counters.read_bytes()).size - before.size
    time.sleep(0.5)  # The model's queue has those writes too.
    return CloudTurn(p50 / 1000, p99 / 1000, writes_per_s, size / (records * live.RECORD_BYTES))


def add_rows(report: Report, title: str, pairs: Sequence[Sequence[CloudTurn]]) -> None:
    """Each pair has a turn without syncs, and one on the model."""
    for pair in pairs:
        print(title, *(" ".join(map(number, turn)) for turn in pair), sep=" | ", flush=True)
    plain, synced = (CloudTurn(*map(median, zip(*side, strict=True))) for side in zip(*pairs, strict=True))
    for figure, target in DELAY_TARGETS.items():
        case, unit = f"{title}: delay, {figure}", f"ms {figure}"
        ratio = getattr(synced, figure) / getattr(plain, figure)
        report.add(CLOUD, CLOUD_PLAIN, case, getattr(plain, figure), unit)
        report.add(CLOUD, CLOUD_SIDE, case, getattr(synced, figure), unit)
        report.add(CLOUD, "their ratio", case, ratio, "times", target)
    writes, size = "device writes/s", "bytes written for each one sent"
    report.add(CLOUD, CLOUD_SIDE, f"{title}: writes", synced.writes_per_s, writes, WRITES_TARGET)
    report.add(CLOUD, CLOUD_SIDE, f"{title}: bytes", synced.bytes_per_byte, size, BYTES_TARGET)
