"""The registry's routes that read subjects and schemas."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from rivven import __version__
from rivven.api.cluster_ids import shown_cluster_id
from rivven.cluster.metadata.registry.id_resolution import IdResolver
from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import (
    RegistryRefusal,
    StoredSchema,
    SubjectVersion,
    in_context,
    split_subject,
    topic_of_subject,
)
from rivven.core.time_slices import current_time_slice
from rivven.features.registry.imported_schemas import IMPORTED
from rivven.features.registry.request import RegistryRequest, parse_number
from rivven.http.admin.routes import Raw, forbidden_problem
from rivven.schemas.schema import AVRO, SCHEMA_TYPES
from rivven.types import Operation

LISTING_BYTES_MAX = 16 << 20
"""The size limit of the schemas in one `GET /schemas` response. A larger list must be read in pages.

Limit (Schema registry): schemas in one listing, in bytes. Refusal: 42209.
"""

_EVERY_CONTEXT = ":*:"


def schema_json(schema: StoredSchema) -> dict[str, Any]:
    """Returns a schema's JSON members for a response, omitting empty ones and the default type Avro."""
    references = [{"name": r.name, "subject": r.subject, "version": r.version} for r in schema.references]
    members = {
        "guid": str(schema.guid),
        "schemaType": None if schema.type == AVRO else schema.type,
        "references": references,
        "metadata": json.loads(schema.metadata or "{}"),
        "ruleSet": json.loads(schema.rule_set or "{}"),
        "schema": schema.text,
    }
    return {name: value for name, value in members.items() if value}


def version_json(version: SubjectVersion, schema: StoredSchema) -> dict[str, Any]:
    head = {"subject": version.subject, "version": version.version, "id": version.id}
    return head | schema_json(schema) | ({"deleted": True} if version.deleted else {})


async def format_schema_text(request: RegistryRequest, index: SubjectIndex, schema: StoredSchema) -> str:
    if not (name := request.text("format")):
        return schema.text
    return str(await request.backend.work("format_schema", tuple(index.source(schema)), name.lower()))


def _qualify_references(request: RegistryRequest, schema: StoredSchema, asked: str) -> StoredSchema:
    """Returns the schema with its context in each reference that a client would look up elsewhere.

    Some clients look in the context of the subject `asked`, and others send the bare name. A client of the
    first kind that copies schemas asks for `relativeReferences`, since the spelling is part of the identity.
    """
    is_elsewhere = schema.context != split_subject(asked)[0]
    if not is_elsewhere and (schema.context == (request.context or "") or request.flag("relativeReferences")):
        return schema
    references = []
    for reference in schema.references:
        context, name = split_subject(meant := in_context(schema.context, reference.subject))
        found = request.find_subject(in_context(request.context or "", reference.subject))
        is_misread = is_elsewhere or (found != meant and found in request.own.subjects)
        references.append(
            replace(reference, subject=f":{context or '.'}:{name}") if is_misread else reference
        )
    return replace(schema, references=tuple(references))


async def describe_schema(
    request: RegistryRequest, index: SubjectIndex, schema: StoredSchema, asked: str
) -> dict[str, Any]:
    """Returns a schema's JSON members for a client that has asked for it under the subject `asked`."""
    # The references of an imported topic's schemas always name their contexts.
    shown = _qualify_references(request, schema, asked) if index is request.own else schema
    return schema_json(shown) | {"schema": await format_schema_text(request, index, schema)}


async def describe_version(
    request: RegistryRequest, index: SubjectIndex, version: SubjectVersion
) -> dict[str, Any]:
    schema = index.schema_of(version)
    return version_json(version, schema) | await describe_schema(request, index, schema, request.named)


# -- listings ------------------------------------------------------------------------------------------------


async def empty_response(request: RegistryRequest) -> Any:
    return {}


async def list_associations(request: RegistryRequest) -> Any:
    """Returns no associations, so that serializers fall back to naming the subject after the topic."""
    return []


async def cluster_id(request: RegistryRequest) -> Any:
    """Returns the cluster id that Kafka clients see, as the id of both the cluster and the registry."""
    shown = shown_cluster_id(request.backend.metadata.image.cluster_id, request.call.translation)
    clusters = {"kafka-cluster": shown, "schema-registry-cluster": shown}
    return {"id": "", "scope": {"path": [], "clusters": clusters}}


async def server_version(request: RegistryRequest) -> Any:
    """Returns the server's version. The commit id is "unknown", because a build does not record it."""
    return {"version": __version__, "commitId": "unknown"}


async def schema_types(request: RegistryRequest) -> Any:
    return SCHEMA_TYPES


def _requested_versions(request: RegistryRequest, index: SubjectIndex, subject: str) -> list[SubjectVersion]:
    if request.flag("deletedOnly", "deleted_only"):
        return [version for version in index.versions(subject) if version.deleted]
    return index.versions(subject) if request.flag("deleted") else index.live(subject)


async def _readable_subjects(request: RegistryRequest, among: Iterable[str]) -> list[str]:
    """Returns those of the subjects that are readable and begin with the query parameter `subjectPrefix`."""
    prefix = request.text("subjectPrefix", _EVERY_CONTEXT if request.context is None else "")
    everywhere = prefix.startswith(_EVERY_CONTEXT)
    context, begin = split_subject(in_context(request.context or "", prefix.removeprefix(_EVERY_CONTEXT)))
    found = []
    async for subject in request.visible(sorted(among)):
        within, name = split_subject(subject)
        if (everywhere or within == context) and name.startswith(begin) and not request.import_of(subject):
            found.append(subject)
    return found


async def list_subjects(request: RegistryRequest) -> Any:
    subjects, own = await _readable_subjects(request, request.own.subjects), request.own
    live = {
        name
        async for some in current_time_slice().slices(subjects)
        for name in some
        if any(not version.deleted for version in own.subjects.get(name, {}).values())
    }
    if request.flag("deletedOnly", "deleted_only"):
        return request.page([name for name in subjects if name not in live])
    return request.page([name for name in subjects if name in live or request.flag("deleted")])


async def list_contexts(request: RegistryRequest) -> Any:
    found = {
        split_subject(subject)[0] or "." async for subject in request.visible(list(request.own.subjects))
    }
    return request.page(
        sorted(name for name in found | {"."} if name.startswith(request.text("contextPrefix")))
    )


async def _readable_aliases(request: RegistryRequest) -> dict[str, list[str]]:
    """Returns the readable aliases that begin with `subjectPrefix`, by their readable targets."""
    aliases: dict[str, list[str]] = {}
    async for some in current_time_slice().slices(await _readable_subjects(request, request.own.settings)):
        for alias in some:
            target = request.resolve_alias(alias)
            if target != alias and not request.import_of(target) and request.sees(target):
                aliases.setdefault(target, []).append(alias)
    return aliases


async def list_schemas(request: RegistryRequest) -> Any:
    if request.text("ruleType"):
        raise RegistryRefusal(400, "The parameter ruleType is not supported when listing schemas")
    aliases = await _readable_aliases(request) if request.flag("aliases") else {}
    turn, first = current_time_slice(), -1 if request.flag("latestOnly") else 0
    found: list[tuple[SubjectVersion, StoredSchema]] = []
    for name in sorted({*await _readable_subjects(request, request.own.subjects), *aliases}):
        own = request.own  # A version is paired with its schema before a pause, in which both may be deleted.
        found += [
            (version, own.schema_of(version)) for version in _requested_versions(request, own, name)[first:]
        ]
        if turn.over():
            await turn.next()
    wanted = request.page(found)
    size = sum(1024 + len(each.text) + len(each.metadata) + len(each.rule_set) for _, each in wanted)
    if size > LISTING_BYTES_MAX:
        raise RegistryRefusal(42209, "The list is too large; read it in pages, with offset and limit")
    listed = [version_json(*pair) async for some in turn.slices(wanted, 100) for pair in some]
    return [
        each | {"aliases": aliases[each["subject"]]} if each["subject"] in aliases else each
        for each in listed
    ]


# -- by subject ----------------------------------------------------------------------------------------------


async def list_versions(request: RegistryRequest) -> Any:
    index, subject = request.locate(request.subject)
    index.find(subject, -1, deleted=request.flag("deleted", "deletedOnly", "deleted_only"))
    return request.page([version.version for version in _requested_versions(request, index, subject)])


async def _find_version(request: RegistryRequest) -> tuple[SubjectIndex, SubjectVersion]:
    """Finds the requested version. Readers of a subject that references it may read it too."""
    number, named = request.version, request.subject
    there = request.own.subjects.get(named, {}).get(number)
    if there is None or request.sees(named) or not await request.may_read_any([there]):
        request.require(Operation.DESCRIBE, named)
    index, subject = request.locate_anywhere()
    return index, index.find(subject, number, deleted=request.flag("deleted"))


async def get_version(request: RegistryRequest) -> Any:
    return await describe_version(request, *await _find_version(request))


async def get_version_text(request: RegistryRequest) -> Any:
    return Raw((await get_version(request))["schema"].encode())


async def referenced_by(request: RegistryRequest) -> Any:
    index, subject = request.locate(request.subject)
    version = index.find(subject, request.version, deleted=True)
    uses = [use for schema in index.referrers(version) for use in index.uses(schema) if not use.deleted]
    return request.page(sorted({use.id for use in await _readable_versions(request, uses)}))


async def latest_with_metadata(request: RegistryRequest) -> Any:
    index, subject = request.locate(request.subject)
    wanted = dict(zip(request.query.get("key", ()), request.query.get("value", ()), strict=False))
    index.find(subject, -1, deleted=request.flag("deleted"))
    for version in reversed(_requested_versions(request, index, subject)):
        properties = json.loads(index.schema_of(version).metadata or "{}").get("properties", {})
        if wanted.items() <= properties.items():
            return await describe_version(request, index, version)
    raise RegistryRefusal(40403, "Schema not found")


# -- by id ---------------------------------------------------------------------------------------------------


async def _readable_versions(
    request: RegistryRequest, uses: Sequence[SubjectVersion]
) -> list[SubjectVersion]:
    subjects = {subject async for subject in request.visible({use.subject for use in uses})}
    return [use for use in uses if use.subject in subjects]


async def _first_readable(
    request: RegistryRequest, schemas: Sequence[StoredSchema], imports: Sequence[SubjectIndex], name: object
) -> tuple[SubjectIndex, StoredSchema]:
    """Returns the first readable of `schemas`, or else the one imported schema with id or GUID `name`."""
    own = request.own
    for schema in schemas:
        if await request.may_read_any(own.uses(schema)):
            return own, schema
    found = {}
    for index in imports:
        if other := index.by_id(name) if isinstance(name, int) else index.by_guid(UUID(str(name)).bytes):
            found[other.digest] = index, other
    if len(found) == 1:
        return found.popitem()[1]
    if found:
        advice = f"name the subject, or end the registry's URL with /contexts/{IMPORTED}TOPIC"
        raise RegistryRefusal(40403, f"Schema {name} differs between imported topics: {advice}")
    for use in [use for schema in schemas for use in own.uses(schema)][:1]:
        request.require(Operation.DESCRIBE, use.subject)  # Audits the denial.
        raise forbidden_problem()
    raise RegistryRefusal(40403, f"Schema {name} not found")


def _asked_subject(request: RegistryRequest) -> str:
    """Returns the parameter `subject`, in the path's context. It may be a bare context, or empty."""
    return in_context(request.context or "", request.text("subject"))


async def _find_by_id(request: RegistryRequest) -> tuple[SubjectIndex, StoredSchema]:
    """Finds the schema with the path's id, in the context or import that the `subject` parameter names."""
    if (number := parse_number(request.call.path["id"])) is None:
        raise RegistryRefusal(404, "HTTP 404 Not Found")
    index, subject = request.locate(request.resolve_alias(_asked_subject(request)))
    context = split_subject(subject)[0]
    schema = index.by_id(number, context)
    if index is not request.own:
        if schema is None:
            raise RegistryRefusal(40403, f"Schema {number} not found")
        return index, schema
    names_context = bool(context) or request.context is not None
    if subject and not names_context:
        schema, in_doubt = IdResolver(index, topic_of_subject(subject)).resolve(number, subject)
        if schema is None and in_doubt:
            request.require(Operation.DESCRIBE, subject)
            advice = "name the context in the subject, or end the registry's URL with /contexts/CONTEXT"
            raise RegistryRefusal(40403, f"Schema {number} differs between the subject's contexts: {advice}")
    elsewhere = not names_context and subject not in index.subjects
    imports = [*request.imports_containing_schema(number)] if elsewhere else []
    if subject and not names_context and (schema is None or not _has_version_in(index, schema, subject)):
        meant, in_doubt = request.resolve_with_imports(topic_of_subject(subject), number, schema)
        if in_doubt:
            request.require(Operation.DESCRIBE, subject)
            advice = (
                f"register this namespace's schema under {subject} too, or for copies of an import"
                f" end the registry's URL with /contexts/{IMPORTED}TOPIC"
            )
            raise RegistryRefusal(40403, f"Schema {number} may be that of an imported topic: {advice}")
        schema = schema if _is_same(schema, meant) else None
        imports = [each for each in imports if _is_same(each.by_id(number), meant)]
    return await _first_readable(request, [schema] if schema else [], imports, number)


def _has_version_in(index: SubjectIndex, schema: StoredSchema, subject: str) -> bool:
    return any(split_subject(use.subject)[1] == subject for use in index.uses(schema))


def _is_same(one: StoredSchema | None, other: StoredSchema | None) -> bool:
    return one is not None and other is not None and one.digest == other.digest


async def _find_by_guid(request: RegistryRequest) -> tuple[SubjectIndex, StoredSchema]:
    try:
        guid = UUID(request.call.path["guid"])
    except ValueError:
        raise RegistryRefusal(40403, "Schema not found") from None
    imports = [*request.imports_containing_schema(guid=guid.bytes)]
    context, name = split_subject(request.resolve_alias(_asked_subject(request)))
    copies = IdResolver(request.own, topic_of_subject(name)).with_guid(guid.bytes)
    if context or request.context is not None:
        copies.sort(key=lambda schema: schema.context != context)
    return await _first_readable(request, copies, imports, guid)


async def get_by_id(request: RegistryRequest) -> Any:
    index, schema = await _find_by_id(request)
    highest = {"maxId": index.last_ids[schema.context]} if request.flag("fetchMaxId") else {}
    doubt = {"inDoubt": True} if index is request.own and _is_in_doubt(request, schema) else {}
    return await describe_schema(request, index, schema, _asked_subject(request)) | highest | doubt


def _is_in_doubt(request: RegistryRequest, schema: StoredSchema) -> bool:
    """Whether the id may mean another schema in the records of the asked subject's topic."""
    subject = request.resolve_alias(_asked_subject(request))
    if not subject or split_subject(subject)[0] or request.context is not None:
        return False
    if request.text("subject").startswith(":.:") and not schema.context:  # It names the default context.
        return False
    return IdResolver(request.own, topic_of_subject(subject)).resolve(schema.id, subject).in_doubt


async def get_text_by_id(request: RegistryRequest) -> Any:
    return Raw((await format_schema_text(request, *await _find_by_id(request))).encode())


async def get_by_guid(request: RegistryRequest) -> Any:
    index, schema = await _find_by_guid(request)
    return await describe_schema(request, index, schema, _asked_subject(request))


async def ids_of_guid(request: RegistryRequest) -> Any:
    """Returns a schema's id in each context where the caller may read it. An import counts as a context."""
    guid, own = (await _find_by_guid(request))[1].guid.bytes, request.own
    found = {
        (each.context or ".", each.id)
        for each in own.with_guid(guid)
        if await request.may_read_any(own.uses(each))
    }
    for index in request.imports_containing_schema(guid=guid):
        for each in index.with_guid(guid):
            alias = request.import_of(index.uses(each)[0].subject)
            found.add((each.context or f"{IMPORTED}{alias}", each.id))
    return [{"context": context, "id": number} for context, number in sorted(found)]


async def _versions_using_schema(request: RegistryRequest) -> list[SubjectVersion]:
    index, schema = await _find_by_id(request)
    uses = [use for use in index.uses(schema) if not use.deleted or request.flag("deleted")]
    return await _readable_versions(request, uses)


async def subjects_of_id(request: RegistryRequest) -> Any:
    return request.page(sorted({use.subject for use in await _versions_using_schema(request)}))


async def versions_of_id(request: RegistryRequest) -> Any:
    return request.page(
        [{"subject": use.subject, "version": use.version} for use in await _versions_using_schema(request)]
    )
