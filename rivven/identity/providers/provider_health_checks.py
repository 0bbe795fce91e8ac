"""The health check of the password provider. It reports what real logins and rechecks have seen, and sends
nothing to the directory.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Protocol

from rivven.core.health_check import health_check
from rivven.identity.authentication_setup import Authentication
from rivven.types import Operation
from rivven_shared.findings import Finding, FindingCode, Severity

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


class _Services(Protocol):
    authentication: Authentication


class _Context(Protocol):
    services: _Services

    def reader_may(self, operation: Operation) -> bool: ...


@health_check(DIRECTORY_REFUSES_BROKER, DIRECTORY_UNAVAILABLE, each_node=True)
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
