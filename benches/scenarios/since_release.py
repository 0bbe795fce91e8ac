"""The live load in this checkout beside 0.5.0, in the settings that have no target against Kafka."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benches.harness import measures, results
from benches.harness.checkouts import OURS, Candidate, candidate_of
from benches.harness.cloud_volume import counters_of
from benches.harness.comparisons import RIVVEN, SYNCED, Comparison, Target
from benches.harness.loads import LAP_TURNS, Load, select
from benches.harness.report import Report, number, table
from benches.harness.sides import Side, rivven_side
from benches.scenarios.cloud import on_the_model
from benches.scenarios.kafka import Turns, counting_paths

RELEASE, COMMIT = "0.5.0", "baa3ebb4"
NOW = "this checkout"
BOUND = 0.75
"""Each judged figure has to fall by a quarter."""


class Case(NamedTuple):
    """One pair of brokers, and what is measured on it."""

    row: str
    title: str
    encrypted: bool = False
    modelled: bool = False
    """Whether the brokers run on the model of a cloud volume."""
    figure: str = "cost"
    sides: tuple[str, ...] = (RIVVEN, SYNCED)
    stretch: int = 1
    """How many usual turns a measured turn lasts."""
    rounds: int = 5

    @property
    def load(self) -> Load:
        [load] = select([self.row])
        return load

    @property
    def target(self) -> Target:
        return Target(self.figure, BOUND, NOW, RELEASE)


CASES = (
    Case("replicas-live-100x5000", "three replicas"),
    Case("librdkafka-live-100x5000", "librdkafka"),
    Case("live-100x5000", "encrypted", encrypted=True),
    Case(
        "live-100x5000",
        "model of a cloud volume",
        modelled=True,
        figure="p50",
        sides=(SYNCED,),
        stretch=LAP_TURNS,
        rounds=3,
    ),
)


def measure(report: Report, directory: Path, seconds: float, rounds: int | None) -> None:
    """A case that fails is marked as lacking, and the others still run."""
    code = {RELEASE: candidate_of(COMMIT, directory / "release"), NOW: OURS}
    turns = Turns(report, directory, seconds=seconds, rounds=rounds)
    found: list[tuple[Case, Comparison]] = []
    for case in CASES:
        if case.modelled and not counters_of(directory).exists():
            report.note("the model is skipped: the temporary directory's device has no counters of writes")
            continue
        with turns.attempt(f"{RELEASE}-{case.title.replace(' ', '-')}"), ExitStack() as stack:
            brokers = {name: _start(stack, case, each, directory) for name, each in code.items()}
            for side in case.sides:
                found.append((case, _compare(turns, case, side, brokers)))
                report.section(f"beside {RELEASE}", section(found))


def _start(stack: ExitStack, case: Case, candidate: Candidate, directory: Path) -> Side:
    if case.modelled:
        candidate = on_the_model(candidate, counters_of(directory))
    return stack.enter_context(rivven_side(candidate, directory, case.load.nodes, case.encrypted))


def _compare(turns: Turns, case: Case, side: str, brokers: Mapping[str, Side]) -> Comparison:
    found = Comparison(f"{case.title}, {'synced' if side == SYNCED else 'no sync'}", {RELEASE: [], NOW: []})
    with ExitStack() as stack:
        turn_of = {
            name: stack.enter_context(case.load.on(broker, side, turns.seconds))
            for name, broker in brokers.items()
        }
        for warming in turn_of.values():
            warming()
        rounds = turns.rounds or case.rounds
        for count in range(rounds):
            # Long turns keep their order: during two of the other side, a lap would end by its age.
            swapped = count % 2 == 1 and case.stretch == 1
            for name in reversed(turn_of) if swapped else turn_of:
                turn = partial(turn_of[name], case.stretch)
                if count == rounds - 1:
                    turn = partial(counting_paths, turn, brokers[name], found, name)
                found.samples[name].append(turn())
                brokers[name].wait_until_idle(measures.SETTLE_SECONDS)
        if found.missed([case.target]):
            found.profiles[NOW] = turns.profile(brokers[NOW], turn_of[NOW])
    return found


def section(found: Sequence[tuple[Case, Comparison]]) -> str:
    """Delay and processor time of each comparison, and the profiles of those that missed their target."""
    figures, paths, profiles = [], [], []
    for case, each in found:
        missed = each.missed([case.target])
        for figure in ("cost", "p50"):
            title = f"{each.name}: {results.FIGURE_NAMES[figure]}, {case.load.unit_of(figure)}"
            medians = [number(case.load.shown(each.median(name, figure), figure)) for name in (RELEASE, NOW)]
            ratio = results.ratio_with_spread(each, NOW, RELEASE, figure)
            verdict = f"<= {BOUND}" + (", **missed**" if missed else "")
            figures.append([title, *medians, ratio, verdict if figure == case.figure else ""])
        paths.append([each.name, *results.fast_path_cells(each, NOW)])
        if missed:
            profiles.append([each.name, *results.profile_cells(each, NOW)])
    parts = [
        f"The live load with 100 partitions and 5,000 records/s, in turns with commit {COMMIT}."
        " Both run on the same Python. Lower is better.",
        table(["work", RELEASE, NOW, "ratio (least to greatest)", "target"], figures),
        table(["per cent on the fast path", *results.FAST_PATH_APIS], paths),
    ]
    if profiles:
        parts += [
            "Shares of the processor time in per cent, for the work that missed its target.",
            table(["work", *results.SHARES_SHOWN], profiles),
            results.LIMITS["live"],
        ]
    return "\n\n".join(parts)
