"""Rivven as production runs it, beside Apache Kafka, in long turns under the loads of `sustained_loads`."""

from __future__ import annotations

import importlib.metadata
import subprocess
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benches.harness import report
from benches.harness.checkouts import OURS, ROOT, Candidate
from benches.harness.comparisons import KAFKA, KAFKA_SYNCED, RIVVEN
from benches.harness.deployments import Deployment, kafka_deployment, rivven_deployment
from benches.harness.kafka_tools import KafkaTools
from benches.harness.loads import SYNCING
from benches.harness.sustained_loads import BY_NAME, START, Bench, Load, TakeTurn
from benches.harness.sustained_run import (
    ROUNDS,
    SECONDS,
    WARM_JIT_PERCENT,
    Measured,
    Run,
    Turn,
)
from benches.scenarios import start

ROWS = (
    *(START, "backlog", "compacted", "latency", "steady", "many"),
    *("flat", "flat_one", "flat_large", "flat_batch", "flat_linger", "drain"),
    *("replicas", "flat_replicas"),
)
"""In the order of a run. The loads with many requests come before `steady`, and warm Kafka up for it."""
STEAL_PERCENT_MAX, STOLEN_REPEATS = 5, 2
"""A turn is repeated, so many times at most, if the hypervisor has taken more than this of its CPU time."""
WARM_UP_SECONDS, WARM_TURN_SECONDS, FIRST_TURN_SECONDS = 120, 20, 2


def machine() -> dict[str, str]:
    """It also says whether the code is that of the commit, and how the Rust engine was built."""
    facts = report.machine()
    changes = subprocess.run(
        ["git", "status", "--porcelain", "rivven*", "native"], cwd=ROOT, capture_output=True, check=False
    )
    if changes.stdout:
        facts["commit"] += " with uncommitted changes"
    origin = importlib.metadata.distribution("rivven-raft").read_text("direct_url.json") or ""
    return facts | {"engine": "unoptimized" if "-for-tests" in origin else "optimized"}


@dataclass
class Rounds:
    """Adds rows to `run`, and calls `save` after each turn. A turn that fails loses no other."""

    run: Run
    directory: Path
    save: Callable[[], object]
    with_kafka: bool = True
    beside: Candidate | None = None
    beside_rows: Sequence[str] = ROWS
    seconds: float = SECONDS
    rounds: int = ROUNDS
    warm_up_seconds: float = WARM_UP_SECONDS

    def measure(self, rows: Sequence[str]) -> None:
        for name in rows:
            self.run.loads.pop(name, None)  # Earlier figures must not hide a failure.
        loads = [BY_NAME[name] for name in rows if name != START]
        with closing(KafkaTools(self.directory, 60 + 3 * self.seconds)) as tools:
            for size in (1, 3):
                chosen = [load for load in loads if load.nodes == size]
                starts = size == 1 and START in rows
                if not (chosen or starts):
                    continue
                with _attempt(f"all rows of {size} node(s)"), self._brokers(size) as brokers:
                    if starts:
                        with _attempt(START):
                            self._starts(brokers)
                    for load in chosen:
                        with _attempt(load.name):
                            self._compare(load, brokers, tools)

    @contextmanager
    def _brokers(self, size: int) -> Iterator[dict[str, Deployment]]:
        """These stay up for all loads, so that each has the same past when its memory is measured."""
        with ExitStack() as stack:
            brokers = {}
            if self.with_kafka:
                brokers[KAFKA] = stack.enter_context(kafka_deployment(self.directory / f"kafka-{size}", size))
                self.run.machine["kafka"] = brokers[KAFKA].side.name
            ours = rivven_deployment(OURS, self.directory / f"rivven-{size}", size)
            brokers[RIVVEN] = stack.enter_context(ours)
            if self.beside:
                other = rivven_deployment(self.beside, self.directory / f"beside-{size}", size)
                brokers[self.beside.name] = stack.enter_context(other)
            yield brokers

    def _starts(self, brokers: Mapping[str, Deployment]) -> None:
        def turn(node: start.Node, _: float) -> Turn:
            found = start.timed_start(node)
            return Turn({"start": found.seconds, "idle_memory": found.megabytes})

        turns = {}
        with ExitStack() as stack:
            for side, broker in brokers.items():
                if side not in (KAFKA, RIVVEN) and START not in self.beside_rows:
                    continue
                node = start.Node(broker.connection, partial(broker.spawn, 1), partial(broker.stop, 1))
                turns[side] = partial(turn, start.prepared(node))
                stack.callback(broker.start, 1)
            self.take_rounds(START, list(turns), turns, lambda side: brokers[side].kill(1))

    def _compare(self, load: Load, brokers: Mapping[str, Deployment], tools: KafkaTools) -> None:
        def recover(_: str) -> None:
            tools.restart()  # The tools of the failed turn would run into the next.
            self._warm_up(load, turns)

        sides = [side for side in load.sides if self.with_kafka or not side.startswith(KAFKA)]
        if self.beside and load.name in self.beside_rows:
            sides.append(self.beside.name)
        turns: dict[str, TakeTurn] = {}
        with ExitStack() as stack:
            for side in sides:
                with _attempt(f"{load.name}: preparing {side}", tools.restart):
                    broker = brokers.get(KAFKA if side == KAFKA_SYNCED else side)
                    broker = broker or stack.enter_context(self._two_processes(load))
                    bench = Bench(broker, SYNCING if side == KAFKA_SYNCED else {}, tools)
                    turns[side] = stack.enter_context(load.prepared(bench, self.seconds))
            with _attempt(f"{load.name}: warm-up", tools.restart):
                self._warm_up(load, turns)
            self.take_rounds(load.name, sides, turns, recover)

    def _two_processes(self, load: Load) -> AbstractContextManager[Deployment]:
        """A further Rivven, which runs only during this load."""
        return rivven_deployment(OURS, self.directory / f"{load.name}-processes", load.nodes, processes=2)

    def _warm_up(self, load: Load, turns: Mapping[str, TakeTurn]) -> None:
        """Run the load until Kafka's JIT rests, or without Kafka that of the clients."""
        if not self.warm_up_seconds:
            return
        warming, figure = (KAFKA, "jit") if KAFKA in turns else (RIVVEN, "client_jit")
        deadline = time.monotonic() + self.warm_up_seconds
        while time.monotonic() < deadline:
            turn = turns[warming](min(WARM_TURN_SECONDS, self.seconds))
            _print(load.name, f"{warming} (warm-up)", turn)
            if turn.figures[figure] < WARM_JIT_PERCENT:
                break
        for side in turns:
            if side != warming:
                turns[side](FIRST_TURN_SECONDS)  # Rivven imports code and starts workers at first use.

    def take_rounds(
        self, name: str, sides: Sequence[str], turns: Mapping[str, TakeTurn], recover: Callable[[str], None]
    ) -> None:
        """`turns` lacks a side that could not be prepared. `recover` follows a side's failed turn."""
        measured = self.run.loads[name] = Measured(self.seconds, self.rounds, {side: [] for side in sides})
        for count in range(self.rounds):
            for side in reversed(turns) if count % 2 else turns:
                with _attempt(f"{name}: round {count + 1} of {side}", partial(recover, side)):
                    measured.turns[side].append(self._undisturbed(name, side, turns[side]))
                    _print(name, side, measured.turns[side][-1])
                self.save()

    def _undisturbed(self, name: str, side: str, take_turn: TakeTurn) -> Turn:
        for _ in range(STOLEN_REPEATS):
            turn = take_turn(self.seconds)
            if turn.figures.get("steal", 0) <= STEAL_PERCENT_MAX:
                return turn
            _print(name, f"{side} (repeated)", turn)
        return take_turn(self.seconds)


@contextmanager
def _attempt(name: str, recover: Callable[[], None] | None = None) -> Iterator[None]:
    """A failure is printed, and ends no run."""
    try:
        yield
    except Exception:  # noqa: BLE001 - the other turns take too long to be thrown away
        print(f"FAILED: {name}\n{traceback.format_exc()}", flush=True)
        if recover:
            with _attempt(f"{name}, recovering"):
                recover()


def _print(name: str, side: str, turn: Turn) -> None:
    figures = "; ".join(f"{figure} {report.number(value)}" for figure, value in turn.figures.items())
    print(f"{time.strftime('%X')} {name:14}{side:21}{figures}", flush=True)
