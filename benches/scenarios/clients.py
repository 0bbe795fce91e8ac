"""How fast Python programs produce and consume through `rivven_client`, beside an earlier release of it, bare
confluent-kafka and aiokafka.

All have the same settings and one answer for each record. They take turns on one broker, and a ratio is
taken between the turns of one round. Each version of the client runs in a process of its own.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benches.harness import client_turns as turns
from benches.harness.checkouts import ROOT
from benches.harness.report import Report, number, table
from rivven.testing import Broker
from tests.shipped.earlier import SEVENTH_RELEASE, SIXTH_RELEASE, export

OURS, FOR_PRODUCERS, FOR_CONSUMERS = "this checkout", "0.6.0", "0.7.0"
RELEASES = {FOR_PRODUCERS: SIXTH_RELEASE, FOR_CONSUMERS: SEVENTH_RELEASE}
"""The releases whose rates the producers and the consumers must keep, with their commits."""

SENT, CONFIRMED, READ = 50_000, 500, 150_000
"""The records of one turn. Many short turns see more of the machine's moods than a few long ones."""

NOT_DURABLE = {"log.flush.interval.messages": 1_000_000}
"""The clients are compared, not the disk."""


@dataclass(frozen=True, eq=False)
class Side:
    """A function of `client_turns`, and the version of `rivven_client` that it runs with."""

    function: Callable[..., object]
    count: int
    version: str = OURS
    options: Mapping[str, object] = field(default_factory=dict)


class Row(NamedTuple):
    """A side, and those to which it is compared."""

    title: str
    side: Side
    bare: Side
    released: Side | None = None


class Turn(NamedTuple):
    """Records a second, and the program's processor time for each in µs."""

    rate: float
    cost: float


def _producing(title: str, function: Callable[..., object], bare: Side) -> Row:
    return Row(title, Side(function, bare.count), bare, Side(function, bare.count, FOR_PRODUCERS))


def _consuming(title: str, function: Callable[..., object], bare: Side) -> Row:
    return Row(title, Side(function, READ), bare, Side(function, READ, FOR_CONSUMERS))


def _rows() -> list[Row]:
    produce, poll = Side(turns.bare_sends, SENT), Side(turns.bare_consumes, READ)
    consume = Side(turns.bare_consumes, READ, options={"batches": True})
    return [
        _producing("`Producer.send`", turns.sends, produce),
        _producing("`PipelinedClient.submit`", turns.submits, produce),
        Row("aiokafka's `send`", Side(turns.aiokafka_sends, SENT), produce),
        _producing(
            "`sync.Producer.send`", turns.sends_and_waits, Side(turns.bare_sends_and_waits, CONFIRMED)
        ),
        _consuming("`Consumer`", turns.consumes, poll),
        _consuming("`sync.Consumer`", turns.consumes_blocking, poll),
        Row("aiokafka's consumer", Side(turns.aiokafka_consumes, READ), poll),
        _consuming("`Consumer.batches`", turns.consumes_batches, consume),
    ]


def run(report: Report, directory: Path, seconds: float) -> None:
    """Begins further rounds for `seconds`. Raises ValueError if the history lacks a release."""
    rows = _rows()
    sides = list(dict.fromkeys(side for row in rows for side in (row.bare, row.side, row.released) if side))
    found: dict[Side, list[Turn]] = defaultdict(list)
    with ExitStack() as stack:
        programs = {name: stack.enter_context(_program(path)) for name, path in _checkouts(directory).items()}
        broker = stack.enter_context(Broker(topics=[turns.WRITTEN, turns.READ], settings=NOT_DURABLE))
        # One batch more, so that no consumer waits at the topic's end for its last one to fill.
        turns.bare_sends(turns.Clock(), broker.bootstrap_servers, READ + turns.BATCH, turns.READ)
        end = time.monotonic() + seconds
        while not found or time.monotonic() < end:
            for side in sides:
                found[side].append(_take_turn(programs[side.version], side, broker.bootstrap_servers))
            sides.reverse()  # What one turn leaves behind burdens the next.
    report.section("python clients", _table(rows, found))


def _checkouts(directory: Path) -> dict[str, Path]:
    for release, commit in RELEASES.items():
        if not export(commit, directory / release):
            raise ValueError(f"the history lacks {commit}, the commit of {release}")
    return {OURS: ROOT} | {release: directory / release for release in RELEASES}


@contextmanager
def _program(checkout: Path) -> Iterator[subprocess.Popen[str]]:
    """Runs `client_turns` with the client of that checkout. It ends with its input."""
    command = [sys.executable, "-P", turns.__file__]
    variables = os.environ | {"PYTHONPATH": str(checkout)}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, text=True) as program:
        if not Path(imported := _answer(program)).is_relative_to(checkout):
            raise RuntimeError(f"{imported} is not the client of {checkout}")
        yield program


def _take_turn(program: subprocess.Popen[str], side: Side, servers: str) -> Turn:
    arguments = {"servers": servers, "count": side.count, **side.options}
    print(json.dumps([side.function.__name__, arguments]), file=program.stdin, flush=True)
    wall_s, processor_s = json.loads(_answer(program))
    return Turn(side.count / wall_s, 1e6 * processor_s / side.count)


def _answer(program: subprocess.Popen[str]) -> str:
    assert program.stdout is not None
    if not (line := program.stdout.readline()):
        raise RuntimeError("a client's program has failed")
    return line.strip()


def _table(rows: Sequence[Row], found: Mapping[Side, list[Turn]]) -> str:
    def ratios(side: Side, peer: Side, figure: str) -> list[float]:
        pairs = zip(found[side], found[peer], strict=True)
        return [getattr(ours, figure) / getattr(theirs, figure) for ours, theirs in pairs]

    def beside_release(row: Row) -> list[str]:
        if row.released is None:
            return ["", "", "", ""]
        rates = ratios(row.side, row.released, "rate")
        return [
            row.released.version,
            number(median(ratios(row.released, row.bare, "rate"))),
            f"{median(rates):.2f} ({min(rates):.2f} to {max(rates):.2f})",
            number(median(ratios(row.side, row.released, "cost"))),
        ]

    head = ["client", "records/s", "rate to bare", "release", "its rate to bare"]
    head += ["rate to the release (single rounds)", "processor time to the release"]
    lines = [
        [
            row.title,
            number(median(turn.rate for turn in found[row.side])),
            number(median(ratios(row.side, row.bare, "rate"))),
            *beside_release(row),
        ]
        for row in rows
    ]
    return f"Each figure is the median of {len(found[rows[0].side])} rounds.\n\n{table(head, lines)}"
