"""The health checks for ACLs, roles, quotas, policies and names in files that match nothing.

They run only on request, because the search for a similar name may take milliseconds for each rule, and the
names in denials are looked up at the password provider. Each kind has its own check, so that many findings
of one kind hide no other.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace

from rivven.cluster.metadata.quotas import QuotaFamily
from rivven.core.health_check import health_check
from rivven.core.permission_actions import TYPE_WORDS
from rivven.core.time_slices import iterate_with_pauses
from rivven.http.admin.access.cedar_policies import active_policies
from rivven.http.admin.access.quotas import entity_key
from rivven.http.admin.cluster.findings import AdminCheckContext
from rivven.http.admin.resource_name_listing import look_up_for_caller, names_visible_to_caller
from rivven.rights.cedar.unknown_names import denied_principals, unknown_names
from rivven.rights.ineffective_denials import why_ineffective
from rivven.rights.roles import member_text
from rivven.types import AclBinding, Operation, Permission
from rivven_shared.findings import Finding
from rivven_shared.names.principals import why_principal_never_matches
from rivven_shared.names.resources import why_resource_never_matches
from rivven_shared.names.rule_findings import (
    RULE_MATCHES_NOTHING,
    AclWords,
    judge_acl,
    judge_rule,
    misspellings,
    with_confirmed_doubts,
)
from rivven_shared.names.unknown_names import LOOKED_UP_AT_ONCE

_RULES_A_TURN = 8


@health_check(RULE_MATCHES_NOTHING, tenants="namespace", on_request=True)
async def acls(context: AdminCheckContext) -> AsyncIterator[Finding]:
    _, bindings = (context.call.realm or context.admin).metadata.image.acls
    if not bindings:
        return
    known = names_visible_to_caller(context.call, context.admin.names)
    denied = {acl.principal for acl in bindings if acl.permission is Permission.DENY}
    known = with_confirmed_doubts(known, await _look_up(context, known.to_look_up(denied)))
    async for binding in iterate_with_pauses(bindings, _RULES_A_TURN):
        acl = _in_words(binding)
        for finding in judge_acl(known, acl, why_ineffective(acl.operation, acl.resource_type, acl.host)):
            yield finding


@health_check(RULE_MATCHES_NOTHING, tenants="namespace", on_request=True)
async def roles(context: AdminCheckContext) -> AsyncIterator[Finding]:
    directory = (context.call.realm or context.admin).roles
    known = names_visible_to_caller(context.call, context.admin.names)
    remedy = "correct the role, or `rivven role revoke` the member"
    defined = {role.name: role for role in directory.roles()}
    async for role in iterate_with_pauses(defined.values(), _RULES_A_TURN):
        for permit in role.permits:
            doubt = why_resource_never_matches(permit.resource)
            for finding in judge_rule(f"role {role.name} on {permit.resource}", remedy, doubt=doubt):
                yield finding
    grants = {(each.role, member_text(each.member)) for each in directory.bindings() if each.role in defined}
    async for name, member in iterate_with_pauses(sorted(grants), _RULES_A_TURN):
        doubt, unknown = why_principal_never_matches(member), misspellings(known, member)
        for finding in judge_rule(f"member {member} of role {name}", remedy, doubt=doubt, unknown=unknown):
            yield finding


@health_check(RULE_MATCHES_NOTHING, right=Operation.DESCRIBE_CONFIGS, tenants="namespace", on_request=True)
async def quotas(context: AdminCheckContext) -> AsyncIterator[Finding]:
    entities = list((context.call.realm or context.admin).metadata.image.of(QuotaFamily).values)
    if not entities:
        return
    known = names_visible_to_caller(context.call, context.admin.names)
    remedy = "set the intended quota, then `rivven quota delete`"
    async for entity in iterate_with_pauses(entities, _RULES_A_TURN):
        unknown = known.quota_warnings(dict(entity))
        for finding in judge_rule(f"quota {entity_key(entity)}", remedy, unknown=unknown):
            yield finding


@health_check(RULE_MATCHES_NOTHING, on_request=True)
async def policies(context: AdminCheckContext) -> AsyncIterator[Finding]:
    active = active_policies(context.admin.chain).values()
    if not active:
        return
    denied = sorted({principal for policy in active for principal in denied_principals(policy)})
    known = names_visible_to_caller(context.call, context.admin.names)
    known = replace(known, looked_up=await _look_up(context, denied))
    async for policy in iterate_with_pauses(active, 1):
        subject = f"policy {policy.id} ({policy.file}:{policy.line})"
        for warning in unknown_names(policy, known):
            yield RULE_MATCHES_NOTHING.finding(warning, subject=subject, remedy="correct the policy's file")


@health_check(RULE_MATCHES_NOTHING, on_request=True, each_node=True)
async def names_in_files(context: AdminCheckContext) -> AsyncIterator[Finding]:
    for warning in context.admin.names.file_warnings():
        yield RULE_MATCHES_NOTHING.finding(warning, subject="names")


async def _look_up(context: AdminCheckContext, denied: Sequence[str]) -> dict[str, str]:
    """Asks the password provider about a few names at a time."""
    doubts: dict[str, str] = {}
    for start in range(0, len(denied), LOOKED_UP_AT_ONCE):
        some = denied[start : start + LOOKED_UP_AT_ONCE]
        doubts |= await look_up_for_caller(context.call, context.admin.names, some)
    return doubts


def _in_words(acl: AclBinding) -> AclWords:
    return AclWords(
        principal=acl.principal,
        host=acl.host,
        resource_type=TYPE_WORDS[acl.resource_type],
        resource=acl.resource_name,
        pattern=acl.pattern_type.name.lower(),
        operation=acl.operation.name.lower().replace("_", "-"),
        permission=acl.permission.name.lower(),
    )
