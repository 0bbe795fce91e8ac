"""Copies another schema registry with its ids, versions and GUIDs, so that old records stay readable.

The copy is the difference between the two registries, so running it again resumes it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from rivven_client.admin.calls import Item
from rivven_client.admin.http import ApiCall, Query
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.formats.registry import (
    SCHEMAS_PER_PAGE,
    RegistryApi,
    context_of,
    in_context,
    registry_path,
)

if TYPE_CHECKING:
    from rivven_client.admin.transport import HttpReply

NOTES = "__rivven_import"
"""The name of the subject in whose settings an import saves the target registry's original modes.

They can then be restored even if the import is killed.
"""

_ALL = ":*:"
"""The scope name of the whole registry, as opposed to a subject or a context."""

_SCHEMA = ("schema", "schemaType", "references", "metadata", "ruleSet")
_SETTINGS = (
    *(
        "compatibilityLevel",
        "compatibilityPolicy",
        "compatibilityGroup",
        "validateFields",
        "validateNewSchemas",
        "alias",
        "normalize",
    ),
    *("defaultMetadata", "overrideMetadata", "defaultRuleSet", "overrideRuleSet"),
)

_OPTIONAL = (FailureKind.NOT_FOUND, FailureKind.INVALID, FailureKind.DENIED, FailureKind.OTHER)
"""How a registry refuses a question that it does not know, or that this user may not ask."""

_IDS_AT_ONCE = 1_000

Versions = dict[tuple[str, int], Item]
"""Schema versions by subject and version number. Each has a `deleted` flag."""


class ForeignRegistry(RegistryApi):
    """A client of the schema registry to import from. Its routes begin at the path of the profile's URL."""

    def get(self, path: str, query: Query | None = None) -> Any:
        return super().get(path.removeprefix("/registry"), query)

    def _sub_path(self) -> str:
        return urlsplit(self.url).path.rstrip("/")

    def _is_foreign(self, answer: HttpReply, call: ApiCall) -> bool:
        return not answer.body.strip()  # It is no broker, so it has no request ids and no /livez.

    def _has_stray_path(self, problem: Mapping[str, Any], call: ApiCall) -> bool:
        return False

    def _parse_response(self, status: int, text: bytes) -> Any:
        # Not every registry has every route, and not all give their errors the usual shape.
        if status == 404:
            raise ClientFailed(
                "the source registry has no such route, subject or version", FailureKind.NOT_FOUND
            )
        return super()._parse_response(status, text)


@dataclass
class ImportPlan:
    found: Versions
    """All schema versions of the source registry. A referenced schema comes before those that refer to it."""
    to_add: list[tuple[str, int]] = field(default_factory=list)
    to_delete: list[tuple[str, int]] = field(default_factory=list)
    settings: dict[str, Item] = field(default_factory=dict)
    modes: dict[str, str] = field(default_factory=dict)
    """The target registry's modes that are set to IMPORT during the import, and restored afterwards."""
    conflicts: list[str] = field(default_factory=list)
    highest_ids: dict[str, int] = field(default_factory=dict)
    """By context: the highest id that the source has given out, where no schema here has as high a one."""
    equal_ids: dict[str, set[int]] = field(default_factory=dict)
    """By context: the ids that the target has already, for the same schemas as the source."""
    not_copied: list[str] = field(default_factory=list)
    """What the source has, or may have, and the import leaves out."""


def plan_import(source: RegistryApi, target: RegistryApi, keep_settings: bool = False) -> ImportPlan:
    """Compares the source and the target schema registry, and returns the plan of an import.

    Neither registry is changed. Raises ClientFailed.
    """
    with _prefix_source_errors(source):
        plan = ImportPlan(_sort_references_first(_versions(source)))
        subjects = sorted({subject for subject, _ in plan.found})
        contexts = sorted({in_context(context_of(subject), "") for subject in subjects} - {""})
        scopes = dict.fromkeys((_ALL, *contexts, *subjects, *_read_aliases(source, plan)))
        wanted = {scope: _read_settings(source, scope, plan) for scope in scopes}
        modes = {scope: _read_mode(source, scope) for scope in scopes}
        highest = _read_highest_ids(source, plan)
    there = _versions(target)
    _compare_versions(plan, there, target)
    _note_modes(plan, modes, target)
    here = _highest_ids(there)
    plan.highest_ids = {context: last for context, last in highest.items() if last > here.get(context, 0)}
    for scope, settings in wanted.items():
        own = _known_settings(_own_setting(target, "config", scope)) if settings else {}
        differing = [name for name in settings if own.get(name, settings[name]) != settings[name]]
        # If the target has no schemas of its own, the source's level may replace its default level.
        if (
            scope == _ALL
            and own.get("compatibilityLevel") == "BACKWARD"
            and there.keys() <= plan.found.keys()
        ):
            differing = [name for name in differing if name != "compatibilityLevel" or keep_settings]
        if not keep_settings:
            plan.conflicts += [f"{_scope_label(scope)} has another {name} here" for name in differing]
        changes = {k: v for k, v in settings.items() if k not in differing and own.get(k) != v}
        if changes:
            plan.settings[scope] = changes
    changing = {subject for subject, _ in plan.to_add + plan.to_delete} | plan.settings.keys()
    if changing:
        for scope in (_ALL, *contexts, *sorted(changing - {_ALL, *contexts})):
            mode = _own_setting(target, "mode", scope).get("mode", "")
            if mode.startswith("READONLY"):
                plan.conflicts.append(f"{_scope_label(scope)} is in the mode {mode}")
            elif mode == "READWRITE" and plan.to_add:
                plan.modes[scope] = mode
    return plan


def run_import(plan: ImportPlan, target: RegistryApi) -> list[str]:
    """Carries out a schema import whose plan has no conflicts.

    Returns what the target registry has refused; everything else is copied.
    """
    refused: list[str] = []

    @contextmanager
    def collect_refusal(what: str) -> Iterator[None]:
        try:
            yield
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.INVALID, FailureKind.NOT_FOUND):
                raise
            refused.append(f"{what}: {failure.reason}")

    # This comes first, so that no new schema takes an id of the source even if the import fails halfway.
    unreserved = _reserve_ids(plan.highest_ids, target)
    with _in_import_mode(target, plan.modes):
        for subject, number in plan.to_add:
            version = plan.found[subject, number]
            with collect_refusal(f"version {number} of {subject}"):
                body = _pick_fields(version, *_SCHEMA, "guid") | {"id": version["id"], "version": number}
                target.register(subject, body)
                if version["id"] >= plan.highest_ids.get(context_of(subject), 0):
                    unreserved.pop(context_of(subject), None)  # The highest id reserves the others.
        for subject, number in plan.to_delete:
            with collect_refusal(f"the deletion of version {number} of {subject}"):
                target.remove(subject, number)
        # Settings come last: default metadata would change the schemas, and a deletion drops settings.
        for scope, settings in plan.settings.items():
            body = {name.removesuffix("Level"): value for name, value in settings.items()}
            with collect_refusal(f"the settings of {_scope_label(scope)}"):
                target.change_setting("config", _subject(scope), body)
    _confirm_equal_ids(plan, target)
    return [*refused, *unreserved.values()]


def _confirm_equal_ids(plan: ImportPlan, target: RegistryApi) -> None:
    """Tells the target which of its schemas are the source's too, so that no bridge warns of their ids."""
    for context, equal in plan.equal_ids.items():
        ids = sorted(equal)
        try:
            for start in range(0, len(ids), _IDS_AT_ONCE):
                body = {"maxId": ids[-1], "equalIds": ids[start : start + _IDS_AT_ONCE]}
                target.put(_max_id_path(context), body)
        except ClientFailed as failure:
            if failure.kind is FailureKind.DENIED:  # An import with nothing to copy needs no permission.
                label = _context_label(context)
                plan.not_copied.append(f"the equal ids of {label} are not confirmed: {failure.reason}")
            elif failure.kind is not FailureKind.NOT_FOUND:  # Another registry lacks the route.
                raise


def _max_id_path(context: str) -> str:
    within = ("contexts", f".{context}") if context else ()
    return registry_path(*within, "schemas", "max-id")


def _reserve_ids(highest_ids: Mapping[str, int], target: RegistryApi) -> dict[str, str]:
    """Keeps the target from giving out these ids or lower ones. Returns its refusals by context."""
    refusals = {}
    for context, last in highest_ids.items():
        try:
            target.put(_max_id_path(context), {"maxId": last})
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.INVALID, FailureKind.NOT_FOUND):
                raise
            is_old = failure.kind is FailureKind.NOT_FOUND
            reason = "this broker cannot reserve ids; upgrade it" if is_old else failure.reason
            refusals[context] = (
                f"the reservation of the ids up to {last} in {_context_label(context)}: {reason}"
            )
    return refusals


def _highest_ids(versions: Versions) -> dict[str, int]:
    highest: dict[str, int] = {}
    for (subject, _), version in versions.items():
        highest[context_of(subject)] = max(version["id"], highest.get(context_of(subject), 0))
    return highest


def _read_highest_ids(source: RegistryApi, plan: ImportPlan) -> dict[str, int]:
    """Returns each context's highest id, which a deleted or unreadable schema may have. A registry tells it
    only along with a schema.
    """
    highest = _highest_ids(plan.found)
    examples = {context_of(subject): (subject, each["id"]) for (subject, _), each in plan.found.items()}
    for context in sorted({"", *highest}):
        told = None
        if context in examples:
            subject, schema_id = examples[context]
            query = {"fetchMaxId": "true"} | ({"subject": subject} if context else {})
            told = (_get_if_answered(source, registry_path("schemas", "ids", schema_id), query) or {}).get(
                "maxId"
            )
        if told is not None:
            highest[context] = max(highest[context], int(told))
        elif context in examples or not examples:
            plan.not_copied.append(
                f"the source does not tell the highest id of {_context_label(context)}: if it has given"
                f" out one above {highest.get(context, 0)}, reserve that with PUT /schemas/max-id"
            )
    return highest


def _read_aliases(source: RegistryApi, plan: ImportPlan) -> list[str]:
    """Returns the source's aliases. They have no versions, so the list of subjects lacks them."""
    aliases: dict[str, list[str]] = {}
    query = {"aliases": "true", "latestOnly": "true", "deleted": "true", "limit": str(SCHEMAS_PER_PAGE)}
    while plan.found:
        page = _get_if_answered(source, registry_path("schemas"), query | {"offset": str(len(aliases))})
        if page is None:
            plan.not_copied.append("the source does not list its aliases: if it has any, set them here")
            break
        before = len(aliases)
        aliases |= {each["subject"]: list(each.get("aliases") or ()) for each in page}
        if len(page) < SCHEMAS_PER_PAGE or len(aliases) == before:
            break
    return sorted({str(alias) for names in aliases.values() for alias in names})


def _read_settings(source: RegistryApi, scope: str, plan: ImportPlan) -> Item:
    """Returns a scope's settings, and notes those that this registry does not have."""
    config = _own_setting(source, "config", scope)
    if unknown := sorted(name for name, value in config.items() if value and name not in _SETTINGS):
        plan.not_copied.append(
            f"{_scope_label(scope)} has settings that are not supported: {', '.join(unknown)}"
        )
    if config.get("alias") and any(subject == scope for subject, _ in plan.found):
        plan.not_copied.append(f"{scope} is an alias of {config['alias']}, which hides its own versions")
    return _known_settings(config)


def _read_mode(registry: RegistryApi, scope: str) -> str:
    path = registry_path("mode", *(() if scope == _ALL else (scope,)))
    return str((_get_if_answered(registry, path) or {}).get("mode") or "")


def _note_modes(plan: ImportPlan, modes: Mapping[str, str], target: RegistryApi) -> None:
    """Names the source's read-only modes. They are not copied, because a source is often frozen for the move,
    and the next import could then add nothing.
    """
    for scope, mode in modes.items():
        if mode.startswith("READONLY") and mode != _read_mode(target, scope):
            named = "" if scope == _ALL else f" {scope}"
            plan.not_copied.append(
                f"{_scope_label(scope)} is in the mode {mode} in the source: after the last import,"
                f" `rivven schema mode{named} --set {mode.lower()}` sets it here"
            )


@contextmanager
def _in_import_mode(target: RegistryApi, modes: Mapping[str, str]) -> Iterator[None]:
    """Keeps the target in IMPORT mode during the block, so that no new schema takes a source's id."""
    before = _own_setting(target, "config", NOTES).get("defaultMetadata", {}).get("properties", {})
    found = {**before, **modes}
    if modes:
        target.change_setting("config", NOTES, {"defaultMetadata": {"properties": found}})
    try:
        for scope in modes:
            target.change_setting("mode", _subject(scope), {"mode": "IMPORT"}, force=True)
        yield
    finally:
        for scope, mode in found.items():
            if _own_setting(target, "mode", scope).get("mode") == "IMPORT":
                target.change_setting("mode", _subject(scope), {"mode": mode})
        if found:
            target.change_setting("config", NOTES, None)


def _compare_versions(plan: ImportPlan, there: Versions, target: RegistryApi) -> None:
    """Fills the plan with conflicts, additions and deletions. `there` has the target registry's versions."""
    by_id = {(context_of(subject), each["id"]): each for (subject, _), each in there.items()}
    by_guid = {each["guid"]: each for each in there.values() if each.get("guid")}
    for (subject, number), version in plan.found.items():
        named, guid = f"version {number} of {subject}", version.get("guid")
        own = there.get((subject, number))
        holder = by_id.get((context_of(subject), version["id"]))
        # Stored records name their schema by id or GUID, so each must keep its meaning in the target.
        if own is not None and own["id"] != version["id"]:
            plan.conflicts.append(f"{named} has the id {own['id']} here and {version['id']} in the source")
        elif holder is not None and not _is_same(version, holder, target):
            plan.conflicts.append(f"the id {version['id']} of {named} is that of another schema here")
        elif holder is not None and guid and holder.get("guid") != guid:
            plan.conflicts.append(f"the id {version['id']} of {named} has another GUID here")
        elif guid in by_guid and not _is_same(version, by_guid[guid], target):
            plan.conflicts.append(f"the GUID of {named} is that of another schema here")
        elif own is not None and own["deleted"] and not version["deleted"]:
            plan.conflicts.append(f"{named} is deleted here")
        elif holder is not None:
            plan.equal_ids.setdefault(context_of(subject), set()).add(version["id"])
        if own is None:
            plan.to_add.append((subject, number))
        if version["deleted"] and not (own and own["deleted"]):
            plan.to_delete.insert(0, (subject, number))


def _is_same(version: Item, holder: Item, target: RegistryApi) -> bool:
    body = _pick_fields(version, *_SCHEMA)
    if body == _pick_fields(holder, *_SCHEMA):
        return True
    # Only the registry knows whether two texts are one schema.
    try:
        found = target.post(registry_path("subjects", holder["subject"]) + "?deleted=true", body)
    except ClientFailed as failure:
        if failure.kind not in (FailureKind.NOT_FOUND, FailureKind.INVALID):
            raise
        return False
    return bool(found["id"] == holder["id"])


def _versions(registry: RegistryApi) -> Versions:
    subjects = set(registry.subjects(deleted=True))
    for context in set(_get_or_none(registry, "contexts") or ()) - {".", "default"}:
        subjects.update(registry.subjects(in_context(context, ""), deleted=True))
    found: Versions = {}
    for subject in sorted(subjects):
        live = set(_get_or_none(registry, "subjects", subject, "versions") or ())
        for number in sorted(registry.versions(subject, deleted=True)):
            version = registry.version(subject, number, deleted=True)
            checked = {"subject": subject, "id": int(version["id"]), "schema": str(version["schema"])}
            found[subject, number] = {**version, **checked, "deleted": number not in live}
    return found


def _sort_references_first(versions: Versions) -> Versions:
    graph = {
        (subject, number): [
            (in_context(context_of(subject), each["subject"]).removeprefix(":.:"), each["version"])
            for each in version["references"]
        ]
        for (subject, number), version in versions.items()
    }
    try:
        return {key: versions[key] for key in TopologicalSorter(graph).static_order() if key in versions}
    except CycleError as error:
        raise ClientFailed(
            f"the subject {error.args[1][0][0]} refers to itself through its schema references",
            FailureKind.INVALID,
        ) from None


@contextmanager
def _prefix_source_errors(source: RegistryApi) -> Iterator[None]:
    """Prefixes failures with the source's URL, since the target could raise the same ones."""
    try:
        yield
    except ClientFailed as failure:
        reason = f"the source {source.url}: {failure.reason}"
        raise ClientFailed(reason, failure.kind, code=FailureCode.SOURCE_REGISTRY_FAILED) from None
    except LookupError, TypeError, ValueError, AttributeError:
        reason = f"the source {source.url} does not answer as a schema registry does"
        raise ClientFailed(reason, FailureKind.INVALID, code=FailureCode.SOURCE_REGISTRY_FAILED) from None


def _get_or_none(registry: RegistryApi, *parts: str) -> Any:
    try:
        return registry.get(registry_path(*parts))
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
        return None


def _get_if_answered(registry: RegistryApi, path: str, query: Query | None = None) -> Any:
    try:
        return registry.get(path, query)
    except ClientFailed as failure:
        if failure.kind not in _OPTIONAL:
            raise
        return None


def _own_setting(registry: RegistryApi, kind: str, scope: str) -> Item:
    return dict(_get_or_none(registry, kind, *(() if scope == _ALL else (scope,))) or {})


def _known_settings(config: Item) -> Item:
    """Returns the settings that are set. `false` counts, because it overrides a default or a wider scope."""
    return {name: config[name] for name in _SETTINGS if config.get(name) or config.get(name) is False}


def _pick_fields(item: Item, *names: str) -> Item:
    return {name: item[name] for name in names if item.get(name)}


def _subject(scope: str) -> str | None:
    return None if scope == _ALL else scope


def _scope_label(scope: str) -> str:
    return "the registry" if scope == _ALL else scope


def _context_label(context: str) -> str:
    return f"the context .{context}" if context else "the default context"
