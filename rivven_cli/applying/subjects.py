"""Schemas in `rivven apply`. The resource is a subject, to which the command only adds versions."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Annotated, Any

from msgspec import Meta

from rivven.cluster.metadata.registry.records import READWRITE, in_context, split_subject, topic_of_subject
from rivven.schemas.schema import (
    REFERENCES_MAX,
    SCHEMA_TYPES,
    InvalidSchema,
    MissingExtra,
    SchemaSource,
    format_of,
)
from rivven_cli.applying.resources import (
    ApplySite,
    DeclaredResource,
    FileEntry,
    Handler,
    Members,
    PlannedChange,
    ResourceKey,
)
from rivven_cli.applying.subject_export import SUBJECT_SETTINGS, exported_subjects, subject_settings
from rivven_cli.output import warn
from rivven_cli.schema.commands import LEVELS, plain_reason
from rivven_cli.schema.files import read_schema
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.formats.registry import RegistryApi, context_of, schema_body

_Name = Annotated[str, Meta(min_length=1, max_length=512)]
_Number = Annotated[int, Meta(ge=1, lt=2**31)]
_CHOICES = {"type": SCHEMA_TYPES, "compatibility": LEVELS, "policy": ("STRICT", "LENIENT")}
_CHAIN_MAX = 100
_FIELD_NAME = {
    "AVRO": re.compile(r'"name"\s*:\s*"([^"]*)"'),
    "PROTOBUF": re.compile(r"(\w+)\s*=\s*\d"),
    "JSON": re.compile(r'"([^"]*)"\s*:\s*(?:\{|true)'),
}
"""Finds at least the names of a schema's fields, without the extra `registry`."""


class ReferenceEntry(FileEntry, frozen=True, kw_only=True):
    name: _Name
    subject: _Name
    version: _Number | None = None


class VersionEntry(FileEntry, frozen=True, kw_only=True):
    file: str | None = None
    schema: str | None = None
    type: str | None = None
    references: Annotated[list[ReferenceEntry], Meta(max_length=REFERENCES_MAX)] = []
    metadata: dict[str, Any] | None = None
    rule_set: dict[str, Any] | None = None
    breaking: bool = False
    version: _Number | None = None
    """The number by which the files' references name this version. The registry may give it another."""


class SubjectEntry(VersionEntry, frozen=True, kw_only=True):
    subject: _Name
    compatibility: str | None = None
    policy: str | None = None
    earlier: list[VersionEntry] = []


@dataclass
class DeclaredVersion:
    """A schema version that an apply file declares or refers to.

    `number` is its version number in the registry, or None while it is not registered.
    """

    subject: str
    entry: VersionEntry
    source: SchemaSource
    number: int | None = field(default=None, compare=False)
    targets: list[DeclaredVersion] | None = field(default=None, compare=False)
    """The schema versions that this version's references point to, once they are resolved."""

    @property
    def waits_for(self) -> set[str]:
        """The subjects that must first get a new schema version, because this version refers to it."""
        return {each.subject for each in self.targets or () if each.number is None}

    def body(self) -> Members:
        pairs = zip(self.entry.references, self.targets or (), strict=True)
        references = [named.given("name", "subject") | {"version": each.number} for named, each in pairs]
        contract = {"metadata": self.entry.metadata, "ruleSet": self.entry.rule_set}
        return schema_body(self.source.text, self.source.type, references) | contract


class SubjectHandler(Handler):
    kind, section, entry = "schema", "schemas", SubjectEntry

    def __init__(self, site: ApplySite) -> None:
        super().__init__(site)
        self._declared: dict[str, list[DeclaredVersion]] = {}
        self._live: dict[str, list[int]] = {}
        self._existing: set[str] = set()
        self._configs: dict[str, Members] = {}
        self._needs: dict[str, set[str]] = {}
        """For each changed schema subject, the subjects that it refers to.

        They are registered before it, and deleted after it.
        """
        self._ranks: dict[str, int] = {}
        self._lift: dict[str, list[str]] = {}
        """By subject: the protected masks that the plan has shown as lifted."""

    @property
    def _registry(self) -> RegistryApi:
        return self.site.session.registry

    def wanted(self, entry: SubjectEntry, folder: Path) -> Iterator[DeclaredResource]:
        subject = in_context("", entry.subject)
        if not subject.isprintable() or split_subject(subject)[1] in ("", "*", "__GLOBAL"):
            raise ValueError(f"{entry.subject!r} is not a valid name for a schema subject")
        versions = [
            DeclaredVersion(subject, each, _schema_source(each, folder)) for each in (*entry.earlier, entry)
        ]
        if entry.compatibility is None and any(each.entry.breaking for each in versions):
            raise ValueError(
                "the key `breaking` needs the key `compatibility`, which is the level that the subject "
                "returns to after the breaking change"
            )
        if self._declared.setdefault(subject, versions) != versions:
            raise ValueError(f"schema {subject} is given twice; list its older versions under `earlier`")
        members = {name: _parse_choice(name, value) for name, value in entry.given(*SUBJECT_SETTINGS).items()}
        yield DeclaredResource(ResourceKey(self.kind, self.site.namespace, subject), members)

    def present(self, keys: Collection[ResourceKey] | None) -> dict[ResourceKey, Members]:
        found, self._existing = {}, set(self._registry.subjects(":*:"))
        for key in keys or ():
            if key.realm != self.site.namespace:
                continue
            config = self._configs[key.name] = self._registry.setting("config", key.name)
            if config.get("alias"):
                raise ValueError(f"{key.name} is an alias: name the subject {config['alias']}")
            if key.name in self._existing:
                live = self._live[key.name] = self._registry.versions(key.name)
                found[key] = {"versions": len(live), **subject_settings(config)}
        return found

    def exported(self) -> list[Members]:
        return exported_subjects(self.site)

    def complete(self, wanted: DeclaredResource, before: Members | None) -> None:
        subject = wanted.key.name
        live = self._live.get(subject, [])
        numbers = [self._resolve_references(each, ()).number for each in self._declared[subject]]
        if None in numbers and any(numbers[numbers.index(None) :]):
            missing = f"entry {numbers.index(None) + 1} of `earlier`"
            raise ValueError(
                f"the subject in the registry lacks {missing}, but has a later version: remove that entry "
                "from the file"
            )
        if numbers[-1] is not None and numbers[-1] != live[-1]:
            warn(f"{subject} has the file's schema as version {numbers[-1]}, and {live[-1]} stays the latest")
        wanted.members["versions"] = len(live) + numbers.count(None)

    def list_needs(self, wanted: DeclaredResource) -> dict[ResourceKey, Members]:
        latest = self._declared[wanted.key.name][-1].source
        return {wanted.key: wanted.given | {"versions": [latest.type, latest.text]}}

    def _resolve_references(
        self, version: DeclaredVersion, chain: tuple[DeclaredVersion, ...]
    ) -> DeclaredVersion:
        """Resolves the references of a declared schema version, and looks up whether the registry has that
        version already."""
        if version.targets is not None:
            return version
        if version in chain or len(chain) > _CHAIN_MAX:
            raise ValueError(f"the schema's references form a circle, or a chain of more than {_CHAIN_MAX}")
        targets, texts = [], dict[str, str]()
        for reference in version.entry.references:
            targets.append(
                target := self._resolve_references(
                    self._referenced_version(version, reference), (*chain, version)
                )
            )
            if target.number and reference.version not in (None, target.number, target.entry.version):
                raise ValueError(
                    f"the schema refers to version {reference.version}, which {target.subject} lacks"
                )
            for name, text in (*target.source.references, (reference.name, target.source.text)):
                texts.setdefault(name, text)
        version.targets, version.source = targets, version.source._replace(references=tuple(texts.items()))
        if version.subject in self._live and not version.waits_for:
            try:
                version.number = self._registry.look_up(version.subject, version.body())["version"]
            except ClientFailed as failure:
                if failure.kind is not FailureKind.NOT_FOUND:
                    raise
        return version

    def _referenced_version(self, referrer: DeclaredVersion, reference: ReferenceEntry) -> DeclaredVersion:
        subject, number = in_context(split_subject(referrer.subject)[0], reference.subject), reference.version
        declared, live = self._declared.get(subject, []), self._live.get(subject, [])
        if named := [each for each in declared if number in (None, each.entry.version)]:
            return named[-1]
        if number and declared and number not in live and not any(each.entry.version for each in declared):
            # Count back from the number that the file's schema is going to get.
            coming = declared if not live else declared[-1:]
            if 0 <= (index := number - max(live, default=0) - 1) < len(coming):
                return coming[index]
        try:
            return self._stored_version(subject, number or "latest")
        except ClientFailed as failure:
            if failure.kind is not FailureKind.NOT_FOUND:
                raise
            what = f"version {number} of {subject}" if number else subject
            raise ValueError(
                f"the schema refers to {what}, which is in no file and not in the registry"
            ) from None

    def _stored_version(self, subject: str, number: int | str) -> DeclaredVersion:
        found = self._registry.version(subject, number)
        texts = tuple(self._registry.referenced(found, context_of(subject)))
        source = SchemaSource(found["schemaType"], found["schema"], texts)
        return DeclaredVersion(subject, VersionEntry(), source, found["version"], [])

    def check(self, change: PlannedChange, planned: Mapping[ResourceKey, PlannedChange]) -> None:
        subject, coming = change.key.name, self._new_versions(change)
        settings = subject_settings(self._configs[subject])
        rights = {
            "DELETE": change.wanted is None,
            "WRITE": bool(coming),
            "ALTER_CONFIGS": self._settings(change) != settings or any(v.entry.breaking for v in coming),
        }
        for operation in filter(rights.get, rights):
            self.site.require(change.key.realm, operation, f"topic:{topic_of_subject(subject)}")
        if (mode := self._registry.setting("mode", subject)["mode"]) != READWRITE:
            raise ValueError(f"the subject's mode is {mode}; see `rivven schema mode {subject}`")
        if change.wanted is None:
            self._check_deletion(change, planned)
            return
        self._needs[subject] = set().union(*(each.waits_for for each in coming)) - {subject}
        for index, version in enumerate(coming):
            found = [] if version.waits_for else self._ask_registry(change, version)
            try:
                # The registry can judge only against what it has now. If this apply first changes the
                # subject's versions, references or settings, the check is made here.
                if index or version.waits_for or rights["ALTER_CONFIGS"]:
                    reasons = self._compatibility_problems(version, coming[:index], self._settings(change))
                else:
                    reasons = [each for each in found if not each.startswith("{oldSchema:")]
            except MissingExtra:
                change.note = "checked only when it is registered: this command lacks the extra `registry`"
                return
            if reasons:
                shown = "; ".join(map(plain_reason, reasons[:5]))
                raise ValueError(f"the subject would refuse {version.entry.file or 'the schema'}: {shown}")

    def _ask_registry(self, change: PlannedChange, version: DeclaredVersion) -> list[str]:
        """Returns why the subject would refuse a version now. The plan notes what it does to masks."""
        reasons, warnings, protected = self._registry.lifting(["*"]).check(version.subject, version.body())
        change.add_notes(warnings)
        if protected:
            change.needs = "masks"
            self._lift.setdefault(version.subject, []).extend(protected)
        return reasons

    def _compatibility_problems(
        self, version: DeclaredVersion, before: list[DeclaredVersion], settings: Members
    ) -> list[str]:
        """Checks a new schema version's compatibility locally.

        The registry cannot check it yet, because it depends on other changes of the same `rivven apply`.
        """
        subject, new = version.subject, version.source
        level, functions = (
            "NONE" if version.entry.breaking else settings["compatibility"],
            format_of(new.type),
        )
        try:
            functions.parse(new, False)
        except InvalidSchema as error:
            return [f"Invalid schema: {error}"]
        if level == "NONE" or self._configs[subject].get("compatibilityGroup"):
            return []
        earlier: list[int | DeclaredVersion] = [*self._live.get(subject, ()), *before]
        for each in earlier if level.endswith("_TRANSITIVE") else earlier[-1:]:
            old = (self._stored_version(subject, each) if isinstance(each, int) else each).source
            if old.type != new.type:
                return [f"{new.type} cannot follow {old.type}"]
            for skipped, pair in (("FORWARD", (new, old)), ("BACKWARD", (old, new))):
                if not level.startswith(skipped) and (
                    reasons := functions.incompatibilities(*pair, settings["policy"] == "LENIENT")
                ):
                    return [*reasons[:4], f"level: {level}"]
        return []

    def _check_deletion(self, change: PlannedChange, planned: Mapping[ResourceKey, PlannedChange]) -> None:
        registry, subject = self._registry, change.key.name
        change.needs, change.note = "schemas", "stored records can still be decoded"
        declared = (version for versions in self._declared.values() for version in versions)
        referrers = {
            each.subject for each in declared if any(t.subject == subject for t in each.targets or ())
        }
        for number in self._live[subject]:
            referrers.update(registry.referrers(subject, number))
        for referrer in sorted(referrers - {subject}):
            other = planned.get(change.key._replace(name=referrer))
            if other is None or other.wanted is not None:
                raise ValueError(f"the subject would be pruned, but {referrer} refers to it")
            self._needs.setdefault(referrer, set()).add(subject)

    def rank(self, key: ResourceKey) -> int:
        if not self._ranks:
            try:
                self._ranks = {
                    name: at for at, name in enumerate(TopologicalSorter(self._needs).static_order())
                }
            except CycleError as error:
                names = ", ".join(error.args[1][1:])
                raise ValueError(f"the subjects {names} refer to each other: change them in steps") from None
        return self._ranks.get(key.name, 0)

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change] = changes
        subject = change.key.name
        registry = self._registry.lifting(self._lift.get(subject, ()))
        if change.wanted is None:
            registry.remove(subject)
            return
        old, new = subject_settings(self._configs[subject]), self._settings(change)
        if changed := {SUBJECT_SETTINGS[name]: value for name, value in new.items() - old.items()}:
            registry.change_setting("config", subject, changed)
        for version in self._new_versions(change):
            try:
                if version.entry.breaking:
                    registry.change_setting("config", subject, {"compatibility": "NONE"})
                version.number = registry.register(subject, version.body())["version"]
            finally:
                if version.entry.breaking:
                    registry.change_setting("config", subject, {"compatibility": new["compatibility"]})

    def exists(self, subject: str) -> bool:
        """Whether the registry has this subject, or the files declare it."""
        return subject in self._existing or subject in self._declared

    def is_referenced(self, subject: str) -> bool:
        declared = (version for versions in self._declared.values() for version in versions)
        return any(target.subject == subject for each in declared for target in each.targets or ())

    def gains_versions(self, change: PlannedChange) -> bool:
        return change.key.kind == self.kind and bool(self._new_versions(change))

    def may_add_fields(self, change: PlannedChange) -> bool:
        """Whether a new version may have a field that the subject's latest one lacks."""
        subject = change.key.name
        if subject not in self._live:
            return True
        known = _count_field_names(self._stored_version(subject, "latest").source)
        return any(_count_field_names(each.source) - known for each in self._new_versions(change))

    def may_rename_fields(self, change: PlannedChange) -> bool:
        """Avro renames a field by an alias, and Protobuf under its number. JSON Schema cannot."""
        for source in (each.source for each in self._new_versions(change)):
            texts = source.text, *(text for _, text in source.references)
            if source.type == "PROTOBUF" or any("aliases" in text or "\\u" in text for text in texts):
                return True
        return False

    def list_prerequisites(self, subject: str) -> set[str]:
        """Returns the subjects whose new versions this one refers to, directly or not."""
        found, waiting = set[str](), [subject]
        while waiting:
            new = self._needs.get(waiting.pop(), set()) - found
            found |= new
            waiting += new
        return found

    def lift_also(self, masks: Sequence[str]) -> None:
        for subject in self._declared:
            self._lift.setdefault(subject, []).extend(masks)

    def _new_versions(self, change: PlannedChange) -> list[DeclaredVersion]:
        return [each for each in self._declared.get(change.key.name, ()) if each.number is None]

    def _settings(self, change: PlannedChange) -> Members:
        old = subject_settings(self._configs[change.key.name])
        return {name: change.after.get(name, value) for name, value in old.items()}


def _count_field_names(source: SchemaSource) -> Counter[str]:
    texts = source.text, *(text for _, text in source.references)
    return Counter(name for text in texts for name in _FIELD_NAME[source.type].findall(text))


def _schema_source(entry: VersionEntry, folder: Path) -> SchemaSource:
    type_ = None if entry.type is None else _parse_choice("type", entry.type)
    if entry.file and entry.schema is None:
        text, type_ = read_schema((folder / entry.file).absolute(), type_, "the key type")
        return SchemaSource(type_, text)
    if entry.schema and entry.file is None:
        return SchemaSource(type_ or "AVRO", entry.schema)
    raise ValueError("a schema needs either file, or schema with its text")


def _parse_choice(name: str, given: str) -> str:
    if given.upper() not in _CHOICES[name]:
        raise ValueError(f"{name} must be one of {', '.join(_CHOICES[name])}")
    return given.upper()
