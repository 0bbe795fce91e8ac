"""Works out which topics a change of the registry concerns, and what their masks read before and after it.

No I/O. Ids are resolved by `TopicPlan`, as for the engine.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from functools import cached_property
from typing import Any

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.registry.records import (
    SchemaRetired,
    StoredSchema,
    SubjectSettings,
    SubjectVersion,
    VersionRemoved,
    in_context,
    split_subject,
)
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.errors import InvalidRequest
from rivven.features.data_rules.plan_builder import TopicPlan
from rivven.features.data_rules.stored_keys import find_possible_fields
from rivven.features.data_rules.unmatched_mask_warnings import SCHEMAS_BYTES_MAX
from rivven.rules.mask_comparison import Lineage, MaskedPart, MaskSchemas, SchemaChange
from rivven.rules.rule import DataRule, MaskField


class RegistryChange:
    """A registry before and after some events. Without events it stands for the changes made so far."""

    def __init__(self, registry: Subjects, events: Sequence[Any] = ()) -> None:
        self.is_made = not events
        # Both are copies, because the registry may change while the review waits.
        self.before = registry.with_events(())
        self.after = registry.with_events(events) if events else self.before
        self.record_types = sorted({each.subject for each in find_new_record_types(registry, events)})
        """The subjects of RecordNameStrategy that gain a version."""
        self.ids = _find_touched_ids(registry, events)
        """The ids whose meaning may change."""
        for event in events:
            if isinstance(event, SubjectSettings):
                for each in (self.before, self.after):
                    self.ids |= each.ids_of(each.resolve_alias(event.scope))


def _find_touched_ids(registry: Subjects, events: Sequence[Any]) -> set[int]:
    """Returns the ids of the schemas that gain or lose a subject, or a schema that refers to them."""
    ids, referring = set[int](), list[StoredSchema]()
    for event in events:
        if isinstance(event, SubjectVersion):
            ids.add(event.id)
        elif isinstance(event, VersionRemoved):
            ids.add(registry.subjects[event.subject][event.version].id)
        elif isinstance(event, StoredSchema):
            referring.append(event)
        elif isinstance(event, SchemaRetired) and (gone := registry.by_id(event.id, event.context)):
            referring.append(gone)
    referenced = (registry.referenced(each.context, name) for each in referring for name in each.references)
    return ids | {version.id for version in referenced if version}


def touches_shared_id(registry: Subjects, events: Sequence[Any]) -> bool:
    """Whether the events concern an id that stands for different schemas, as an old or imported one may.

    Only such an id can come into doubt, and it can in any topic.
    """
    digests = {each: registry.digests_of_id(each) for each in _find_touched_ids(registry, events)}
    for event in events:
        if isinstance(event, StoredSchema):
            digests[event.id].add(event.digest)
    return any(len(each) > 1 for each in digests.values())


def find_changed_subjects(registry: Subjects, events: Sequence[Any]) -> set[str]:
    """Returns the subjects that gain or lose a version, or whose alias changes."""
    found = {event.subject for event in events if isinstance(event, SubjectVersion | VersionRemoved)}
    settings = (event for event in events if isinstance(event, SubjectSettings))
    return found | {each.scope for each in settings if _alias_in(each) != _alias_in(registry.own(each.scope))}


def _alias_in(settings: SubjectSettings) -> str | None:
    alias: str | None = json.loads(settings.config or "{}").get("alias")
    return alias


def add_dependent_subjects(registry: Subjects, changed: Collection[str]) -> set[str]:
    """Returns these subjects, those that refer to any of their versions, and the aliases of both."""
    found, waiting = set(changed), list(changed)
    while waiting:
        schemas = (
            each for version in registry.versions(waiting.pop()) for each in registry.referrers(version)
        )
        new = {use.subject for schema in schemas for use in registry.uses(schema)} - found
        found |= new
        waiting += new
    aliases = (scope for scope, settings in registry.settings.items() if '"alias"' in settings.config)
    return found | {scope for scope in aliases if registry.resolve_alias(scope) in found}


def find_new_record_types(registry: Subjects, events: Sequence[Any]) -> list[SubjectVersion]:
    """Returns the new versions of subjects of RecordNameStrategy, which no topic or schema names."""
    return [
        event
        for event in events
        if isinstance(event, SubjectVersion)
        and not named_topic(event.subject)
        and event.id not in registry.ids_of(event.subject)
        and not any(map(registry.referrers, registry.versions(event.subject)))
    ]


def named_topic(subject: str) -> str:
    """Returns the topic that a subject is named after, as TOPIC-key, TOPIC-value or TOPIC-RECORD, or ""."""
    return split_subject(subject)[1].rpartition("-")[0]


def lists_subject(rule: DataRule, subjects: Collection[str]) -> bool:
    config = rule.config
    return isinstance(config, MaskField) and any(in_context("", each) in subjects for each in config.subjects)


class TopicChange:
    """One masked topic under a change of the registry. `name` is `stored` without its namespace's prefix."""

    def __init__(self, change: RegistryChange, image: MetadataImage, stored: str, name: str) -> None:
        self.stored = stored
        self.name = name
        self.rules = image.rules_covering(stored)
        self.masks = [(rule.name, rule.config) for rule in self.rules if isinstance(rule.config, MaskField)]
        self._change = change
        self._old = TopicPlan(0, image, stored, self.rules, b"", change.before)
        self._new = TopicPlan(0, image, stored, self.rules, b"", change.after)
        self._positions: dict[str, int] = {}
        self._comparison = SchemaChange(is_made=change.is_made)
        self._bytes = 0

    def find_dropped_records(self) -> Iterator[tuple[str, str]]:
        """Yields each mask on read that takes fewer records than before, with a description of the others.

        A mask with tags takes only the schemas of its subjects, or JSON without an id while they have none.
        """
        for name, config in self.masks:
            if not config.tags or config.when != "read":
                continue
            own = set(self._subjects(config, keys=False))
            had_schemas = bool(self._old.namesakes) or not own.isdisjoint(self._old.subjects)
            has_schemas = bool(self._new.namesakes) or not own.isdisjoint(self._new.subjects)
            if has_schemas and not had_schemas:
                yield name, "have no schema id"
            for subject in sorted(set(self._old.namesakes) - set(self._new.namesakes) - own):
                yield name, f"have a schema of {subject}"

    def find_changed_ids(self, *, takes_copies: bool) -> tuple[list[int], list[int]]:
        """Returns the ids in stored records that would mean no schema, and those that would mean another.

        A topic with schemas of its own is taken to hold no others, unless it takes copies of records. But any
        program can copy records, so that is not relied on where a further context takes over an id, or puts
        it in doubt.
        """
        before, after = self._change.before, self._change.after
        lost, misread = list[int](), list[int]()
        for schema_id in sorted(self._change.ids):
            old, new = self._old.schema(before, schema_id), self._new.schema(after, schema_id)
            if old is None or (new is not None and new.digest == old.digest):
                continue
            users = {use.subject for use in before.uses(old)}
            is_own = any(named_topic(each) == self.name or each in self._old.subjects for each in users)
            is_taken_over = new is not None and self._contexts != {new.context}
            is_in_doubt = self._new.resolve(after, schema_id).in_doubt
            if is_own or is_taken_over or is_in_doubt or takes_copies or not self._old.subjects:
                (lost if new is None else misread).append(schema_id)
        return lost, misread

    @cached_property
    def _contexts(self) -> set[str]:
        """The contexts in which the topic has had subjects before the change."""
        named = (each for each in self._change.before.subjects if named_topic(each) == self.name)
        return {split_subject(each)[0] for each in (*named, *self._old.subjects)}

    def find_record_types(self, subjects: Collection[str]) -> list[str]:
        """Returns those of these subjects of RecordNameStrategy in which a mask may select a field.

        No subject says which topics hold them. A topic with a subject for its values is taken to hold none.
        """
        if any(map(self._change.before.live, (f"{self.name}-value", *self._old.namesakes))):
            return []
        return [subject for subject in subjects if any(map(self._may_mask, self._schemas_of(subject)))]

    def _schemas_of(self, subject: str) -> Iterator[StoredSchema]:
        return map(self._change.before.schema_of, self._change.before.versions(subject))

    def _may_mask(self, schema: StoredSchema) -> bool:
        meant = self._old.schema(self._change.before, schema.id)
        if meant is not None and meant.digest != schema.digest:
            return False
        # A mask with tags withholds the records of a subject that it does not list.
        configs = [config for _, config in self.masks if not config.tags]
        if any(config.except_ is not None or schema.references for config in configs):
            return True
        return bool(find_possible_fields([schema], [field for config in configs for field in config.fields]))

    def build_comparison(self, subjects: Collection[str]) -> SchemaChange | None:
        """Returns the input of the worker job, or None if no mask reads anything new. Raises InvalidRequest.

        Those of `subjects` that are named TOPIC-RECORD, or TOPIC-value in any context, are compared too, and
        so are the record types that the topic may hold.
        """
        of_records = sorted(
            each for each in subjects if named_topic(each) == self.name and not each.endswith("-key")
        )
        of_records += self.find_record_types(self._change.record_types)
        for _, config in self.masks:
            values = self._build_part(config, [] if config.tags else of_records, keys=False)
            keys = self._build_part(config, [], keys=True) if config.key == "token" else MaskedPart()
            self._comparison.masks.append((config, values, keys))
        parts = [part for _, *both in self._comparison.masks for part in both]
        is_new = any(part.before != part.after or any(each.added for each in part.lineages) for part in parts)
        return self._comparison if is_new else None

    def _subjects(self, config: MaskField, *, keys: bool) -> list[str]:
        listed = [each for each in config.subjects if each.endswith("-key") == keys]
        return [f"{self.name}-{'key' if keys else 'value'}", *listed]

    def _build_part(self, config: MaskField, of_records: Sequence[str], *, keys: bool) -> MaskedPart:
        own = self._subjects(config, keys=keys)
        before, after = (
            self._collect_schemas(plan, registry, own if keys else [*own, *plan.namesakes], of_records)
            for plan, registry in ((self._old, self._change.before), (self._new, self._change.after))
        )
        named = (in_context("", each) for each in (*own, *(() if keys else self._new.namesakes), *of_records))
        return MaskedPart(before, after, [self._build_lineage(each) for each in dict.fromkeys(named)])

    def _collect_schemas(
        self, plan: TopicPlan, registry: Subjects, own: Sequence[str], of_records: Sequence[str]
    ) -> MaskSchemas:
        """Returns all that a mask reads for the newest schema of each of these subjects."""

        def positions(engine_ids: Collection[int]) -> list[int]:
            schemas = (plan.schema(registry, each) for each in engine_ids)
            return [self._position(registry, schema) for schema in schemas if schema is not None]

        siblings, referenced = set[int](), dict[int, tuple[str, ...]]()
        for subject in (*own, *of_records):
            for version in registry.versions(in_context("", subject))[-1:]:
                relatives = plan.related_schema_ids(registry, registry.schema_of(version))
                siblings.update(relatives.siblings)
                referenced.update(zip(relatives.referenced, relatives.reference_names, strict=True))
        versions = {each: None for subject in own for each in plan.subjects.get(subject, ())}
        return MaskSchemas(
            positions(versions), positions(sorted(siblings)), positions(referenced), list(referenced.values())
        )

    def _build_lineage(self, subject: str) -> Lineage:
        before, after = self._change.before, self._change.after
        if self._change.is_made:  # Deleting a version says that no producer uses it any more.
            return Lineage(subject, [], list(self._positions_of(after, after.live(subject))))
        known = before.ids_of(subject)
        versions = after.versions(subject)
        return Lineage(
            subject,
            list(self._positions_of(after, [each for each in versions if each.id in known])),
            list(self._positions_of(after, [each for each in versions if each.id not in known])),
            list(self._positions_of(before, self._find_replaced(subject) if versions and not known else [])),
        )

    def _find_replaced(self, subject: str) -> list[SubjectVersion]:
        """Returns the versions that the topic's producers leave behind if they move to this new subject."""
        name = f"{self.name}-value"
        earlier = (name, *self._old.namesakes) if split_subject(subject)[1] == name else ()
        return [version for each in earlier for version in self._change.before.versions(each)]

    def _positions_of(self, registry: Subjects, versions: Sequence[SubjectVersion]) -> Iterator[int]:
        return (self._position(registry, registry.schema_of(version)) for version in versions)

    def _position(self, registry: Subjects, schema: StoredSchema) -> int:
        """Returns a schema's position in the comparison, to which it is added if necessary."""
        if schema.digest not in self._positions:
            source = registry.source(schema)
            self._bytes += len(source.text) + len(schema.metadata)
            self._bytes += sum(len(text) for _, text in source.references)
            if self._bytes > SCHEMAS_BYTES_MAX:
                raise InvalidRequest(f"the topic's schemas have more than {SCHEMAS_BYTES_MAX >> 20} MiB")
            self._positions[schema.digest] = len(self._comparison.schemas)
            self._comparison.schemas.append(((source.type, source.text, source.references), schema.metadata))
        return self._positions[schema.digest]
