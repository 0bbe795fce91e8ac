"""Holds the identifiers of the people to erase, and tests whether a decoded key, header or value has one.

This module does no I/O, and none of its messages quotes an identifier.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from typing import Any, Literal, NamedTuple
from unicodedata import normalize
from uuid import UUID

from rivven_client.arguments import check
from rivven_client.failures import WrongArgument

Identifier = str | int | UUID

IDENTIFIERS_MAX = 100_000
BINARY_SIZES = (4, 8, 16)
"""The lengths in bytes of a binary identifier: Java's Integer, Java's Long, and a UUID."""

_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{32}", re.IGNORECASE)
_HEX = re.compile(r"([0-9a-f]{2}){12,}", re.IGNORECASE)
_PRINTABLE = re.compile(rb"[ -~]*")
_WRAPPERS = frozenset(("string", "int", "long", "bytes", "$oid", "$numberLong", "$numberInt", "$uuid"))
"""The member names with which Avro's unions and MongoDB's types wrap a plain value in JSON."""


def _number(text: str) -> str | None:
    """Normalizes a number's text, so that 4711.0 and 4.711e3 both become 4711.

    Returns None for a number that is not finite, or whose huge exponent would fill memory with zeros.
    """
    number = Decimal(text)
    if not number.is_finite() or not -100 < number.adjusted() < 100:
        return None
    plain = f"{number:f}"
    return plain.rstrip("0").rstrip(".") if "." in plain else plain


_decode = json.JSONDecoder(object_pairs_hook=tuple, parse_int=str, parse_float=_number, strict=False).decode


def json_in(content: bytes | str) -> Any:
    """Parses JSON for a search. Raises ValueError.

    An object becomes a tuple of pairs, which keeps repeated names, and a number becomes text.
    """
    try:
        return _decode(content if isinstance(content, str) else content.decode(json.detect_encoding(content)))
    except (RecursionError, ArithmeticError):
        raise ValueError("the JSON is nested too deeply, or a number is too large") from None


def values_in(node: Any, path: str) -> Iterator[Any]:
    """Yields the plain values at a dotted field path in a decoded record.

    The items of lists are searched too, and so is JSON inside a string.
    """
    if isinstance(node, list):
        rest = path[2:] if path[:2] in ("*", "*.") else None
        for item in node:
            yield from values_in(item, path if rest is None else rest)
    elif isinstance(node, (tuple, dict)):
        for name, inner in node.items() if isinstance(node, dict) else node:
            if path == "~":
                yield name
            elif path[:2] in ("*", "*."):
                yield from values_in(inner, path[2:])
            elif path and (path == name or path.startswith(f"{name}.")):  # A name may have dots itself.
                yield from values_in(inner, path[len(name) + 1 :])
            elif len(node) == 1 and name in _WRAPPERS:
                yield from values_in(inner, path)
    elif not path:
        yield node
    elif isinstance(node, (str, bytes)) and node.lstrip()[:1] in ("{", "[", b"{", b"["):
        with suppress(ValueError):
            yield from values_in(json_in(node), path)


def dotted(path: str) -> str:
    """Converts a field path to dotted form: `items[*].id`, `$.items[].id` and `/items/*/id` give
    `items.*.id`.

    A lone dot means the whole value.
    """
    if path.startswith("/"):
        return ".".join(step.replace("~1", "/").replace("~0", "~") for step in path[1:].split("/"))
    return re.sub(r"^\$?\.", "", re.sub(r"\[\*?\]", ".*", path))


class SoughtPlace(NamedTuple):
    """A key, field or header that is searched, with the identifiers sought there in text and binary form."""

    part: Literal["key", "header", "field", "key field"]
    name: str
    texts: dict[str, str]
    binary: dict[bytes, str]

    def __repr__(self) -> str:
        return "the key" if self.part == "key" else f"the {self.part} {self.name or '.'}"

    def named_by(self, value: Any) -> str | None:
        """Returns the sought identifier that a decoded value equals, or None if it equals none."""
        if isinstance(value, bytes):
            if value in self.binary and not _PRINTABLE.fullmatch(value):
                return self.binary[value]
            value = value.decode(errors="surrogateescape")
        elif isinstance(value, (float, Decimal)):
            # From 2**53 on, one float stands for several integers.
            value = None if isinstance(value, float) and abs(value) >= 2**53 else _number(str(value))
        if value is None or isinstance(value, bool):
            return None
        return self.texts.get(str(value))

    def may_be_named_by(self, value: Any) -> bool:
        """Whether a value equals the binary form of a sought identifier, which may be a coincidence.

        For example, the bytes of the Integer 875,966,769 are also the text 4611, which may be somebody else's
        id.
        """
        return isinstance(value, bytes) and value in self.binary


class People:
    """The people to find: a record matches if any of these places has one of its identifiers.

    `People(keys=[4711], fields={"customer.email": ["ann@example.com"]})`. `fields` are paths in values, and
    `key_fields` paths in keys. Raises WrongArgument.
    """

    def __init__(
        self,
        *,
        keys: Collection[Identifier] = (),
        headers: Mapping[str, Collection[Identifier]] | None = None,
        fields: Mapping[str, Collection[Identifier]] | None = None,
        key_fields: Mapping[str, Collection[Identifier]] | None = None,
    ) -> None:
        check("keys", keys, Collection[Identifier])
        for what, given in ("headers", headers), ("fields", fields), ("key_fields", key_fields):
            check(what, given, Mapping[str, Collection[Identifier]] | None)
        self.identifiers: set[str] = set()
        self.places = [
            *([self._place("key", "", keys)] if keys else []),
            *(self._place("header", name, each) for name, each in (headers or {}).items()),
            *(self._place("key field", name, each) for name, each in (key_fields or {}).items()),
            *(self._place("field", name, each) for name, each in (fields or {}).items()),
        ]
        if not self.places:
            raise WrongArgument("name the person to erase by a key, a header or a field")

    def _place(self, part: Any, name: str, identifiers: Iterable[Identifier]) -> SoughtPlace:
        if not name and part != "key":
            raise WrongArgument(f"the {part} in which to search for a person needs a name")
        place = SoughtPlace(part, name if part == "header" else dotted(name), {}, {})
        for text in map(str, identifiers):
            if not (plain := text.strip()):
                raise WrongArgument(f"an identifier for {place} is empty")
            self.identifiers.add(plain)
            if len(self.identifiers) > IDENTIFIERS_MAX:
                raise WrongArgument(f"one search takes at most {IDENTIFIERS_MAX:,} identifiers")
            texts, binary = _spellings(plain)
            place.texts.update(dict.fromkeys((text, *texts), plain))
            place.binary.update(dict.fromkeys(binary, plain))
        if not place.texts:
            raise WrongArgument(f"there is no identifier for {place}")
        return place

    def check_ticket(self, ticket: str) -> None:
        """Raises WrongArgument if an erasure order's ticket text contains a person's identifier, which the
        broker would store.

        A short identifier counts only as a whole word.
        """
        folded = ticket.casefold()
        for each in {text.casefold() for place in self.places for text in place.texts}:
            if each in folded and (
                len(each) > 3 or re.search(rf"(?<![^\W_]){re.escape(each)}(?![^\W_])", folded)
            ):
                raise WrongArgument(
                    "the ticket contains an identifier of the person to erase, and the broker would store "
                    "it permanently"
                )


def _spellings(text: str) -> tuple[list[str], list[bytes]]:
    texts, binary = [text, normalize("NFC", text), normalize("NFD", text)], []
    if _INTEGER.fullmatch(text):
        for size in 4, 8:
            with suppress(OverflowError):
                binary.append(int(text).to_bytes(size, "big", signed=text[0] == "-"))
    if _UUID.fullmatch(text):
        uuid = UUID(text)
        texts += [str(uuid), str(uuid).upper(), uuid.hex, uuid.hex.upper()]
        binary.append(uuid.bytes)
    elif _HEX.fullmatch(text):
        binary.append(bytes.fromhex(text))
    return texts, binary
