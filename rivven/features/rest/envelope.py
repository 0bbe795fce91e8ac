"""Reads the records of a REST Proxy v2 produce request from its JSON. Pure.

msgspec keeps a JSON key or value as the text that was sent, so no number is ever converted, and its fields
keep their order. Only white space and needless escapes go: equal keys must give equal bytes, whichever
library wrote them. A name that occurs twice inside a key or a value stays, as it would over Kafka's protocol.
In the envelope it is refused, because one of the two would be lost.
"""

from __future__ import annotations

import json
import re
from binascii import a2b_base64
from codecs import BOM_UTF8
from collections.abc import Callable
from itertools import accumulate
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from rivven.errors import ErrorCode, InvalidRecord, RivvenError
from rivven.records.record import INT64_MAX, encode_headers
from rivven.text import truncate_text

RECORDS_MAX = 50_000
"""A full chunk of Fluent Bit has up to this many short log lines.

Limit (Topics and records): records in one HTTP request. Refusal: 413.
"""

NESTING_MAX = 100
"""Limit (Topics and records): nesting of a JSON key or value that is posted over HTTP. Refusal: 422."""

Posted = tuple[bytes | None, bytes | None, int | None, int | None, bytes]
"""A record's key, value, partition, timestamp, and encoded headers."""

NO_HEADERS = encode_headers(())


class _Header(Struct, forbid_unknown_fields=True, gc=False):
    key: str
    value: str | UnsetType | None = UNSET


class _Record[Payload](Struct, forbid_unknown_fields=True, gc=False):
    key: Payload | UnsetType = UNSET
    value: Payload | UnsetType = UNSET
    partition: Annotated[int, Meta(ge=0)] | UnsetType | None = UNSET
    timestamp: Annotated[int, Meta(ge=0, le=INT64_MAX)] | UnsetType | None = UNSET
    headers: list[_Header] | UnsetType | None = UNSET


class _Envelope[Payload](Struct, forbid_unknown_fields=True):
    records: list[_Record[Payload]]
    # Clients with one class for all formats send these empty.
    key_schema: str | UnsetType | None = UNSET
    value_schema: str | UnsetType | None = UNSET
    key_schema_id: int | UnsetType | None = UNSET
    value_schema_id: int | UnsetType | None = UNSET


_JSON_ENVELOPE: msgspec.json.Decoder[_Envelope[Any]] = msgspec.json.Decoder(_Envelope[Raw])
_STRING_ENVELOPE: msgspec.json.Decoder[_Envelope[Any]] = msgspec.json.Decoder(_Envelope[str | None])
_SCHEMA_FIELDS = ("key_schema", "value_schema", "key_schema_id", "value_schema_id")

_ESCAPES = re.compile(rb"(?:\\u[0-9a-fA-F]{4}|\\[^u])++")
_ALL_BUT_BRACKETS = re.compile(rb'(?:"(?:[^"\\]++|\\.)*+"|[^"\[\]{}]++)++')
_TOO_DEEP = f"the JSON is nested more than {NESTING_MAX} levels deep"
_REASON_CHARACTERS = 200


def read_envelope(body: bytes, embedded: str) -> list[Posted]:
    """Returns the records of a body. `embedded` is `json`, `binary` or `text`.

    Raises RivvenError, whose message begins with the field: INVALID_RECORD or MESSAGE_TOO_LARGE.
    """
    try:
        text = _compact(body.removeprefix(BOM_UTF8))
        envelope = (_JSON_ENVELOPE if embedded == "json" else _STRING_ENVELOPE).decode(text)
        _check_envelope(envelope)
        if len(msgspec.json.encode(envelope)) != len(text):  # The decoder may have dropped a field.
            _refuse_repeated_fields(text)
    except RecursionError:
        raise _refusal("body", _TOO_DEEP) from None
    except msgspec.ValidationError as error:
        raise _wrong_field(str(error)) from None

    to_bytes = _DECODERS[embedded]
    records: list[Posted] = []
    for index, record in enumerate(envelope.records):
        field = "key"
        try:
            key = None if record.key is UNSET or record.key is None else to_bytes(record.key)
            field = "value"
            value = None if record.value is UNSET or record.value is None else to_bytes(record.value)
        except ValueError as error:
            raise _refusal(f"records[{index}].{field}", str(error)) from None
        if key is None and record.value is UNSET:
            raise _refusal(f"records[{index}].value", "a record without a key needs this field")
        partition = None if record.partition is UNSET else record.partition
        timestamp = None if record.timestamp is UNSET else record.timestamp
        headers = _encode_headers(record.headers, index) if record.headers else NO_HEADERS
        records.append((key, value, partition, timestamp, headers))
    return records


def _compact(body: bytes) -> bytes:
    """Returns valid JSON without white space and needless escapes."""
    try:
        body.decode()  # msgspec does not check the text that it passes on.
    except UnicodeDecodeError as error:
        raise _refusal("body", f"byte {error.start} is not UTF-8") from None
    try:
        text = msgspec.json.format(body, indent=-1)
    except msgspec.DecodeError as error:
        _ESCAPES.sub(_shorten_escapes, body)  # msgspec would report a lone surrogate as a cut body.
        raise _refusal("body", str(error)) from None
    if b"\\u" in text or b"\\/" in text:
        return _ESCAPES.sub(_shorten_escapes, text)
    return text


def _shorten_escapes(escapes: re.Match[bytes]) -> bytes:
    try:
        return msgspec.json.encode(msgspec.json.decode(b'"%b"' % escapes[0]))[1:-1]
    except msgspec.DecodeError:
        reason = f"the escapes at byte {escapes.start()} are invalid, or have a lone surrogate"
        raise _refusal("body", reason) from None


def _check_envelope(envelope: _Envelope[Any]) -> None:
    for field in _SCHEMA_FIELDS:
        if getattr(envelope, field):
            raise _refusal(field, "no schema is applied here; encode the record, and post it as binary")
    if not envelope.records:
        raise _refusal("records", "there must be at least one record")
    if len(envelope.records) > RECORDS_MAX:
        reason = f"records: a request may have at most {RECORDS_MAX} records"
        raise RivvenError(reason, ErrorCode.MESSAGE_TOO_LARGE)


def _refuse_repeated_fields(text: bytes) -> None:
    """Reads a well-formed envelope again, with the slower parser that shows every field."""
    envelope = json.loads(text, object_pairs_hook=tuple, parse_int=str, parse_float=str)
    for index, record in enumerate(_unique_fields(envelope, "")["records"]):
        headers = _unique_fields(record, f"records[{index}].").get("headers")
        for position, header in enumerate(headers or ()):
            _unique_fields(header, f"records[{index}].headers[{position}].")


def _unique_fields(pairs: tuple[tuple[str, Any], ...], path: str) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise _refusal(path + name, "the field occurs twice")
        fields[name] = value
    return fields


def _from_json(raw: Raw) -> bytes | None:
    text = bytes(raw)
    if text == b"null":
        return None
    if len(text) > 2 * NESTING_MAX and text.count(b"[") + text.count(b"{") > NESTING_MAX:
        steps = (1 if bracket in b"[{" else -1 for bracket in _ALL_BUT_BRACKETS.sub(b"", text))
        if max(accumulate(steps), default=0) > NESTING_MAX:
            raise ValueError(_TOO_DEEP)
    return text


def _from_base64(text: str) -> bytes:
    if not text.endswith("="):  # Java's decoder, and so the REST Proxy, needs no padding.
        text += "=" * (-len(text) % 4)
    try:
        return a2b_base64(text, strict_mode=True)
    except ValueError:
        raise ValueError("the text is not base64") from None


_DECODERS: dict[str, Callable[[Any], bytes | None]] = {
    "json": _from_json,
    "binary": _from_base64,
    "text": str.encode,
}


def _encode_headers(headers: list[_Header], index: int) -> bytes:
    decoded = []
    for position, header in enumerate(headers):
        try:
            value = _from_base64(header.value) if isinstance(header.value, str) else None
        except ValueError as error:
            raise _refusal(f"records[{index}].headers[{position}].value", str(error)) from None
        decoded.append((header.key, value))
    return encode_headers(decoded)


def _wrong_field(message: str) -> InvalidRecord:
    """Turns msgspec's "REASON - at `$.PATH`" round. The reason may quote an unknown name of any length."""
    found = re.fullmatch(r"(.*) - at `\$\.([\w.\[\]]{1,80})`", message, re.DOTALL | re.ASCII)
    reason, field = found.groups() if found else (message, "body")
    return _refusal(field, truncate_text(reason, _REASON_CHARACTERS))


def _refusal(field: str, reason: str) -> InvalidRecord:
    return InvalidRecord(f"{field}: {reason}")
