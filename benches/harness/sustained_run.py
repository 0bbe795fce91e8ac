"""The figures of one run of the sustained loads, all at one commit, and the file that keeps them."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median

SAVED = "benches/sustained.json"
TWO_PROCESSES = "Rivven, 2 processes"
SECONDS, ROUNDS = 60, 3
WARM_JIT_PERCENT = 5
"""A JVM is warm if its compiler threads take less than this of its CPU time."""


@dataclass
class Turn:
    """One turn of one side. `sustained_pages.FIGURES` describes the figures."""

    figures: dict[str, float] = field(default_factory=dict)
    disk: list[float] = field(default_factory=list)
    """The most MB in each tenth of the turn."""


@dataclass
class Measured:
    """The turns of one load, by side. `seconds` and `rounds` are what was asked for."""

    seconds: float
    rounds: int
    turns: dict[str, list[Turn]]

    def values(self, side: str, figure: str) -> list[float]:
        return [turn.figures[figure] for turn in self.turns.get(side, []) if figure in turn.figures]

    def median(self, side: str, figure: str) -> float | None:
        values = self.values(side, figure)
        return median(values) if values else None

    def ratio(self, side: str, peer: str, figure: str) -> float | None:
        """None if either is missing or zero, as a latency below a millisecond is."""
        ours, theirs = self.median(side, figure), self.median(peer, figure)
        return ours / theirs if ours and theirs else None

    def is_cold(self, side: str) -> bool:
        return (self.median(side, "jit") or 0) >= WARM_JIT_PERCENT

    def is_complete(self) -> bool:
        return all(len(turns) == self.rounds for turns in self.turns.values())


@dataclass
class Run:
    machine: dict[str, str]
    loads: dict[str, Measured] = field(default_factory=dict)
    added: list[str] = field(default_factory=list)
    """The loads that a later command has measured. Hosts of different speed can have one processor name."""

    def lacking(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if name not in self.loads or not self.loads[name].is_complete()]

    def save(self, root: Path) -> None:
        rounded = json.loads(json.dumps(asdict(self)), parse_float=lambda text: float(f"{float(text):.5g}"))
        new = (root / SAVED).with_suffix(".new")
        new.write_text(json.dumps(rounded).replace(' {"figures"', '\n{"figures"') + "\n")
        new.replace(root / SAVED)


def read(root: Path) -> Run | None:
    if not (root / SAVED).exists():
        return None
    saved = json.loads((root / SAVED).read_text())
    run = Run(saved["machine"], added=saved["added"])
    for name, load in saved["loads"].items():
        turns = {side: [Turn(**turn) for turn in turns] for side, turns in load["turns"].items()}
        run.loads[name] = Measured(load["seconds"], load["rounds"], turns)
    return run


def continued(root: Path, machine: dict[str, str]) -> Run:
    """The saved run, to add loads to. Raises ValueError if it had other code or another machine."""
    run = read(root) or Run(machine)
    for fact in ("commit", "python", "processor", "engine"):
        if run.machine[fact] != machine[fact]:
            raise ValueError(
                f"the saved run has the {fact} {run.machine[fact]}, and this one {machine[fact]}:"
                f" measure all rows, or delete {SAVED}"
            )
    return run
