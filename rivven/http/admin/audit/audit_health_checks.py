"""The health checks of audit trails: their outputs, their size, users' shares of them, and the valid tokens
that 0.4.0 wrote into them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final

from rivven.core.health_check import health_check
from rivven.http.admin.audit.audit_search import low_shares
from rivven.http.admin.audit.exposed_tokens import ExposedToken, ExposedTokens, exposed_in_own_trail
from rivven.http.admin.cluster.findings import AdminCheckContext
from rivven.types import Operation
from rivven_shared.findings import Finding, FindingCode, Severity

AUDIT_OUTPUT_FAILING: Final = FindingCode(
    "AUDIT_OUTPUT_FAILING",
    Severity.ERROR,
    "audit",
    "A node cannot write to an output of the audit trail. If that output is required, changes are refused.",
    "fix the output; the node's log has the reason",
)
AUDIT_FILLS_DISK: Final = FindingCode(
    "AUDIT_FILLS_DISK",
    Severity.WARNING,
    "audit",
    "A node's audit trail is going to fill its volume.",
    "set audit.retention.max_bytes and audit.rotation.compress, or give the trail a larger volume",
)
AUDIT_SHARE_LOW: Final = FindingCode(
    "AUDIT_SHARE_LOW",
    Severity.WARNING,
    "audit",
    "A user's changes have used half of that user's quota of space in an audit trail. Once the quota is"
    " used up, the user's changes are refused.",
    "stop that user's flood of changes, or enlarge the trail",
)
AUDIT_EXPOSES_TOKEN: Final = FindingCode(
    "AUDIT_EXPOSES_TOKEN",
    Severity.WARNING,
    "audit",
    "Old lines of an audit trail contain an API token, a tenant's invitation token or a JWT that still"
    " works.",
    "revoke it",
)
AUDIT_PARTLY_SEARCHED: Final = FindingCode(
    "AUDIT_PARTLY_SEARCHED",
    Severity.UNKNOWN,
    "audit",
    "The search of an audit trail for tokens has run out of time.",
    "run `rivven doctor` with a longer --timeout",
)
AUDIT_EXPOSES_NO_TOKEN: Final = FindingCode(
    "AUDIT_EXPOSES_NO_TOKEN", Severity.OK, "audit", "No line of an audit trail has a token that still works."
)

SEARCH_CODES: Final = (AUDIT_EXPOSES_TOKEN, AUDIT_PARTLY_SEARCHED, AUDIT_EXPOSES_NO_TOKEN)

_SEARCHED: Final = "live tokens in the audit trail"
_SPARE_SHARE: Final = 0.25
"""With this part of its time left, a search begins no further page."""

_KINDS: Final = {
    "token": ("API token {}", "revoke it: rivven auth token revoke {}"),
    "invitation": ("the invitation of tenant {}", "use it at once, or replace it by a new one for {}"),
    "jwt": (
        "the unexpired JWT of {}",
        "revoke {} with `rivven revocation create`, unless it is already revoked",
    ),
}
"""What each kind of token is called, and its remedy."""


@health_check(AUDIT_OUTPUT_FAILING, each_node=True)
async def outputs(context: AdminCheckContext) -> AsyncIterator[Finding]:
    for queue in context.admin.audit.trail.queues:
        if queue.failure:
            yield AUDIT_OUTPUT_FAILING.finding("it cannot be written", subject=f"audit output {queue.name}")


@health_check(AUDIT_FILLS_DISK, each_node=True)
async def trail_size(context: AdminCheckContext) -> AsyncIterator[Finding]:
    space = context.admin.audit.space()
    if space is not None and space.warning:
        text = f"node {context.admin.broker.node_id}: {space.warning}"
        yield AUDIT_FILLS_DISK.finding(text, subject="size of the audit trail")


@health_check(AUDIT_SHARE_LOW, right=Operation.ALTER, tenants="tenant", each_node=True)
async def shares(context: AdminCheckContext) -> AsyncIterator[Finding]:
    realm = context.call.realm
    where = "" if realm else f"node {context.admin.broker.node_id}: "
    for share in low_shares(context.admin.audit.trail, realm):
        who = f"{share.user} of tenant {share.tenant}" if share.tenant else share.user
        enlarge = "raise audit.retention.max_bytes"
        if share.trail == "tenant":
            enlarge = f"run `rivven tenant alter {share.tenant} --audit-bytes SIZE`"
        yield AUDIT_SHARE_LOW.finding(
            f"{where}{who} has used {share.used:.0%} of its share; at 100%, changes are refused",
            subject="shares of the audit trail",
            remedy=f"stop that user's flood of changes, or as the operator {enlarge}",
        )


@health_check(*SEARCH_CODES, right=Operation.ALTER, on_request=True, each_node=True)
async def tokens_in_own_trail(context: AdminCheckContext) -> AsyncIterator[Finding]:
    if context.admin.audit.search is None:
        return  # The node keeps no audit file.
    search = partial(exposed_in_own_trail, context.admin.audit, context.call.now_ms)
    async for finding in search_for_tokens(context, search):
        yield finding


async def search_for_tokens(
    context: AdminCheckContext, page_after: Callable[[str], Awaitable[ExposedTokens]]
) -> AsyncIterator[Finding]:
    """Searches a trail from its newest lines back, for as long as the check has time."""
    spare_s = _SPARE_SHARE * context.seconds_left()
    named: set[Finding] = set()
    after = ""
    while True:
        page = await page_after(after)
        for token in page.items:
            finding = _exposure(token, is_own_tenant=context.call.realm is not None)
            if finding not in named:
                named.add(finding)
                yield finding
        if not page.next:
            break
        if context.seconds_left() < spare_s:
            yield AUDIT_PARTLY_SEARCHED.finding("older lines are not searched", subject=_SEARCHED)
            return
        after = page.next
    if not named:
        yield AUDIT_EXPOSES_NO_TOKEN.finding("none", subject=_SEARCHED)


def _exposure(token: ExposedToken, *, is_own_tenant: bool) -> Finding:
    text, remedy = (form.format(token.id) for form in _KINDS[token.kind])
    if token.tenant and not is_own_tenant:
        remedy += f", as an administrator of the tenant {token.tenant}"
    return AUDIT_EXPOSES_TOKEN.finding(text, subject=_SEARCHED, remedy=remedy)
