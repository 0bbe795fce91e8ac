"""The state of one schema registry, with its indexes and queries. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from copy import copy
from hashlib import sha256
from itertools import groupby
from typing import Any, Self

from rivven.cluster.metadata.registry.records import (
    READONLY_OVERRIDE,
    READWRITE,
    ContextCounted,
    RegistryRefusal,
    SchemaReference,
    SchemaRetired,
    StoredSchema,
    SubjectSettings,
    SubjectVersion,
    VersionRemoved,
    in_context,
    split_subject,
)
from rivven.schemas.schema import SchemaSource

RETIRED_IDS_MAX = 10_000
"""How many permanently deleted schema ids a registry remembers, so that no import gives them to another
schema.

Limit (Schema registry): deleted schema ids that a namespace protects from reuse by imports. Refusal: the
oldest is forgotten.
"""

_ENTRY_BYTES = 512
"""The estimated memory of a registry entry and its index entries, without its texts."""

_RETIRED_BYTES = 128

_IDS_PER_EVENT = 1_000

GLOBAL_SCOPE = ":.__GLOBAL:"
"""Confluent's global context, whose settings apply when no other scope has any."""

SchemaKey = tuple[str, int]
"""The key of a schema as (context, schema id), or of a subject's version as (subject, version number)."""


class SubjectIndex:
    """One registry's state. `version` rises with every change. `size` is the bytes counted against limits."""

    def __init__(self) -> None:
        self.version = self.size = 0
        self.subjects: dict[str, dict[int, SubjectVersion]] = {}
        self.settings: dict[str, SubjectSettings] = {}
        self.last_ids: dict[str, int] = {}
        self.retired: dict[SchemaKey, SchemaRetired] = {}
        self._schemas: dict[SchemaKey, StoredSchema] = {}
        self._confirmed: dict[str, set[SchemaKey]] = {}
        """By source: the schemas that have come from there, or were found to have the same id there."""
        self._links: dict[tuple[Any, ...], dict[SchemaKey, None]] = {}
        """Secondary indexes: schemas by id, GUID or digest, versions by schema, referrers by version."""

    def by_id(self, schema_id: int, context: str = "") -> StoredSchema | None:
        return self._schemas.get((context, schema_id))

    def is_confirmed(self, key: SchemaKey, source: str) -> bool:
        """Whether this (context, schema id) is known to mean the same schema at `source`."""
        return key in self._confirmed.get(source, ())

    def digests(self) -> Iterator[tuple[int, str]]:
        """Yields (id, digest) for each schema of the default context, including permanently deleted ones."""
        every: dict[SchemaKey, SchemaRetired | StoredSchema] = {**self.retired, **self._schemas}
        return ((each.id, each.digest) for each in every.values() if not each.context)

    def by_guid(self, guid: bytes) -> StoredSchema | None:
        """Returns the schema with this GUID. Among several contexts, the default one is preferred."""
        return next(iter(self.with_guid(guid)), None)

    def with_id(self, schema_id: int) -> list[StoredSchema]:
        """Returns each context's schema with this id, the default one first. See `IdResolver`."""
        return self._schemas_by_link("id", schema_id)

    def digests_of_id(self, schema_id: int) -> set[str]:
        """Returns the digests of the schemas that any context has or had under this id."""
        retired = (self.retired.get((context, schema_id)) for context in self.last_ids)
        return {each.digest for each in self.with_id(schema_id)} | {each.digest for each in retired if each}

    def with_guid(self, guid: bytes) -> list[StoredSchema]:
        return self._schemas_by_link("guid", guid)

    def with_digest(self, context: str, digest: str) -> list[StoredSchema]:
        return self._schemas_by_link("digest", context, digest)

    def referrers(self, version: SubjectVersion) -> list[StoredSchema]:
        return self._schemas_by_link("referrers", version.subject, version.version)

    def _schemas_by_link(self, *link: Any) -> list[StoredSchema]:
        return [self._schemas[key] for key in sorted(self._links.get(link, ()))]

    def uses(self, schema: StoredSchema) -> list[SubjectVersion]:
        """Returns the subject versions that use this schema, including the soft-deleted ones."""
        keys = self._links.get(("uses", schema.context, schema.id), ())
        return [self.subjects[subject][number] for subject, number in sorted(keys)]

    def versions(self, subject: str) -> list[SubjectVersion]:
        """Returns a subject's versions, oldest first, including the soft-deleted ones."""
        return [version for _, version in sorted(self.subjects.get(subject, {}).items())]

    def live(self, subject: str) -> list[SubjectVersion]:
        return [version for version in self.versions(subject) if not version.deleted]

    def ids_of(self, subject: str) -> frozenset[int]:
        """Returns the schema ids of a subject's versions, including the soft-deleted ones."""
        return frozenset(version.id for version in self.subjects.get(subject, {}).values())

    def schema_of(self, version: SubjectVersion) -> StoredSchema:
        return self._schemas[split_subject(version.subject)[0], version.id]

    def referenced(self, context: str, reference: SchemaReference) -> SubjectVersion | None:
        return self.subjects.get(in_context(context, reference.subject), {}).get(reference.version)

    def needs(
        self, context: str, references: Iterable[SchemaReference]
    ) -> Iterator[tuple[str, SubjectVersion]]:
        """Yields (reference name, version) for all transitive references, dependencies first."""
        seen: set[tuple[str, SubjectVersion]] = set()
        stack: list[tuple[Any, str, Iterator[SchemaReference]]] = [(None, context, iter(references))]
        while stack:
            named, within, left = stack[-1]
            if (reference := next(left, None)) is None:
                stack.pop()
                yield from [named] if named else ()
            elif (found := self.referenced(within, reference)) and (reference.name, found) not in seen:
                seen.add((reference.name, found))
                schema = self.schema_of(found)
                stack.append(((reference.name, found), schema.context, iter(schema.references)))

    def source(self, schema: StoredSchema) -> SchemaSource:
        """Returns a schema's text with all its references. Of two with the same name, the first wins."""
        texts: dict[str, str] = {}
        for name, version in self.needs(schema.context, schema.references):
            texts.setdefault(name, self.schema_of(version).text)
        return SchemaSource(schema.type, schema.text, tuple(texts.items()))

    def find(self, subject: str, number: int, *, deleted: bool = False) -> SubjectVersion:
        """Returns a subject's version `number`, or the latest for -1. Raises RegistryRefusal."""
        versions = self.versions(subject) if deleted else self.live(subject)
        if not versions:
            raise RegistryRefusal(40401, f"Subject '{subject}' not found.")
        found = versions[-1] if number == -1 else self.subjects[subject].get(number)
        if found is None or (found.deleted and not deleted):
            raise RegistryRefusal(40402, f"Version {number} not found.")
        return found

    def own(self, scope: str) -> SubjectSettings:
        return self.settings.get(scope) or SubjectSettings(scope)

    def _inherited_settings(self, scope: str) -> list[SubjectSettings]:
        """Returns the settings that apply to a registry subject or context: the global ones, the context's
        and the subject's own.

        Later ones override earlier ones.
        """
        scopes = GLOBAL_SCOPE, "", in_context(split_subject(scope)[0], ""), scope
        return [self.own(each) for each in (scopes[:1] if scope == GLOBAL_SCOPE else scopes)]

    def config(self, scope: str) -> dict[str, Any]:
        """Returns the effective config of a registry subject or context, including the settings that it
        inherits.
        """
        config = {"compatibilityLevel": "BACKWARD"}
        for settings in self._inherited_settings(scope):
            config.pop("alias", None)
            config |= json.loads(settings.config or "{}")
        return config

    def resolve_alias(self, subject: str) -> str:
        """Returns the subject that an alias stands for. Any other subject is returned unchanged."""
        context, name = split_subject(subject)
        alias = self.config(subject).get("alias") if name and subject in self.settings else None
        return in_context(context, alias) if alias else subject

    def mode(self, scope: str) -> str:
        modes = [settings.mode for settings in self._inherited_settings(scope) if settings.mode]
        return READONLY_OVERRIDE if READONLY_OVERRIDE in modes else modes[-1] if modes else READWRITE

    def revision(self, subject: str, references: Iterable[SchemaReference]) -> str:
        """Returns a digest of all state that affects a new version of the subject. All nodes get the same."""
        targets = [self.referenced(split_subject(subject)[0], reference) for reference in references]
        state = self.versions(subject), self._inherited_settings(subject), targets
        return sha256(ascii(state).encode()).hexdigest()

    def growth(self, event: Any) -> int:
        """Returns the bytes that applying `event` would add to `size`."""
        match event:
            case StoredSchema(context=context):
                return _size(event) + (0 if context in self.last_ids else _ENTRY_BYTES)
            case ContextCounted(context):
                return 0 if context in self.last_ids else _ENTRY_BYTES
            case SubjectVersion(subject, number):
                return 0 if number in self.subjects.get(subject, ()) else _size(event)
            case VersionRemoved(subject, number):
                return -_size(self.subjects[subject][number])
            case SchemaRetired(context, schema_id):
                kept = (context, schema_id) not in self.retired and len(self.retired) < RETIRED_IDS_MAX
                return kept * _RETIRED_BYTES - _size(self.by_id(schema_id, context))
            case SubjectSettings(scope):
                return _size(event if event.config or event.mode else None) - _size(self.settings.get(scope))
        return 0

    def apply(self, event: Any, version: int) -> None:
        self.version = version
        self.size += self.growth(event)
        match event:
            case StoredSchema(context, schema_id) | ContextCounted(context, schema_id):
                self.last_ids[context] = max(self.last_ids.get(context, 0), schema_id)
                if isinstance(event, StoredSchema):
                    self._schemas[context, schema_id] = event
                    self._update_links(_links_of(event), (context, schema_id), True)
                elif event.confirmed:
                    keys = ((context, each) for each in event.confirmed)
                    self._confirmed.setdefault(event.source, set()).update(keys)
            case SubjectVersion(subject, number, schema_id):
                self.subjects.setdefault(subject, {})[number] = event
                self._update_links([("uses", split_subject(subject)[0], schema_id)], (subject, number), True)
            case VersionRemoved(subject, number):
                gone = self.subjects[subject].pop(number)
                self._update_links([("uses", split_subject(subject)[0], gone.id)], (subject, number), False)
                if not self.subjects[subject]:
                    del self.subjects[subject]
            case SchemaRetired(context, schema_id):
                if schema := self._schemas.pop((context, schema_id), None):
                    self._update_links(_links_of(schema), (context, schema_id), False)
                for confirmed in self._confirmed.values():
                    confirmed.discard((context, schema_id))
                self.retired[context, schema_id] = event
                if len(self.retired) > RETIRED_IDS_MAX:
                    del self.retired[next(iter(self.retired))]
            case SubjectSettings(scope, config, mode) if config or mode:
                self.settings[scope] = event
            case SubjectSettings(scope):
                self.settings.pop(scope, None)

    def with_events(self, events: Iterable[Any]) -> Self:
        """Returns a copy to which these events are applied, so that a change can be judged beforehand."""
        other = copy(self)
        other.subjects = {subject: versions.copy() for subject, versions in self.subjects.items()}
        other.settings, other.last_ids = self.settings.copy(), self.last_ids.copy()
        other.retired, other._schemas = self.retired.copy(), self._schemas.copy()
        other._confirmed = {source: keys.copy() for source, keys in self._confirmed.items()}
        other._links = {link: keys.copy() for link, keys in self._links.items()}
        for event in events:
            other.apply(event, self.version + 1)
        return other

    def _update_links(self, links: Iterable[tuple[Any, ...]], key: SchemaKey, present: bool) -> None:
        for link in set(links):
            if present:
                self._links.setdefault(link, {})[key] = None
                continue
            del self._links[link][key]
            if not self._links[link]:
                del self._links[link]

    def events(self) -> Iterator[Any]:
        counted = [ContextCounted(*each) for each in self.last_ids.items()]
        for source, keys in sorted(self._confirmed.items()):
            counted += confirm_ids(keys, source)
        versions = [version for each in self.subjects.values() for version in each.values()]
        return iter(
            [*counted, *self.retired.values(), *self._schemas.values(), *versions, *self.settings.values()]
        )


def confirm_ids(keys: Iterable[SchemaKey], source: str) -> Iterator[ContextCounted]:
    """Yields the events which say that these (context, schema id) mean the same schemas at `source`."""
    for context, own in groupby(sorted(keys), key=lambda key: key[0]):
        ids = tuple(schema_id for _, schema_id in own)
        for start in range(0, len(ids), _IDS_PER_EVENT):
            some = ids[start : start + _IDS_PER_EVENT]
            yield ContextCounted(context, some[-1], some, source)


def _links_of(schema: StoredSchema) -> Iterator[tuple[Any, ...]]:
    yield "id", schema.id
    yield "guid", schema.guid.bytes
    yield "digest", schema.context, schema.digest
    for reference in schema.references:
        yield "referrers", in_context(schema.context, reference.subject), reference.version


def _size(entry: StoredSchema | SubjectVersion | SubjectSettings | None) -> int:
    match entry:
        case StoredSchema():
            texts = [entry.text, entry.metadata, entry.rule_set]
            texts += [reference.name + reference.subject for reference in entry.references]
            return _ENTRY_BYTES * (1 + len(entry.references)) + sum(len(text.encode()) for text in texts)
        case SubjectVersion():
            return _ENTRY_BYTES + len(entry.subject.encode())
        case SubjectSettings():
            return _ENTRY_BYTES + len((entry.scope + entry.config).encode())
    return 0
