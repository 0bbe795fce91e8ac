"""Rivven beside Apache Kafka, in turns, under the loads of `loads.py`."""

from __future__ import annotations

import shutil
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benches.harness import measures
from benches.harness.checkouts import OURS, Candidate
from benches.harness.comparisons import ENCRYPTED, ENCRYPTING, KAFKA, RIVVEN, SYNCS, Comparison, Sample
from benches.harness.loads import WARMING, WIDE, Load, Turn
from benches.harness.profiles import ALONE, LIBRARIES, WITH_CALLEES, busiest, profiled, python_stacks
from benches.harness.report import Report, number
from benches.harness.sides import Side, kafka_side, rivven_side

ROUNDS_MIN, SECONDS = 3, 0.5
WARM_COMPILER_CORES = 0.05
"""Kafka is warm when the compiler threads of a node use less than this during a turn."""
FIRST_WARM_UP_S, WARM_UP_S = {1: 100, 3: 140}, 5
"""At most so long for each second of a turn: before all loads, by nodes, and before each load."""
REPLICAS_WARM_UP_S = 50
"""The same before the headline with three replicas. Three Kafkas need long to compile their followers."""
SIDE_S, PREPARING_S = 9, 6
"""About what a load takes with the least rounds: for each side and second of a turn, and beside that."""
PROFILE_S, PROFILE_FUNCTIONS = 3, 30
"""For each second of a turn; and how many are kept."""


@dataclass
class Turns:
    """Measures loads that need the same number of nodes. Each broker is started once for all of them."""

    report: Report
    directory: Path
    with_kafka: bool = True
    beside: Candidate | None = None
    other_python: Candidate | None = None
    seconds: float = SECONDS
    rounds: int | None = None
    profile_all: bool = False

    def measure(self, loads: Sequence[Load], planned_s: float) -> None:
        """A load gets fewer rounds when the planned time would not suffice for the loads after it."""
        end, size = time.monotonic() + planned_s, loads[0].nodes
        for load in loads:
            self.report.lacks(load.name)
        with ExitStack() as stack:
            brokers = {RIVVEN: stack.enter_context(rivven_side(OURS, self.directory, size))}
            self.report.machine["tls engine"] = brokers[RIVVEN].tls_engines[0]
            if any(ENCRYPTED in load.sides for load in loads):
                brokers[ENCRYPTING] = stack.enter_context(rivven_side(OURS, self.directory, size, True))
            for guest in filter(None, (self.beside, self.other_python if size == 1 else None)):
                with self.attempt(guest.name):
                    brokers[guest.name] = stack.enter_context(rivven_side(guest, self.directory, size))
            if self.with_kafka:
                brokers[KAFKA] = stack.enter_context(kafka_side(self.directory / "kafka", size))
                self.report.machine["kafka"] = brokers[KAFKA].name
                with self.attempt(f"warm-up-{size}"), ExitStack() as warming:
                    turns = [
                        warming.enter_context(load.on(brokers[KAFKA], KAFKA, 3 * self.seconds))
                        for load in WARMING
                    ]
                    self._warm_up(turns, size, FIRST_WARM_UP_S[size])
            # The short live rows go first, and so warm Kafka up further for the rows with targets.
            loads = sorted(
                loads, key=lambda load: not (load.traffic and load.rounds == ROUNDS_MIN) or load.laps
            )
            least_s = list(map(self._least_s, loads))
            for place, load in enumerate(loads, 1):
                with self.attempt(load.name):
                    self._compare(load, brokers, end - sum(least_s[place:]))

    def _least_s(self, load: Load) -> float:
        longer = sum(2 * ROUNDS_MIN * (load.stretch(side) - 1) for side in load.sides if load.laps)
        return (len(load.sides) * SIDE_S + longer) * self.seconds + PREPARING_S

    @contextmanager
    def attempt(self, name: str) -> Iterator[None]:
        """The report lacks this name unless the block ends well. A failure is printed, and ends no run."""
        began = time.monotonic()
        self.report.lacks(name)
        try:
            yield
            self.report.incomplete.remove(name)
        except Exception:  # noqa: BLE001 - the other loads take too long to be thrown away
            traceback.print_exc()
        self.report.changed()
        print(f"{name:30}took {time.monotonic() - began:.0f} s", flush=True)

    def _sides(self, load: Load, brokers: Mapping[str, Side]) -> dict[str, Side]:
        guests = filter(None, (self.beside, self.other_python if load.on_other_python else None))
        ours = [side for side in load.sides if side.removesuffix(SYNCS) == RIVVEN]
        names = [*load.sides, *(side.replace(RIVVEN, guest.name) for guest in guests for side in ours)]
        return {name: brokers[key] for name in names if (key := name.removesuffix(SYNCS)) in brokers}

    def _compare(self, load: Load, brokers: Mapping[str, Side], end: float) -> None:
        sides = self._sides(load, brokers)
        with ExitStack() as stack:
            turns = {
                name: stack.enter_context(load.on(side, name, self.seconds)) for name, side in sides.items()
            }
            replicas_headline = load.nodes > 1 and load.traffic and load.headline
            for name, turn in turns.items():
                if name.startswith(KAFKA):
                    self._warm_up([turn], load.nodes, REPLICAS_WARM_UP_S if replicas_headline else WARM_UP_S)
                else:
                    turn()
            found = Comparison(load.name, {name: [] for name in turns})
            rounds = self.rounds or load.rounds
            last_certain_round = min(rounds, ROUNDS_MIN) - 1
            for count in range(rounds):
                if count >= ROUNDS_MIN and not self.rounds and time.monotonic() > end:
                    break
                for name in reversed(turns) if count % 2 else turns:
                    turn = partial(turns[name], load.stretch(name)) if load.laps else turns[name]
                    if load.traffic and count == last_certain_round:
                        turn = partial(counting_paths, turn, sides[name], found, name)
                    found.samples[name].append(turn())
                    sides[name].wait_until_idle(measures.SETTLE_SECONDS)
            self.report.compared(found)
            _print(load, found)
            wanted = {each.side for each in found.missed(load.targets)}
            for name in turns:
                every = self.profile_all or (self.with_kafka and load.name == WIDE)
                if name in wanted or (every and name.startswith(RIVVEN)):
                    found.profiles[name] = self.profile(sides[name], turns[name])
                    for kind, shares in found.profiles[name].items() if self.profile_all else ():
                        print(f"{name}; % {kind}:", *(f"{n:6.1f} {f}" for f, n in shares.items()), sep="\n")

    def _warm_up(self, turns: Sequence[Turn], size: int, turn_lengths: float) -> None:
        deadline = time.monotonic() + turn_lengths * self.seconds
        while True:
            samples = [turn() for turn in turns]
            rests = all(each.compiler < WARM_COMPILER_CORES * size * each.wall for each in samples)
            if rests or time.monotonic() > deadline:
                return

    def profile(self, side: Side, turn: Turn) -> dict[str, dict[str, float]]:
        """More turns: all processes under perf, and the first node's event loop under py-spy."""
        hits, stacks, samples = [], Counter(), []
        with ExitStack() as stack:
            if shutil.which("perf"):
                hits = stack.enter_context(
                    profiled(each for pid in side.pids for each in measures.family(pid))
                )
            if shutil.which("py-spy"):
                stacks = stack.enter_context(python_stacks(side.pids[0], self.directory / "stacks"))
            end = time.monotonic() + PROFILE_S * self.seconds
            while not samples or time.monotonic() < end:
                samples.append(turn())
        parts = Counter(hit.part for hit in hits if any(0 <= hit.time - s.began <= s.wall for s in samples))
        for tool, counted in (("perf", parts), ("py-spy", stacks)):
            if not counted:
                self.report.note(f"a profile lacks the samples of `{tool}`, which is missing or was refused")
        libraries = Counter({part: 100 * count / parts.total() for part, count in parts.items()})
        kinds = zip((LIBRARIES, WITH_CALLEES, ALONE), (libraries, *busiest(stacks)), strict=True)
        return {kind: dict(shares.most_common(PROFILE_FUNCTIONS)) for kind, shares in kinds}


def counting_paths(turn: Turn, side: Side, found: Comparison, name: str) -> Sample:
    """Take a turn, and note under `name` how many of its requests took the fast path."""
    before = side.request_paths()
    sample = turn()
    during = side.request_paths() - before
    for api in sorted({api for api, _ in during}):
        fast, general = during[api, "fast"], during[api, "general"]
        found.fast_paths.setdefault(name, {})[api] = 100 * fast / (fast + general)
    return sample


def _print(load: Load, found: Comparison) -> None:
    for side, samples in found.samples.items():
        figures = (
            f"{number(load.shown(found.median(side, each), each))} {load.unit_of(each)}"
            for each in load.figures
        )
        cores = (f"{who} {found.cores(side, who):.2f}" for who in ("broker", "client", "compiler"))
        said = f"{', '.join(figures)}; {len(samples)} turns; cores: {', '.join(cores)}"
        for api, share in found.fast_paths.get(side, {}).items():
            said += f"; {api} {share:.0f} % fast"
        print(f"{load.name:30}{side:28}{said}", flush=True)
