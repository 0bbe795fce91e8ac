"""The processor time of TLS: rustls beside `ssl`."""

from __future__ import annotations

import statistics
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

from benches.harness.checkouts import ROOT, Candidate
from benches.harness.loads import select
from benches.harness.measures import Pair
from benches.harness.report import Report, number, table
from benches.harness.sides import rivven_side

ROWS = ("default-produce", "default-fetch", "produce-tls-1", "connections-synced-50")
STARTS, ROUNDS = 3, 4
"""One process can be a little slower than another for all its life."""
SECONDS = 0.2


def measure(report: Report, directory: Path) -> None:
    """The two brokers take turns. Ratios are taken within a round."""
    candidates = [Candidate("rustls", ROOT), Candidate("ssl", ROOT, tls_engine="ssl")]
    names = [each.name for each in candidates]
    costs: dict[str, Pair] = defaultdict(lambda: Pair([], []))
    for _ in range(STARTS):
        with ExitStack() as brokers:
            sides = [brokers.enter_context(rivven_side(each, directory)) for each in candidates]
            if (engines := [side.tls_engines[0] for side in sides]) != names:
                raise RuntimeError(f"the brokers run TLS on {engines}; build the wheel first")
            for load in select(ROWS):
                with ExitStack() as clients:
                    turns = [
                        clients.enter_context(load.on(side, load.our_sides[-1], SECONDS)) for side in sides
                    ]
                    for turn in turns:  # This warms them up.
                        turn()
                    for count in range(ROUNDS):
                        for place in (1, 0) if count % 2 else (0, 1):
                            costs[f"{load.title}, µs/{load.unit}"][place].append(turns[place]().cost)
    lines = [
        [case, *(number(statistics.median(each)) for each in pair), _ratio(*pair)]
        for case, pair in costs.items()
    ]
    report.section("TLS engines", table(["processor time", *names, "rustls / ssl (quartiles)"], lines))


def _ratio(ours: list[float], theirs: list[float]) -> str:
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    low, middle, high = statistics.quantiles(ratios, method="inclusive")
    return f"{middle:.2f} ({low:.2f} to {high:.2f})"
