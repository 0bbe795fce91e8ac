"""Parses points in time as people write them, such as `15m`, `now` or `2026-01-31 12:00 Europe/Berlin`.

Such a *moment* is a number of milliseconds since 1970. The caller says what time it is.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta

from rivven.config.units import parse_duration

YEAR_2000_MS = 946_684_800_000
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MS = timedelta(milliseconds=1)
_LAST_MS = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // _MS
_COMPACT = re.compile(r"((?:19|20)\d\d)(\d\d)(\d\d)(?:(\d\d)(?:(\d\d)(\d\d)?)?)?")
_ZONED = re.compile(r"(.*[\dZ])(?:\s+|\s*\[)([A-Za-z][\w/+-]{1,40})\]?", re.ASCII)
_FORMS = "write now, 15m, 2026-01-31T12:00:00Z, '2026-01-31 12:00 Europe/Berlin' or milliseconds"


def parse_timestamp(text: str, now_ms: int, *, ahead: bool = False, compact_dates: bool = False) -> int:
    """Parse a point in time into milliseconds since 1970, at least 0. Raises ValueError with advice.

    A duration counts back from now, or forwards with `ahead`. With `compact_dates`, `20260131` is a date
    instead of a number of milliseconds.
    """
    text = text.strip()
    if text.lower() == "now":
        return now_ms
    if found := re.fullmatch(r"@([0-9]{1,11})(?:\.([0-9]{1,9}))?", text):
        return int(found[1] + (found[2] or "").ljust(3, "0")[:3])
    if found := re.fullmatch(r"(1[0-9]{9})(?:s|([0-9]{3})ms|\.[0-9]+)", text):
        raise ValueError(f"{text!r} looks like a time since 1970: write @{found[1]}.{found[2] or 0}")
    length = parse_duration("ms", text if ahead else text.removesuffix(" ago"))
    if length is not None:
        return max(0, now_ms + round(length if ahead else -length))
    if not re.fullmatch(r"[0-9]{1,30}", text):
        return max(0, (_parse_date(text) - _EPOCH) // _MS)
    if compact_dates and len(text) == 8:
        return parse_timestamp(f"{text}T00", now_ms)
    check_milliseconds(int(text))
    if len(text) > 15:
        raise ValueError(f"{text} has too many digits for milliseconds: {_FORMS}")
    return int(text)


def check_milliseconds(number: int, *, in_numbers: bool = False) -> None:
    """Raises ValueError if a timestamp meant as milliseconds looks like Unix seconds or a date like 20260131.

    The error shows each interpretation. With `in_numbers`, its advice suits a field that takes only
    milliseconds.
    """
    readings = []
    if YEAR_2000_MS // 1000 <= number < 10**10:
        advice = number * 1000 if in_numbers else f"@{number}"
        readings.append(f"as Unix seconds it is {format_timestamp(number * 1000)} (write {advice})")
    if (date := _compact_date(str(number))) is not None:
        advice = date if in_numbers else "that"
        readings.append(f"as a date it is {format_timestamp(date)} (write {advice})")
    elif re.fullmatch(r"(19|20)\d{12}|\d{4}20\d{8}", str(number)):  # Mistyped, or with the year last.
        readings.append("a date is written as 2026-01-31T12:00:00Z")
    if readings:
        plain = f"as milliseconds it is {format_timestamp(number)}{'' if in_numbers else ' (write that)'}"
        raise ValueError(f"{number} is ambiguous: {'; '.join([plain, *readings])}")


def format_timestamp(moment_ms: int, *, exact: bool = False) -> str:
    """Format a timestamp in UTC, so that `parse_timestamp` can parse it.

    With `exact` it always has milliseconds.
    """
    moment = _EPOCH + min(moment_ms, _LAST_MS) * _MS
    digits = "milliseconds" if exact or moment.microsecond else "seconds"
    return moment.isoformat(timespec=digits).replace("+00:00", "Z")


def _compact_date(digits: str) -> int | None:
    if (found := _COMPACT.fullmatch(digits)) is None:
        return None
    year, month, day, hour, minute, second = map(int, found.groups("0"))
    try:
        return (datetime(year, month, day, hour, minute, second, tzinfo=UTC) - _EPOCH) // _MS
    except ValueError:
        return None


def _parse_date(text: str) -> datetime:
    zoned = _ZONED.fullmatch(text)
    try:
        moment = datetime.fromisoformat(re.sub(r"\s+(?=[+Z-])", "", (zoned[1] if zoned else text).upper()))
    except ValueError:
        raise ValueError(f"{text!r} is not a valid time: {_FORMS}") from None
    if zoned:
        return _apply_time_zone(moment, zoned[2])
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


def _apply_time_zone(moment: datetime, name: str) -> datetime:
    from zoneinfo import ZoneInfo, available_timezones

    if name.upper() in ("UTC", "GMT"):
        first = second = moment.replace(tzinfo=UTC)
    else:
        known = next((each for each in available_timezones() if each.lower() == name.lower()), None)
        if known is None:
            raise ValueError(f"no time zone is called {name}: write one such as Asia/Tokyo, or +09:00")
        first, second = (moment.replace(tzinfo=ZoneInfo(known), fold=fold) for fold in (0, 1))
        if re.fullmatch(r"[A-Z]{2}T", known) and first.tzname() != known:
            raise ValueError(
                f"the time zone {known} is ambiguous, because the date is in summer time: write a zone such"
                " as Europe/Berlin, or +02:00"
            )
    if moment.tzinfo is not None:
        if moment.utcoffset() not in (first.utcoffset(), second.utcoffset()):
            raise ValueError(
                f"{moment.isoformat()} has another UTC offset than the time zone {name}: leave one out"
            )
        return moment
    if first.utcoffset() != second.utcoffset():
        raise ValueError(
            f"the time is ambiguous, because the clocks of {name} change then: write {first.isoformat()} or"
            f" {second.isoformat()}"
        )
    return first
