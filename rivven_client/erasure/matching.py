"""Decides whether a record contains the identifier of one of the people whose data is to be erased."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from rivven_client.connection import Connection
from rivven_client.erasure.decoding import SubjectDecoder, Unsearchable
from rivven_client.erasure.people import BINARY_SIZES, People, SoughtPlace, dotted, json_in, values_in
from rivven_client.payload_format import HEADER as SEALED_HEADER
from rivven_client.payload_format import KeyHeader, PayloadError
from rivven_client.records import UNREADABLE, Headers
from rivven_client.registry import in_context
from rivven_client.schema_ids import SchemaId, split_id

if TYPE_CHECKING:
    from rivven_client.payloads import Payloads

SEALED = "its producer has encrypted the value"


class RecordMatcher:
    """Tests the records of one topic for the identifiers of the people to erase.

    It also notes which of the searched fields and headers no record had, because a mistyped name finds
    nothing too.
    """

    def __init__(
        self, connection: Connection, topic: str, people: People, payloads: Payloads | None, context: str
    ) -> None:
        self._topic, self._places, self._payloads = topic, people.places, payloads
        self._paths = [place.name for place in self._places if place.part == "field"]
        self._keys, self._values = (
            SubjectDecoder(
                connection,
                in_context(context, f"{topic}-{subject}"),
                {step for place in self._places if place.part == part for step in place.name.split(".")},
            )
            for subject, part in (("key", "key field"), ("value", "field"))
        )
        self.found: set[str] = set()
        """The identifiers of the people to erase that were found in at least one record."""
        self._seen: set[int] = set()
        self._writer: SchemaId | None = None
        self._lacking = Counter[SchemaId | None]()
        """For each schema id, how many record values had none of the fields that are searched."""
        self._having: set[SchemaId | None] = set()

    def matches(self, key: bytes | None, value: bytes | None, headers: Headers) -> bool:
        """Whether the record contains the identifier of one of the people to erase.

        Raises Unsearchable if nothing matches, but a key, field or header could not be searched.
        """
        matched, doubt, has_field = False, "", False
        # The value is decoded on first need, and kept here. A match does not end the loop, because `found`
        # and the warnings need every place.
        decoded: list[Any] = []
        for number, place in enumerate(self._places):
            try:
                if place.part == "field":
                    if not value:
                        continue
                    decoded = decoded or [self._value(value, headers)]
                    values = values_in(decoded[0], place.name)
                else:
                    values = (
                        _header(place, headers) if place.part == "header" else self._key(place, key, headers)
                    )
                for each in values:
                    self._seen.add(number)
                    has_field |= place.part == "field"
                    if (identifier := place.named_by(each)) is not None:
                        self.found.add(identifier)
                        matched = True
                    elif place.may_be_named_by(each):
                        doubt = f"{place} is an identifier as a binary number, and something else as a text"
            except Unsearchable as error:
                doubt = str(error)
            except RecursionError:
                doubt = "the record is nested too deeply"
        if has_field:
            self._having.add(self._writer)
        elif decoded:
            self._lacking[self._writer] += 1
        if doubt and not matched:
            raise Unsearchable(doubt)
        return matched

    def warnings(self) -> Iterator[str]:
        for number, place in enumerate(self._places):
            if number not in self._seen:
                cure = (
                    "name a field of a key that has several" if place.part == "key" else "is the name right?"
                )
                yield f"{self._topic}: no record has a plain value in {place}; {cure}"
        if not self._having:
            return  # No record had any of the fields, which the warnings above have said.
        for writer, count in self._lacking.items():
            if writer is None or writer not in self._having:
                which = "records" if writer is None else f"records of schema {writer}"
                yield f"{self._topic}: {count:,} {which} have none of the fields; was one renamed?"

    def _key(self, place: SoughtPlace, key: bytes | None, headers: Headers) -> Iterator[Any]:
        if not key:
            return
        marked = _schema_of(key, headers, "key")
        try:
            if place.part != "key":
                yield from values_in(self._keys.load(*marked) if marked else json_in(key), place.name)
            elif not isinstance(
                node := _only_value(self._whole_key(place, key, marked)), (list, tuple, dict)
            ):
                yield node
        except Unsearchable as error:
            raise Unsearchable(f"the record's key cannot be searched: {error}") from None
        except ValueError:
            raise Unsearchable("the key is not JSON, and has no schema id") from None

    def _whole_key(self, place: SoughtPlace, key: bytes, marked: tuple[SchemaId, bytes] | None) -> Any:
        """Returns a key decoded by its schema or as JSON, or else its bytes.

        A Long, a UUID or a hash may look as if it began with a schema id. Looking that id up would send a
        part of the identifier to the registry, so such a key is decoded only if the id is expected.
        """
        named = place.named_by(key) is not None
        if marked is not None:
            in_header = len(marked[1]) >= len(key)
            by_chance = named or len(key) in BINARY_SIZES or not key.startswith(b"\0\0")
            if in_header or not by_chance or self._keys.expects(marked[0]):
                try:
                    return self._keys.load(*marked)
                except Unsearchable:
                    if not named:
                        raise
        elif not named and key.lstrip()[:1] in (b'"', b"{"):
            with suppress(ValueError):
                return json_in(key)
        return key

    def _value(self, value: bytes, headers: Headers) -> Any:
        if headers and SEALED_HEADER in dict(headers):
            value = self._opened(value, headers)
        marked = _schema_of(value, headers, "value")
        try:
            node = self._values.load(*marked) if marked else json_in(value)
        except Unsearchable as error:
            raise Unsearchable(f"the value: {error}") from None
        except ValueError:
            raise Unsearchable("the value is not JSON, and has no schema id") from None
        self._writer = marked[0] if marked else None
        return node

    def _opened(self, value: bytes, headers: Headers) -> bytes:
        """Returns the searchable form of a value that its producer has encrypted. Raises Unsearchable.

        Without keys, a value can still be searched if only other fields are encrypted.
        """
        with suppress(PayloadError):
            if self._payloads is not None:
                return self._payloads.open(self._topic, value, headers) or b""
            sealed = KeyHeader.decode(self._topic, dict(headers)[SEALED_HEADER] or b"").fields
            if sealed and not any(_overlap(dotted(each), path) for each in sealed for path in self._paths):
                return value
        raise Unsearchable(SEALED if self._payloads is None else f"{SEALED}, and your keys do not open it")


def _header(place: SoughtPlace, headers: Headers) -> Iterator[Any]:
    if headers is UNREADABLE:
        raise Unsearchable("a header's name is not UTF-8")
    for name, value in headers:
        if name == place.name and value is not None:
            yield value
            if value.startswith(b'"'):  # Spring and Connect write some headers as JSON.
                with suppress(ValueError):
                    yield json_in(value)


def _only_value(key: Any) -> Any:
    """Unwraps a key that has a single field, or Kafka Connect's JSON envelope of `schema` and `payload`."""
    while isinstance(key, (tuple, dict)):
        members = dict(key)
        if members.keys() == {"schema", "payload"}:
            key = members["payload"]
        elif len(key) == 1:
            [key] = members.values()
        else:
            break
    return key


def _schema_of(content: bytes, headers: Headers, part: str) -> tuple[SchemaId, bytes] | None:
    found = split_id(content, headers, part)
    return found if found and found[0] else None  # Small 8-byte integers look like schema id 0.


def _overlap(sealed: str, path: str) -> bool:
    steps = path.split(".")
    own = (step for step in sealed.split(".") if step != "*")
    return (
        not path or not {"*", "~"}.isdisjoint(steps) or all(a == b for a, b in zip(own, steps, strict=False))
    )
