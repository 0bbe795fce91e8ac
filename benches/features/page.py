"""The table, and its place in `RESULTS.md`."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from benches.features.rows import Result
from benches.harness.report import run_of, table

COMMAND = "python -m benches.features"
GOAL = 2
"""No feature should cost more than so many times its peer or floor."""

FIGURES = re.compile(
    rf"(?<=<!-- `{re.escape(COMMAND)} --update` writes from here\. -->\n).*?(?=<!-- Up to here\. -->)",
    re.DOTALL,
)
HEAD = [
    "ratio",
    "target",
    "work",
    "through",
    "beside",
    "large input",
    "µs for each, and the peer's",
    "small input: ms, and the peer's",
    "row",
]


def section(results: Sequence[Result], failed: Sequence[str], facts: Mapping[str, str]) -> str:
    """The facts are those of `machine`."""
    worst_first = sorted(results, key=lambda result: -result.ratio)
    parts = [f"**This run is incomplete.** It lacks `{' '.join(failed)}`."] if failed else []
    parts.append(table(HEAD, [cells(result) for result in worst_first]))
    parts.append(
        f"Measured by {run_of(COMMAND, facts)}, at {facts['date']}. The machine had {facts['memory']} and"
        f" {facts['system']}, and its load average was {facts['load average at the start']} at the start."
    )
    return "\n\n".join(parts)


def cells(result: Result) -> list[str]:
    row, ratio, small, each = result.row, round(result.ratio, 1), result.small, result.each
    bold = "**" * (ratio > GOAL)
    return [
        f"{bold}{ratio:.1f}{bold}",
        f"{row.target:g}{', **missed**' * (ratio > row.target)}" if row.target else "",
        row.title,
        row.interface,
        row.peer.name,
        f"{result.large:,} {row.unit}" if each else "",
        f"{_figure(each.ours * 1e6)}; {_figure(each.peer * 1e6)}" if each else "",
        f"{_figure(small.ours * 1e3)}; {_figure(small.peer * 1e3)}",
        f"`{row.name}`",
    ]


def _figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.1f}"


def write(page: Path, text: str) -> None:
    """Replaces the earlier table, and nothing else."""
    before, after = FIGURES.split(page.read_text())
    page.write_text(f"{before}\n{text}\n\n{after}")
