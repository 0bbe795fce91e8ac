"""What the modules of the budgets share."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Iterator

Cases = Iterator[tuple[str, float, float]]
"""A case, its seconds, and its budget in seconds."""

PROMISED_S = 1.0
"""The manual's "within a second"."""

ROUNDS = 3
"""A promise holds for every attempt, so the slowest counts."""

REST_S = 0.5
"""The pause before a change. After it, a watcher whose events fail polls too late for `PROMISED_S`."""


def seconds_until(holds: Callable[[], object]) -> float:
    """Ask at an even pace, unlike the tests' `until`, whose growing pauses would be part of the figure."""
    began = time.perf_counter()
    while not holds():
        if time.perf_counter() - began > 60:
            raise TimeoutError("it did not happen within a minute")
        time.sleep(0.01)
    return time.perf_counter() - began


def seconds_of(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def seconds_until_closed(sock: socket.socket) -> float:
    """Whatever still arrives is dropped."""
    began = time.perf_counter()
    sock.settimeout(60)
    with contextlib.suppress(ConnectionError):
        while sock.recv(65_536):
            pass
    return time.perf_counter() - began
