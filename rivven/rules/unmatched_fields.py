"""The worker jobs that find what a mask selects in one topic, and which of its entries match nothing. Pure.

The jobs run the engine's own selection and walkers, so their results agree with what consumers get.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from difflib import SequenceMatcher
from typing import Any, Final

from msgspec import msgpack

from rivven.errors import InvalidRequest
from rivven.rules.field_paths import PATHS_MAX, Path, SchemaGraph, paths_in_json
from rivven.rules.field_selection import Selection, dotted_names
from rivven.rules.formats import walker_of
from rivven.rules.mask_comparison import Comparison, MaskVerdict, Miss
from rivven.rules.masks import Growth
from rivven.rules.rule import MaskField
from rivven.rules.schema_catalog import MessageIndexes
from rivven.rules.schema_versions import VersionedMask, select_masked_fields
from rivven.rules.walk_json import JsonTexts
from rivven.rules.walker import NotUnderstood
from rivven.schemas.schema import JSON, PROTOBUF, InvalidSchema, MissingExtra, SchemaSource
from rivven.schemas.shape import Shape
from rivven.schemas.tagged_shape import shape_with_metadata

SECONDS_MAX: Final = 5.0
"""The limit on the processor time of one job."""

_HINTS_MAX: Final = 20
_PATH_CHARACTERS_MAX: Final = 500
_CLOSE: Final = 0.85
_RENAMED: Final = 0.5
_PLAIN_JSON: Final = Shape(JSON, ("{}", ()))


def unmatched_in_topic(comparison: bytes) -> bytes:
    """Takes a `Comparison`, and returns a `MaskVerdict` for each of its masks. Raises InvalidRequest."""
    return _for_each_mask(comparison, _TopicFields.verdict)


def masked_in_topic(comparison: bytes) -> bytes:
    """Takes a `Comparison`, and returns the paths that each of its masks hides. Raises InvalidRequest."""
    return _for_each_mask(comparison, _TopicFields.masked)


def _for_each_mask(
    comparison: bytes, ask: Callable[[_TopicFields, MaskField, tuple[int, ...]], Any]
) -> bytes:
    given = msgpack.decode(comparison, type=Comparison)
    try:
        topic = _TopicFields(given)
        return msgpack.encode([ask(topic, config, ids) for config, ids in given.masks])
    except (InvalidSchema, MissingExtra) as error:
        raise InvalidRequest(f"a schema cannot be used: {error}") from None
    except NotUnderstood as error:
        raise InvalidRequest(error.problem) from None


class _TopicFields:
    def __init__(self, given: Comparison) -> None:
        self._given, self._deadline = given, time.thread_time() + SECONDS_MAX
        self._shapes: dict[int, Shape] = {}
        for schema_id, (source, metadata) in given.schemas.items():
            self._check_deadline()
            self._shapes[schema_id] = shape_with_metadata(SchemaSource(*source), metadata)
        self._graphs = {schema_id: SchemaGraph(shape) for schema_id, shape in self._shapes.items()}
        self._sampled: set[Path] = set()
        for schema_id, payload in given.samples:
            if self._shapes.get(schema_id, _PLAIN_JSON).type == JSON and len(self._sampled) < PATHS_MAX:
                self._sampled |= paths_in_json(payload)

    def _check_deadline(self) -> None:
        if time.thread_time() > self._deadline:
            raise InvalidRequest("the topic's schemas and rules take too long to compare")

    def verdict(self, config: MaskField, ids: tuple[int, ...]) -> MaskVerdict:
        versions = [self._shapes[each] for each in ids]
        # A field is matched by only the first of its tags, so each tag is also tried alone.
        configs = [config, *(MaskField(tags=(tag,)) for tag in config.tags[1:])]
        configs += [MaskField(tags=config.tags[:1])] if config.tags[1:] else []
        selections = [self._selection(each, versions) for each in configs]
        paths = set(self._sampled)
        for selection in selections:
            paths.update(self._visit(selection, ids))
        reached = {(excepts, entry) for each in selections for _, excepts, entry in each.reached}
        entries = [("tag", tag) for tag in config.tags] + [("field", field) for field in config.fields]
        entries += [("except", field) for field in config.except_ or ()]
        misses = [
            Miss(*each) for each in dict.fromkeys(entries) if (each[0] == "except", each[1]) not in reached
        ]
        shapes = [*versions, *(self._shapes[each] for each in self._given.referenced)]
        tags = {tag for shape in shapes for *_, given in (*shape.tagged, *shape.tag_paths) for tag in given}
        for miss in misses[:_HINTS_MAX]:
            self._check_deadline()
            miss.nearest, miss.likeness = _most_similar(
                miss.entry, tags if miss.kind == "tag" else _format_paths(miss, paths)
            )
            miss.close = miss.likeness >= _CLOSE and (miss.kind, miss.nearest) not in entries
        selects = (
            any(not excepts for excepts, _ in reached) or config.except_ is not None or bool(config.patterns)
        )
        return MaskVerdict(
            misses, selects, bool(selections[0].overruled), self._probably_renamed_fields(config, ids)
        )

    def masked(self, config: MaskField, ids: tuple[int, ...]) -> list[Path]:
        selection = self._selection(config, [self._shapes[each] for each in ids])
        leaves = self._sampled - {path[:end] for path in self._sampled for end in range(len(path))}
        paths = [path for path in sorted(leaves) if _masks_path(selection, path)]
        for schema_id in (*ids, *self._given.others):
            self._check_deadline()
            paths += self._graphs[schema_id].masked(selection.root)
        short = (path for path in paths if sum(map(len, path)) <= _PATH_CHARACTERS_MAX)
        return list(dict.fromkeys(short))[: PATHS_MAX // len(self._given.masks)]

    def _probably_renamed_fields(self, config: MaskField, ids: tuple[int, ...]) -> list[Miss]:
        """Returns the masked fields that the newest schema has probably renamed. Nothing links the old and
        new name in JSON Schema, or in Avro without an alias.
        """
        every = {*ids, *self._given.others}
        newest = every.intersection(self._given.newest)
        if not config.fields or config.except_ is not None or newest == every:
            return []
        # Walk the older and the newest schemas with a selection each. A field that only the older ones have
        # is probably renamed if the newest add an unmasked field with a similar name.
        old, new = (self._selection(config, [self._shapes[each] for each in ids]) for _ in range(2))
        former = set(self._paths(old, every - newest))
        added = [
            path for path in self._paths(new, newest) if path not in former and not _masks_path(new, path)
        ]
        gone = {entry for _, _, entry in old.reached - new.reached}
        misses = [Miss("field", field) for field in config.fields if field in gone][:_HINTS_MAX]
        for miss in misses:
            miss.nearest, miss.likeness = _most_similar(miss.entry, _format_paths(miss, added))
        return [miss for miss in misses if miss.likeness >= _RENAMED]

    def _selection(self, config: MaskField, versions: list[Shape]) -> Selection:
        others, referenced = (
            [self._shapes[i] for i in ids] for ids in (self._given.others, self._given.referenced)
        )
        return select_masked_fields(
            [VersionedMask("", config, versions)], others, referenced, b"sample", Growth()
        )

    def _paths(self, selection: Selection, ids: Iterable[int]) -> list[Path]:
        paths: list[Path] = []
        for schema_id in ids:
            self._check_deadline()
            paths += self._graphs[schema_id].visit(selection.root)
        return paths

    def _visit(self, selection: Selection, ids: tuple[int, ...]) -> list[Path]:
        paths = self._paths(selection, (*ids, *self._given.others))
        walkers, texts = {}, JsonTexts(Growth(), selects=True)
        for schema_id, payload in self._given.samples:
            self._check_deadline()
            shape, indexes = self._shapes.get(schema_id, _PLAIN_JSON), MessageIndexes()
            with suppress(NotUnderstood):
                if schema_id not in walkers:
                    walkers[schema_id] = walker_of(shape, selection.root, True, False, texts)
                path = indexes.read(payload, 0, len(payload)) if shape.type == PROTOBUF else ()
                walkers[schema_id].walk(payload, indexes.end, len(payload), path, None)
        return paths


def _masks_path(selection: Selection, path: Path) -> bool:
    spot = selection.root
    for name in path:
        spot = spot.item() if name == "*" else spot.field((name,), ())
    return spot.mask is not None


def _format_paths(miss: Miss, paths: Iterable[Path]) -> set[str]:
    """Returns the field paths in the notation of the unmatched entry. `except` takes no dotted paths, so it
    gets pointers.
    """
    names = dotted_names(miss.entry)
    if miss.entry.startswith("/") or (names and miss.kind == "except"):
        return {"".join("/" + name.replace("~", "~0").replace("/", "~1") for name in path) for path in paths}
    named = ([name for name in path if name != "*"] for path in paths)
    if names[:1] == ["$"]:
        return {".".join(["$", *path]) for path in named}
    return {".".join(path[-max(len(names), 1) :]) for path in named if path}


def _most_similar(entry: str, candidates: Iterable[str]) -> tuple[str, float]:
    """Returns the most similar candidate, ignoring case and separators, and its similarity."""
    matcher: Any = SequenceMatcher(None, "", _normalize_name(entry), autojunk=False)
    nearest, best = "", -1.0
    for candidate in sorted(candidates):
        matcher.set_seq1(_normalize_name(candidate))
        if matcher.quick_ratio() > best and (ratio := matcher.ratio()) > best:
            nearest, best = candidate, ratio
    return nearest[:200], best


def _normalize_name(name: str) -> str:
    return re.sub(r"[\W_]", "", name[-100:]).casefold()
