"""The processor time of two steps that a client can make large. It cannot be seen from outside a broker."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest

from benches.scenarios.budgets.timing import Cases
from rivven.errors import RivvenError
from rivven.telemetry.redaction import TEXT_CHARACTERS_MAX, redact_text
from tests.unit.cluster.metadata.filling import FILLED, empty_machine, send
from tests.unit.telemetry.secret_beginnings import BEGINNINGS

REDACTION_S = 0.25
"""A quadratic pattern takes seconds."""

REFUSAL_S = 0.2


def cases() -> Cases:
    yield "processor: redact the longest text of a log", max(map(_redaction, BEGINNINGS)), REDACTION_S
    slowest = max(_refusal(getattr(module, limit), command) for module, limit, command, _ in FILLED)
    yield "processor: refuse one item beyond a limit of the metadata", slowest, REFUSAL_S


def _redaction(piece: str) -> float:
    began = time.thread_time()
    redact_text(piece * TEXT_CHARACTERS_MAX)
    return time.thread_time() - began


def _refusal(most: int, command: Callable[[int], Any]) -> float:
    machine = empty_machine()
    for number in range(most):
        send(machine, command(number))
    began = time.thread_time()
    with pytest.raises(RivvenError, match=f"at most {most} "):
        send(machine, command(most))
    return time.thread_time() - began
