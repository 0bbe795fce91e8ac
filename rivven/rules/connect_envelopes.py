"""Masks the envelope of Kafka Connect's JsonConverter, `{"schema": ..., "payload": ...}`, so that the
converter can still parse it.

The embedded schema says which strings are base64. The schema's keywords are preserved even if a mask selects
them, as a mask with `except` does. Its default values are data, and are masked like their fields.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final

from rivven.rules.field_selection import Selection, Spot
from rivven.rules.masks import Growth
from rivven.rules.text_hook import TextHook
from rivven.rules.walk_json import DECIMAL_ZERO, Guide, JsonTexts, JsonWalker
from rivven.rules.walker import NotUnderstood

if TYPE_CHECKING:
    from mypy_extensions import i64

SCHEMA_BYTES_MAX: Final = 1 << 20
"""The largest embedded schema that is parsed; a larger schema is masked like any other JSON. Decoded, a
schema takes twenty times its size.

Limit (Data rules): the schema in a Connect envelope, in bytes. Refusal: the envelope is masked as plain JSON.
"""

_KEPT_BYTES_MAX: Final = 32 << 10
"""The total size of the embedded schemas that a walker caches. The most recent schema is always cached."""
_SCHEMA_WORK: Final = 4

_FIRST: Final = re.compile(rb'[ \t\r\n]*\{[ \t\r\n]*"(schema|payload)"[ \t\r\n]*:[ \t\r\n]*')
_SECOND: Final = re.compile(rb'[ \t\r\n]*,[ \t\r\n]*"(schema|payload)"[ \t\r\n]*:[ \t\r\n]*')
_END: Final = re.compile(rb"[ \t\r\n]*\}[ \t\r\n]*")

_BITS: Final = {"int8": 8, "int16": 16, "int32": 32, "int64": 64}
_TYPES: Final = (*_BITS, "float", "double", "boolean", "bytes", "string", "array", "map", "struct")
_DECIMALS: Final = ("org.apache.kafka.connect.data.Decimal", "io.debezium.data.VariableScaleDecimal")
# The schema names that converters and transforms depend on. Any other name is free text that could contain
# data.
_KNOWN_NAME: Final = re.compile(
    r"(?!.*[0-9]{5})(?:(?:org\.apache\.kafka\.connect|io\.debezium)\.[\w.]+|[\w.-]+\.(?:Envelope|Key|Value))"
)
_SMALL_NUMBER: Final = re.compile(r"-?[0-9]{1,3}")


def may_be_envelope(data: bytes, start: i64, end: i64) -> bool:
    if end - start < 20:
        return False
    # The first letter of the first key rules out most records.
    if data[start] == 123 and data[start + 1] == 34:
        letter: i64 = data[start + 2]
        if letter != 115 and letter != 112:
            return False
    return _FIRST.match(data, start, end) is not None


def token_envelope(token: bytes) -> bytes:
    """Returns a Kafka Connect JSON envelope whose payload is one string token (a pseudonym). It replaces a
    record key whose fields cannot all be tokenized.
    """
    return b'{"schema":{"type":"string","optional":false},"payload":"' + token + b'"}'


class _Schema:
    def __init__(self, text: bytes, own: Guide, payload: Guide) -> None:
        self.text = text
        self.own = own
        self.payload = payload
        self.masked: bytes | None = None


class EnvelopeWalker:
    """Masks JsonConverter envelopes. Call `is_envelope` first, and `masked` only if `is_envelope` has
    returned True.
    """

    def __init__(self, root: Spot, texts: JsonTexts, growth: Growth) -> None:
        self._schema_spot = root.member(b"schema", 0, 6)
        self._payload_spot = root.member(b"payload", 0, 7)
        self._growth = growth
        self._nothing = Selection().root
        self._stays = Guide(self._nothing)
        self._skipping = JsonWalker(self._nothing)
        self._walker = JsonWalker(root, texts)
        self._known: dict[bytes, _Schema] = {}
        self._known_bytes: i64 = 0
        self._schema = _Schema(b"null", self._stays, Guide())
        self._schema_at: i64 = 0
        self._payload_at: i64 = 0
        self._payload_end: i64 = 0

    def is_envelope(self, data: bytes) -> bool:
        """Whether `data` is an object with exactly `schema` and `payload`, and a schema that the converter
        would accept.
        """
        first = _FIRST.match(data)
        if first is None or b'"schema"' not in data:
            return False
        try:
            second = _SECOND.match(data, self._locate_member(data, first))
            if second is None or second[1] == first[1]:
                return False
            return _END.fullmatch(data, self._locate_member(data, second)) is not None
        except ValueError:
            return False
        except NotUnderstood as error:
            if error.malformed:
                return False
            raise

    def masked(self, data: bytes, hook: TextHook | None) -> bytes | None:
        """Returns the masked envelope, or None if it is unchanged. Raises NotUnderstood."""
        schema, walker = self._schema, self._walker
        text = schema.masked
        if text is None or hook is not None:
            text = walker.part(schema.text, self._schema_spot, schema.own, hook, 1, "/schema") or schema.text
            if hook is None:
                schema.masked = text
        start, end = self._payload_at, self._payload_end
        payload = walker.part(data[start:end], self._payload_spot, schema.payload, hook, 1, "/payload")
        if payload is None and text == schema.text:
            return None
        payload = data[start:end] if payload is None else payload
        at, stop = self._schema_at, self._schema_at + len(schema.text)
        if at < start:
            return b"".join([data[:at], text, data[stop:start], payload, data[end:]])
        return b"".join([data[:start], payload, data[end:at], text, data[stop:]])

    def is_flat(self, data: bytes) -> bool:
        """Whether the payload is a scalar, or has only scalar fields that the schema declares. Undeclared
        field names could be data.
        """
        text = data[self._payload_at : self._payload_end]
        if text[:1] != b"{" or len(text) > SCHEMA_BYTES_MAX:
            return text[:1] not in (b"{", b"[")
        declared = self._schema.payload.members
        members = json.loads(text, object_pairs_hook=list, parse_int=str)
        return all(
            name.encode(errors="replace") in declared and not isinstance(value, list)
            for name, value in members
        )

    def _locate_member(self, data: bytes, name: re.Match[bytes]) -> i64:
        """Record the position of the value after the key `name`, and return where that value ends."""
        at: i64 = name.end()
        if name[1] == b"payload":
            self._payload_at = at
            self._payload_end = self._skipping.end_of(data, at)
            return self._payload_end
        self._schema_at = at
        if data[at : at + len(self._schema.text)] != self._schema.text:
            text = data[at : self._skipping.end_of(data, at)]
            self._schema = self._known.get(text) or self._parse_schema(text)
        return at + len(self._schema.text)

    def _parse_schema(self, text: bytes) -> _Schema:
        """Parse and cache an embedded schema. Raises ValueError if the text is not a Connect schema."""
        if len(text) > SCHEMA_BYTES_MAX:
            raise ValueError
        self._growth.spend(_SCHEMA_WORK * len(text))
        own, payload = self._stays, Guide()
        if text != b"null":
            own, payload = self._build_guides(
                json.loads(text, object_pairs_hook=_reject_duplicate_keys), self._payload_spot, ""
            )
        self._known_bytes += len(text)
        if self._known_bytes > _KEPT_BYTES_MAX:
            self._known.clear()
            self._known_bytes = len(text)
        schema = self._known[text] = _Schema(text, own, payload)
        return schema

    def _build_guides(self, schema: Any, spot: Spot, parent: str) -> tuple[Guide, Guide]:
        """Returns two `Guide` trees, which tell the JSON walker how to mask a Kafka Connect envelope: one for
        the schema's own JSON, and one for the payload. `spot` is the payload's position in the tree of
        selected fields.
        """
        if not isinstance(schema, dict) or schema.get("type") not in _TYPES:
            raise ValueError
        kind, name = schema["type"], _short_string(schema.get("name"))
        own, value = self._keyword_guide(schema), Guide()
        if spot.mask is not None and self._schema_spot.mask is None:
            own.spot = spot  # The `doc` and `parameters` of a selected field can quote its values.
        if kind == "bytes":
            value.base64_zero = DECIMAL_ZERO if name in _DECIMALS or parent in _DECIMALS else b""
        # A token would be no valid date, time or decimal.
        value.bits = 0 if name and kind != "string" and _KNOWN_NAME.fullmatch(name) else _BITS.get(kind, 64)
        if kind == "struct":
            fields = own.members[b"fields"] = Guide()
            if not isinstance(schema.get("fields"), list):
                raise ValueError
            for each in schema["fields"]:
                if not isinstance(each, dict) or not isinstance(each.get("field"), str):
                    raise ValueError
                field = each["field"].encode()
                inner, value.members[field] = self._build_guides(
                    each, spot.member(field, 0, len(field)), name
                )
                inner.members[b"field"] = self._stays
                fields.items.append(inner)
        elif kind == "array":
            own.members[b"items"], item = self._build_guides(schema.get("items"), spot.item(), "")
            value.items.append(item)
        elif kind == "map":  # A map whose keys are not strings is an array of pairs.
            named = isinstance(schema.get("keys"), dict) and schema["keys"].get("type") == "string"
            below = spot.item() if named else spot.item().item()
            own.members[b"keys"], key = self._build_guides(schema.get("keys"), below, "")
            own.members[b"values"], entry = self._build_guides(schema.get("values"), below, "")
            pair = Guide()
            pair.items += [key, entry]
            value.items.append(pair)
            value.others = entry
        own.members[b"default"] = value.at(spot)
        return own, value

    def _keyword_guide(self, schema: dict[str, Any]) -> Guide:
        """Returns a `Guide` that exempts from masking the schema keywords which Kafka Connect's JsonConverter
        needs, if their values are too simple to contain data.
        """
        own = Guide()
        own.members[b"type"] = self._stays
        if isinstance(schema.get("optional"), bool):
            own.members[b"optional"] = self._stays
        if isinstance(schema.get("version"), int) and 0 <= schema["version"] < 100:
            own.members[b"version"] = self._stays
        if _KNOWN_NAME.fullmatch(_short_string(schema.get("name"))):
            own.members[b"name"] = self._stays
        parameters = schema.get("parameters")
        if isinstance(parameters, dict) and schema.get("name") in _DECIMALS:
            kept = own.members[b"parameters"] = Guide()
            for name in ("scale", "connect.decimal.precision"):
                if _SMALL_NUMBER.fullmatch(_short_string(parameters.get(name))):
                    kept.members[name.encode()] = self._stays
        return own


def _short_string(value: object) -> str:
    return value if isinstance(value, str) and len(value) <= 512 else ""


def _reject_duplicate_keys(members: list[tuple[str, Any]]) -> dict[str, Any]:
    """Raises ValueError for a duplicate key in a Connect schema's JSON. Both values would be exempt from
    masking, although only the last was checked.
    """
    found = dict(members)
    if len(found) < len(members):
        raise ValueError
    return found
