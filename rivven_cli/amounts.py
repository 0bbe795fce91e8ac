"""Times and sizes in options and settings, as `7d` or `1GiB`. A bare number has the unit of its option."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import click


class Time(click.ParamType):  # type: ignore[type-arg]  # Only the newest click has a parameter.
    """A length of time, given to the command in `unit`. Without `bare`, a number needs its unit."""

    name = "time"

    def __init__(
        self,
        unit: str,
        least: float = 0,
        most: float = math.inf,
        *,
        whole: bool = False,
        bare: bool = True,
    ) -> None:
        self.unit, self.least, self.most, self.whole, self.bare = unit, least, most, whole, bare

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        from rivven.config.amounts import time_in

        number = time_in(self.unit, value) if isinstance(value, str) else float(value)
        if number is None and self.bare:
            number = _bare(value)
        if number is None:
            self.fail(f"write a time such as 90s, 12h or 30d, not {value!r}.", param, ctx)
        if self.whole and not number.is_integer():
            self.fail(f"{value} is no whole multiple of 1{self.unit}.", param, ctx)
        if not self.least <= number <= self.most:
            upper = "" if self.most == math.inf else f" to {self.most:g}{self.unit}"
            self.fail(f"{value} is not in the range from {self.least:g}{self.unit}{upper}.", param, ctx)
        return int(number) if self.whole else number


class Size(click.IntRange):
    """A number of bytes."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        from rivven.config.amounts import size_in_bytes

        number = size_in_bytes(str(value))
        if number is None and _bare(value) is None:
            self.fail(f"write a size such as 4096, 64KiB or 1GiB, not {value!r}.", param, ctx)
        size: int = super().convert(value if number is None else number, param, ctx)
        return size


DURATION_MS = Time("ms", whole=True, bare=False)
DURATION_DAYS = Time("d", 0, 99_999, bare=False)


def plain_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """Converts times and sizes in settings to plain numbers, since Kafka and librdkafka take no units."""
    from rivven.config.amounts import plain_amount

    return {name: plain_amount(name, value) for name, value in settings.items()}


def size_text(size: int, *, exact: bool = False) -> str:
    """A size as options take it: `1GiB`. A rounded one has a decimal, or with `exact` stays a number."""
    units = [(1 << 10 * power, f"{letter}iB") for power, letter in enumerate("KMGTP", 1)]
    for step, unit in reversed(units):
        if size >= step and size % step == 0:
            return f"{size // step}{unit}"
        if size >= step and not exact:
            return f"{size / step:.1f}{unit}"
    return str(size)


def _bare(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None
