"""The registry's routes that take a schema: register it, look it up, or test its compatibility."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from hashlib import sha256
from typing import Any
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import (
    IMPORT,
    RegisterSchema,
    RegistryRefusal,
    SchemaReference,
    StoredSchema,
    SubjectVersion,
    in_context,
    split_subject,
)
from rivven.cluster.metadata.registry.subjects import REVISION_MOVED
from rivven.errors import ErrorCode, RivvenError
from rivven.features.registry.data_contracts import (
    VERSION_PROPERTY,
    Metadata,
    RuleSet,
    merge_contracts,
    metadata_property,
    reserved_fields,
    with_version_property,
)
from rivven.features.registry.read_routes import describe_version, schema_json
from rivven.features.registry.request import SUBJECT_BYTES_MAX, RegistryRequest
from rivven.rules.weakened_masks import SchemaVerdict
from rivven.schemas.schema import AVRO, PROTOBUF, REFERENCES_MAX, SCHEMA_BYTES_MAX, SCHEMA_TYPES, SchemaSource
from rivven.text import hide_secrets, truncate_text
from rivven.types import Operation, ResourceType

NEEDED_SCHEMAS_MAX = 1_000
"""The most schemas that one schema may reference, directly or transitively.

Limit (Schema registry): direct and indirect references of a schema, in schemas. Refusal: 42209.
"""

NEEDED_BYTES_MAX = 8 << 20
"""The size limit of all schemas that one schema references.

Limit (Schema registry): total size of the schemas that a schema references, in bytes. Refusal: 42209.
"""

TRIES_MAX = 100
"""The most attempts of a registration while concurrent registrations keep changing the subject.

Limit (Schema registry): attempts of a registration that races with others. Refusal: 50002.
"""

_REASONS_SHOWN = 50
_OLD_SCHEMA_SHOWN = 2_000
_VERSION_CHARACTERS = 60
"""The most characters that the `confluent:version` property adds to a schema's metadata."""
_CONTRACT_SETTINGS = frozenset(("defaultMetadata", "overrideMetadata", "defaultRuleSet", "overrideRuleSet"))
_SIDE = re.compile(r"\b([Tt]he) (reader|writer)(?:'s schema| schema)?\b")


class OfferedSchema(Struct, rename="camel"):
    schema: str | None = None
    schema_type: str | None = None
    references: list[SchemaReference] | None = None
    metadata: Metadata | None = None
    rule_set: RuleSet | None = None
    id: int | None = None
    version: int | None = None
    guid: UUID | None = None
    schema_tags_to_add: list[Any] | None = None
    schema_tags_to_remove: list[Any] | None = None
    propagate_schema_tags: bool | None = None


class CandidateSchema:
    """The schema in a request's body. Caches the workers' results, so that a retry is cheap."""

    def __init__(self, request: RegistryRequest) -> None:
        self._request = request
        offered = self.offered = request.document(OfferedSchema, 42201)
        if offered.schema_tags_to_add or offered.schema_tags_to_remove or offered.propagate_schema_tags:
            members = "schemaTagsToAdd, schemaTagsToRemove and propagateSchemaTags"
            raise RegistryRefusal(42201, f"{members} are not supported; write the tags into the schema")
        self._normalize = False
        self._hashed = sha256()
        self._results: dict[Any, Any] = {}
        self.source = SchemaSource(AVRO, "")

    async def forms(self, index: SubjectIndex, subject: str) -> tuple[StoredSchema, StoredSchema]:
        """Returns two variants of the request's schema: as given, and with the metadata and rule set that it
        would get as a new version.
        """
        offered, config, context = self.offered, index.config(subject), split_subject(subject)[0]
        latest = next((index.schema_of(version) for version in index.live(subject)[-1:]), None)
        if not offered.schema and latest and (offered.metadata is not None or offered.rule_set is not None):
            kind, text, references = latest.type, latest.text, latest.references
        else:
            kind, text = (offered.schema_type or AVRO).upper(), offered.schema or ""
            references = await self._references(index, subject)
        given = StoredSchema(context, -1, UUID(int=0), "", kind, text, references)
        _check_size(given)
        if kind not in SCHEMA_TYPES or not text.strip():
            typed = hide_secrets(truncate_text(offered.schema_type or "", 40)).upper()
            problem = "Empty schema" if kind in SCHEMA_TYPES else f"Invalid schema type {typed}"
            raise RegistryRefusal(42201, problem)
        needed, source = _reference_digests(index, given), index.source(given)
        normalize = self._normalize = self._request.flag("normalize") or bool(config.get("normalize"))
        text, identity, flaw = await self._run_job_once(
            (normalize, given, needed), "parse_schema", tuple(source), normalize
        )
        # A flawed schema that is already registered is accepted, since producers keep sending imported ones.
        texts = (index.schema_of(version).text for version in index.live(subject))
        strict = index.mode(subject) != IMPORT and config.get("validateNewSchemas", True)
        if flaw and strict and text not in texts:
            raise RegistryRefusal(42201, flaw)
        self.source = source._replace(text=text)
        metadata, rules = merge_contracts(offered.metadata), merge_contracts(offered.rule_set)
        given = full = replace(given, text=text, metadata=metadata, rule_set=rules)
        if index.mode(subject) != IMPORT:
            full = _apply_data_contract(given, offered, latest, config)
        _check_size(full)
        named = sorted((each.name, each.subject, each.version) for each in references)
        self._hashed = sha256(json.dumps([kind, identity, named, needed]).encode())
        return self._add_digest_and_guid(given), self._add_digest_and_guid(full)

    def _add_digest_and_guid(self, schema: StoredSchema) -> StoredSchema:
        digest = self._hashed.copy()
        digest.update(json.dumps([schema.metadata, schema.rule_set]).encode())
        return replace(schema, digest=digest.hexdigest(), guid=UUID(bytes=digest.digest()[:16]))

    def with_version_number(self, form: StoredSchema, number: int | None) -> StoredSchema:
        """Returns the schema `form` with the version number in its metadata set to `number`, or removed if
        that is None.
        """
        return self._add_digest_and_guid(replace(form, metadata=with_version_property(form.metadata, number)))

    def matching_versions(
        self, index: SubjectIndex, versions: Sequence[SubjectVersion], form: StoredSchema
    ) -> list[SubjectVersion]:
        """Returns the subject's versions that equal the schema `form`, newest first. If there are none,
        returns those that differ only in their version number property.
        """
        stored = [(version, index.schema_of(version)) for version in reversed(versions)]
        if same := [version for version, schema in stored if schema.digest == form.digest]:
            return same
        if (named := metadata_property(form.metadata, VERSION_PROPERTY)) is not None:
            plain = self.with_version_number(form, None).digest
            return [each for each, schema in stored if str(each.version) == named and schema.digest == plain]
        for version, schema in stored:
            added = len(schema.metadata) - len(form.metadata)
            near = 0 < added < _VERSION_CHARACTERS and schema.rule_set == form.rule_set
            if near and schema.digest == self.with_version_number(form, version.version).digest:
                return [version]
        return []

    async def find_resolved_match(
        self, index: SubjectIndex, versions: Sequence[SubjectVersion], *forms: StoredSchema
    ) -> list[SubjectVersion]:
        """Finds the newest version that equals this Avro schema once the version's references are inlined.
        Generated Avro classes send their schema in that inlined form.
        """
        if forms[0].type != AVRO or forms[0].references:
            return []
        contracts = [(form.metadata, form.rule_set) for form in forms]
        for version, old in [(version, index.schema_of(version)) for version in reversed(versions)]:
            if old.type == AVRO and old.references and (old.metadata, old.rule_set) in contracts:
                arguments = tuple(index.source(old)), forms[0].text, self._normalize
                if await self._run_job_once((old.digest, *arguments[1:]), "resolves_to", *arguments):
                    return [version]
        return []

    async def _references(self, index: SubjectIndex, subject: str) -> tuple[SchemaReference, ...]:
        """Resolves the schema references of the request. A reference that the caller may not read counts as
        missing, or its text would leak.
        """
        offered, context, found = self.offered.references or [], split_subject(subject)[0], []
        if len(offered) > REFERENCES_MAX:
            raise RegistryRefusal(42209, f"A schema may have at most {REFERENCES_MAX} references")
        for reference in offered:
            if not reference.name or max(len(reference.name), len(reference.subject)) > SUBJECT_BYTES_MAX:
                raise RegistryRefusal(
                    42201, f"A schema reference must have a name of 1 to {SUBJECT_BYTES_MAX} characters"
                )
            latest = (
                index.live(in_context(context, reference.subject))[-1:] if reference.version == -1 else []
            )
            target = latest[0] if latest else index.referenced(context, reference)
            usable = target and (not target.deleted or index.mode(subject) == IMPORT)
            if not (
                target
                and usable
                and (index is not self._request.own or await self._request.may_read_any([target]))
            ):
                named = f'subject "{reference.subject}" and version {reference.version}'
                raise RegistryRefusal(42201, f"Invalid schema: No schema reference found for {named}")
            found.append(replace(reference, version=target.version))
        return tuple(found)

    async def _run_job_once(self, key: Any, job: str, *arguments: Any) -> Any:
        if key not in self._results:
            self._results[key] = await self._request.backend.work(job, *arguments)
        return self._results[key]

    async def incompatibilities(
        self, index: SubjectIndex, subject: str, schema: StoredSchema, versions: Sequence[SubjectVersion]
    ) -> list[str]:
        """Returns why the schema breaks the compatibility level, against the newest conflicting version."""
        config = index.config(subject)
        level, lenient = config["compatibilityLevel"], config.get("compatibilityPolicy") == "LENIENT"
        earlier = [(version, index.schema_of(version)) for version in versions if level != "NONE"]
        # Only versions with the same value of this metadata property must be compatible.
        if group := config.get("compatibilityGroup"):
            own = metadata_property(schema.metadata, group)
            earlier = [each for each in earlier if metadata_property(each[1].metadata, group) == own]
        if config.get("validateFields") and (
            reasons := await self._reserved_field_violations(index, schema, versions)
        ):
            return reasons
        for version, old in reversed(earlier if level.endswith("_TRANSITIVE") else earlier[-1:]):
            new, before, reasons = tuple(self.source), tuple(index.source(old)), []
            if old.type != schema.type:
                reasons = [f"Incompatible because of different schema type: {schema.type} after {old.type}"]
            # Each direction is checked unless the level asks only for the other. FULL checks both.
            for skipped, pair, sides in (
                ("FORWARD", (new, before), ("new", "old")),
                ("BACKWARD", (before, new), ("old", "new")),
            ):
                if old.type == schema.type and not level.startswith(skipped):
                    key = schema.digest, old.digest, skipped, lenient
                    found = await self._run_job_once(key, "compare_schemas", *pair, lenient)
                    reasons += [_label_old_and_new(reason, *sides) for reason in found[:_REASONS_SHOWN]]
            if reasons:
                reasons.append(f"{{oldSchemaVersion: {version.version}}}")
                # The old schema's text goes only to a caller who may read it.
                if self._request.sees(self._request.subject):
                    rest = "..." * (len(old.text) > _OLD_SCHEMA_SHOWN)
                    reasons.append(f"{{oldSchema: '{old.text[:_OLD_SCHEMA_SHOWN]}{rest}'}}")
                return [*reasons, f"{{compatibility: '{level}'}}"]
        return []

    async def _reserved_field_violations(
        self, index: SubjectIndex, schema: StoredSchema, versions: Sequence[SubjectVersion]
    ) -> list[str]:
        """Returns the schema's violations of reserved field names: a name that is no longer reserved, or a
        top-level field that uses one.
        """
        reserved = reserved_fields(schema.metadata)
        before = reserved_fields(index.schema_of(versions[-1]).metadata) if versions else set()
        fields = await self._run_job_once(self.source, "field_names", tuple(self.source)) if reserved else ()
        reasons = [
            f"RESERVED_FIELD_REMOVED: the new schema has the reserved field {name} removed from its metadata"
            for name in sorted(before - reserved)
        ] + [
            f"FIELD_CONFLICTS_WITH_RESERVED_FIELD: a field conflicts with the reserved field {name}"
            for name in sorted(reserved.intersection(fields))
        ]
        return reasons[:_REASONS_SHOWN]


def _label_old_and_new(reason: str, reader: str, writer: str) -> str:
    """Replaces "reader" and "writer" in an incompatibility message with "new" and "old" schema."""
    return _SIDE.sub(lambda found: f"{found[1]} {reader if found[2] == 'reader' else writer} schema", reason)


def _check_size(schema: StoredSchema) -> None:
    if len((schema.text + schema.metadata + schema.rule_set).encode()) > SCHEMA_BYTES_MAX:
        raise RegistryRefusal(42209, f"A schema may have at most {SCHEMA_BYTES_MAX >> 10} KiB")


def _reference_digests(index: SubjectIndex, schema: StoredSchema) -> tuple[str, ...]:
    """Returns the digests of all referenced schemas. Raises RegistryRefusal if they exceed the limits."""
    digests: dict[str, str] = {}
    size = 0
    for count, (name, version) in enumerate(index.needs(schema.context, schema.references), 1):
        needed = index.schema_of(version)
        digests.setdefault(name, needed.digest)
        if (size := size + len(needed.text)) > NEEDED_BYTES_MAX or count > NEEDED_SCHEMAS_MAX:
            bound = f"{NEEDED_SCHEMAS_MAX} schemas with {NEEDED_BYTES_MAX >> 20} MiB"
            raise RegistryRefusal(
                42209, f"The direct and indirect references of a schema may total at most {bound}"
            )
    return tuple(sorted(digests.values()))


def _apply_data_contract(
    given: StoredSchema, offered: OfferedSchema, latest: StoredSchema | None, config: dict[str, Any]
) -> StoredSchema:
    """Returns the schema with its effective metadata and rule set; omitted ones come from `latest`."""
    metadata = latest.metadata if latest and offered.metadata is None else given.metadata
    rules = latest.rule_set if latest and offered.rule_set is None else given.rule_set
    return replace(
        given,
        metadata=merge_contracts(
            config.get("defaultMetadata"), json.loads(metadata or "{}"), config.get("overrideMetadata")
        ),
        rule_set=merge_contracts(
            config.get("defaultRuleSet"), json.loads(rules or "{}"), config.get("overrideRuleSet")
        ),
    )


async def _find_registered(
    candidate: CandidateSchema, own: SubjectIndex, subject: str, given: StoredSchema, full: StoredSchema
) -> list[SubjectVersion]:
    """Returns the existing versions that already match the schema, so that no new one is needed."""
    offered, live = candidate.offered, own.live(subject)
    if offered.id is not None and offered.id >= 0:
        return candidate.matching_versions(own, live, given) or candidate.matching_versions(own, live, full)
    if (offered.version or 0) > 0:
        return []
    if offered.version == -1:  # The sender wants the schema to be the latest version.
        inherited = candidate.matching_versions(own, live[-1:], full)
        numbered = [v for v in inherited if metadata_property(own.schema_of(v).metadata, VERSION_PROPERTY)]
        return numbered or candidate.matching_versions(own, live[-1:], given)
    if _CONTRACT_SETTINGS.isdisjoint(own.config(subject)):
        found = candidate.matching_versions(own, live, given) or candidate.matching_versions(own, live, full)
    else:  # Old records may need the schema as it was given, but a new contract makes a new version.
        found = candidate.matching_versions(own, live, full) or candidate.matching_versions(
            own, live[:-1], given
        )
    return found or await candidate.find_resolved_match(own, live, given, full)


async def register(request: RegistryRequest) -> Any:
    candidate, subject = CandidateSchema(request), request.subject
    request.check_name(subject)
    for _ in range(TRIES_MAX):
        try:
            version, schema = await _register(request, candidate, subject)
        except RegistryRefusal as refusal:
            if refusal.code != REVISION_MOVED:
                raise
            await request.backend.catch_up()
        else:
            request.call.outcome = {"id": version.id, "version": version.version, **request.call.outcome}
            answer = {"id": version.id, "version": version.version} | schema_json(schema)
            # Echo Protobuf as sent: clients cache it by id, and those that send a descriptor cannot parse
            # text.
            sent = candidate.offered.schema if schema.type == PROTOBUF else None
            return request.with_warnings(answer | ({"schema": sent} if sent else {}))
    raise RegistryRefusal(50002, f"Subject {subject} is being changed by others; try again")


async def _register(
    request: RegistryRequest, candidate: CandidateSchema, subject: str
) -> tuple[SubjectVersion, StoredSchema]:
    own, offered = request.own, candidate.offered
    # The subject may change during any await. Then the checks are void, and the caller tries again.
    before = own.revision(subject, ())
    given, schema = await candidate.forms(own, subject)
    revision = own.revision(subject, schema.references)
    if before != own.revision(subject, ()) or candidate.source.references != own.source(schema).references:
        raise RegistryRefusal(REVISION_MOVED, "")
    schema_id, number = -1 if offered.id is None else max(-1, offered.id), max(0, offered.version or 0)
    found = await _find_registered(candidate, own, subject, given, schema)
    if before != own.revision(subject, ()):
        raise RegistryRefusal(REVISION_MOVED, "")
    for version in found:
        # Registering a schema that the subject has already returns that version.
        if schema_id in (-1, version.id) and number in (0, version.version):
            return version, own.schema_of(version)
    own.check_mode(subject, with_id=schema_id >= 0)
    if schema_id >= 0:
        # An import chooses its own id and skips the compatibility check, so it needs more rights.
        request.call.require(Operation.ALTER_CONFIGS, ResourceType.CLUSTER)
        schema = replace(schema, id=schema_id, guid=offered.guid or schema.guid)
    elif reasons := await candidate.incompatibilities(own, subject, schema, own.live(subject)):
        refusal = f'Schema being registered is incompatible with an earlier schema for subject "{subject}"'
        raise RegistryRefusal(409, f"{refusal}, details: [{'; '.join(reasons)}]")
    elif offered.version or metadata_property(schema.metadata, VERSION_PROPERTY) is not None:
        schema = candidate.with_version_number(schema, max(own.subjects.get(subject, (0,))) + 1)
    made: SubjectVersion = await request.submit(RegisterSchema(subject, revision, schema, number))
    return made, request.own.by_id(made.id, schema.context) or schema


async def look_up_schema(request: RegistryRequest) -> Any:
    (index, subject), deleted = request.locate_anywhere(), request.flag("deleted")
    index.find(subject, -1, deleted=deleted)
    candidate = CandidateSchema(request)
    if candidate.offered.schema is None:
        raise RegistryRefusal(40403, "Schema not found")
    given, full = await candidate.forms(index, subject)
    versions = index.versions(subject) if deleted else index.live(subject)
    first, second = (given, full) if _CONTRACT_SETTINGS.isdisjoint(index.config(subject)) else (full, given)
    found = candidate.matching_versions(index, versions, first) or candidate.matching_versions(
        index, versions, second
    )
    for version in found or await candidate.find_resolved_match(index, versions, given, full):
        if index.subjects.get(subject, {}).get(version.version) == version:  # Unless deleted meanwhile.
            return await describe_version(request, index, version)
    raise RegistryRefusal(40403, "Schema not found")


async def check_compatibility(request: RegistryRequest) -> Any:
    """Tests a schema's compatibility. Any valid schema is compatible with a subject without versions."""
    (index, subject), verbose = request.locate(request.subject), request.flag("verbose")
    number = request.version if "version" in request.call.path else None
    if number not in (None, -1) and all(version.version != number for version in index.live(subject)):
        raise RegistryRefusal(40402, f"Version {number} not found.")
    candidate = CandidateSchema(request)
    try:
        _, schema = await candidate.forms(index, subject)
    except RegistryRefusal as refusal:
        if refusal.code != 42201 or not verbose:
            raise
        return {"is_compatible": False, "messages": [refusal.message]}
    versions = index.live(subject)
    if number is not None and versions:
        versions = [index.find(subject, number)]
    reasons = await candidate.incompatibilities(index, subject, schema, versions)
    verdict = await _review_candidate(request, index, subject, schema)
    reasons += [verdict.refusal] if verdict.refusal else []
    if not verbose:
        return {"is_compatible": not reasons}
    answer: dict[str, Any] = {"is_compatible": not reasons, "messages": reasons}
    if verdict.lifted:
        answer |= {"lifted": [each._asdict() for each in verdict.lifted], "protected": verdict.is_protected}
    warnings = [f"the mask {each.rule} would be lifted: {each.shows}" for each in verdict.lifted]
    warnings += [f"once it is registered, {warning}" for warning in verdict.warnings]
    return answer | ({"warnings": warnings} if warnings else {})


async def _review_candidate(
    request: RegistryRequest, index: SubjectIndex, subject: str, schema: StoredSchema
) -> SchemaVerdict:
    """Judges the registration of a schema against the data rules, without making it."""
    if index is not request.own:
        return SchemaVerdict()
    try:
        return await request.review(
            RegisterSchema(subject, index.revision(subject, schema.references), schema)
        )
    except RegistryRefusal:  # A subject that takes no version now, as in a read-only mode, can still compare.
        return SchemaVerdict()
    except RivvenError as error:
        if error.code is not ErrorCode.POLICY_VIOLATION:  # So can one in a full registry.
            raise
        return SchemaVerdict()
