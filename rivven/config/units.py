"""Values as people write them: amounts such as `7d` or `100MB`, in the unit that a key's name asks for, and
words for true and false. Pure.

This is the only parser of amounts. The file, variables, commands, `apply` and the Admin API use it, and the
console's forms send their text as it was typed.
"""

from __future__ import annotations

import math
import re
from contextlib import suppress
from typing import Any

_AMOUNT = re.compile(r"([0-9]{1,18})(?:\.([0-9]{1,6}))?\s*([a-z]{1,7})", re.ASCII | re.IGNORECASE)
_AMOUNTS = re.compile(rf"(?:{_AMOUNT.pattern}\s*){{1,6}}", _AMOUNT.flags)
_ISO_TIME = re.compile(r"P([0-9.]+W)?([0-9.]+D)?(?:T(?=.)([0-9.]+H)?([0-9.]+M)?([0-9.]+S)?)?", re.IGNORECASE)
_MINUTES_OR_MONTHS = re.compile(r"\s*[0-9.]+\s*M\s*")
_FLOAT = re.compile(r"[+-]?[0-9]{1,30}(\.[0-9]{0,30})?([eE][+-]?[0-9]{1,2})?")
_FOR_EVER = 2**63 - 1  # as Kafka writes it
_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_TIME_WORDS = {"sec": "s", "second": "s", "min": "m", "minute": "m", "hour": "h", "day": "d", "week": "w"}
_TIME_KEYS = (
    (re.compile(r"[._]ms$"), "ms"),
    (re.compile(r"[._]sec(ond)?s$|^backup_interval$"), "s"),
    (re.compile(r"[._]minutes$"), "m"),
    (re.compile(r"[._]hours$"), "h"),
    (re.compile(r"[._]days$"), "d"),
)
_DELETING_KEY = re.compile(
    r"(retention|compaction\.lag|topic\.grace|expiration)\.(ms|minutes|hours)$|^(max_age|deletion|removal)_"
)
"""The times after which something is deleted for good: records, offsets, audit files, keys or grants."""
_SIZE_KEY = re.compile(r"bytes|size|byte_rate$|throttled\.rate$")
_SIZES = "kmgtp"
_TRUTH = {"yes": True, "on": True, "no": False, "off": False}


def parse_boolean_word(value: Any) -> Any:
    """Convert YAML's other boolean words to True or False. Any other value is returned unchanged."""
    return _TRUTH.get(value.lower(), value) if isinstance(value, str) else value


def to_plain_number(key: str, text: str) -> str:
    """Convert an amount to the plain number that `key` takes. Other text is returned as it is."""
    unit = _time_unit_of(key)
    is_size = bool(_SIZE_KEY.search(key))
    value = None if unit is None else parse_duration(unit, text)
    if value is None and is_size:
        value = size_in_bytes(text)
        if value is not None and key.endswith("kbytes"):  # Some librdkafka settings count in KiB.
            value /= 1024
    if value is None:
        return to_digits(text) if unit or is_size else text
    return str(int(value)) if value == int(value) else repr(value)


def configured_number(key: str, text: str) -> str:
    """`to_plain_number` for the broker's file and variables. Raises ValueError for what could mean months.

    Existing files write `5M` for minutes. That stays valid where the wrong reading would delete nothing.
    """
    if (reason := why_ambiguous(key, text)) is None:
        return to_plain_number(key, text)
    if _DELETING_KEY.search(key):
        raise ValueError(reason)
    return to_plain_number(key, text.lower())


def why_ambiguous(key: str, text: str) -> str | None:
    """Returns why `text` is not read as a time for `key`, if it could mean minutes or months."""
    if _time_unit_of(key) is None or not _MINUTES_OR_MONTHS.fullmatch(text):
        return None
    return f"{text!r} could mean minutes or months: write m for minutes, or the number of days, as in 180d"


def to_digits(text: str) -> str:
    """Rewrites a whole number in plain digits: YAML's 1_000 and 0x10, or Helm's 6.048e+08.

    Other text is returned as it is.
    """
    if not _FLOAT.fullmatch(text):
        with suppress(ValueError):
            return str(int(text, 0))
        return text
    from decimal import Decimal  # Worker processes import this module, and never need it.

    if (number := Decimal(text)) == Decimal(repr(float(_FOR_EVER))):  # A float rounds it up.
        return str(_FOR_EVER)
    return str(int(number)) if number == int(number) else text


def parse_duration(unit: str, text: str) -> float | None:
    """A time such as `7d`, `1h30m` or `PT1H` in ms, s, m, h or d.

    None for other text, for a bare number, and for `6M`, which could mean months.
    """
    if _MINUTES_OR_MONTHS.fullmatch(text):
        return None
    text = text.strip()
    if iso := _ISO_TIME.fullmatch(text):
        text = "".join(iso.groups(""))
    if not _AMOUNTS.fullmatch(text):
        return None
    total, last = 0.0, math.inf
    for found in _AMOUNT.finditer(text):
        given = found[3].lower()
        given = _TIME_WORDS.get(given, _TIME_WORDS.get(given.removesuffix("s"), given))
        if _MS.get(given, math.inf) >= last:  # Units fall: `1m1m` is a slip, and `1M15d` means months.
            return None
        last = _MS[given]
        total += _scale_amount(found, _MS[given], 1)
    return total / _MS[unit]


def size_in_bytes(text: str) -> int | None:
    """A size such as `1GiB`, or a rate such as `10MiB/s`. None for any other text, also for a bare number.

    KB and KiB are both 1,024 bytes, as everywhere in Kafka's documents.
    """
    found = _AMOUNT.fullmatch(text.strip().removesuffix("/s"))
    short = found and re.fullmatch(r"([kmgtp])?(i?b)?", found[3].lower())
    if not found or not short:
        return None
    power = _SIZES.index(short[1]) + 1 if short[1] else 0
    return round(_scale_amount(found, 1 << 10 * power, 1))


def _time_unit_of(key: str) -> str | None:
    return next((unit for pattern, unit in _TIME_KEYS if pattern.search(key)), None)


def _scale_amount(amount: re.Match[str], times: int, over: int) -> float:
    """Returns amount * times / over, dividing only once so that 1.1h is a whole number of milliseconds."""
    decimals = amount[2] or ""
    return int(amount[1] + decimals) * times / int(over * 10 ** len(decimals))
