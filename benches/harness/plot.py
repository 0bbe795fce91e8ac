"""Draws ratios to another broker as SVG. Better is always to the right."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape
from statistics import median

WIDTH, LEFT, RIGHT, TOP, ROW = 960, 420, 870, 76, 24
MET, MISSED = "#2878b5", "#e08a1e"


@dataclass(frozen=True)
class Ratio:
    """Rivven's figure divided by the other's, for each pair of turns."""

    title: str
    values: Sequence[float]
    target: float | None
    more_is_better: bool

    def advantage(self, value: float) -> float:
        return value if self.more_is_better else 1 / value

    @property
    def met(self) -> bool:
        return self.target is None or self.advantage(median(self.values)) >= self.advantage(self.target)


def plot(peer: str, ratios: Sequence[Ratio]) -> str:
    """A bar for each median on a logarithmic axis, with the spread and the target."""
    powers = [
        math.log2(each.advantage(value)) for each in ratios for value in (*each.values, each.target or 1)
    ]
    low, high = math.floor(min([-1, *powers])), math.ceil(max([1, *powers]))
    bottom = TOP + ROW * len(ratios)

    def x(advantage: float) -> int:
        return round(LEFT + (RIGHT - LEFT) * (math.log2(advantage) - low) / (high - low))

    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + 30}" width="{WIDTH}" '
        'font-family="sans-serif" font-size="13" fill="#222">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="16" y="28" font-size="17">How many times better Rivven is than {escape(peer)}</text>',
        '<text x="16" y="52">More speed and less time are both to the right. '
        "Bar: median. Line: least to greatest. Diamond: target.</text>",
    ]
    for tick in (2.0**power for power in range(low, high + 1)):
        lines += [
            f'<path d="M{x(tick)} {TOP - 4}V{bottom}" stroke="{"#222" if tick == 1 else "#ddd"}"/>',
            f'<text x="{x(tick)}" y="{bottom + 18}" text-anchor="middle">{tick:g}</text>',
        ]
    for index, ratio in enumerate(ratios):
        y, middle = TOP + ROW * index + ROW // 2, ratio.advantage(median(ratio.values))
        ends = [x(ratio.advantage(value)) for value in ratio.values]
        lines += [
            f'<text x="{LEFT - 12}" y="{y + 4}" text-anchor="end">{escape(ratio.title)}</text>',
            f'<path d="M{x(1)} {y}H{x(middle)}" stroke="{MET if ratio.met else MISSED}" stroke-width="15"/>',
            f'<path d="M{min(ends)} {y}H{max(ends)}" stroke="#222"/>',
            f'<text x="{RIGHT + 8}" y="{y + 4}">{middle:.2f}{"" if ratio.met else " missed"}</text>',
        ]
        if ratio.target is not None:
            target = x(ratio.advantage(ratio.target))
            lines.append(f'<path d="M{target} {y - 5}l5 5-5 5-5-5z" fill="white" stroke="#222"/>')
    return "\n".join([*lines, "</svg>\n"])
