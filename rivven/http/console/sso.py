"""Single sign-on by redirect: OpenID Connect's code flow with PKCE (RFC 7636), as RFC 9700 advises.

A pending login is a random ticket that only the browser's tab keeps. The state, the nonce and the verifier
are hashes of it. So no node stores a pending login, and any node can finish one.

A cookie would also reach other ports of the host, and anybody could fill a table of pending logins. The
identity comes from the ID token, because access tokens may be opaque. The client id need not be among the
issuer's audiences, so that ID tokens do not become logins to Kafka.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import logging
from base64 import urlsafe_b64encode
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from msgspec import Struct

from rivven.clock import Clock, steady_clock
from rivven.config.admin import SsoConfig
from rivven.http.admin.authentication import RequestAuthentication
from rivven.http.admin.problem_details import Problem
from rivven.http.remote_endpoint import HttpPeer
from rivven.identity.authenticator import Authenticated, Deferred, Entropy, Rejected, Step
from rivven.identity.oidc.jwt_format import MalformedJwt, parse_jwt, quote_untrusted
from rivven.identity.oidc.oidc_fetch import (
    CodeRefused,
    FetchFailed,
    KeySource,
    Provider,
    fetch_provider,
    redeem_authorization_code,
)

if TYPE_CHECKING:
    from rivven.identity.oidc.oidc_service import Oidc

TICKET_SECONDS = 600
USED_TICKETS_MAX = 4_096
"""The most used tickets remembered. Forgetting one is harmless: the provider takes a code only once.

Limit (Authentication): finished sign-ons that a node remembers. Refusal: the oldest is forgotten.
"""

CALLS_MAX = 16
"""The most logins that may wait for the provider, since anybody can begin one.

Limit (Authentication): single sign-ons that wait for the provider. Refusal: 429.
"""
CALLS_PER_HOST_MAX = 8
"""Limit (Authentication): waiting single sign-ons from one address. Refusal: 429."""

DISCOVERY_SECONDS, RETRY_SECONDS = 300.0, 2.0

_log = logging.getLogger("rivven.oidc")


class Returned(Struct, forbid_unknown_fields=True):
    """The end of a single sign-on: the browser's login ticket, and the parameters of the
    provider's redirect.
    """

    ticket: str
    state: str
    code: str
    iss: str | None = None


class SingleSignOn:
    """The console's OpenID Connect login. It runs on the event loop, and its methods raise `Problem`."""

    def __init__(
        self,
        config: SsoConfig,
        oidc: Oidc,
        authentication: RequestAuthentication,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self.config = config
        self._oidc = oidc
        self._authentication = authentication
        self._clock = clock
        self._ticket_ms = steady_clock(clock)
        self._entropy = entropy
        self._used: dict[str, None] = {}
        self._calls = Counter[str]()
        self._discovering = asyncio.Lock()
        self._discovered: tuple[KeySource, float, Provider | None] | None = None
        """The cached OpenID Connect discovery: its source, its expiry, and the provider (None after a
        failure).
        """

    async def begin(self, peer: HttpPeer) -> dict[str, str]:
        """Begin a login. Returns the ticket, its state, and the provider's URL for the browser."""
        with self._provider_call_slot(peer):
            provider = await self._provider()
        ticket = f"{self._ticket_ms()}.{self._entropy(32).hex()}"
        state = _derive_from_ticket("state", ticket)
        url = _with_query(
            provider.authorization_endpoint,
            response_type="code",
            client_id=self.config.client_id,
            redirect_uri=self.config.redirect_url,
            scope=" ".join(dict.fromkeys(["openid", *self.config.scopes])),
            state=state,
            nonce=_derive_from_ticket("nonce", ticket),
            code_challenge=_digest(_derive_from_ticket("verifier", ticket)),
            code_challenge_method="S256",
        )
        return {"ticket": ticket, "state": state, "url": url}

    async def finish(self, returned: Returned, peer: HttpPeer) -> tuple[Authenticated, str | None]:
        """Finish a login. Returns the identity, and the provider's logout URL if it has one."""
        token = ""
        with self._provider_call_slot(peer):
            provider = await self._provider()
            step: Step
            told = self._consume_ticket(returned, provider)
            if told is None:
                try:
                    step, token = await self._redeem_code(returned, provider, peer)
                except CodeRefused as refusal:
                    told = f"the provider has refused the login: {refusal}"
        if told is not None:
            step = Rejected(f"single sign-on: {told!a}")
        try:
            identity = await self._authentication.conclude_sign_on(step, peer)
        except Problem as problem:
            if problem.status == 401:
                raise Problem(
                    401, told or "the broker does not accept this login; its log says why"
                ) from None
            raise
        logout = provider.end_session_endpoint
        return identity, logout and _with_query(logout, **self._logout_query(token, peer))

    def _logout_query(self, token: str, peer: HttpPeer) -> dict[str, str]:
        """Returns the logout query. Okta needs the ID token, but one that can log in here is left out."""
        as_bearer = self._oidc.verifier.verify(
            token, peer.host, self._clock.now_ms(), lambda verdict: verdict
        )
        hint = {"id_token_hint": token} if isinstance(as_bearer, Rejected) else {}
        return {"client_id": self.config.client_id, **hint}

    def _consume_ticket(self, returned: Returned, provider: Provider) -> str | None:
        """Check a login ticket and mark it as used. Returns why it is refused, or None."""
        state, begun = _derive_from_ticket("state", returned.ticket), returned.ticket.partition(".")[0][:20]
        if not hmac.compare_digest(state.encode(), returned.state.encode()):
            return "this login was not begun in this browser"
        if not begun.isdecimal() or abs(self._ticket_ms() - int(begun)) > TICKET_SECONDS * 1000:
            return "this login has taken too long; begin again"
        if state in self._used:
            return "this login has been used already; begin again"
        self._used[state] = None
        if len(self._used) > USED_TICKETS_MAX:
            del self._used[next(iter(self._used))]
        expected = returned.iss is not None or provider.names_itself
        if expected and returned.iss != self.config.issuer:  # RFC 9207
            return "the answer is not from the configured provider"
        return None

    async def _redeem_code(self, returned: Returned, provider: Provider, peer: HttpPeer) -> tuple[Step, str]:
        """Redeem the authorisation code. Returns the result of verifying the ID token, and the token."""
        config, verifier = self.config, _derive_from_ticket("verifier", returned.ticket)
        try:
            token = await redeem_authorization_code(
                self._key_source(), provider, config, returned.code, verifier
            )
            problem = _id_token_problem(
                parse_jwt(token).claims, config, _derive_from_ticket("nonce", returned.ticket)
            )
        except FetchFailed as error:
            _log.warning("single sign-on: %s", error)
            raise _provider_unavailable() from None
        except MalformedJwt as error:
            problem = str(error)
        if problem is not None:
            return Rejected(f"single sign-on: {problem}"), ""
        now_ms = self._clock.now_ms()
        step = self._oidc.verifier.verify(token, peer.host, now_ms, lambda verdict: verdict, config.client_id)
        return (await step.outcome() if isinstance(step, Deferred) else step), token

    def _key_source(self) -> KeySource:
        if (source := self._oidc.sources.get(self.config.issuer)) is None:
            raise Problem(503, "admin.sso.issuer is not among the trusted issuers")
        return source

    async def _provider(self) -> Provider:
        """Returns the cached provider metadata. Failures are cached too, as anybody can trigger this."""
        async with self._discovering:
            source, known = self._key_source(), self._discovered
            if known is None or known[0] != source or known[1] <= self._clock.monotonic():
                try:
                    known = source, self._clock.monotonic() + DISCOVERY_SECONDS, await fetch_provider(source)
                except FetchFailed as error:
                    _log.warning("single sign-on: %s", error)
                    known = source, self._clock.monotonic() + RETRY_SECONDS, None
                self._discovered = known
        if known[2] is None:
            raise _provider_unavailable()
        return known[2]

    @contextmanager
    def _provider_call_slot(self, peer: HttpPeer) -> Iterator[None]:
        if self._calls[peer.host] >= CALLS_PER_HOST_MAX or self._calls.total() >= CALLS_MAX:
            raise Problem(
                429, "too many logins wait for the identity provider", headers=[("Retry-After", "5")]
            )
        self._calls[peer.host] += 1
        try:
            yield
        finally:
            self._calls -= Counter([peer.host])


def _id_token_problem(claims: dict[str, Any], config: SsoConfig, nonce: str) -> str | None:
    """Check an ID token's own rules (OpenID Connect Core 3.1.3.7). Returns why it is refused, or None."""
    if claims.get("iss") != config.issuer:
        return f"iss: {quote_untrusted(claims.get('iss'))} is not the issuer of admin.sso"
    if claims.get("nonce") != nonce:
        return "nonce: not that of this login"
    several = isinstance(claims.get("aud"), list) and len(claims["aud"]) > 1
    if (several or "azp" in claims) and claims.get("azp") != config.client_id:
        return f"azp: {quote_untrusted(claims.get('azp'))} is not the console's client"
    return next((f"{name}: missing" for name in ("sub", "iat") if not claims.get(name)), None)


def _provider_unavailable() -> Problem:
    return Problem(503, "the identity provider cannot be used just now; the broker's log says why")


def _with_query(endpoint: str, **values: str) -> str:
    return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(values)}"


def _derive_from_ticket(purpose: str, ticket: str) -> str:
    return _digest(f"{purpose} {ticket}")


def _digest(text: str) -> str:
    return urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).rstrip(b"=").decode()
