"""Reads the ACLs and quotas of a bridge's source cluster, as the entries of a file for `rivven apply`."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from rivven.cluster.metadata.acls import check_binding, why_never_matches
from rivven.cluster.metadata.quotas import QuotaAlteration, QuotaFamily
from rivven.core.permission_actions import TYPE_WORDS
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.features.bridges.connection import error_name
from rivven.features.bridges.source import SourceCluster
from rivven.protocol.messages.acls import DescribeAclsRequest, DescribeAclsResponse
from rivven.protocol.messages.quotas import DescribeClientQuotasRequest, DescribeClientQuotasResponse
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType
from rivven_shared.names import never_matches

_IN_FILES: Final = (
    *(ResourceType.TOPIC, ResourceType.GROUP),
    *(ResourceType.CLUSTER, ResourceType.TRANSACTIONAL_ID),
)
_WORDS: Final = {kind.value: word for kind, word in TYPE_WORDS.items()}
_ONLY_IN_ROLES: Final = (Operation.CREATE_TOKENS, Operation.DESCRIBE_TOKENS, Operation.TWO_PHASE_COMMIT)
_NO_USERS_OR_ROLES: Final = (
    "users and roles are not exported, and no bridge copies them: create them here"
    " (at a Rivven, `rivven export` prints them, without passwords)"
)


class SourceAccess(Struct):
    acls: list[dict[str, Any]] = []
    quotas: list[dict[str, Any]] = []
    warnings: list[str] = []


async def describe_acls(source: SourceCluster) -> DescribeAclsResponse:
    every = DescribeAclsRequest(
        resource_type_filter=ResourceType.ANY,
        resource_name_filter=None,
        pattern_type_filter=PatternType.ANY,
        principal_filter=None,
        host_filter=None,
        operation=Operation.ANY,
        permission_type=Permission.ANY,
    )
    answer: DescribeAclsResponse = await source.send(every)
    return answer


async def read_acls_and_quotas(source: SourceCluster) -> SourceAccess:
    """Returns the source's ACLs and quotas. Raises RivvenError rather than silently omit a refused list."""
    found = SourceAccess(warnings=[_NO_USERS_OR_ROLES])
    acls = await describe_acls(source)
    if acls.error_code == ErrorCode.SECURITY_DISABLED:
        found.warnings.append("the source has no authorizer, so its clients need new ACLs or roles here")
    elif acls.error_code:
        raise _denied_error("ACLs", acls.error_code, "Describe")
    quotas: DescribeClientQuotasResponse = await source.send(DescribeClientQuotasRequest())
    if quotas.error_code:
        raise _denied_error("quotas", quotas.error_code, "DescribeConfigs")
    async for resource in iterate_with_pauses(sorted(acls.resources, key=_resource_order)):
        await _add_acls(found, resource)
    async for entry in iterate_with_pauses(quotas.entries or ()):
        _add_quota(found, entry)
    found.quotas.sort(key=lambda each: str(each["entity"]))
    return found


def _denied_error(what: str, code: int, operation: str) -> InvalidRequest:
    remedy = f"the login needs {operation} on the cluster"
    return InvalidRequest(f"the source does not show its {what} ({error_name(code)}): {remedy}")


def _resource_order(resource: DescribeAclsResponse.DescribeAclsResource) -> tuple[int, str, int]:
    return resource.resource_type, resource.resource_name, resource.pattern_type


async def _add_acls(found: SourceAccess, resource: DescribeAclsResponse.DescribeAclsResource) -> None:
    actions: dict[tuple[str, str, str], list[str]] = {}
    name, word = resource.resource_name, _WORDS.get(resource.resource_type, "resource")
    async for acl in iterate_with_pauses(resource.acls, 256):
        permission = "deny" if acl.permission_type == Permission.DENY else "allow"
        try:
            operation = _check_acl(resource, acl)
        except RivvenError as error:
            what = f"{permission} {acl.principal[:256]} on {word}:{name[:256]}"
            found.warnings.append(f"an ACL is left out ({what}): {error.message}")
        else:
            actions.setdefault((acl.principal, permission, acl.host), []).append(operation.name)
    for (principal, permission, host), own in sorted(actions.items()):
        entry = {"principal": principal, "resource": word, "actions": sorted(own), "permission": permission}
        if resource.resource_type != ResourceType.CLUSTER:
            entry |= {
                "resource": f"{word}:{name}",
                "pattern": PatternType(resource.pattern_type).name.lower(),
            }
        found.acls.append(entry | ({} if host == "*" else {"host": host}))


def _check_acl(
    resource: DescribeAclsResponse.DescribeAclsResource, acl: DescribeAclsResponse.AclDescription
) -> Operation:
    """Returns the ACL's operation. Raises InvalidRequest unless `rivven apply` can create the same ACL."""
    try:
        kind, pattern = ResourceType(resource.resource_type), PatternType(resource.pattern_type)
        operation, permission = Operation(acl.operation), Permission(acl.permission_type)
    except ValueError:
        raise InvalidRequest(
            "the ACL has an operation or permission code that this version does not know"
        ) from None
    name = resource.resource_name
    binding = AclBinding(kind, name, pattern, acl.principal, acl.host, operation, permission)
    check_binding(binding)
    if kind not in _IN_FILES or operation in _ONLY_IN_ROLES or (name, pattern) == ("*", PatternType.PREFIXED):
        raise InvalidRequest("a file for `rivven apply` cannot express this ACL")
    if doubt := why_never_matches(binding):
        raise InvalidRequest(never_matches(doubt))
    return operation


def _add_quota(found: SourceAccess, entry: DescribeClientQuotasResponse.EntryData) -> None:
    entity = dict(sorted({each.entity_type: each.entity_name for each in entry.entity}.items()))
    values = {}
    for each in sorted(entry.values, key=lambda each: each.key):
        try:
            QuotaFamily().altered({}, QuotaAlteration(tuple(entity.items()), ((each.key, each.value),)))
        except RivvenError as error:
            who = ",".join(f"{kind}={'<default>' if name is None else name}" for kind, name in entity.items())
            found.warnings.append(f"a quota is left out ({who[:600]}): {error.message[:600]}")
        else:
            values[each.key] = int(each.value) if each.value.is_integer() else each.value
    if values:
        found.quotas.append({"entity": entity, "values": values})
