"""Compares two commits or checkouts, and names what got slower. `make bench-quick` calls it.

It measures the broker's processor time, which other work on the machine disturbs far less than the clock.
It also measures each load's delay or speed. Those need a quiet machine.
The rows `live` and `java` need Java.
Both brokers use the Python and the packages of this environment, so that only the code differs. Linux only.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import product
from operator import attrgetter
from pathlib import Path

from benches.harness import measures
from benches.harness.brokers import Rivven
from benches.harness.checkouts import ROOT, Candidate, candidate_of
from benches.harness.comparisons import RIVVEN, Sample, verdict
from benches.harness.loads import Load, select
from benches.harness.report import Report, number, table
from benches.harness.sides import Side, rivven_side
from tests.shipped.broker import FOR_EARLIER_COMMITS
from tools.native import COMPILED

PAIRS = 10
PAIRS_OF_A_PROCESS = 5
"""Then new brokers start, because one process can be a little slower than another for all its life."""
SECONDS = 0.1
ROWS = (
    "live-100x5000",
    "live-1000x5000",
    "live-1000x200",
    "live-fan",
    "live-100xmax",
    "commits",
    "transactions",
    "web",
    "idempotent-12x2000",
    "bulk-lz4",
    "bulk-zstd",
    "scripts",
    "connections-50",
    "connections-synced-50",
    "latency",
    "parked-1000",
    "produce-12",
    "produce-tls-1",
    "default-produce",
    "java-default-produce",
    "fetch-12",
    "default-fetch",
    "recompress",
)
"""Live loads of each shape, and at least one load of each other kind, on one node."""


def compare(
    report: Report,
    group: str,
    base: Candidate,
    new: Candidate,
    pairs: int = PAIRS,
    rows: Sequence[str] = ROWS,
) -> list[str]:
    """Report the medians of both, and the ratio within a pair. Returns what got slower."""
    found: dict[str, measures.Pair] = defaultdict(lambda: measures.Pair([], []))
    starts, loads = max(1, pairs // PAIRS_OF_A_PROCESS), select(rows)
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory:
        for start, nodes in product(range(starts), sorted({load.nodes for load in loads})):
            with (
                rivven_side(base, Path(directory), nodes) as first,
                rivven_side(new, Path(directory), nodes) as second,
            ):
                for load in (load for load in loads if load.nodes == nodes):
                    for side in load.our_sides:
                        _take_turns(load, side, (first, second), range(start, pairs, starts), found)
            print(f"start {start + 1} of {starts}", flush=True)
    lines = []
    for case, times in found.items():
        ratios = [after / before for before, after in zip(*times, strict=True)]
        low, middle, high = statistics.quantiles(ratios, method="inclusive")
        medians = [number(statistics.median(values)) for values in times]
        lines.append([case, *medians, *(f"{each:.2f}" for each in (middle, low, high)), verdict(ratios)])
    slower = [line[0] for line in lines if line[-1] == "slower"]
    head = ["time", base.name, new.name, "ratio", "lower quartile", "upper quartile", "verdict"]
    report.section(
        group, f"{table(head, lines)}\n\nSlower in {pairs} pairs: {'; '.join(slower) or 'nothing'}."
    )
    return slower


def _take_turns(
    load: Load, side: str, brokers: Sequence[Side], pairs: range, found: Mapping[str, measures.Pair]
) -> None:
    """Every figure is a time, so that less is better."""
    figures: dict[str, Callable[[Sample], float]] = {f"processor µs/{load.unit}": attrgetter("cost")}
    if "p50" in load.figures:
        figures[load.unit_of("p50")] = lambda sample: load.shown(sample.p50, "p50")
    if "rate" in load.figures:
        figures[f"wall µs/{load.unit}"] = lambda sample: 1e6 / sample.rate
    title = load.title + side.removeprefix(RIVVEN)
    with ExitStack() as stack:
        turns = [stack.enter_context(load.on(broker, side, SECONDS)) for broker in brokers]
        for turn in turns:  # This warms them up.
            turn()
        for count, _ in enumerate(pairs, pairs.start):
            for place in (0, 1) if count % 2 else (1, 0):
                sample = turns[place]()
                for unit, figure in figures.items():
                    found[f"{title}: {unit}"][place].append(figure(sample))


@contextmanager
def started(candidate: Candidate, directory: Path) -> Iterator[Rivven]:
    with tempfile.TemporaryDirectory(dir=directory) as home:
        broker = Rivven(Path(home), FOR_EARLIER_COMMITS, extra={"admin": {"enabled": False}})
        candidate.install([broker.shipped])
        with broker.shipped:
            yield broker


def main() -> None:
    """Print the comparison. Exits with 1 if a row is slower."""
    parser = argparse.ArgumentParser(prog="python -m benches.compare", description=__doc__)
    parser.add_argument("base", help="a commit of this repository, or the directory of another checkout")
    parser.add_argument("new", nargs="?", default=str(ROOT), help="the same; by default this checkout")
    parser.add_argument("--rows", nargs="+", default=ROWS, help="the loads, such as fetch-12 or parked")
    parser.add_argument("--pairs", type=int, default=PAIRS, help="how often each broker runs")
    given = parser.parse_args()
    if given.pairs < 2:
        parser.error("a spread needs at least 2 pairs")
    report = Report("make bench")
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory:
        try:
            select(given.rows)
            base = candidate_of(given.base, Path(directory, "base"))
            new = candidate_of(given.new, Path(directory, "new"))
        except ValueError as error:
            parser.error(str(error))
        for candidate in (base, new):
            if not (candidate.checkout / COMPILED).exists():
                report.note(f"comparison: {candidate.name} runs without compiled record checks")
        rows = "each kind of load" if given.rows is ROWS else ", ".join(given.rows)
        slower = compare(report, f"beside {base.name}: {rows}", base, new, given.pairs, given.rows)
    sys.exit(1 if slower else 0)


if __name__ == "__main__":
    main()
