"""Notices that users of the password provider were disabled, deleted or moved.

Each node looks up, in rounds, the users who have a session on it, a token, a role or a stored login. It
depends on no other node for that, and begins at its start.

| answer      | sessions and cached passwords       | tokens and stored roles                  |
|-------------|-------------------------------------|------------------------------------------|
| an identity | sessions with other groups end      | tokens are limited by these groups       |
| a refusal   | end                                 | follow the rule of `removed_principals`  |
| unavailable | go on; the next round asks again    | stay as they are                         |
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from rivven.clock import Clock
from rivven.cluster.metadata.token_records import Token
from rivven.identity.authenticator import PROVIDER
from rivven.identity.password_provider import Unavailable
from rivven.identity.providers.provider_logins import ProviderLogins
from rivven.identity.removed_principal_cleanup import DepartureService
from rivven.identity.sessions import Sessions
from rivven.identity.tokens.token_service import TokenService
from rivven.telemetry import Metrics
from rivven.types import Principal

_log = logging.getLogger("rivven.auth")


class ProviderRechecks:
    """Looks users up on the event loop. Only the root has their tokens: no right there acts in a tenant."""

    def __init__(
        self,
        logins: ProviderLogins,
        sessions: Sessions,
        tokens: TokenService,
        departures: DepartureService,
        stored_logins: Callable[[], Iterable[str]],
        clock: Clock,
        metrics: Metrics,
        *,
        has_installed_mechanisms: bool = False,
    ) -> None:
        self._logins = logins
        self._sessions = sessions
        self._tokens = tokens
        self._departures = departures
        self._stored_logins = stored_logins
        self._clock = clock
        self._has_installed_mechanisms = has_installed_mechanisms
        metrics.watch_unchecked_users(lambda: logins.users_unchecked)

    async def run(self) -> None:
        """Runs rounds until it is cancelled."""
        interval = self._logins.round_secs
        while True:
            began = self._clock.monotonic()
            await self.check_all()
            took = self._clock.monotonic() - began
            if took > interval and not self._logins.users_unchecked:
                _log.warning(
                    "looking up the password provider's users took %.0f s, so a change may count later than"
                    " auth.password_provider.recheck_secs; raise that, or its threads",
                    took,
                )
            await asyncio.sleep(max(interval - took, interval / 10))

    async def check_all(self) -> None:
        """Looks up each user once."""
        logins, users = self._logins, self._find_users()
        logins.users_looked_up = len(users)
        waiting, failures = iter(sorted(users)), list[str]()

        async def check_next_users() -> None:
            for name in waiting:
                answer = await logins.look_up(name)
                if isinstance(answer, Unavailable):
                    failures.append(answer.reason)
                    logins.users_unchecked = max(logins.users_unchecked, len(failures))

        await asyncio.gather(*(check_next_users() for _ in range(logins.section.threads)))
        logins.users_unchecked = len(failures)
        if failures:
            _log.warning(
                "the password provider could not look up %d users, who keep their sessions and tokens: %s",
                len(failures),
                failures[0],
            )
        # A change is announced at once, unless the former standing was forgotten.
        self._sessions.recheck_soon("")
        looked_up = [f"User:{logins.section.principal_name(name)}" for name in users]
        self._departures.round_ended(looked_up, lambda user: self._is_watched(user, users))

    def _find_users(self) -> set[str]:
        """Returns the users to look up, in the provider's spelling."""
        users = set(self._stored_logins())
        for session in self._sessions.all():
            users.update(each.subject for each in session.credentials if each.kind == PROVIDER)
        principals = set(map(Principal.parse, self._departures.users_to_look_up()))
        for token in self._tokens.all():
            # A departure lists expired tokens too, and cannot end before each node has looked its user up.
            if token.revoked_at_ms is not None or token.local_owner:
                continue
            if self._proves_provided_owner(token):
                self._departures.assume_provided(token.owner, {token.token_id})
                principals.add(token.owner)
            elif token.creator != token.owner:  # Its owner may be a name that no directory has.
                principals.add(token.owner)
        return users.union(filter(None, map(self._logins.name_of, principals)))

    def _proves_provided_owner(self, token: Token) -> bool:
        """Whether the provider has once accepted the token's owner, who may therefore leave."""
        if self._has_installed_mechanisms and token.creator != token.owner:
            return False  # The groups that it has of its owner may come from a login by such a mechanism.
        return self._logins.is_owner_of(token)

    def _is_watched(self, user: Principal, looked_up: set[str]) -> bool:
        name = self._logins.name_of(user)
        return name is not None and (name in looked_up or self._logins.standing_of(name) is not None)
