"""The SASL conversation of one connection (KIP-43, KIP-152, KIP-368), as a state machine without I/O.

    OPENING --handshake--> TOKENS --authenticate*--> AUTHENTICATED --handshake--> TOKENS (again) ...
                any refusal --> FAILED: the connection must close once its answer has left

It decides which requests are legal when, when a session ends, and who may re-authenticate. It must not know
mechanisms (authenticators do), frames, or the clock.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum

from rivven.errors import ErrorCode
from rivven.identity.authenticator import (
    AuthContext,
    Authenticated,
    Authenticator,
    AuthenticatorSource,
    Challenge,
    Credentials,
    Deferred,
    Entropy,
    Rejected,
    Step,
)
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.protocol.api import ApiKey
from rivven.types import Principal

REAUTHENTICATION_INTERVAL_MS = 1_000
"""The minimum interval between two re-authentications of one connection, as in Kafka. Each costs a full SASL
exchange.
"""

REAUTHENTICATION_JITTER = 0.1
"""A session's lifetime is shortened by up to this share: clients that came at the same time, after a restart,
must not come back at the same time for ever."""

TOKENS_MAX = 16
"""The most tokens in one SASL exchange, to stop a peer that never finishes. SCRAM and OAUTHBEARER need 2.

Limit (Authentication): messages of one authentication. Refusal: `SASL_AUTHENTICATION_FAILED` (58).
"""

TOKEN_BYTES_MAX = 65_536
"""The size limit of a SASL token, enough for providers' JWTs. The frame limit alone is 512 KiB."""


class SaslState(Enum):
    """The state of a connection's SASL exchange."""

    OPENING = "opening"
    TOKENS = "tokens"
    AUTHENTICATED = "authenticated"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class SaslSession:
    """A successful authentication: who, how, when (wall clock ms) and until when (None = no end)."""

    principal: Principal
    mechanism: str
    authenticated_at_ms: int
    expires_at_ms: int | None


def refusal_text(mechanism: str) -> str:
    """The one text every failed authentication gets, whatever was wrong (KIP-152)."""
    return f"Authentication failed: invalid credentials with SASL mechanism {mechanism}"


class SaslExchange:
    """The SASL authentication of one connection. `max_reauth_ms` is ``connections.max.reauth.ms`` (0 = none).

    With `logins`, each conversation gets its credentials from there, for the tenant or namespace that
    `selected` names.
    """

    def __init__(
        self,
        mechanisms: Sequence[str],
        source: AuthenticatorSource,
        context: AuthContext,
        credentials: Credentials,
        entropy: Entropy,
        *,
        max_reauth_ms: int = 0,
        logins: Callable[[str], AuthenticationServices] | None = None,
    ) -> None:
        self.selected = ""
        self._logins = logins
        self._login: AuthenticationServices | None = None
        self.state = SaslState.OPENING
        self.session: SaslSession | None = None
        self.mechanism: str | None = None
        """The mechanism of the current or last conversation; only ever one the listener offers."""
        self.raw_tokens = False
        """After a handshake of version 0 the next frames are bare tokens, without a request header."""
        self._mechanisms = list(mechanisms)
        self._source = source
        self._context = context
        self._credentials = credentials
        self._entropy = entropy
        self._max_reauth_ms = max_reauth_ms
        self._authenticator: Authenticator | None = None
        self._tokens = 0
        self._reauthentication_started_ms: int | None = None

    def permits(self, api_key: int) -> bool:
        """Whether the SASL state of the connection allows a request of this API now.

        Before authentication: ApiVersions, SaslHandshake, and SaslAuthenticate after a handshake v1. During a
        re-authentication the same; after it everything (an untimely SASL request is answered with
        ILLEGAL_SASL_STATE).
        """
        if self.state is SaslState.AUTHENTICATED:
            return True
        if self.state is SaslState.FAILED or self.raw_tokens:
            return False
        if api_key == ApiKey.API_VERSIONS:
            return True
        if self.state is SaslState.TOKENS:
            return api_key == ApiKey.SASL_AUTHENTICATE
        return api_key == ApiKey.SASL_HANDSHAKE

    @property
    def renewing(self) -> bool:
        """Whether the peer is re-authenticating. It may do nothing else until that is complete."""
        return self.session is not None and self.state is SaslState.TOKENS

    @property
    def realm(self) -> str:
        """The tenant or namespace that the last login attempt was meant for, if it exists."""
        return "" if self._login is None else self._login.realm

    def expired(self, now_ms: int) -> bool:
        """Whether the session has ended: the first request other than SASL must close the connection."""
        session = self.session
        return session is not None and session.expires_at_ms is not None and now_ms >= session.expires_at_ms

    def handshake(self, mechanism: str, now_ms: int, version: int = 1) -> tuple[ErrorCode, list[str]]:
        """Handles a SaslHandshake request, and returns the error code and the offered mechanisms. After any
        error but ILLEGAL_SASL_STATE on a live session, the state is FAILED: the caller must answer, and then
        close the connection. `now_ms` must come from a monotonic clock; only the difference between two calls
        is used.
        """
        if self.state is SaslState.AUTHENTICATED:
            if not self._may_reauthenticate(now_ms):
                return ErrorCode.ILLEGAL_SASL_STATE, self._mechanisms
            self._reauthentication_started_ms = now_ms
        elif self.state is not SaslState.OPENING:
            self.state = SaslState.FAILED
            return ErrorCode.ILLEGAL_SASL_STATE, self._mechanisms
        if mechanism not in self._mechanisms:
            self.state = SaslState.FAILED
            return ErrorCode.UNSUPPORTED_SASL_MECHANISM, self._mechanisms
        self._login = None if self._logins is None else self._logins(self.selected)
        credentials = self._login or self._credentials
        self._authenticator = self._source[mechanism](self._context, credentials, self._entropy)
        self.mechanism = mechanism
        self.state = SaslState.TOKENS
        self.raw_tokens = version == 0
        self._tokens = 0
        return ErrorCode.NONE, self._mechanisms

    def authenticate(self, token: bytes, now_ms: int) -> Step | Deferred:
        """One token of the peer (SaslAuthenticate, or a bare frame).

        The outcome of a `Deferred` goes to `conclude`. `Authenticated` carries the end of the session. After
        `Rejected` the connection must close if the state is FAILED; outside a conversation an authenticated
        connection is only told so and stays open.
        """
        authenticator = self._authenticator
        if self.state is not SaslState.TOKENS or authenticator is None:
            untimely = Rejected(
                "the client sent SaslAuthenticate outside a SASL exchange", code=ErrorCode.ILLEGAL_SASL_STATE
            )
            return untimely if self.state is SaslState.AUTHENTICATED else self._fail(untimely)
        self._tokens += 1
        if len(token) > TOKEN_BYTES_MAX:
            return self._fail(Rejected("the SASL message is larger than any mechanism needs"))
        step = authenticator.step(token, now_ms)
        return step if isinstance(step, Deferred) else self.conclude(step, now_ms)

    def conclude(self, step: Step, now_ms: int) -> Step:
        """Updates the state of the SASL exchange from an authenticator's result."""
        if self.state is not SaslState.TOKENS:
            return self._fail(Rejected("the credential check finished after the SASL exchange had ended"))
        if isinstance(step, Challenge):
            if self._tokens >= TOKENS_MAX:
                return self._fail(Rejected("the client sent too many SASL messages"))
            return step
        if isinstance(step, Rejected):
            return self._fail(step)
        return self._succeed(step, now_ms)

    def error_text(self, rejected: Rejected) -> str:
        """The text for the client that goes with a refusal; never its reason."""
        if rejected.code is ErrorCode.ILLEGAL_SASL_STATE:
            return "SaslAuthenticate is not expected now"
        return rejected.text or refusal_text(self.mechanism or "")

    def _may_reauthenticate(self, now_ms: int) -> bool:
        assert self.session is not None
        if self.session.expires_at_ms is None:
            return False
        started = self._reauthentication_started_ms
        return started is None or now_ms - started >= REAUTHENTICATION_INTERVAL_MS

    def _succeed(self, step: Authenticated, now_ms: int) -> Step:
        assert self.mechanism is not None
        if self._login is not None and isinstance(
            refused := self._login.admit(step, self._context.host), Rejected
        ):
            return self._fail(refused)
        previous = self.session
        if previous is not None and previous.mechanism != self.mechanism:
            return self._fail(
                Rejected(f"re-authentication with {self.mechanism} of a {previous.mechanism} session")
            )
        if previous is not None and previous.principal != step.principal:
            before, now = previous.principal.qualified, step.principal.qualified
            return self._fail(Rejected(f"re-authentication of {before} as {now}"))
        if step.expires_at_ms is not None and step.expires_at_ms <= now_ms:
            return self._fail(Rejected(f"the credential of {step.principal} has expired"))
        expires_at_ms = self._session_end(step.expires_at_ms, now_ms)
        self.session = SaslSession(step.principal, self.mechanism, now_ms, expires_at_ms)
        self.state = SaslState.AUTHENTICATED
        self.raw_tokens = False
        self._authenticator = self._login = None
        return replace(step, expires_at_ms=expires_at_ms)

    def _session_end(self, credential_end_ms: int | None, now_ms: int) -> int | None:
        """The earlier of the credential's expiry and the longest session allowed (KIP-368), jittered."""
        ends = [] if credential_end_ms is None else [credential_end_ms]
        if self._max_reauth_ms > 0:
            fraction = int.from_bytes(self._entropy(2), "big") / 0x10000
            ends.append(
                now_ms + self._max_reauth_ms - int(self._max_reauth_ms * REAUTHENTICATION_JITTER * fraction)
            )
        return min(ends, default=None)

    def _fail(self, step: Rejected) -> Rejected:
        self.state = SaslState.FAILED
        self.raw_tokens = False
        self._authenticator = None
        return step
