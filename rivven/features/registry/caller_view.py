"""A caller's view of the schema registry: its own and imported subjects, and its permissions on them."""

from __future__ import annotations

import weakref
from collections.abc import AsyncIterator, Iterable, Iterator

from rivven.cluster.metadata.copied_schema_ids import resolve_with_imports
from rivven.cluster.metadata.registry.id_resolution import IdResolver, Resolution
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import (
    StoredSchema,
    SubjectVersion,
    split_subject,
    topic_of_subject,
)
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.topic_sharing import export_granting_read
from rivven.core.time_slices import current_time_slice
from rivven.features.registry.imported_schemas import IMPORTED, PARTS, imported_index
from rivven.http.admin.routes import AdminRequest, forbidden_problem
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix
from rivven.types import Operation, ResourceType


class RegistryView:
    """One caller's view of the registry. `root` is the cluster's metadata, `metadata` its namespace's."""

    def __init__(self, call: AdminRequest, root: MetadataService) -> None:
        self.call, self._root = call, root
        self.metadata = root if call.realm is None else call.realm.metadata

    @property
    def own(self) -> Subjects:
        """The registry of the caller's namespace. Read it again after an await: a snapshot may replace it."""
        return self.metadata.image.of(Subjects)

    def import_of(self, subject: str) -> str | None:
        """Returns the alias of the imported topic that a subject belongs to, or None."""
        context, name = split_subject(subject)
        if context.startswith(IMPORTED):
            alias = context.removeprefix(IMPORTED).partition("~")[0]
        elif context or (alias := topic_of_subject(name)) == name:
            return None
        names = self.call.translation
        return alias if names is not None and names.stored_topic(alias) in names.aliases else None

    def locate(self, subject: str) -> tuple[SubjectIndex, str]:
        """Returns the registry that holds a subject, and its name there. An import requires Describe."""
        if (alias := self.import_of(subject)) is None:
            return self.own, subject
        self.require(Operation.DESCRIBE, subject)
        return self._imported_registry(alias), subject.removeprefix(f":{IMPORTED}{alias}:")

    def imports_containing_schema(self, schema_id: int = -1, guid: bytes = b"") -> Iterator[SubjectIndex]:
        """Yields the registry of each readable imported topic whose subjects have this id or GUID."""
        if self.call.translation:
            for stored, alias in self.call.translation.aliases.items():
                if (exporter := self._exporter_registry(stored)) is None:
                    continue
                schemas = [*exporter.with_guid(guid), exporter.by_id(schema_id)]
                ids = {schema.id for schema in schemas if schema and not schema.context}
                used = ids and any(
                    ids & exporter.ids_of(f"{strip_namespace_prefix(stored)}-{part}") for part in PARTS
                )
                if used and self.sees(f"{alias}-value"):
                    yield self._imported_registry(alias)

    def resolve_with_imports(self, topic: str, schema_id: int, own: StoredSchema | None) -> Resolution:
        """Resolves an id in one of the namespace's own topics, which may hold copies of imported records."""
        resolver = IdResolver(self.own, topic)
        return resolve_with_imports(self._root.image, self.call.stored(topic), resolver, schema_id, own)

    def _exporter_registry(self, stored: str) -> Subjects | None:
        image = self._root.image
        if export_granting_read(image, self.call.chosen, stored) is None:
            return None
        return image.realms.images[realm_of(stored)].of(Subjects)

    def _imported_registry(self, alias: str) -> SubjectIndex:
        stored = self._stored_topic_name(alias)
        if (exporter := self._exporter_registry(stored)) is None or self.call.realm is None:
            raise forbidden_problem()
        # Weakly keyed by the exporter's registry, so that erasing or replacing that drops the cached copies.
        kept = self.call.realm.parts.setdefault("imported schemas", weakref.WeakKeyDictionary())
        by_topic = kept.setdefault(exporter, {})
        if by_topic.get(stored, (None,))[0] != (exporter.version, alias):
            by_topic[stored] = (
                (exporter.version, alias),
                imported_index(exporter, strip_namespace_prefix(stored), alias),
            )
        index: SubjectIndex = by_topic[stored][1]
        return index

    # -- rights ----------------------------------------------------------------------------------------------

    def _stored_topic_name(self, topic: str) -> str:
        return topic if self.call.translation is None else self.call.translation.stored_topic(topic)

    def _topic(self, subject: str) -> str:
        if (alias := self.import_of(subject)) is not None:
            return self._stored_topic_name(alias)
        return self.call.stored(topic_of_subject(subject))

    def require(self, operation: Operation, subject: str) -> None:
        """Raises a 403 unless the caller may perform this operation on the subject's topic."""
        self.call.require(operation, ResourceType.TOPIC, self._topic(subject))

    def sees(self, subject: str, operation: Operation = Operation.DESCRIBE) -> bool:
        return self.call.access.sees(operation, ResourceType.TOPIC, self._topic(subject))

    async def visible(self, subjects: Iterable[str]) -> AsyncIterator[str]:
        turn = current_time_slice()
        for subject in subjects:
            if self.sees(subject):
                yield subject
            if turn.over():
                await turn.next()

    async def may_read_any(self, versions: Iterable[SubjectVersion]) -> bool:
        """Whether the caller may read one of these subject versions of its own namespace, or a version whose
        schema references one of them, directly or not.
        """
        index, turn, waiting, seen = self.own, current_time_slice(), list(versions), set[StoredSchema]()
        while waiting:
            version = waiting.pop()
            if self.import_of(version.subject) is None and self.sees(version.subject):
                return True
            for schema in set(index.referrers(version)) - seen:
                seen.add(schema)
                waiting += index.uses(schema)
            if turn.over():
                await turn.next()
        return False
