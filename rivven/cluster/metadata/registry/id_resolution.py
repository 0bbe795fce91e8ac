"""Decides which schema an id in a topic's record means. Pure.

Masks, validation, the console, bridges and the registry's routes all ask here. Queries and the SDK ask the
routes.

A record names no context. A new schema gets an id that no context has had, but imports and bridges keep
their sources' ids, and up to 0.7.0 every context counted from 1. So the subjects decide:

| who has the id                       | it means            | in doubt if                                   |
|--------------------------------------|---------------------|-----------------------------------------------|
| a subject that counts for the topic  | that subject's      | another such subject has another schema, or   |
|                                      | schema              | nobody has named the subject and the default  |
|                                      |                     | context has a record type                     |
| no such subject, as with a copied    | the default         | another context has or had a schema that is   |
| record or RecordNameStrategy         | context's schema    | as likely                                     |

A record type is a schema that any topic may hold: its subject is named after no topic, and no schema refers
to it. Deleted versions count, because their records remain: even a permanent deletion ends no doubt.

A reader that only decodes may take the likelier schema. A mask must not: a field that it reads under a wrong
name stays clear. A rule ends the doubt by listing a bare context, such as `:.eu:`, among its subjects.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import NamedTuple

from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import (
    SchemaRetired,
    StoredSchema,
    in_context,
    split_subject,
    topic_of_subject,
)


class Resolution(NamedTuple):
    schema: StoredSchema | None
    """The schema that readers get. None if there is none, or if several are equally likely."""
    in_doubt: bool = False
    """Whether the record may have been written with another schema."""


class IdResolver:
    """Resolves the ids in one topic's records. Use it only until the registry changes."""

    def __init__(self, index: SubjectIndex, topic: str, listed: Iterable[str] = ()) -> None:
        """`topic` has no namespace prefix. `listed` are the subjects and bare contexts in its rules."""
        self._index = index
        self._topic = topic
        self._parts = f"{topic}-key", f"{topic}-value"
        names = [split_subject(each) for each in listed]
        self._contexts = {context for context, name in names if not name}
        self._listed = {in_context(context, name) for context, name in names if name}
        self._alias_targets = {index.resolve_alias(each) for each in (*self._parts, *self._listed)}

    def counts(self, subject: str) -> bool:
        """Whether a subject's schemas are meant for the topic: it is listed, or named after the topic."""
        if subject in self._listed:
            return True
        context, name = split_subject(subject)
        if self._contexts and context not in self._contexts:
            return False
        topic, dash, _ = name.rpartition("-")
        return (bool(dash) and topic == self._topic) or subject in self._alias_targets

    def namesakes(self) -> list[str]:
        """Returns the subjects in other contexts that stand in for the default context's `TOPIC-value`."""
        index, name = self._index, f"{self._topic}-value"
        if not self._contexts and index.live(name):
            return []
        subjects = (in_context(context, name) for context in self._contexts or index.last_ids if context)
        return sorted(subject for subject in subjects if subject in index.subjects)

    def with_guid(self, guid: bytes) -> list[StoredSchema]:
        """Returns the copies of one schema in all contexts, first those that are meant for the topic."""
        return sorted(self._index.with_guid(guid), key=lambda schema: not self.is_own(schema))

    def resolve(self, schema_id: int, subject: str = "") -> Resolution:
        """Resolves an id. A reader that knows its subject's name passes it, without a context."""
        index = self._index
        if not self._contexts and index.last_ids.keys() <= {""}:
            return Resolution(index.by_id(schema_id))
        found = self._resolve_stored(index.with_id(schema_id), subject)
        if found.schema is None or found.in_doubt:
            return found
        was_own = any(self.counts(each.subject) for each in self._retired_rivals(found.schema))
        return Resolution(found.schema, was_own)

    def resolve_for_readers(self, schema_id: int) -> list[StoredSchema]:
        """Returns what readers of keys and of values get for an id: one schema, or two if they differ."""
        found = (self.resolve(schema_id, part).schema for part in self._parts)
        return list({schema.digest: schema for schema in found if schema is not None}.values())

    def _resolve_stored(self, schemas: Sequence[StoredSchema], subject: str) -> Resolution:
        """Resolves an id among the schemas that have it now."""
        exact = [schema for schema in schemas if subject and self._has_subject(schema, subject)]
        if own := exact or [schema for schema in schemas if self.is_own(schema)]:
            return self._resolve_own(own)
        if self._contexts:
            return resolve_among([schema for schema in schemas if schema.context in self._contexts])
        return self._resolve_foreign(schemas)

    def _resolve_own(self, own: Sequence[StoredSchema]) -> Resolution:
        """Resolves an id that the topic's subjects have. In `own`, the default context comes first."""
        named = [schema for schema in own if not schema.context or self._is_listed(schema)]
        if named:
            return Resolution(named[0], _differ(own))
        default = None if self._contexts else self._index.by_id(own[0].id)
        if default is None or _differ(own):
            return resolve_among(own)
        return Resolution(own[0], _differ([*own, default]) and self.is_record_type(default))

    def _resolve_foreign(self, schemas: Sequence[StoredSchema]) -> Resolution:
        """Resolves an id that no subject of the topic has."""
        if not schemas or schemas[0].context:
            return Resolution(None)
        default = schemas[0]
        rivals = [schema for schema in schemas if schema.digest != default.digest]
        retired = self._retired_rivals(default)
        if self.is_record_type(default):
            was_record_type = any(each.subject and _names_no_topic(each.subject) for each in retired)
            return Resolution(default, was_record_type or any(map(self._has_subject_of_no_topic, rivals)))
        return Resolution(default, bool(rivals or retired))

    def _retired_rivals(self, schema: StoredSchema) -> list[SchemaRetired]:
        """Returns the other schemas that had this one's id until they were deleted permanently."""
        return [each for each in self._retired_by_id.get(schema.id, ()) if each.digest != schema.digest]

    @cached_property
    def _retired_by_id(self) -> dict[int, list[SchemaRetired]]:
        found: dict[int, list[SchemaRetired]] = {}
        for each in self._index.retired.values():
            found.setdefault(each.id, []).append(each)
        return found

    def is_own(self, schema: StoredSchema) -> bool:
        return any(self.counts(use.subject) for use in self._index.uses(schema))

    def _is_listed(self, schema: StoredSchema) -> bool:
        return any(use.subject in self._listed for use in self._index.uses(schema))

    def _has_subject(self, schema: StoredSchema, name: str) -> bool:
        return any(split_subject(use.subject)[1] == name for use in self._index.uses(schema))

    def _has_subject_of_no_topic(self, schema: StoredSchema) -> bool:
        return any(_names_no_topic(use.subject) for use in self._index.uses(schema))

    def is_record_type(self, schema: StoredSchema) -> bool:
        is_part = any(map(self._index.referrers, self._index.uses(schema)))
        return self._has_subject_of_no_topic(schema) and not is_part


def _names_no_topic(subject: str) -> bool:
    return topic_of_subject(subject) == split_subject(subject)[1]


def _differ(schemas: Iterable[StoredSchema]) -> bool:
    return len({schema.digest for schema in schemas}) > 1


def resolve_among(schemas: Sequence[StoredSchema]) -> Resolution:
    """Resolves an id among schemas that are equally likely."""
    if _differ(schemas):
        return Resolution(None, True)
    return Resolution(next(iter(schemas), None))
