"""The health check of the password provider. It reports what real logins and rechecks have seen, and sends
nothing to the directory.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Protocol

from rivven.core.health_check import health_check
from rivven.identity.authentication_setup import Authentication
from rivven.rights.grants import abbreviate_lines
from rivven.rights.roles import member_text
from rivven.types import Operation
from rivven_shared.findings import Finding, FindingCode, Severity

if TYPE_CHECKING:
    from rivven.identity.removed_principal_cleanup import DepartureService

DIRECTORY_REFUSES_BROKER = FindingCode(
    "DIRECTORY_REFUSES_BROKER",
    Severity.ERROR,
    "directory",
    "The password provider's directory refuses the broker's own account. The directory's users cannot log"
    " in, and deleted or disabled users keep their sessions and tokens.",
    "correct `bind_password`; or fix the account in the directory, and run `rivven auth clear-refusals"
    " BIND_DN`",
    exit_code=11,  # Authentication
)
DIRECTORY_UNAVAILABLE = FindingCode(
    "DIRECTORY_UNAVAILABLE",
    Severity.WARNING,
    "directory",
    "The password provider could not look up some users in its latest round. They keep their sessions and"
    " tokens, even if they were deleted or disabled.",
    "the node's log has the reason; test the settings with `rivven auth try-login`",
)
DIRECTORY_USERS_VANISHED = FindingCode(
    "DIRECTORY_USERS_VANISHED",
    Severity.WARNING,
    "directory",
    "All of the directory's users that a node looks up are missing, disabled or have other ids, as with a"
    " wrong filter. Their tokens and roles are suspended.",
    "check `user_filter`, `user_base` and `urls` with `rivven auth try-login`; if these users have really"
    " left, this clears after another user logs in at that node",
)
DIRECTORY_USER_SUSPENDED = FindingCode(
    "DIRECTORY_USER_SUSPENDED",
    Severity.NOTE,
    "directory",
    "A user who has left the directory has suspended roles or tokens. They work again if the same entry"
    " returns.",
    "if the user will not return, use `rivven role revoke` and `rivven auth token revoke`",
)


class _Services(Protocol):
    authentication: Authentication
    departures: DepartureService


class _Context(Protocol):
    services: _Services

    def reader_may(self, operation: Operation) -> bool: ...


@health_check(DIRECTORY_REFUSES_BROKER, DIRECTORY_UNAVAILABLE, DIRECTORY_USERS_VANISHED, each_node=True)
async def password_provider(context: _Context) -> AsyncIterator[Finding]:
    logins = context.services.authentication.provider
    if logins is None:
        return
    subject = f"password provider {logins.section.name}"
    account = logins.calls.account
    if account is not None and (refusal := await asyncio.to_thread(account.refusal)):
        text = "the directory refuses the broker's own account"
        if context.reader_may(Operation.DESCRIBE_CONFIGS):  # The account's name is a setting.
            text += f" {account.name}: {refusal}"
        yield DIRECTORY_REFUSES_BROKER.finding(text, subject=subject)
    elif logins.users_unchecked:
        text = "the provider could not look up some users, who keep their sessions and tokens"
        yield DIRECTORY_UNAVAILABLE.finding(text, subject=subject)
    if context.services.departures.have_all_vanished:
        text = "all users that were looked up have vanished; their tokens and roles are suspended"
        yield DIRECTORY_USERS_VANISHED.finding(text, subject=subject)


@health_check(DIRECTORY_USER_SUSPENDED, right=Operation.ALTER)
async def suspended_users(context: _Context) -> AsyncIterator[Finding]:
    if not hasattr(context.services, "departures"):
        return
    grants: dict[str, list[str]] = {}
    for departure in context.services.departures.suspensions():
        if departure.has_grants:
            own = grants.setdefault(departure.principal, [])
            own += [f"role {role}" for role, _ in departure.memberships]
            own += [f"token {token_id}" for token_id in departure.tokens]
    for principal, own in sorted(grants.items()):
        text = f"suspended: {', '.join(abbreviate_lines(sorted(own)))}"
        yield DIRECTORY_USER_SUSPENDED.finding(text, subject=member_text(principal))
