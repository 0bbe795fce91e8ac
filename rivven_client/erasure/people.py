"""Holds the identifiers of the people to erase, and tests whether a decoded key, header or value has one.

This module does no I/O, and none of its messages quotes an identifier.
"""

from __future__ import annotations

import html
import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import cached_property
from typing import Any, Literal, NamedTuple
from unicodedata import normalize
from urllib.parse import unquote
from uuid import UUID

from rivven_client.arguments import check
from rivven_client.erasure.spelling_variants import (
    SCALE_MAX,
    IdentifierIndex,
    TextDifference,
    is_printable,
    plain_number,
    spellings_of,
    text_of,
    unscaled_number,
)
from rivven_client.failures import WrongArgument

Identifier = str | int | UUID
Part = Literal["key", "header", "field", "key field", "header field"]

IDENTIFIERS_MAX = 100_000
BINARY_SIZES = (4, 8, 16)
"""The lengths in bytes of a binary identifier: Java's Integer, Java's Long, and a UUID."""

WRAPPERS = frozenset(("string", "int", "long", "bytes", "$oid", "$numberLong", "$numberInt", "$uuid"))
"""The member names with which Avro's unions and MongoDB's types wrap a plain value in JSON."""

_SHORT_CHARACTERS = 3
_ESCAPED_TIMES_MAX = 3
"""A link inside a link is escaped again."""
_FIELD_NAME = re.compile(r"(?!.*[0-9]{3})(?:[^\W\d]|\$\w)[\w$. -]{0,99}")
_IGNORED = {
    TextDifference.CASE: "ignoring case",
    TextDifference.SPELLING: "ignoring padding and the spelling of numbers",
    TextDifference.IN_TEXT: "also within a text",
}

_decode = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=str, parse_float=plain_number, strict=False
).decode


def json_in(content: bytes | str) -> Any:
    """Parses JSON for a search. Raises ValueError.

    An object becomes a tuple of pairs, which keeps repeated names, and a number becomes text.
    """
    try:
        return _decode(content if isinstance(content, str) else content.decode(json.detect_encoding(content)))
    except RecursionError, ArithmeticError:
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
        if not path and (number := decimal_in(node)) is not None:
            yield number
        takes_all, may_wrap = path[:2] in ("*", "*."), len(node) == 1
        for name, inner in node.items() if isinstance(node, dict) else node:
            if path == "~":
                yield name
            elif takes_all:
                yield from values_in(inner, path[2:])
            elif path and name in path and f"{path}.".startswith(f"{name}."):  # A name may have dots itself.
                yield from values_in(inner, path[len(name) + 1 :])
            elif may_wrap and name in WRAPPERS:
                yield from values_in(inner, path)
    elif not path:
        yield node
    elif isinstance(node, (str, bytes)) and node.lstrip()[:1] in ("{", "[", b"{", b"["):
        with suppress(ValueError):
            yield from values_in(json_in(node), path)


def decimal_in(node: Any) -> Decimal | None:
    """Returns the number of an object of `scale` and `value`, which is Debezium's unconstrained `numeric`."""
    members = dict(node)
    if members.keys() != {"scale", "value"} or not re.fullmatch(r"[0-9]{1,2}", str(members["scale"])):
        return None
    unscaled = unscaled_number(members["value"])
    return None if unscaled is None else Decimal(f"{unscaled}e-{members['scale']}")


def is_field_name(name: str) -> bool:
    """Whether a name looks like one that a programmer chose, and not like an address or a number."""
    return _FIELD_NAME.fullmatch(name) is not None and name == name.rstrip()


def dotted(path: str) -> str:
    """Converts a field path to dotted form: `items[*].id`, `$.items[].id` and `/items/*/id` give
    `items.*.id`.

    A lone dot means the whole value.
    """
    if path.startswith("/"):
        return ".".join(step.replace("~1", "/").replace("~0", "~") for step in path[1:].split("/"))
    return re.sub(r"^\$?\.", "", re.sub(r"\[\*?\]", ".*", path))


def _readings_of(text: str) -> set[str]:
    """Returns a text as it is, and without the escapes of URLs, forms and HTML."""
    readings = {text}
    for _ in range(_ESCAPED_TIMES_MAX):
        text = normalize("NFKC", html.unescape(unquote(text)))
        readings.add(text)
    return readings | {each.replace("+", " ") for each in readings}


class SoughtPlace(NamedTuple):
    """A key, field or header that is searched, with the identifiers sought there in text and binary form."""

    part: Part
    name: str
    texts: dict[str, str]
    binary: dict[bytes, str]
    label: str = ""
    """The place in words that may be stored, such as "field customer.id". They hold no identifier."""

    def __repr__(self) -> str:
        return f"the {self.label or self.part}"

    def named_by(self, value: Any) -> str | None:
        """Returns the sought identifier that a decoded value equals, or None if it equals none."""
        if isinstance(value, bytes) and value in self.binary and not is_printable(value):
            return self.binary[value]
        text = text_of(value)
        return None if text is None else self.texts.get(text)

    def may_be_named_by(self, value: Any) -> bool:
        """Whether a value equals the binary form of a sought identifier, which may be a coincidence.

        For example, the bytes of the Integer 875,966,769 are also the text 4611, which may be somebody else's
        id.
        """
        return isinstance(value, bytes) and value in self.binary


class People:
    """The people to find: a record matches if any of these places has one of its identifiers.

    `People(keys=[4711], fields={"customer.email": ["ann@example.com"]})`. `fields` are paths in values,
    `key_fields` paths in keys, and `header_fields` paths that begin with a header's name.

    A value must equal an identifier, unless `ignore_case`, `ignore_spelling` (padding, and the spelling of
    numbers) or `in_text` (as a whole word or address in a text) allow more. With `decimal_scale`, a text
    is also read as a base64 decimal with so many decimal places. Raises WrongArgument.
    """

    def __init__(
        self,
        *,
        keys: Collection[Identifier] = (),
        headers: Mapping[str, Collection[Identifier]] | None = None,
        fields: Mapping[str, Collection[Identifier]] | None = None,
        key_fields: Mapping[str, Collection[Identifier]] | None = None,
        header_fields: Mapping[str, Collection[Identifier]] | None = None,
        ignore_case: bool = False,
        ignore_spelling: bool = False,
        in_text: bool = False,
        decimal_scale: int | None = None,
    ) -> None:
        check("keys", keys, Collection[Identifier])
        named: dict[Part, Mapping[str, Collection[Identifier]] | None] = {
            "header": headers,
            "header field": header_fields,
            "key field": key_fields,
            "field": fields,
        }
        for part, given in named.items():
            check(f"{part.replace(' ', '_')}s", given, Mapping[str, Collection[Identifier]] | None)
        self.ignored = TextDifference.NONE
        """The differences with which a value still matches."""
        for what, wanted, difference in (
            ("ignore_case", ignore_case, TextDifference.CASE),
            ("ignore_spelling", ignore_spelling, TextDifference.SPELLING),
            ("in_text", in_text, TextDifference.IN_TEXT),
        ):
            check(what, wanted, bool)
            if wanted:
                self.ignored |= difference
        check("decimal_scale", decimal_scale, int | None)
        if decimal_scale is not None and not 0 <= decimal_scale <= SCALE_MAX:
            raise WrongArgument(f"the scale of a decimal is between 0 and {SCALE_MAX}")
        self.decimal_scale = decimal_scale
        self.identifiers: set[str] = set()
        places = [self._place("key", "", keys)] if keys else []
        for part, given in named.items():
            places += [self._place(part, name, each) for name, each in (given or {}).items()]
        if not places:
            raise WrongArgument("name the person to erase by a key, a header or a field")
        self.places = places
        self.places = [place._replace(label=self._label(place)) for place in places]

    def _place(self, part: Part, name: str, identifiers: Iterable[Identifier]) -> SoughtPlace:
        if not name and part != "key":
            raise WrongArgument(f"the {part} in which to search for a person needs a name")
        place = SoughtPlace(part, name if part == "header" else dotted(name), {}, {})
        for text in map(str, identifiers):
            if not (plain := text.strip()):
                raise WrongArgument(f"an identifier for {place} is empty")
            self.identifiers.add(plain)
            if len(self.identifiers) > IDENTIFIERS_MAX:
                raise WrongArgument(f"one search takes at most {IDENTIFIERS_MAX:,} identifiers")
            spellings = spellings_of(plain)
            place.texts.update(dict.fromkeys((text, *spellings.texts), plain))
            place.binary.update(dict.fromkeys(spellings.binary, plain))
        if not place.texts:
            raise WrongArgument(f"there is no identifier for {place}")
        return place

    def _label(self, place: SoughtPlace) -> str:
        if place.part == "key":
            return "key"
        names = [step for step in place.name.split(".") if step not in ("", "*", "~")]
        # A path through a map has one of its keys, which may name the person.
        if not all(map(is_field_name, names)) or self._mentioned_in(place.name):
            return f"{place.part} number {self.places.index(place) + 1} (its name is withheld)"
        return f"{place.part} {place.name or '.'}"

    @cached_property
    def index(self) -> IdentifierIndex:
        """The identifiers, prepared for searching."""
        return IdentifierIndex(self.identifiers)

    def is_identifier(self, content: bytes) -> bool:
        """Whether these bytes are one of the identifiers, in any of the places."""
        return any(place.named_by(content) is not None for place in self.places)

    def found_in(self, place: SoughtPlace, value: Any) -> list[str]:
        """Returns the identifiers of a place that a decoded value matches."""
        equal = place.named_by(value)
        found = [] if equal is None else [equal]
        if self.ignored or self.decimal_scale is not None:
            scales = () if self.decimal_scale is None else (self.decimal_scale,)
            found += [
                hit.identifier
                for hit in self.index.hits(value, scales)
                if hit.difference in self.ignored and hit.identifier in place.texts
            ]
        return found

    def described_places(self) -> list[str]:
        """Returns what is searched and how, in words that hold no identifier."""
        manners = [words for difference, words in _IGNORED.items() if difference in self.ignored]
        if self.decimal_scale is not None:
            manners.append("also as a base64 decimal")
        return [", ".join([place.label, *manners]) for place in self.places]

    def check_ticket(self, ticket: str) -> None:
        """Raises WrongArgument if an erasure order's ticket text contains a person's identifier, which the
        broker would store.
        """
        if self._mentioned_in(ticket):
            raise WrongArgument(
                "the ticket contains an identifier of the person to erase, and the broker would store "
                "it permanently"
            )

    def _mentioned_in(self, text: str) -> bool:
        """Whether a text contains an identifier, also escaped, or in a spelling that is a near miss."""
        return any(self._quoted_in(each) or self._has_spelling_variant(each) for each in _readings_of(text))

    def _has_spelling_variant(self, text: str) -> bool:
        return any(len(hit.identifier) > _SHORT_CHARACTERS for hit in self.index.hits(text))

    def _quoted_in(self, text: str) -> bool:
        """Whether a text has an identifier's characters. A short one counts only as a whole word."""
        folded = text.casefold()
        return any(
            each in folded
            and (
                len(each) > _SHORT_CHARACTERS or re.search(rf"(?<![^\W_]){re.escape(each)}(?![^\W_])", folded)
            )
            for place in self.places
            for each in map(str.casefold, place.texts)
        )
