"""Rivven beside Apache Kafka and beside an earlier commit, in turns, under the loads of `loads.py`."""

from __future__ import annotations

import shutil
import time
import traceback
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from benches.harness import measures
from benches.harness.checkouts import Candidate
from benches.harness.comparisons import DEFAULTS, EARLIER, KAFKA, RIVVEN, Comparison
from benches.harness.loads import WARMING, Load, Turn, by_shape
from benches.harness.profiles import SHOWN, busiest, profiled, python_stacks
from benches.harness.report import Report
from benches.harness.sides import Side, kafka_side, rivven_side

ROUNDS_MIN, ROUNDS, SECONDS = 5, 10, 0.5
WARM_COMPILER_CORES = 0.05
"""Kafka is warm when the compiler threads of a node use less than this during a turn."""
FIRST_WARM_UP_S, WARM_UP_S = {1: 80, 3: 190}, 12
"""At most so long for each second of a turn, the first by nodes. What is left goes to the next load."""
BESIDE_ROUNDS_S = 9
"""About what a load takes to be prepared, warmed up and profiled."""


@dataclass
class Turns:
    """Measures loads that need the same number of nodes. Kafka is started once for all of them."""

    report: Report
    directory: Path
    candidates: Mapping[str, Candidate]
    with_kafka: bool = True
    seconds: float = SECONDS
    rounds: int = ROUNDS
    profile_all: bool = False

    def measure(self, loads: Sequence[Load], planned_s: float) -> None:
        """Each load gets as many rounds as fit into the planned time."""
        self._end, self._left, size = time.monotonic() + planned_s, len(loads), loads[0].shape.size
        self._warm_up_s = FIRST_WARM_UP_S[size] * self.seconds
        with ExitStack() as whole:
            kafka = {}
            if self.with_kafka:
                kafka[KAFKA] = whole.enter_context(kafka_side(self.directory / f"kafka-{size}", size))
                with ExitStack() as stack:
                    turns = [stack.enter_context(each(kafka[KAFKA], 3 * self.seconds)) for each in WARMING]
                    self._warm_up(turns, size)
            for shape, group in by_shape(loads).items():
                with ExitStack() as stack:
                    sides = {
                        key: stack.enter_context(rivven_side(candidate, self.directory, *shape))
                        for key, candidate in self.candidates.items()
                    }
                    for load in group:
                        self._attempt(load, sides | kafka)

    def _attempt(self, load: Load, sides: Mapping[str, Side]) -> None:
        began = time.monotonic()
        try:
            self._compare(load, sides)
        except Exception:  # noqa: BLE001 - the other loads take too long to be thrown away
            traceback.print_exc()
            self.report.incomplete.append(load.name)
        self._left -= 1
        print(f"{load.name:32}took {time.monotonic() - began:.0f} s", flush=True)

    def _compare(self, load: Load, sides: Mapping[str, Side]) -> None:
        with ExitStack() as stack:
            turns = {
                key: stack.enter_context(load.prepared(side, self.seconds)) for key, side in sides.items()
            }
            names = {key: side.name for key, side in sides.items()}
            if KAFKA in sides and load.kafkas_defaults:
                turns[DEFAULTS] = stack.enter_context(load.kafkas_defaults(sides[KAFKA], self.seconds))
                names[DEFAULTS] = "Kafka's defaults"
            if KAFKA in sides:
                self._warm_up([turns[key] for key in (KAFKA, DEFAULTS) if key in turns], load.shape.size)
            for key in self.candidates:
                turns[key]()
            targets = {KAFKA: load.to_kafka, EARLIER: load.to_baseline}
            found = Comparison(
                load.name, load.title, load.unit, load.figures, names, {key: [] for key in turns}, targets
            )
            found.headline, found.tls_engines = load.headline, sides[RIVVEN].tls_engines
            now = time.monotonic()
            end = now + (self._end - now) / self._left - BESIDE_ROUNDS_S
            for number in range(self.rounds):
                # A row that looks worse gets all rounds, so that chance does not decide.
                if number >= ROUNDS_MIN and time.monotonic() > end and not found.worse:
                    break
                for key in reversed(turns) if number % 2 else turns:
                    found.samples[key].append(turns[key]())
                    sides.get(key, sides.get(KAFKA)).wait_until_idle(measures.SETTLE_SECONDS)
            self.report.compared(found)
            if self.profile_all or found.missed or found.worse:
                found.profile = self._profile(load, sides[RIVVEN], turns[RIVVEN])
                self.report.changed()

    def _warm_up(self, turns: Sequence[Turn], size: int) -> None:
        """One calm turn may be only a pause of the compiler."""
        calm, deadline = 0, time.monotonic() + self._warm_up_s + WARM_UP_S * self.seconds
        while calm < 2 and time.monotonic() < deadline:
            samples = [turn() for turn in turns]
            rests = all(each.compiler < WARM_COMPILER_CORES * size * each.wall for each in samples)
            calm = calm + 1 if rests else 0
        self._warm_up_s = max(0, deadline - time.monotonic())

    def _profile(self, load: Load, side: Side, turn: Turn) -> list[str]:
        """One more turn under perf, as cells of a table. More libraries and functions are only printed."""
        if shutil.which("py-spy"):
            with python_stacks(side.pids[0], self.directory / "stacks") as stacks:
                turn()
                turn()
            for title, shares in zip(("with callees", "alone"), busiest(stacks), strict=True):
                print(f"% of {stacks.total()} samples of the loop, {title}:")
                print(*(f"{share:6.1f} {name}" for name, share in shares.most_common(30)), sep="\n")
        if shutil.which("perf") is None:
            self.report.note("profiles: perf is not installed")
            return []
        pids = [each for pid in side.pids for each in measures.family(pid)]
        with profiled(pids) as hits:
            sample = turn()
        hits = [hit for hit in hits if 0 <= hit.time - sample.began <= sample.wall]
        parts = Counter(hit.part for hit in hits)
        functions = Counter(f"`{hit.function}`" for hit in hits if hit.function != "[unknown]")
        if not functions:
            self.report.note("profiles: perf took no samples")
            return []

        def share(count: int) -> str:
            return f"{100 * count / len(hits):.0f}"

        for counted in (parts, functions):
            shown = ", ".join(f"{name} {share(count)} %" for name, count in counted.most_common(4))
            print(f"{load.name:32}{'profile':18}{shown}")
        counts = [parts[name] for name in SHOWN]
        most, count = functions.most_common(1)[0]
        return [*map(share, [*counts, len(hits) - sum(counts)]), most, share(count)]
