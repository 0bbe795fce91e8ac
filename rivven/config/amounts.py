"""Values as people write them: amounts such as `7d` or `100MB`, in the unit that a key's name asks for, and
words for true and false. Pure."""

from __future__ import annotations

import re
from typing import Any

_AMOUNT = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,6})?)\s*([a-z]{1,7})", re.ASCII | re.IGNORECASE)
_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_TIME_WORDS = {"sec": "s", "second": "s", "min": "m", "minute": "m", "hour": "h", "day": "d", "week": "w"}
_TIME_KEYS = (
    (re.compile(r"[._]ms$"), "ms"),
    (re.compile(r"[._]sec(ond)?s$"), "s"),
    (re.compile(r"[._]minutes$"), "m"),
    (re.compile(r"[._]hours$"), "h"),
    (re.compile(r"[._]days$"), "d"),
)
_SIZE_KEY = re.compile(r"bytes|size")
_SIZES = "kmgtp"
_TRUTH = {"yes": True, "on": True, "no": False, "off": False}


def truth_of(value: Any) -> Any:
    """Convert YAML's other boolean words to True or False. Any other value is returned unchanged."""
    return _TRUTH.get(value.lower(), value) if isinstance(value, str) else value


def plain_amount(key: str, text: str) -> str:
    """An amount with a unit as the plain number that `key` takes; any other text as it is.

    KB and KiB are both 1,024 bytes, as everywhere in Kafka's documents.
    """
    found = _AMOUNT.fullmatch(text.strip())
    if found is None:
        return text
    number, unit = float(found[1]), found[2].lower()
    value = _time(key, number, unit)
    if value is None and _SIZE_KEY.search(key):
        value = _size(number, unit)
    if value is None:
        return text
    return str(int(value)) if value == int(value) else repr(value)


def _time(key: str, number: float, unit: str) -> float | None:
    asked = next((asked for pattern, asked in _TIME_KEYS if pattern.search(key)), None)
    unit = _TIME_WORDS.get(unit, _TIME_WORDS.get(unit.removesuffix("s"), unit))
    if asked is None or unit not in _MS:
        return None
    return number * _MS[unit] / _MS[asked]


def _size(number: float, unit: str) -> float | None:
    short = re.fullmatch(r"([kmgtp])?(i?b)?", unit)
    if short is None:
        return None
    power = _SIZES.index(short[1]) + 1 if short[1] else 0
    return number * float(1 << 10 * power)
