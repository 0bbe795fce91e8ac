"""The sessions of browsers. Each is a live session of the broker, so a revocation ends it like any other.

A request must bring two secrets. Scripts cannot read the cookie. Other sites cannot read the CSRF token, and
neither can servers on other ports of this host, to which a browser sends the cookie too.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from collections import deque
from dataclasses import dataclass, field, replace
from functools import partial

from rivven.api.connection_session import ListenerFacts, Session
from rivven.clock import Clock, steady_clock
from rivven.core.fair_share import Ledger
from rivven.http.admin.authentication import protect_from_eviction
from rivven.http.admin.problem_details import Problem
from rivven.http.relay.in_process_client import CLIENT_ID, logged_out
from rivven.http.remote_endpoint import HttpPeer
from rivven.identity.authenticator import Authenticated, Entropy
from rivven.identity.sessions import Sessions
from rivven.rights.authorizer import Subject
from rivven.text import CONSOLE_PREFIX
from rivven.types import Principal

IDLE_SECONDS = 30 * 60
LIFETIME_SECONDS = 8 * 3600
LOGINS_MAX = 1_000
"""Pool (Admin API and console): sessions of the console on a node. Refusal: 503. Share: a fixed limit, listed
under Other limits. Kept in: http.console.logins."""

LOGINS_PER_PRINCIPAL_MAX = 20
"""Limit (Console): sessions of a person. Refusal: the oldest session ends."""

CHANGES_REMEMBERED = 32


@dataclass(slots=True)
class BrowserLogin:
    """One browser's session. The deadlines are monotonic times."""

    session: Session
    identity: Authenticated
    subject: Subject
    peer: HttpPeer
    csrf_token: str = field(repr=False)
    ends_at: float
    idle_at: float
    logout_url: str | None = field(repr=False)
    """The provider's logout URL. It holds the ID token, so it is kept here and not in the browser."""
    timer: asyncio.TimerHandle | None = None
    changes: deque[int] = field(default_factory=partial(deque, maxlen=CHANGES_REMEMBERED))
    """The hashes of the ids of its latest changes."""

    def admit_once(self, change_id: str) -> None:
        """Raises the 503 problem for a change that has arrived before.

        If a connection breaks before the answer, a browser sends the request again without telling the page.
        """
        if hash(change_id) in self.changes:
            raise Problem(
                503,
                "the connection broke before the answer. The request may have been carried out, so check that"
                " before you repeat it",
            )
        self.changes.append(hash(change_id))


class Logins:
    """The browser sessions, on the event loop. Only hashes of cookies are kept, and only in memory."""

    def __init__(self, sessions: Sessions, clock: Clock, entropy: Entropy) -> None:
        self._sessions = sessions
        self._clock = clock
        self._entropy = entropy
        self._logins: dict[bytes, BrowserLogin] = {}

    def begin(
        self, identity: Authenticated, mechanism: str, peer: HttpPeer, logout_url: str | None = None
    ) -> tuple[str, str]:
        """Return the cookie and the CSRF token of a new session. Raises the 503 problem."""
        own = [login for login in self._logins.values() if login.identity.principal == identity.principal]
        if len(own) >= LOGINS_PER_PRINCIPAL_MAX:
            own[0].session.end("replaced by a newer login to the console")
        if not self._has_room(identity.principal):
            raise Problem(503, "too many people are logged in to this console")
        steady_date = steady_clock(self._clock)
        now, now_ms = self._clock.monotonic(), steady_date()
        end_ms = now_ms + LIFETIME_SECONDS * 1000
        end_ms = min(end_ms, identity.expires_at_ms or end_ms)
        listener = ListenerFacts(peer.listener, peer.tls, False, "", 0)
        session = Session(listener, peer.host, None, self._sessions, now_ms, client_software=CLIENT_ID)
        session.now_ms, session.still_trusted = steady_date, peer.still_trusted
        if peer.certificate_credential != identity.credential:
            session.certificate = peer.certificate_credential
        session.set_identity(replace(identity, expires_at_ms=end_ms), mechanism)
        if session.ended:
            self._sessions.remove(session)
            raise Problem(503, session.closing)
        subject = session.subject_of(CLIENT_ID)
        assert subject is not None
        cookie, token = (CONSOLE_PREFIX + self._entropy(32).hex() for _ in range(2))
        ends_at = now + (end_ms - now_ms) / 1000
        login = BrowserLogin(session, identity, subject, peer, token, ends_at, now + IDLE_SECONDS, logout_url)
        self._logins[_cookie_digest(cookie)] = login
        session.closer = partial(self._forget, _cookie_digest(cookie))
        self._check_expiry(login)
        return cookie, token

    def find(self, cookie: str, csrf_token: str, peer: HttpPeer, *, active: bool) -> BrowserLogin:
        """Returns a request's session. Only an `active` request, caused by a person, extends it."""
        login = self._logins.get(_cookie_digest(cookie))
        # A token may be limited to some networks, and that is checked only at the login.
        if login is None or (peer.host, peer.certificate) != (login.peer.host, login.peer.certificate):
            raise logged_out()
        self._check_expiry(login)
        self._sessions.recheck([login.session])
        if login.session.ended:
            raise logged_out()
        if not hmac.compare_digest(csrf_token.encode(), login.csrf_token.encode()):
            raise Problem(403, "the CSRF token is missing or wrong")
        if active:
            login.idle_at = self._clock.monotonic() + IDLE_SECONDS
        protect_from_eviction(peer, login.identity.principal)
        return login

    def close(self) -> None:
        for login in list(self._logins.values()):
            login.session.end("the broker is stopping")

    def _has_room(self, principal: Principal) -> bool:
        """Whether another login fits. A tenant can create any number of users, so it gets a fair share."""
        if not principal.realm:
            return len(self._logins) < LOGINS_MAX
        held = Ledger()
        for login in self._logins.values():
            held.add(login.identity.principal)
        return held.fits(principal, 1, LOGINS_MAX)

    def _check_expiry(self, login: BrowserLogin) -> None:
        """End a browser session if it has expired, or else schedule another check for its deadline."""
        if login.timer is not None:
            login.timer.cancel()
        left = min(login.ends_at, login.idle_at) - self._clock.monotonic()
        if left <= 0 or login.session.is_login_expired:
            login.session.end("the console session has expired")
        else:
            login.timer = asyncio.get_running_loop().call_later(left, self._check_expiry, login)

    def _forget(self, key: bytes, _reason: str) -> None:
        login = self._logins.pop(key)
        if login.timer is not None:
            login.timer.cancel()
        self._sessions.remove(login.session)


def _cookie_digest(cookie: str) -> bytes:
    return hashlib.sha256(cookie.encode()).digest()
