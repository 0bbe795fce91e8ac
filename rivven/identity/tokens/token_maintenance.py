"""Sets up the authentication and management of a broker's API tokens, and runs their background work.

A session ends when its token, or the overlap after a rotation, expires. The times of last use are stored
periodically and at shutdown.
"""

from __future__ import annotations

import asyncio
import heapq
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from rivven.clock import Clock, steady_clock
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.token_records import Token, TokenStored
from rivven.cluster.metadata.tokens import USES_MAX, RecordTokenUses, Tokens
from rivven.core.tasks import Tasks, wait_for_event
from rivven.errors import RivvenError
from rivven.identity.authentication_setup import Authentication
from rivven.identity.authenticator import Credential
from rivven.identity.sessions import Sessions
from rivven.identity.tokens.token_authentication import StoredToken, TokenAuthentication
from rivven.identity.tokens.token_format import TokenHashKeys
from rivven.identity.tokens.token_last_use import STORED_EVERY_MS, LastUse, TokenUses
from rivven.identity.tokens.token_owners import TokenOwners
from rivven.identity.tokens.token_service import TokenService
from rivven.identity.users import Users
from rivven.rights.authorizer import Subject

CHECK_INTERVAL_S = 60.0
"""The longest interval between checks for last-use times that are due to be stored."""


class ApiTokens:
    """Sets up a broker's API tokens and runs their background work, on the event loop. Call `start` before
    any login, and `close` before the metadata closes.
    """

    def __init__(
        self,
        metadata: MetadataService,
        users: Users,
        sessions: Sessions,
        keys: TokenHashKeys,
        clock: Clock,
        tasks: Tasks,
        *,
        realm_of: Callable[[StoredToken], str | None],
    ) -> None:
        self._metadata = metadata
        self._users = users
        self._sessions = sessions
        self._clock = clock
        self._tasks = tasks
        self._uses = TokenUses()
        self._ends: list[float] = []
        """A heap of the monotonic times at which sessions must be rechecked."""
        self._changed_at: dict[str, Callable[[], int]] = {}
        """By token id: a clock that runs monotonically from the token's last change since startup.

        A lifetime set by that change is therefore unaffected by adjustments of the system clock.
        """
        self._changed = asyncio.Event()
        self._storing: asyncio.Task[None] | None = None
        owners = self._owners = TokenOwners(metadata, users, clock, tasks)
        self.authentication = TokenAuthentication(
            lambda: owners, users, keys, self._uses.used, realm_of=realm_of
        )
        self.service = TokenService(metadata, keys, self._uses, clock, os.urandom, self._owners)
        self.service.why_refused = self.authentication.why_refused

    @property
    def _tokens(self) -> Tokens:
        return self._metadata.image.of(Tokens)

    def start(self) -> None:
        """Watch tokens, users and the clock from now on."""
        sessions = self._sessions
        sessions.validators.append(self._session_problem)
        sessions.on_login.append(self._owners.logged_in)
        self._owners.start(lambda: sessions.recheck_soon(""))
        self._metadata.on_commit(self._on_metadata_commit)
        self._tasks.spawn(self._watch_expiries(), "API tokens")

    async def close(self) -> None:
        """Store pending changes and the times of last use. A disk error does not prevent closing."""
        await self._owners.store()
        await self._store_uses(0)

    # -- sessions --------------------------------------------------------------------------------------------

    def _session_problem(self, subject: Subject, credential: Credential) -> str | None:
        # The session itself enforces the expiry that its token had at login.
        now_ms = self._changed_at.get(credential.id, lambda: 0)
        return self.authentication.session_problem(subject, credential, now_ms())

    def _on_metadata_commit(self, events: tuple[Any, ...]) -> None:
        for event in events:
            if isinstance(event, TokenStored):
                self._schedule_recheck(event.token)
                self._changed.set()

    def _schedule_recheck(self, token: Token) -> None:
        """Record when the sessions of this changed token must be checked again."""
        self._changed_at[token.token_id] = steady_clock(self._clock)
        for end in self._recheck_times(token):
            heapq.heappush(self._ends, end)
        if len(self._ends) > 4 * len(self._tokens) + 1_000:  # drop expiries left by renewals
            changed = [token for token in self._tokens if token.token_id in self._changed_at]
            self._changed_at = {token.token_id: self._changed_at[token.token_id] for token in changed}
            self._ends = [end for token in changed for end in self._recheck_times(token)]
            heapq.heapify(self._ends)

    def _recheck_times(self, token: Token) -> list[float]:
        if token.revoked_at_ms is not None:
            return []
        now_ms, now = self._changed_at[token.token_id](), self._clock.monotonic()
        ends_ms = [token.expires_at_ms]
        if token.previous is not None:
            ends_ms.append(token.previous_until_ms)
        return [now + (end_ms - now_ms) / 1000 for end_ms in ends_ms]

    async def _watch_expiries(self) -> None:
        while True:
            self._changed.clear()
            now = self._clock.monotonic()
            if self._ends and self._ends[0] <= now:
                while self._ends and self._ends[0] <= now:
                    heapq.heappop(self._ends)
                self._sessions.recheck_soon("")
            wait_s = min(CHECK_INTERVAL_S, self._ends[0] - now if self._ends else CHECK_INTERVAL_S)
            await wait_for_event(self._changed, wait_s)
            # Sessions must end on time even while the metadata cannot be changed.
            if self._storing is None or self._storing.done():
                self._storing = self._tasks.spawn(self._store_uses(STORED_EVERY_MS), "last uses of tokens")

    # -- last uses -------------------------------------------------------------------------------------------

    async def _store_uses(self, lag_ms: int) -> None:
        due = self._uses.due(self._stored_use, lag_ms)
        with suppress(RivvenError, OSError):  # Unstored uses stay due, and are retried.
            for start in range(0, len(due), USES_MAX):
                await self._metadata.submit(RecordTokenUses(tuple(due[start : start + USES_MAX])))

    def _stored_use(self, token_id: str) -> LastUse | None:
        token = self._tokens.find(token_id)
        return None if token is None else (token.last_used_ms, token.last_used_from)


def open_tokens(
    keys: TokenHashKeys,
    authentication: Authentication,
    metadata: MetadataService,
    sessions: Sessions,
    clock: Clock,
    tasks: Tasks,
) -> ApiTokens:
    """Start accepting this broker's tokens. `keys` are the keys of their hashes."""
    tokens = ApiTokens(
        metadata, authentication.users, sessions, keys, clock, tasks, realm_of=lambda _token: ""
    )
    services = authentication.services
    services.tokens = services.passwords.tokens = services.bearer.tokens = tokens.authentication
    authentication.services.passwords.tokens = tokens.authentication
    tokens.service.lookup = authentication.lookup
    tokens.start()
    return tokens
