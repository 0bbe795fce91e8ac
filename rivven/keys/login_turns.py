"""Lets the restart checks of all nodes log in to a key provider without locking an account that they share.

Each process remembers its own refusals (`rivven_keys.logins`). That is not enough for a cluster, whose nodes
are all asked at the same moment: five nodes with one attempt each lock an AppRole. So before its check a node
asks all nodes for their attempts, and finds for each of its logins:

| what the nodes know                                      | the check                                |
|----------------------------------------------------------|------------------------------------------|
| this credential was refused, and still rests             | reports that refusal, without an attempt |
| the account has two refusals in a row, of which one rests | has no result, unless the credential is new |
| another node is trying the account                       | waits for that result                    |
| anything else, or this credential has just been accepted | tries it                                 |

A node says that it is trying before it asks the others. So of two nodes at least one sees the other, and
steps back. A node that does not answer counts as knowing nothing.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final, cast

from rivven.clock import Clock
from rivven.cluster.node_reports import LoginReport, ReportLogins
from rivven.cluster.questions import Questions
from rivven.config.secrets import SecretReference
from rivven.config.storage import BUILT_IN_SOURCES, EncryptionConfig
from rivven.keys.metered_provider import OPERATIONS, MeteredProvider
from rivven_keys.logins import LOGINS, SHORT_MARK, Attempt, Login, Logins, approle_login, digest, token_login
from rivven_keys.settings import Pkcs11Settings, VaultSettings

REFUSALS_IN_A_ROW: Final = 2
"""After so many, only changed credentials are tried. That leaves the operator attempts of their own."""

HOLD_SECONDS: Final = 300.0
"""How long a check keeps the broker's own session from a refused login. The next check renews that, so only
checks repeat such a login, and they take turns.
"""

WAIT_SECONDS: Final = 0.4
"""The longest pause before a node asks again whether it is its turn."""


class AccountAtRisk(Exception):
    """One more refusal could lock the account, and nothing is known about this credential."""


class LoginTurns:
    """One node's part. Use it only on the event loop, for one check at a time."""

    def __init__(self, questions: Questions, own: Logins, clock: Clock) -> None:
        self._questions = questions
        self._own = own
        self._clock = clock
        self._trying: list[str] = []

    def report(self) -> LoginReport:
        return LoginReport(self._own.attempts(), self._trying)

    @asynccontextmanager
    async def turn(self, logins: Collection[Login], changed: Collection[Login]) -> AsyncIterator[list[Login]]:
        """Waits until this node may try its logins, and yields those that count as refused instead.

        The caller notes its results before it leaves the block. Raises AccountAtRisk.
        """
        try:
            yield await self._wait_for_turn(logins, changed) if logins else []
        finally:
            self._trying = []

    async def _wait_for_turn(self, logins: Collection[Login], changed: Collection[Login]) -> list[Login]:
        began = self._clock.monotonic()
        while True:
            self._trying = [login.account for login in logins]
            reports = (await self._questions.ask_all(ReportLogins())).answers
            attempts = [attempt for report in reports.values() for attempt in report.attempts]
            reports.pop(self._questions.node_id, None)
            busy = {account for report in reports.values() for account in report.trying}

            held = [login for login in logins if _rests(login, attempts)]
            for login in held:
                self._own.hold(login, HOLD_SECONDS)
            waited = self._clock.monotonic() - began
            unproven = [
                login for login in logins if login not in held and _accepted_age(login, attempts) > waited
            ]
            if not any(login.account in busy for login in unproven):
                self._require_attempts_left([login for login in unproven if login not in changed], attempts)
                return held
            self._trying = []
            await asyncio.sleep(WAIT_SECONDS * (1 + os.urandom(1)[0]) / 256)

    def _require_attempts_left(self, logins: Collection[Login], attempts: Sequence[Attempt]) -> None:
        for login in logins:
            of_account = [attempt for attempt in attempts if attempt.login.account == login.account]
            accepted = min((each.age_seconds for each in of_account if not each.refused), default=math.inf)
            in_a_row = [each for each in of_account if each.refused and each.age_seconds < accepted]
            if len(in_a_row) >= REFUSALS_IN_A_ROW and any(each.rests for each in in_a_row):
                if any(each.login == login for each in in_a_row):
                    self._own.hold(login, HOLD_SECONDS)
                raise AccountAtRisk


def _accepted_age(login: Login, attempts: Sequence[Attempt]) -> float:
    """How long ago a node was last accepted with this login."""
    ages = (each.age_seconds for each in attempts if each.login == login and not each.refused)
    return min(ages, default=math.inf)


def _rests(login: Login, attempts: Sequence[Attempt]) -> bool:
    accepted = _accepted_age(login, attempts)
    return any(each.login == login and each.rests and each.age_seconds < accepted for each in attempts)


def lockable_logins(settings: EncryptionConfig) -> list[Login]:
    """The logins of the present and the previous provider that refusals can lock. It reads their secrets."""
    found = [installed_login(settings)]
    for section in filter(None, (settings, settings.with_previous_provider())):
        with suppress(ValueError):  # A secret that cannot be read is sent to nobody.
            found.append(_built_in_login(section))
    return [login for login in found if login is not None]


def _built_in_login(section: EncryptionConfig) -> Login | None:
    auth, pin = section.vault.auth, section.pkcs11.pin
    if section.key_source == "vault" and auth.method == "approle" and auth.secret_id is not None:
        return approle_login(cast(VaultSettings, section.vault), auth.secret_id.reveal())
    if section.key_source == "pkcs11" and pin is not None:
        return token_login(cast(Pkcs11Settings, section.pkcs11), pin.reveal())
    return None


def installed_login(settings: EncryptionConfig) -> Login | None:
    """The login of a provider from a package, or None for a built-in one. It reads secrets.

    Nothing tells what such a provider locks. So its options, with the secrets that they refer to, count as
    its credential.
    """
    if settings.key_source in BUILT_IN_SOURCES:
        return None
    return Login(digest(settings.key_source), digest(*_values_of(settings.options))[:SHORT_MARK])


def note_login_by_calls(login: Login, provider: MeteredProvider) -> None:
    """Records the login of a provider from a package, which counts as refused if no call has succeeded."""
    if any(provider.calls(operation, "ok") for operation in OPERATIONS):
        LOGINS.note(login, refused=False)
    elif any(provider.calls(operation, "refused") for operation in OPERATIONS):
        LOGINS.note(login, refused=True)


def _values_of(option: object) -> Iterator[object]:
    if isinstance(option, Mapping):
        yield from _values_of([option[name] for name in sorted(option)])
    elif isinstance(option, list):
        for each in option:
            yield from _values_of(each)
    else:
        yield option
        with suppress(ValueError):  # Most options are no references.
            yield SecretReference(str(option)).reveal()
