"""The console's view of the schema registry: its pages of subjects, and the schemas of messages.

The registry's own code decides what the caller may read.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any

from pydantic import Field

from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata.registry.id_resolution import IdResolver
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import RegistryRefusal, StoredSchema, SubjectVersion, in_context
from rivven.cluster.metadata.service import MetadataService
from rivven.errors import InvalidRequest
from rivven.features.registry import console_forms
from rivven.features.registry.application import refusal_to_problem
from rivven.features.registry.backend import RegistryBackend
from rivven.features.registry.caller_view import RegistryView
from rivven.features.registry.imported_schemas import PARTS
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Handler, Input, Query, Raw, Route
from rivven.http.views.responses import TEXT_LENGTH_MAX, ListQuery, answer, paginate
from rivven.types import Operation
from rivven_shared.encryption_rules import find_refusal

SEARCH_SCHEMA_BYTES_MAX = 8 << 20
"""The size limit of the schemas with which one search decodes records. Further records stay raw."""

_IDS_MAX = 10_000


class SubjectQuery(Input):
    name: str = Field(max_length=TEXT_LENGTH_MAX)


class SubjectVersionQuery(SubjectQuery):
    version: int = Field(ge=1, lt=2**31)


class SampleQuery(SubjectQuery):
    version: int | None = Field(default=None, ge=1, lt=2**31)


class MessageSchemas:
    """The schemas that one console search has needed. A schema that the caller may not read is unknown."""

    def __init__(self, root: MetadataService, call: AdminRequest, topic: str) -> None:
        self._view = RegistryView(call, root)
        self._topic = topic
        self._bytes = 0
        self.known: dict[int | bytes, tuple[tuple[Any, ...], dict[str, Any]] | None] = {}

    def _index(self) -> SubjectIndex:
        """Returns the schema registry in which the topic's schema ids are looked up. For an imported topic,
        that is the registry of the exporting namespace.
        """
        return self._view.locate(f"{self._topic}-value")[0]

    def exist(self) -> bool:
        return bool(self._index().subjects)

    async def look_up(self, ids: list[int | bytes]) -> bool:
        """Looks up the schemas with these ids or GUIDs, and caches them in `known`. Returns whether any was
        found.
        """
        if len(self.known) > _IDS_MAX:
            self.known = {named: schema for named, schema in self.known.items() if schema}
        for named in ids:
            self.known[named] = await self._find(named)
        return any(self.known[named] for named in ids)

    async def _find(self, named: int | bytes) -> tuple[tuple[Any, ...], dict[str, Any]] | None:
        view, index = self._view, self._index()
        is_imported = index is not view.own
        for schema in self._resolve(index, named):
            uses = index.uses(schema)
            if self._bytes > SEARCH_SCHEMA_BYTES_MAX or not (is_imported or await view.may_read_any(uses)):
                continue
            subjects = {subject async for subject in view.visible({use.subject for use in uses})}
            own = subjects & {in_context(schema.context, f"{self._topic}-{part}") for part in PARTS}
            use = next((use for use in uses if use.subject in (own or subjects)), None)
            subject_version = {"subject": use.subject, "version": use.version} if use else {}
            source = index.source(schema)
            self._bytes += len(source.text) + sum(len(text) for _, text in source.references)
            return tuple(source), {"type": schema.type, "id": schema.id, **subject_version}
        return None

    def _resolve(self, index: SubjectIndex, named: int | bytes) -> list[StoredSchema]:
        """Returns the schema with this id, or each context's copy of the one with this GUID."""
        resolver = IdResolver(index, self._topic)
        if isinstance(named, bytes):
            return resolver.with_guid(named)
        # A search keeps one schema for an id, so both stay raw if keys and values mean different ones.
        schemas = resolver.resolve_for_readers(named)
        if len(schemas) != 1:
            return []
        if index is not self._view.own:
            return schemas
        meant = self._view.resolve_with_imports(self._topic, named, schemas[0]).schema
        return schemas if meant is not None and meant.digest == schemas[0].digest else []


def _version_summary(index: SubjectIndex, version: SubjectVersion) -> dict[str, Any]:
    return {
        "version": version.version,
        "id": version.id,
        "type": index.schema_of(version).type,
        "deleted": version.deleted,
        "created_ms": version.created_ms,
    }


async def _list_subjects(root: MetadataService, call: AdminRequest[object, ListQuery]) -> Raw:
    call.access.mark_self_service()  # An empty registry causes no other authorization check.
    view = RegistryView(call, root)
    visible = [name async for name in view.visible(list(view.own.subjects)) if not view.import_of(name)]
    names, position = await paginate(visible, str, call.query)
    index, items = view.own, []
    for name in names:
        if versions := index.versions(name):
            live = [version for version in versions if not version.deleted]
            level = index.config(name)["compatibilityLevel"]
            latest = _version_summary(index, (live or versions)[-1])
            items.append({"name": name, "versions": len(live), "latest": latest, "compatibility": level})
    return answer(items=items, **position)


def _locate_subject(
    root: MetadataService, call: AdminRequest[object, SubjectQuery]
) -> tuple[SubjectIndex, str, bool]:
    """Returns the requested subject's registry, its name there, and whether it is imported."""
    view, named = RegistryView(call, root), in_context("", call.query.name)
    view.require(Operation.DESCRIBE, named)
    index, subject = view.locate(named)
    if subject not in index.subjects:
        raise not_found("there is no such subject")
    return index, subject, index is not view.own


async def _get_subject(root: MetadataService, call: AdminRequest[object, SubjectQuery]) -> Raw:
    """Returns a subject's versions and settings. An importer does not see the exporter's settings."""
    index, subject, is_imported = _locate_subject(root, call)
    versions = [_version_summary(index, version) for version in reversed(index.versions(subject))]
    if is_imported:
        return answer(versions=versions)
    level = index.config(subject)["compatibilityLevel"]
    may_register = RegistryView(call, root).sees(subject, Operation.WRITE)
    return answer(versions=versions, compatibility=level, mode=index.mode(subject), may_register=may_register)


async def _get_version(root: MetadataService, call: AdminRequest[object, SubjectVersionQuery]) -> Raw:
    index, subject, _ = _locate_subject(root, call)
    if (version := index.subjects[subject].get(call.query.version)) is None:
        raise not_found("there is no such version")
    schema = index.schema_of(version)
    return answer(
        type=schema.type,
        text=schema.text,
        references=schema.references,
        metadata=schema.metadata,
        rule_set=schema.rule_set,
    )


def _check_encryption_rules(index: SubjectIndex, schema: StoredSchema) -> None:
    def read_texts() -> list[str]:
        return [schema.text, *(text for _, text in index.source(schema).references)]

    rule_set, metadata = json.loads(schema.rule_set or "{}"), json.loads(schema.metadata or "{}")
    if reason := find_refusal(rule_set, metadata, read_texts):
        raise InvalidRequest(reason)


class RegistryPages:
    """Supplies the console's pages about the schema registry. Implements
    `http.console.schemas.ConsoleSchemas`.
    """

    def __init__(self, root: MetadataService, backend: Callable[[], RegistryBackend]) -> None:
        self._root, self._backend = root, backend

    def schemas_for_search(self, call: AdminRequest, topic: str) -> MessageSchemas:
        return MessageSchemas(self._root, call, topic)

    def find(
        self, call: AdminRequest, subject: str, version: int, *, for_writing: bool = False
    ) -> tuple[int, tuple[Any, ...]] | None:
        """Returns the id and the source of a subject's version, or None if there is no such version.

        With `for_writing`, raises InvalidRequest if that version or the latest demands encryption.
        """
        view, subject = RegistryView(call, self._root), in_context("", subject)
        view.require(Operation.DESCRIBE, subject)
        index, subject = view.locate(subject)
        try:
            schema = index.schema_of(index.find(subject, version))
        except RegistryRefusal:
            return None
        if for_writing:
            _check_encryption_rules(index, schema)
            _check_encryption_rules(index, index.schema_of(index.find(subject, -1)))
        return schema.id, tuple(index.source(schema))

    async def _sample_value(self, call: AdminRequest[object, SampleQuery]) -> Raw:
        if (found := self.find(call, call.query.name, call.query.version or -1)) is None:
            raise not_found("there is no such subject or version")
        try:
            return answer(text=await self._backend().work("sample_value", found[1]))
        except RegistryRefusal as refusal:
            raise refusal_to_problem(refusal) from None

    def routes(self) -> list[AnyRoute]:
        rights = Filter("the rights of the subject's topic")
        root = self._root

        def page(path: str, handler: Handler[object, Query], summary: str, query: type[Query]) -> AnyRoute:
            return Route("GET", path, Reach.DATA, rights, handler, summary, JSON, query=query)

        return [
            *console_forms.routes(self._backend),
            page("/subjects", partial(_list_subjects, root), "Subjects of the registry", ListQuery),
            page("/subject", partial(_get_subject, root), "The versions of a subject", SubjectQuery),
            page("/subject/version", partial(_get_version, root), "A version", SubjectVersionQuery),
            page("/subject/sample", self._sample_value, "A sample value", SampleQuery),
        ]
