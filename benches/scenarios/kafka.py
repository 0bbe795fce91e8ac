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
from statistics import median

from benches.harness import measures
from benches.harness.checkouts import OURS, Candidate
from benches.harness.comparisons import (
    ENCRYPTED,
    ENCRYPTING,
    KAFKA,
    RIVVEN,
    SYNCS,
    WARM_COMPILER_CORES,
    Comparison,
    Sample,
)
from benches.harness.loads import APPLICATIONS, WARMING, Load, Turn
from benches.harness.profiles import ALONE, LIBRARIES, WITH_CALLEES, busiest, profiled, python_stacks
from benches.harness.report import Report, number
from benches.harness.sides import Side, kafka_side, rivven_side
from benches.scenarios import device_limit

SECONDS = 0.5
FIRST_WARM_UP_S = {1: 80, 3: 140}
"""At most so long for each second of a turn, before all loads, by nodes."""
LONG_WARM_UP_S, WARM_UP_S = 60, {1: 16, 3: 60}
"""The same before each of the `APPLICATIONS`, and before each other load."""
RESTFUL_TURNS = 2
"""The compiler works in bursts, so it has to rest for so many turns in a row."""
PROFILE_S, PROFILE_FUNCTIONS = 3, 30
"""For each second of a turn; and how many are kept."""


@dataclass
class Turns:
    """Measures loads that need the same number of nodes. Each broker is started once for all of them."""

    report: Report
    directory: Path
    with_kafka: bool = True
    beside: Candidate | None = None
    seconds: float = SECONDS
    rounds: int | None = None
    with_profiles: bool = False

    def measure(self, loads: Sequence[Load]) -> None:
        """A load that fails is marked as lacking, and the others still run."""
        size = loads[0].nodes
        for load in loads:
            self.report.lacks(load.name)
        with ExitStack() as stack:
            brokers = {RIVVEN: stack.enter_context(rivven_side(OURS, self.directory, size))}
            self.report.machine["tls engine"] = brokers[RIVVEN].tls_engines[0]
            if any(ENCRYPTED in load.sides for load in loads):
                brokers[ENCRYPTING] = stack.enter_context(rivven_side(OURS, self.directory, size, True))
            if guest := self.beside:
                with self.attempt(guest.name):
                    brokers[guest.name] = stack.enter_context(rivven_side(guest, self.directory, size))
            if self.with_kafka:
                brokers[KAFKA] = stack.enter_context(kafka_side(self.directory / "kafka", size))
                self.report.machine["kafka"] = brokers[KAFKA].name
                with self.attempt(f"warm-up-{size}"), ExitStack() as warming:
                    turns = [
                        warming.enter_context(load.on(brokers[KAFKA], KAFKA, 3 * self.seconds))
                        for load in WARMING[size]
                    ]
                    self._warm_up(turns, size, FIRST_WARM_UP_S[size])
            # Shorter turns go first, and so warm Kafka up further for the long ones.
            for load in sorted(loads, key=lambda load: (load not in APPLICATIONS, load.stretch)):
                with self.attempt(load.name):
                    self.report.compared(self._compare(load, brokers))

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
        names = list(load.sides)
        if self.beside:
            names += [side.replace(RIVVEN, self.beside.name) for side in load.our_sides]
        return {name: brokers[key] for name in names if (key := name.removesuffix(SYNCS)) in brokers}

    def _compare(self, load: Load, brokers: Mapping[str, Side]) -> Comparison:
        """A load may check its work as it ends, so its figures count only after that."""
        sides = self._sides(load, brokers)
        warm_up_s = LONG_WARM_UP_S if load in APPLICATIONS else WARM_UP_S[load.nodes]
        with ExitStack() as stack:
            turns = {
                name: stack.enter_context(load.on(side, name, self.seconds)) for name, side in sides.items()
            }
            for name, turn in turns.items():
                if name.startswith(KAFKA):
                    self._warm_up([turn], load.nodes, warm_up_s)
                else:
                    turn()
            found = self._take_rounds(load, sides, turns)
            _print(load, found)
            for name in (name for name in turns if self.with_profiles and name.startswith(RIVVEN)):
                for kind, shares in self.profile(sides[name], turns[name]).items():
                    print(f"{name}; % {kind}:", *(f"{n:6.1f} {f}" for f, n in shares.items()), sep="\n")
        return found

    def _take_rounds(self, load: Load, sides: Mapping[str, Side], turns: Mapping[str, Turn]) -> Comparison:
        found = Comparison(load.name, {name: [] for name in turns})
        rounds = self.rounds or load.rounds
        for count in range(rounds):
            for name in reversed(turns) if count % 2 else turns:
                turn = partial(turns[name], load.stretch) if load.traffic else turns[name]
                if load.traffic and count == rounds - 1:
                    turn = partial(counting_paths, turn, sides[name], found, name)
                found.samples[name].append(turn())
                sides[name].wait_until_idle(measures.SETTLE_SECONDS)
            if load.beside_device:
                found.device_limits.append(device_limit.limit(self.directory, self.seconds))
        return found

    def _warm_up(self, turns: Sequence[Turn], size: int, turn_lengths: float) -> None:
        deadline, restful = time.monotonic() + turn_lengths * self.seconds, 0
        while restful < RESTFUL_TURNS and time.monotonic() < deadline:
            samples = [turn() for turn in turns]
            rests = all(each.compiler < WARM_COMPILER_CORES * size * each.wall for each in samples)
            restful = restful + 1 if rests else 0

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
    if found.device_limits:
        print(f"{load.name:30}{'the device alone':28}{number(median(found.device_limits))} MB/s", flush=True)
    for target, ratio in found.judged(load.targets):
        said = f"{target.figure}: {ratio:.2f} times that of {target.peer}; the target is {target.bound:g}"
        print(f"{load.name:30}{target.side:28}{said}{'' if target.met(ratio) else ', missed'}", flush=True)
