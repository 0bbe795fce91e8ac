"""Times in multiples of a calibration loop, which runs between the rounds of each measurement.

A budget in microseconds would say more about the machine than about the code. One *unit* is the work CPython
does in 1 µs on the reference machine (two shared x86-64 cores, Python 3.11). Calibration and the function
take turns and the best round of each counts, so a busy neighbour does not fail a run.
"""

from __future__ import annotations

import time
import timeit
from collections.abc import Callable
from statistics import median
from struct import Struct

TURNS_PER_UNIT = 6
"""Turns of the calibration loop in one microsecond of the reference machine."""

CALIBRATION_TURNS = 1_000
ROUNDS = 60
ROUND_SECONDS = 0.002
"""A round is short, so that some fall between the interruptions of a shared core."""

TAIL_ROUNDS, TAIL_CALLS = 5, 200

_read = Struct(">hiiqB").unpack_from


class Calibrated:
    """What the calibration loop makes."""

    __slots__ = ("a", "b", "c", "d", "e")


def calibration_seconds(clock: Callable[[], float] = time.perf_counter) -> float:
    """Seconds of one unit now: unpacking, attribute stores and appends, what codecs are made of."""
    data = bytes(19)
    values: list[Calibrated] = []
    started = clock()
    for _ in range(CALIBRATION_TURNS):
        value = Calibrated()
        value.a, value.b, value.c, value.d, value.e = _read(data, 0)  # type: ignore[attr-defined]
        values.append(value)
    return (clock() - started) / CALIBRATION_TURNS * TURNS_PER_UNIT


def units_of(function: Callable[[], object]) -> tuple[float, float]:
    """(units one call takes, seconds of a unit), from the best of interleaved rounds."""
    timer = timeit.Timer(function)
    once = min(timer.repeat(repeat=5, number=1))
    number = max(1, int(ROUND_SECONDS / once))
    unit = taken = float("inf")
    for _ in range(ROUNDS):
        unit = min(unit, calibration_seconds())
        taken = min(taken, timer.timeit(number) / number)
    return taken / unit, unit


def p99_units_of(function: Callable[[], object]) -> tuple[float, float]:
    """Like `units_of`, for the 99th percentile of single calls. Only this thread's processor time counts."""
    rounds = []
    for _ in range(TAIL_ROUNDS):
        units, taken = [], []
        for _ in range(TAIL_CALLS):
            units.append(calibration_seconds(time.thread_time))
            taken.append(timeit.timeit(function, "gc.enable()", time.thread_time, number=1))
        unit = median(units)
        rounds.append((sorted(taken)[TAIL_CALLS * 99 // 100] / unit, unit))
    return min(rounds)
