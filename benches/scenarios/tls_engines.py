"""The processor time of TLS: rustls beside the record layer that it replaced, and beside `ssl`."""

from __future__ import annotations

import statistics
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

from benches.harness.checkouts import ROOT, Candidate, candidate_of
from benches.harness.loads import select
from benches.harness.report import Report, number, table
from benches.harness.sides import rivven_side

OWN_RECORD_LAYER = "b705b5c1"
"""The last commit whose wheel encrypted the records of TLS itself."""
ROWS = ("default-produce", "default-fetch", "produce-tls-1", "connections-synced-50")
STARTS = 3
"""One process can be a little slower than another for all its life."""
SECONDS = 0.2


def measure(report: Report, directory: Path) -> None:
    """The three brokers take turns, each in each place once per start. Ratios are taken within a round."""
    candidates = [
        Candidate("rustls", ROOT),
        candidate_of(OWN_RECORD_LAYER, directory / OWN_RECORD_LAYER),
        Candidate("ssl", ROOT, tls_engine="ssl"),
    ]
    places = range(len(candidates))
    costs: dict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in places])
    for _ in range(STARTS):
        with ExitStack() as brokers:
            sides = [brokers.enter_context(rivven_side(each, directory)) for each in candidates]
            if (engines := [side.tls_engines[0] for side in sides]) != ["rustls", "rustls", "ssl"]:
                raise RuntimeError(f"the brokers run TLS on {engines}; build the wheel first")
            for load in select(ROWS):
                with ExitStack() as clients:
                    turns = [
                        clients.enter_context(load.on(side, load.targets[0].side, SECONDS)) for side in sides
                    ]
                    for turn in turns:  # This warms them up.
                        turn()
                    for first in places:
                        for side in [*places[first:], *places[:first]]:
                            costs[f"{load.title}, µs/{load.unit}"][side].append(turns[side]().cost)
    names = [each.name for each in candidates]
    head = ["processor time", *names, *(f"rustls / {name} (quartiles)" for name in names[1:])]
    lines = [
        [case, *(number(statistics.median(each)) for each in (ours, *others))]
        + [_ratio(ours, theirs) for theirs in others]
        for case, (ours, *others) in costs.items()
    ]
    report.section("TLS engines", table(head, lines))


def _ratio(ours: list[float], theirs: list[float]) -> str:
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    low, middle, high = statistics.quantiles(ratios, method="inclusive")
    return f"{middle:.2f} ({low:.2f} to {high:.2f})"
