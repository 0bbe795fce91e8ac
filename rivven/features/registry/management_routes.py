"""The schema registry's routes that delete versions, and that read and change settings and modes."""

from __future__ import annotations

import json
from typing import Any

from msgspec import Struct, to_builtins

from rivven.cluster.metadata.registry.records import (
    BY_IMPORT,
    IMPORT,
    MODES,
    ConfigureSubject,
    CopySchemas,
    DeleteVersions,
    RegistryRefusal,
    SetSubjectMode,
    split_subject,
)
from rivven.cluster.metadata.registry.subjects import NUMBER_MAX
from rivven.features.registry.data_contracts import Metadata, RuleSet
from rivven.features.registry.request import RegistryRequest
from rivven.http.admin.routes import Raw
from rivven.types import Operation, ResourceType

SETTINGS_BYTES_MAX = 64 << 10
"""The size limit of the request body of a settings change.

Limit (Schema registry): body of one change of registry settings, in bytes. Refusal: 42209.
"""

EQUAL_IDS_MAX = 1_000
"""The most ids that one request confirms.

Limit (Schema registry): ids in `equalIds` of one request. Refusal: 42207.
"""

LEVELS = ("NONE", *(way + far for far in ("", "_TRANSITIVE") for way in ("BACKWARD", "FORWARD", "FULL")))


class OfferedSettings(Struct, omit_defaults=True, rename="camel"):
    compatibility: str | None = None
    compatibility_level: str | None = None
    compatibility_policy: str | None = None
    compatibility_group: str | None = None
    normalize: bool | None = None
    validate_fields: bool | None = None
    validate_new_schemas: bool | None = None
    validate_rules: bool | None = None
    alias: str | None = None
    default_metadata: Metadata | None = None
    override_metadata: Metadata | None = None
    default_rule_set: RuleSet | None = None
    override_rule_set: RuleSet | None = None


class OfferedMode(Struct):
    mode: str | None


class OfferedMaxId(Struct, rename="camel"):
    max_id: int
    equal_ids: list[int] = []


async def reserve_ids(request: RegistryRequest) -> Any:
    """Keeps new schemas from getting any id up to `maxId`. An import may still use those.

    `equalIds` are the schemas that an import has found here and in its source under the same id.
    """
    request.check_name(request.named, scope=True)
    offered = request.document(OfferedMaxId, 42207)
    context, highest = request.context or "", offered.max_id
    if not 0 <= highest <= NUMBER_MAX:
        raise RegistryRefusal(42207, f"maxId must be between 0 and {NUMBER_MAX}")
    if len(offered.equal_ids) > EQUAL_IDS_MAX or not all(0 <= each <= highest for each in offered.equal_ids):
        raise RegistryRefusal(42207, f"equalIds may have up to {EQUAL_IDS_MAX} ids between 0 and maxId")
    equal = tuple((context, each) for each in offered.equal_ids)
    request.call.outcome = {"max_id": highest} | ({"equal_ids": len(equal)} if equal else {})
    await request.submit(CopySchemas(highest_ids=((context, highest),), source=BY_IMPORT, equal_ids=equal))
    return {"maxId": max(highest, request.own.last_ids.get(context, 0))}


async def delete_subject_or_version(request: RegistryRequest) -> Any:
    number = request.version if "version" in request.call.path else None
    permanent = request.flag("permanent")
    request.call.outcome = {"permanent": permanent}
    try:
        numbers = await request.submit(DeleteVersions(request.subject, number, permanent))
    except RegistryRefusal as refusal:
        if not request.call.dry_run or refusal.code not in (40405, 40407):
            raise
        # A permanent deletion follows a soft one, which a dry run has not made.
        numbers = await request.submit(DeleteVersions(request.subject, number, False))
        every = request.own.versions(request.subject)
        chosen = [each for each in every if number is None or each.version in numbers]
        request.own.check_unused(request.subject, chosen, request.metadata.image, permanent=True)
        numbers = [each.version for each in chosen]
    request.call.outcome = {**request.call.outcome, "versions": [str(each) for each in numbers[-20:]]}
    deleted = numbers if number is None else numbers[0]
    # Confluent's clients expect the bare numbers.
    return request.with_warnings({"deleted": deleted}) if request.flag("warnings") else deleted


async def delete_context(request: RegistryRequest) -> Any:
    """Removes an empty context's settings and mode. Its id counter stays, so that no id is reused."""
    request.check_name(request.named, scope=True)
    if not request.context:
        raise RegistryRefusal(42208, "The default context cannot be deleted")
    if any(split_subject(subject)[0] == request.context for subject in request.own.subjects):
        reason = f"The context '{request.context}' is not empty; delete its subjects permanently first"
        raise RegistryRefusal(42211, reason)
    await request.submit(ConfigureSubject(request.named, None))
    await request.submit(SetSubjectMode(request.named, ""))
    return Raw(b"")


def _not_configured_error(request: RegistryRequest, code: int, what: str) -> RegistryRefusal:
    return RegistryRefusal(code, f"Subject '{request.named}' does not have subject-level {what} configured")


async def get_config(request: RegistryRequest) -> Any:
    index, scope = request.locate(request.named)
    if not request.named or request.flag("defaultToGlobal"):
        return index.config(scope)
    if not (config := index.own(scope).config):
        raise _not_configured_error(request, 40408, "compatibility")
    return {"compatibilityLevel": index.config(scope)["compatibilityLevel"]} | json.loads(config)


async def put_config(request: RegistryRequest) -> Any:
    request.check_name(request.named, scope=True)
    if len(request.body) > SETTINGS_BYTES_MAX:
        raise RegistryRefusal(
            42209, f"The registry settings in the request may have at most {SETTINGS_BYTES_MAX >> 10} KiB"
        )
    changes = to_builtins(request.document(OfferedSettings, 42203))
    # The typed document cannot tell a missing setting from null, which removes it. So read it again.
    for name, value in request.document(dict[str, Any], 42203).items():
        if name not in OfferedSettings.__struct_encode_fields__:
            if value is not None:
                raise RegistryRefusal(42203, f"The setting {name[:100]!r} is not supported")
        elif value is None:
            changes[name] = None
    if changes.get("validateRules"):
        raise RegistryRefusal(42203, "validateRules is not supported: only clients understand their rules")
    # Requests and this response say `compatibility`, while the stored name is `compatibilityLevel`.
    if "compatibility" in changes:
        level = changes.pop("compatibility")
        changes["compatibilityLevel"] = changes.get("compatibilityLevel") if level is None else level
    for name, allowed in (("compatibilityLevel", LEVELS), ("compatibilityPolicy", ("STRICT", "LENIENT"))):
        if changes.get(name) is not None:
            changes[name] = changes[name].upper()
            if changes[name] not in allowed:
                what = name.removeprefix("compatibility").lower()
                valid = f"{', '.join(allowed[:-1])}, and {allowed[-1]}".lower()
                raise RegistryRefusal(42203, f"Invalid compatibility {what}. Valid values are {valid}")
    if changes.get("alias"):
        request.check_name(changes["alias"])
    # The audit trail gets simple values. Of the others it says only that they have changed.
    request.call.outcome = {
        name: v if isinstance(v, str | bool) else "removed" if v is None else "changed"
        for name, v in changes.items()
    }
    await request.submit(ConfigureSubject(request.named, json.dumps(changes)))
    kept = {name: value for name, value in changes.items() if value is not None}
    shown = {"compatibility" if name == "compatibilityLevel" else name: v for name, v in kept.items()}
    return request.with_warnings(shown)


async def delete_config(request: RegistryRequest) -> Any:
    """Deletes a subject's or the global settings, and returns those that were in force."""
    level = request.own.config(request.named)["compatibilityLevel"]
    before = await request.submit(ConfigureSubject(request.named, None))
    if request.named and not before:
        raise RegistryRefusal(40401, f"Subject '{request.named}' not found.")
    return request.with_warnings({"compatibilityLevel": level} | json.loads(before or "{}"))


async def get_mode(request: RegistryRequest) -> Any:
    index, scope = request.locate(request.named)
    if request.named and not request.flag("defaultToGlobal") and not index.own(scope).mode:
        raise _not_configured_error(request, 40409, "mode")
    return {"mode": index.mode(scope)}


async def put_mode(request: RegistryRequest) -> Any:
    request.check_name(request.named, scope=True)
    offered = request.document(OfferedMode, 42204).mode
    mode = (offered or "").upper()
    if offered is not None and mode not in MODES:
        raise RegistryRefusal(42204, f"Invalid mode. Valid values are {', '.join(MODES)}")
    if mode == IMPORT:
        request.call.require(Operation.ALTER_CONFIGS, ResourceType.CLUSTER)
    request.call.outcome = {"mode": mode}
    await request.submit(SetSubjectMode(request.named, mode, request.flag("force")))
    return {"mode": mode} if mode else {}


async def delete_mode(request: RegistryRequest) -> Any:
    """Deletes a mode, and returns the former one. `recursive` also clears a context's subjects' modes."""
    inherited, (context, name) = request.own.mode(request.named), split_subject(request.named)
    below = [
        scope
        for scope, settings in (
            request.own.settings.items() if request.flag("recursive") and not name else ()
        )
        if settings.mode and scope != request.named and split_subject(scope)[0] == context
    ]
    for subject in below:
        request.require(Operation.ALTER_CONFIGS, subject)
    request.call.outcome = {"subjects": len(below)} if below else {}
    for subject in below:
        await request.submit(SetSubjectMode(subject, ""))
    before = await request.submit(SetSubjectMode(request.named, ""))
    if request.named and not before and not below:
        raise RegistryRefusal(40401, f"Subject '{request.named}' not found.")
    return {"mode": before or inherited}
