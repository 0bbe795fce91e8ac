"""Notices that users of the password provider were disabled, deleted or moved.

Each node looks up, in rounds, the users who have a session on it, a token, or a stored login. It depends on
no other node for that, and begins at its start.

| answer      | sessions and cached passwords       | tokens                   |
|-------------|-------------------------------------|--------------------------|
| an identity | sessions with other groups end      | limited by these groups  |
| a refusal   | end                                 | revoked for good         |
| unavailable | go on; the next round asks again    | stay valid               |
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator

from rivven.clock import Clock
from rivven.cluster.metadata.token_records import Token
from rivven.identity.authenticator import PROVIDER
from rivven.identity.password_provider import Refused, Unavailable
from rivven.identity.provider_logins import ROUNDS_PER_RECHECK, ProviderLogins
from rivven.identity.sessions import Sessions
from rivven.identity.token_service import TokenService
from rivven.telemetry import Metrics

_log = logging.getLogger("rivven.auth")


class ProviderRechecks:
    """Looks users up on the event loop. Only the root has their tokens: no right there acts in a tenant."""

    def __init__(
        self,
        logins: ProviderLogins,
        sessions: Sessions,
        tokens: TokenService,
        stored_logins: Callable[[], Iterable[str]],
        clock: Clock,
        metrics: Metrics,
    ) -> None:
        self._logins = logins
        self._sessions = sessions
        self._tokens = tokens
        self._stored_logins = stored_logins
        self._clock = clock
        self._unchecked = 0
        metrics.watch_unchecked_users(lambda: self._unchecked)

    async def run(self) -> None:
        """Runs rounds until it is cancelled."""
        interval = self._logins.section.recheck_secs / ROUNDS_PER_RECHECK
        while True:
            began = self._clock.monotonic()
            await self.check_all()
            took = self._clock.monotonic() - began
            if took > interval and not self._unchecked:
                _log.warning(
                    "looking up the password provider's users took %.0f s, so a change may count later than"
                    " auth.password_provider.recheck_secs; raise that, or its threads",
                    took,
                )
            await asyncio.sleep(max(interval - took, interval / 10))

    async def check_all(self) -> None:
        """Looks up each user once."""
        users = self._find_users()
        self._logins.users_looked_up = len(users)
        waiting, failures = iter(users.items()), list[str]()

        async def check_next_users() -> None:
            for name, tokens in waiting:
                answer = await self._logins.look_up(name)
                if isinstance(answer, Unavailable):
                    failures.append(answer.reason)
                    self._unchecked = max(self._unchecked, len(failures))
                elif isinstance(answer, Refused):
                    self._revoke_tokens(name, tokens, answer.reason)

        await asyncio.gather(*(check_next_users() for _ in range(self._logins.section.threads)))
        self._unchecked = len(failures)
        if failures:
            _log.warning(
                "the password provider could not look up %d users, who keep their sessions and tokens: %s",
                len(failures),
                failures[0],
            )
        # A change is announced at once, unless the former standing was forgotten.
        self._sessions.recheck_soon("")

    def _find_users(self) -> dict[str, set[str]]:
        """Returns the users to look up, each with the ids of the tokens that a refusal revokes."""
        users = {name: set[str]() for name in self._stored_logins()}
        for session in self._sessions.all():
            for credential in session.credentials:
                if credential.kind == PROVIDER:
                    users.setdefault(credential.subject, set())
        now_ms = self._clock.now_ms()
        for token in self._tokens.all():
            if token.state(now_ms) != "active":
                continue
            for name, is_certain in self._users_of(token):
                tokens = users.setdefault(name, set())
                if is_certain:
                    tokens.add(token.token_id)
        return users

    def _users_of(self, token: Token) -> Iterator[tuple[str, bool]]:
        """Yields the users on whom a token depends, and whether each is known to be the provider's."""
        origin = token.origin
        if origin is not None and origin.kind == PROVIDER and origin.issuer == self._logins.section.name:
            yield origin.subject, True
        # Anybody may be given a token, also a name that no directory has. It is the provider's user once the
        # provider has stated its groups.
        is_given = not token.local_owner and token.creator != token.owner
        if is_given and (name := self._logins.name_of(token.owner)):
            yield name, token.owner_groups is not None

    def _revoke_tokens(self, name: str, tokens: set[str], reason: str) -> None:
        standing = self._logins.standing_of(name)
        if standing is None or standing.groups is not None:  # A later login has succeeded.
            return
        for token_id in sorted(tokens):
            self._tokens.owners.revoke_soon(token_id)
            _log.warning(
                "the API token %s is revoked, as the password provider refuses %r: %s", token_id, name, reason
            )
