"""The worker job that finds what a change of schemas uncovers under a topic's masks. Pure.

It runs the engine's own selection over the schemas, and reads no record. A change uncovers

- a field of a known version that is clear afterwards, or gets a pattern that shows a part of it,
- a field that a new version leaves clear, although earlier versions have masked it under the same name, also
  if they are in another context,
- the fields of a Protobuf message, if a new version has another message at its index,
- the clear fields of a key, where keys were tokens throughout, or where values have the same name masked.

A field that is merely new uncovers nothing: no mask has ever hidden it.
"""

from __future__ import annotations

import json
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from msgspec import msgpack

from rivven.errors import InvalidRequest
from rivven.rules.field_paths import Path, SchemaGraph
from rivven.rules.field_selection import Spot
from rivven.rules.mask_comparison import Lineage, MaskedPart, MaskSchemas, SchemaChange
from rivven.rules.masks import Growth
from rivven.rules.rule import MaskField
from rivven.rules.schema_versions import VersionedMask, select_masked_fields
from rivven.rules.unmatched_fields import SECONDS_MAX
from rivven.rules.walker import NotUnderstood
from rivven.rules.weakened_masks import format_list
from rivven.schemas.protobuf.field_table import ProtobufTable
from rivven.schemas.schema import JSON, PROTOBUF, InvalidSchema, MissingExtra, SchemaSource
from rivven.schemas.shape import Shape
from rivven.schemas.tagged_shape import shape_with_metadata

_JSON_SCALARS: Final = ("string", "number", "integer", "boolean", "null")


class _Field(NamedTuple):
    message: str
    """The Protobuf message at which the path begins. Empty in the other formats."""
    path: Path

    def __str__(self) -> str:
        return ".".join(filter(None, (self.message, *self.path))) or "*"


_Patterns = dict[_Field, str | None]
"""The fields of a schema that hold values, each with its mask pattern, or None if it is clear."""


def uncovered_by_schemas(change: bytes) -> list[str]:
    """Takes a `SchemaChange`, and returns for each mask what it no longer hides, or "".

    Raises InvalidRequest if the schemas cannot be compared.
    """
    given = msgpack.decode(change, type=SchemaChange)
    try:
        schemas = _ChangedSchemas(given)
        return [", and ".join(dict.fromkeys(schemas.find_uncovered(*mask))) for mask in given.masks]
    except (InvalidSchema, MissingExtra) as error:
        raise InvalidRequest(f"a schema cannot be used: {error}") from None
    except NotUnderstood as error:
        raise InvalidRequest(error.problem) from None


class _ChangedSchemas:
    def __init__(self, given: SchemaChange) -> None:
        self._given = given
        self._deadline = time.thread_time() + SECONDS_MAX
        self._shapes: list[Shape] = []
        for source, metadata in given.schemas:
            self._check_deadline()
            self._shapes.append(shape_with_metadata(SchemaSource(*source), metadata))

    def _check_deadline(self) -> None:
        if time.thread_time() > self._deadline:
            raise InvalidRequest("the topic's schemas and rules take too long to compare")

    def find_uncovered(self, config: MaskField, values: MaskedPart, keys: MaskedPart) -> Iterator[str]:
        of_values = self._find_patterns(config, values.after, values.compared, keys=False)
        yield from self._describe_part(config, values, of_values, keys=False)
        of_keys = self._find_patterns(config, keys.after, keys.compared, keys=True)
        yield from self._describe_part(config, keys, of_keys, keys=True)
        known = [of_keys[each] for lineage in keys.lineages for each in lineage.known]
        shown = _clear_fields(of_keys[each] for lineage in keys.lineages for each in lineage.added)
        shown -= (shown_before := _clear_fields(known))
        if shown_before or self._given.is_made:
            names = _last_names(_masked_fields(of_values.values()))
            shown = {field for field in shown if not names.isdisjoint(field.path)}
        if shown:
            yield _list_fields(shown, keys=True)

    def _describe_part(
        self, config: MaskField, part: MaskedPart, after: dict[int, _Patterns], *, keys: bool
    ) -> Iterator[str]:
        """Describes what is uncovered in the values or in the keys, judged by their own versions."""
        uncovered: set[_Field] = set()
        if part.before != part.after:
            known = [each for lineage in part.lineages for each in lineage.known]
            for position, before in self._find_patterns(config, part.before, known, keys=keys).items():
                now = after[position]
                uncovered |= {field for field in before if _shows_more(before[field], now.get(field))}
        for lineage in (each for each in part.lineages if each.replaced):
            replaced = self._find_patterns(config, part.before, lineage.replaced, keys=keys).values()
            for position in lineage.added:
                self._check_deadline()
                uncovered |= _find_shed_masks(replaced, after[position])
        # The versions of a subject that arrives as a whole have never hidden more than each other.
        for lineage in (each for each in part.lineages if each.known or self._given.is_made):
            earlier = list(lineage.known)
            for position in lineage.added:
                self._check_deadline()
                uncovered |= _find_shed_masks([after[each] for each in earlier], after[position])
                if earlier:
                    yield from self._describe_moved_messages(lineage, earlier[-1], position, after)
                earlier.append(position)
        if uncovered:
            yield _list_fields(uncovered, keys=keys)

    def _describe_moved_messages(
        self, lineage: Lineage, old: int, new: int, patterns: dict[int, _Patterns]
    ) -> Iterator[str]:
        """A serializer that uses the latest version sends its id with the index of an older class."""
        before, after = _message_names(self._shapes[old]), _message_names(self._shapes[new])
        masked, now_masked = _masked_fields([patterns[old]]), _masked_fields([patterns[new]])
        for index, name in before.items():
            successor = after.get(index, name)
            paths = {field.path for field in masked if field.message == name}
            if successor == name or not paths:
                continue
            is_renamed = name not in after.values() and all(
                _Field(successor, path) in now_masked for path in paths
            )
            if not is_renamed:
                yield (
                    f"the masked fields of the message {name[:100]}, whose index in {lineage.subject}"
                    f" belongs to {successor[:100]} now (add new messages at the end)"
                )

    def _find_patterns(
        self, config: MaskField, schemas: MaskSchemas, positions: Iterable[int], *, keys: bool
    ) -> dict[int, _Patterns]:
        """Returns how the mask treats each of the schemas at `positions`, given all that it reads."""
        versions, siblings, referenced = (
            [self._shapes[each] for each in some]
            for some in (schemas.versions, schemas.siblings, schemas.referenced)
        )
        selection = select_masked_fields(
            [VersionedMask("", config, versions)],
            siblings,
            referenced,
            b"sample",
            Growth(),
            keys,
            reference_names=schemas.reference_names,
        )
        return {position: self._walk_schema(position, selection.root) for position in positions}

    def _walk_schema(self, position: int, root: Spot) -> _Patterns:
        self._check_deadline()
        shape = self._shapes[position]
        names = list(_message_names(shape).values()) or [""]
        patterns: _Patterns = {}
        for start, path, spot in SchemaGraph(shape).all_leaves(root):
            if path or _is_open_object(shape):  # A key that is a single text or number is always a token.
                patterns[_Field(names[start], path)] = None if spot.mask is None else spot.mask.pattern
        return patterns


def _is_open_object(shape: Shape) -> bool:
    """Whether a schema that declares no field lets a record have fields all the same."""
    if shape.type != JSON:
        return False
    document = json.loads(shape.table[0])
    return not isinstance(document, dict) or document.get("type") not in _JSON_SCALARS


def _message_names(shape: Shape) -> dict[tuple[int, ...], str]:
    """Returns the names of a Protobuf schema's messages by their indexes, in the order of its roots."""
    if shape.type != PROTOBUF:
        return {}
    return {tuple(index): shape.namespaces[row][0] for index, row in ProtobufTable(*shape.table).roots}


def _shows_more(before: str | None, after: str | None) -> bool:
    return before is not None and after != before and (after is None or "{" in after)


def _find_shed_masks(earlier: Collection[_Patterns], new: _Patterns) -> set[_Field]:
    """Returns the newly clear fields that have the name of a masked field which `new` no longer masks."""
    lost = _last_names(_masked_fields(earlier) - _masked_fields([new]))
    return {
        field for field in _clear_fields([new]) - _clear_fields(earlier) if not lost.isdisjoint(field.path)
    }


def _masked_fields(schemas: Iterable[_Patterns]) -> set[_Field]:
    return {field for each in schemas for field, pattern in each.items() if pattern is not None}


def _clear_fields(schemas: Iterable[_Patterns]) -> set[_Field]:
    return {field for each in schemas for field, pattern in each.items() if pattern is None}


def _last_names(fields: Iterable[_Field]) -> set[str]:
    named = ([name for name in field.path if name != "*"] for field in fields)
    return {names[-1] for names in named if names}


def _list_fields(fields: Collection[_Field], *, keys: bool) -> str:
    return format_list("the key fields" if keys else "the fields", sorted(map(str, fields)))
