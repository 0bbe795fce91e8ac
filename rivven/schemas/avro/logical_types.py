"""Values of Avro's logical types as the texts that people read and write."""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, timedelta
from typing import Final
from uuid import UUID

from rivven.schemas.avro.model import AvroType

_DIGITS_MAX: Final = 1000
"""Limit (Avro): digits of a decimal that is shown as a text. Refusal: it is shown in base64."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DIGITS: Final = {"millis": 3, "micros": 6, "nanos": 9}
_TIMES: Final = {
    ("int", "date"),
    ("int", "time-millis"),
    ("long", "time-micros"),
    *(("long", f"{local}timestamp-{unit}") for local in ("", "local-") for unit in _DIGITS),
}
_FRACTION: Final = re.compile(r"[.,](\d+)")
_DECIMAL: Final = re.compile(r"([-+]?)(\d+)(?:\.(\d*))?(?:[eE]([-+]?\d{1,3}))?")


def is_time(of: AvroType) -> bool:
    return (of.kind, of.logical) in _TIMES


def time_text(logical: str, number: int) -> str | int:
    """Format a date or time value as ISO 8601, or return the number if it is out of range."""
    try:
        if logical == "date":
            return (_EPOCH + timedelta(days=number)).date().isoformat()
        digits = _DIGITS[logical.rpartition("-")[2]]
        seconds, fraction = divmod(number, 10**digits)
        text = f"{(_EPOCH + timedelta(seconds=seconds)).isoformat()[:19]}.{fraction:0{digits}}"
    except OverflowError:
        return number
    if logical.startswith("time-"):
        return text[11:] if 0 <= seconds < 86400 else number
    return text if logical.startswith("local-") else f"{text}Z"


def time_number(logical: str, text: str) -> int:
    """Parse ISO 8601 to a logical type's number. A time without a zone is UTC. Raises ValueError."""
    if text.isdigit() and (logical.startswith("time-") or len(text) != len("20260131")):
        raise ValueError  # Python would find a time in many a count of milliseconds.
    if logical == "date":
        return (date.fromisoformat(text) - _EPOCH.date()).days
    digits = _DIGITS[logical.rpartition("-")[2]]
    found = _FRACTION.search(text)
    fraction = int(found[1][:digits].ljust(digits, "0")) if found else 0
    whole = _FRACTION.sub("", text, count=1)
    moment = datetime.fromisoformat(f"1970-01-01T{whole}" if logical.startswith("time-") else whole)
    if moment.tzinfo is None or not logical.startswith("timestamp-"):
        moment = moment.replace(tzinfo=UTC)
    return int((moment - _EPOCH) // timedelta(seconds=1) * 10**digits + fraction)


def is_decimal(of: AvroType) -> bool:
    return of.decimal is not None and of.decimal[0] <= _DIGITS_MAX


def is_binary_uuid(of: AvroType) -> bool:
    return of.logical == "uuid" and of.size == 16


def bytes_text(of: AvroType, raw: bytes) -> str:
    """Format the bytes of a decimal or a UUID as text. Raises ValueError."""
    if of.decimal is None:
        return str(UUID(bytes=raw))
    if len(raw) > _DIGITS_MAX:
        raise ValueError
    number, scale = int.from_bytes(raw, signed=True), of.decimal[1]
    digits = str(abs(number)).rjust(scale + 1, "0")
    return "-" * (number < 0) + (f"{digits[:-scale]}.{digits[-scale:]}" if scale else digits)


def text_bytes(of: AvroType, text: str) -> bytes:
    """The reverse of `bytes_text`. A decimal is never rounded. Raises ValueError."""
    if of.decimal is None:
        return UUID(text).bytes
    precision, scale = of.decimal
    found = _DECIMAL.fullmatch(text)
    if found is None or of.size > _DIGITS_MAX:
        raise ValueError
    sign, whole, fraction, exponent = found.groups("")
    shift = scale + int(exponent or 0) - len(fraction)
    number, rest = divmod(int(sign + whole + fraction) * 10 ** max(shift, 0), 10 ** max(-shift, 0))
    if rest or abs(number) >= 10**precision:
        raise ValueError
    size = of.size if of.kind == "fixed" else (number + (number < 0)).bit_length() // 8 + 1
    try:
        return bytes(number.to_bytes(size, signed=True))
    except OverflowError:
        raise ValueError from None
