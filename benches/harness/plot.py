"""Draws delay against rate as SVG, on logarithmic axes."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from html import escape
from typing import NamedTuple

WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM = 860, 480, 80, 650, 56, 420
COLOURS = ("#555555", "#2878b5", "#e08a1e")


class Point(NamedTuple):
    """Records a second, and delays in milliseconds."""

    rate: float
    p50: float
    p99: float


def plot(title: str, curves: Mapping[str, Sequence[Point]]) -> str:
    """A solid line for each side's p50, and a dashed one for its p99."""
    points = [point for curve in curves.values() for point in curve]
    rates = sorted({point.rate for point in points})
    ladder = [step * 10.0**power for power in range(-3, 7) for step in (1, 2, 5)]
    low = max(tick for tick in ladder if tick < min(point.p50 for point in points))
    high = min(tick for tick in ladder if tick > max(point.p99 for point in points))

    def x(rate: float) -> int:
        first, last = rates[0] / 1.2, rates[-1] * 1.2
        return round(LEFT + (RIGHT - LEFT) * math.log(rate / first, last / first))

    def y(delay: float) -> int:
        return round(BOTTOM - (BOTTOM - TOP) * math.log(delay / low, high / low))

    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}" '
        'font-family="sans-serif" font-size="13" fill="#222">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{LEFT}" y="30" font-size="17">{escape(title)}</text>',
        f'<text x="{(LEFT + RIGHT) // 2}" y="{BOTTOM + 44}" text-anchor="middle">records a second</text>',
        f'<text transform="translate(22 {(TOP + BOTTOM) // 2}) rotate(-90)" text-anchor="middle">'
        "delay in ms (less is better)</text>",
    ]
    for tick in (tick for tick in ladder if low <= tick <= high):
        lines.append(f'<path d="M{LEFT} {y(tick)}H{RIGHT}" stroke="#ddd"/>')
        lines.append(f'<text x="{LEFT - 8}" y="{y(tick) + 4}" text-anchor="end">{tick:,g}</text>')
    for rate in rates:
        lines.append(f'<path d="M{x(rate)} {TOP}V{BOTTOM}" stroke="#ddd"/>')
        lines.append(f'<text x="{x(rate)}" y="{BOTTOM + 20}" text-anchor="middle">{rate:,.0f}</text>')
    row = TOP
    for figure, style in (
        ("p50", 'stroke-width="2.5"'),
        ("p99", 'stroke-width="1.2" stroke-dasharray="5 4"'),
    ):
        for (name, curve), colour in zip(curves.items(), COLOURS, strict=True):
            row, places = row + 24, [(x(each.rate), y(getattr(each, figure))) for each in sorted(curve)]
            course = "L".join(f"{across} {up}" for across, up in places)
            lines += [
                f'<path d="M{course}M{RIGHT + 16} {row}h28" fill="none" stroke="{colour}" {style}/>',
                f'<text x="{RIGHT + 52}" y="{row + 4}">{escape(name)}: {figure}</text>',
                *(f'<circle cx="{across}" cy="{up}" r="3" fill="{colour}"/>' for across, up in places),
            ]
    return "\n".join([*lines, "</svg>\n"])
