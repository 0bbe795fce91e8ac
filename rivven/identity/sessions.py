"""The authenticated sessions of all listeners, and whether each is still valid.

Code that can revoke a user, token, certificate or issuer registers a validator here, and asks for a new check
after each change. A session that fails the check is told to end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Protocol

from msgspec import Struct

from rivven.identity.authenticator import Credential, LoginObserver
from rivven.rights.authorizer import Subject

Validator = Callable[[Subject, Credential], str | None]
"""Returns why a session's identity is no longer valid, or None. It must cost only a few dictionary lookups,
because it runs for every session at every change."""


class LiveSession(Protocol):
    """The view that `Sessions` has of an authenticated connection."""

    @property
    def id(self) -> str: ...
    @property
    def subject(self) -> Subject | None: ...
    @property
    def credentials(self) -> tuple[Credential, ...]:
        """All credentials of the session. A SASL login may also have a client certificate."""
        ...

    @property
    def still_trusted(self) -> Callable[[], str | None]:
        """Why the chain of the client certificate is no longer trusted, or None if it is. This is cheap
        unless the CAs or revocation lists have changed."""
        ...

    @property
    def expires_at_ms(self) -> int | None: ...
    @property
    def connected_at_ms(self) -> int: ...
    @property
    def client_software(self) -> str: ...

    @property
    def host(self) -> str: ...
    @property
    def closing(self) -> str:
        """The reason for closing, if the server decided to close."""
        ...

    def end(self, reason: str) -> None:
        """Stop accepting requests, send the pending responses and close."""
        ...


class Refusal(Struct, frozen=True):
    """A failed login. `subject` is the session's previous identity, if this was a re-authentication. `reason`
    is for the operator."""

    session_id: str
    host: str
    listener: str
    mechanism: str
    reason: str
    subject: Subject | None = None
    realm: str = ""
    """The tenant or namespace that the login was meant for, if there is such a one."""


def _ignore(_what: LiveSession | Refusal) -> None:
    """The default observer, which does nothing."""


class Sessions:
    """All authenticated sessions, at most ``limits.max_connections``. It runs on the event loop."""

    def __init__(self) -> None:
        self.validators: list[Validator] = []
        self.realm_validators: list[Validator] = [lambda _subject, _credential: "there is no such tenant"]
        """The validators for tenants' sessions, used instead of `validators`."""
        self.node_problem: Callable[[], str | None] = lambda: None
        """Why this node serves no session at all, neither the root's nor a tenant's; None while it serves."""
        self.began: Callable[[LiveSession], None] = _ignore
        """Called when a session got an identity, or a new one."""
        self.on_login: list[LoginObserver] = []
        """Called for each login outside of tenants."""
        self.ended: Callable[[LiveSession], None] = _ignore
        """Called when a session with an identity is over."""
        self.refused: Callable[[Refusal], None] = _ignore
        """Called when a login failed."""
        self.recheck_soon: Callable[[str], object] = lambda _why: self.recheck()
        """Revalidates every session well within a second; `why` is for the log. On an event loop, the work is
        interleaved with requests."""
        self.drawn_id: Callable[[], str] = str
        """Returns a random id once a tenant exists, and an empty one before. Tenants see their session and
        request ids, and sequential ids would reveal how busy other tenants are."""
        self._live: dict[str, LiveSession] = {}
        self._numbers = count(1)

    def __len__(self) -> int:
        return len(self._live)

    def new_id(self) -> str:
        """An id that no other session of this process has or had."""
        return self.drawn_id() or str(next(self._numbers))

    def add(self, session: LiveSession) -> None:
        """Register a session after each login. It ends at once if its identity was revoked meanwhile."""
        self._live[session.id] = session
        self.began(session)
        subject = session.subject
        if subject is not None and not subject.principal.realm:
            for observer in self.on_login:
                observer(subject.principal, session.credentials[0], subject.all_groups)
        self._check(session)

    def remove(self, session: LiveSession) -> None:
        """Forget a session whose connection has closed, authenticated or not."""
        if self._live.pop(session.id, None) is not None:
            self.ended(session)

    def all(self) -> Iterator[LiveSession]:
        """Every live session, the oldest first."""
        return iter(tuple(self._live.values()))

    def kill(self, session_id: str, reason: str) -> bool:
        """End one session; False when there is none of this id."""
        session = self._live.get(session_id)
        if session is None:
            return False
        session.end(reason)
        return True

    def recheck(self, some: Iterable[LiveSession] | None = None) -> int:
        """Run every validator on all or some sessions, end the invalid ones and return their number."""
        return sum(self._check(session) for session in (self.all() if some is None else some))

    def _check(self, session: LiveSession) -> bool:
        """End the session if it is no longer valid, and return whether it was ended."""
        subject = session.subject
        if subject is None:
            return False
        problem = self.node_problem()
        if problem is not None:
            session.end(problem)
            return True
        distrusted = session.still_trusted()
        if distrusted is not None:
            session.end(f"the client certificate is refused: {distrusted}")
            return True
        for credential in session.credentials:
            for validator in self.realm_validators if subject.principal.realm else self.validators:
                reason = validator(subject, credential)
                if reason is not None:
                    session.end(reason)
                    return True
        return False
