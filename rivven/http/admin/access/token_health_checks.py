"""The health checks of API tokens. A reader gets those that `GET /v1/tokens` would list for it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Final

from rivven.api.permissions import Reach
from rivven.cluster.metadata.token_records import Token
from rivven.core.health_check import health_check
from rivven.core.time_slices import iterate_with_pauses
from rivven.http.admin.cluster.findings import AdminCheckContext
from rivven.http.admin.resource_name_listing import names_visible_to_caller
from rivven.identity.tokens.token_service import visible_tokens
from rivven.rights.grants import GrantFinder
from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.names.resources import why_scope_never_matches
from rivven_shared.names.rule_findings import RULE_MATCHES_NOTHING, judge_rule
from rivven_shared.names.unknown_names import KnownNames

TOKEN_ESCAPES_DENIALS: Final = FindingCode(
    "TOKEN_ESCAPES_DENIALS",
    Severity.WARNING,
    "tokens",
    "A policy, or a Deny rule for a group or role, may not apply to an API token, because the groups of the"
    " token's owner, a user of an external identity provider or directory, are unknown.",
    "let the owner log in once, or revoke the token",
)


@health_check(TOKEN_ESCAPES_DENIALS, tenants="namespace", tenant_wide=True)
async def unknown_groups(context: AdminCheckContext) -> AsyncIterator[Finding]:
    realm = context.call.realm
    own = realm.tenant if realm else context.admin
    tokens = await _active_tokens(context, own.tokens.may_escape_denials)
    if not tokens or not GrantFinder(lambda: own.metadata.image, own.roles, own.chain).groups_may_limit():
        return
    for token in tokens:
        text = (
            f"a group's Deny rule may not apply to this token, because the groups of {token.owner} are"
            " unknown"
        )
        yield TOKEN_ESCAPES_DENIALS.finding(text, subject=f"token {token.label} ({token.token_id})")


@health_check(RULE_MATCHES_NOTHING, tenants="namespace", tenant_wide=True, on_request=True)
async def scopes(context: AdminCheckContext) -> AsyncIterator[Finding]:
    tokens = await _active_tokens(context, lambda token: bool(token.scope))
    if not tokens:
        return
    known = names_visible_to_caller(context.call, context.admin.names)
    if context.call.realm is not None:  # Its tokens may name the roles of another namespace.
        known = KnownNames(roles=known.roles)
    remedy = "create a token with the intended scope"
    async for token in iterate_with_pauses(tokens, 8):
        for entry in token.scope or ():
            doubt, unknown = why_scope_never_matches(entry), known.scope_warnings([entry])
            rule = f"scope {entry} of token {token.token_id}"
            for finding in judge_rule(rule, remedy, doubt=doubt, unknown=unknown):
                yield finding


async def _active_tokens(context: AdminCheckContext, is_wanted: Callable[[Token], bool]) -> list[Token]:
    call = context.call
    access, service = call.access, context.admin.tokens
    if call.realm is not None:
        # Tokens belong to the tenant, so the rights in a namespace say nothing about them.
        gate = call.realm.gate_for(Reach.TENANT, call.identity.principal, call.identity.credential)
        if gate is call.realm.closed_gate:
            return []
        access, service = gate.unaudited_access(call.subject), call.realm.tokens
    wanted = [
        token
        async for token in iterate_with_pauses(list(service.all()))
        if token.state(call.now_ms) == "active" and is_wanted(token)
    ]
    return await visible_tokens(access, wanted)
