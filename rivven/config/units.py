"""Values as people write them: amounts such as `7d` or `100MB`, in the unit that a key's name asks for, and
words for true and false. Pure."""

from __future__ import annotations

import math
import re
from typing import Any

_AMOUNT = re.compile(r"([0-9]{1,18})(?:\.([0-9]{1,6}))?\s*([a-z]{1,7})", re.ASCII | re.IGNORECASE)
_AMOUNTS = re.compile(rf"(?:{_AMOUNT.pattern}\s*){{1,6}}", _AMOUNT.flags)
_ISO_TIME = re.compile(r"P([0-9.]+W)?([0-9.]+D)?(?:T(?=.)([0-9.]+H)?([0-9.]+M)?([0-9.]+S)?)?", re.IGNORECASE)
_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_TIME_WORDS = {"sec": "s", "second": "s", "min": "m", "minute": "m", "hour": "h", "day": "d", "week": "w"}
_TIME_KEYS = (
    (re.compile(r"[._]ms$"), "ms"),
    (re.compile(r"[._]sec(ond)?s$"), "s"),
    (re.compile(r"[._]minutes$"), "m"),
    (re.compile(r"[._]hours$"), "h"),
    (re.compile(r"[._]days$"), "d"),
)
_SIZE_KEY = re.compile(r"bytes|size|byte_rate$|throttled\.rate$")
_SIZES = "kmgtp"
_TRUTH = {"yes": True, "on": True, "no": False, "off": False}


def parse_boolean_word(value: Any) -> Any:
    """Convert YAML's other boolean words to True or False. Any other value is returned unchanged."""
    return _TRUTH.get(value.lower(), value) if isinstance(value, str) else value


def to_plain_number(key: str, text: str, *, any_case: bool = False) -> str:
    """Convert an amount with a unit to the plain number that `key` takes. Other text is returned as it is.

    With `any_case`, as in the configuration file, `6M` is six minutes.
    """
    unit = next((unit for pattern, unit in _TIME_KEYS if pattern.search(key)), None)
    value = None if unit is None else parse_duration(unit, text.lower() if any_case else text)
    if value is None and _SIZE_KEY.search(key):
        value = size_in_bytes(text)
        if value is not None and key.endswith("kbytes"):  # Some librdkafka settings count in KiB.
            value /= 1024
    if value is None:
        return text
    return str(int(value)) if value == int(value) else repr(value)


def parse_duration(unit: str, text: str) -> float | None:
    """A time such as `7d`, `1h30m` or `PT1H` in ms, s, m, h or d. None for other text or a bare number."""
    text = text.strip()
    if iso := _ISO_TIME.fullmatch(text):
        text = "".join(part.lower() for part in iso.groups(""))
    if not _AMOUNTS.fullmatch(text):
        return None
    total, last = 0.0, math.inf
    for found in _AMOUNT.finditer(text):
        given = found[3].lower()
        given = _TIME_WORDS.get(given, _TIME_WORDS.get(given.removesuffix("s"), given))
        # `M` may mean months, so it is not read as minutes. Units fall: `1m1m` is a slip.
        if found[3] == "M" or _MS.get(given, math.inf) >= last:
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


def _scale_amount(amount: re.Match[str], times: int, over: int) -> float:
    """Returns amount * times / over, dividing only once so that 1.1h is a whole number of milliseconds."""
    decimals = amount[2] or ""
    return int(amount[1] + decimals) * times / int(over * 10 ** len(decimals))
