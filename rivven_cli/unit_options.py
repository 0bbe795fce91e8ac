"""Times and sizes in options and settings, as `7d` or `1GiB`. A bare number has the unit of its option."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from typing import Any

import click


class Time(click.ParamType):  # type: ignore[type-arg]  # Only the newest click has a parameter.
    """A click type for a duration, which the command receives in `unit`.

    Without `bare`, a number needs a unit.
    """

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
        from rivven.config.units import parse_duration

        number = parse_duration(self.unit, value) if isinstance(value, str) else float(value)
        if number is None and self.bare:
            number = _parse_bare_number(value)
        if number is None:
            self.fail(f"write a time such as 90s, 12h or 30d, not {value!r}.", param, ctx)
        if self.whole and not number.is_integer():
            self.fail(f"{value} is no whole multiple of 1{self.unit}.", param, ctx)
        if not self.least <= number <= self.most:
            upper = "" if self.most == math.inf else f" to {self.most:g}{self.unit}"
            self.fail(f"{value} is not in the range from {self.least:g}{self.unit}{upper}.", param, ctx)
        return int(number) if self.whole else number


class Instant(click.ParamType):  # type: ignore[type-arg]
    """A click type for a point in time, which the command receives in milliseconds since 1970.

    A duration such as `90d` counts back from now, or with `ahead` into the future.
    """

    name = "time"
    compact_dates = False

    def __init__(self, *, ahead: bool = False) -> None:
        self.ahead = ahead

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        from rivven.config.timestamps import YEAR_2000_MS, format_timestamp, parse_timestamp

        try:
            moment = parse_timestamp(value, _now_ms(ctx), ahead=self.ahead, compact_dates=self.compact_dates)
        except ValueError as error:
            self.fail(f"{error}.", param, ctx)
        if value == str(moment) and 0 < moment < YEAR_2000_MS:
            taken = f"{value} counts as milliseconds, so as {format_timestamp(moment)}"
            click.echo(f"rivven: {taken}: a length of time needs a unit, as in 90s", err=True)
        return moment


class AuditMoment(Instant):
    """A click type for a point in time, in the timestamp format of audit events.

    An empty text sets no bound.
    """

    compact_dates = True

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        from rivven.config.timestamps import format_timestamp

        return value and format_timestamp(super().convert(value, param, ctx), exact=True)

    @staticmethod
    def ms_of(converted: str) -> int:
        from rivven.config.timestamps import parse_timestamp

        return parse_timestamp(converted, 0) if converted else 0


class Size(click.IntRange):
    """A click type for a size such as `1GiB`, which the command receives in bytes."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        from rivven.config.units import size_in_bytes

        number = size_in_bytes(str(value))
        if number is None and _parse_bare_number(value) is None:
            self.fail(f"write a size such as 4096, 64KiB or 1GiB, not {value!r}.", param, ctx)
        size: int = super().convert(value if number is None else number, param, ctx)
        return size


DURATION_MS = Time("ms", whole=True, bare=False)
DURATION_DAYS = Time("d", 0, 99_999, bare=False)


def print_parsed_time(option: str, moment_ms: int, *, future: str = "", past: str = "") -> None:
    """Prints to standard error the UTC time that an option was parsed as.

    `future` and `past` say what follows if that time lies in the future or in the past.
    """
    from rivven.config.timestamps import format_timestamp

    ahead_ms = moment_ms - _now_ms(click.get_current_context(silent=True))
    minutes, seconds = divmod(round(abs(ahead_ms) / 1000), 60)
    parts = zip((minutes // 1440, minutes // 60 % 24, minutes % 60, seconds), "dhms", strict=True)
    length = "".join([f"{count}{unit}" for count, unit in parts if count][:2])
    distance = "now" if not length else f"in {length}" if ahead_ms > 0 else f"{length} ago"
    click.echo(f"{option} is {format_timestamp(moment_ms)} (UTC), {distance}", err=True)
    if ahead_ms > 0 and future:
        click.echo(f"rivven: that is in the future, so {future}. A time without a zone is UTC.", err=True)
    elif ahead_ms <= 0 and past:
        click.echo(f"rivven: that has passed, so {past}.", err=True)


def warn_of_empty_range(since: Any, until: Any) -> None:
    """Warns if a time range is empty, because its start is not before its end. Either bound may be None."""
    if since is not None and until is not None and since >= until:
        click.echo("rivven: the range is empty: --since is not before --until", err=True)


def convert_setting_units(settings: Mapping[str, str]) -> dict[str, str]:
    """Converts times and sizes in settings to plain numbers, since Kafka and librdkafka take no units."""
    from rivven.config.units import to_plain_number

    return {name: to_plain_number(name, value) for name, value in settings.items()}


def size_text(size: int, *, exact: bool = False) -> str:
    """Formats a byte count as options accept it, such as `1GiB`.

    A size that is no whole number of units is rounded to one decimal, or with `exact` keeps a smaller unit.
    """
    units = [(1 << 10 * power, f"{letter}iB") for power, letter in enumerate("KMGTP", 1)]
    for step, unit in reversed(units):
        if size >= step and size % step == 0:
            return f"{size // step}{unit}"
        if size >= step and not exact:
            return f"{size / step:.1f}{unit}"
    return str(size)


def _now_ms(ctx: click.Context | None) -> int:
    """Returns the current time in milliseconds. All options of one command get the same value."""
    now_ms = time.time_ns() // 1_000_000
    return now_ms if ctx is None else int(ctx.meta.setdefault("rivven.now_ms", now_ms))


def _parse_bare_number(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None
