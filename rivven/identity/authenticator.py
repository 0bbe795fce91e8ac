"""The interface of authentication mechanisms, which exchange tokens with one connection.

A mechanism implements `Authenticator`, and a listener selects its factory by name (see `mechanism_loader`).
An authenticator looks up users through `Credentials`. Nothing here uses sockets or writes logs.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from rivven.errors import ErrorCode
from rivven.protocol.scram import ScramMechanism, ScramVerifier
from rivven.types import Consent, GroupSets, Principal

Entropy = Callable[[int], bytes]
"""`entropy(n)` returns n unpredictable bytes (`os.urandom` outside tests)."""


@dataclass(frozen=True, slots=True)
class Challenge:
    """A step after which the exchange continues: send `token` and expect the peer's next token.

    `failure` is the reason, for the operator only, if the login has already failed and `token` tells the peer
    so (RFC 7628 3.2.3). The peer's next token then gets a `Rejected` that is `reported`.
    """

    token: bytes = field(repr=False)
    failure: str = ""


@dataclass(frozen=True, slots=True)
class Credential:
    """Identifies the credential of a login, so that a revocation can find it. It holds no secret.

    `kind` is password, provider, token, jwt, certificate or none. `id` is a user's name, a token's id, a
    JWT's ``jti`` or the certificate's SHA-256 fingerprint in hex; `version` rises when a stored credential is
    replaced. The rest is for JWTs (``iss``, ``sub``, ``iat``) and certificates (issuer, serial in hex). Kind
    `exchanged` is a broker-issued JWT: `serial` is its ``kid``, `origin` the credential exchanged.
    """

    kind: str = "none"
    id: str = ""
    version: int = 0
    issuer: str = ""
    subject: str = ""
    issued_at_ms: int | None = None
    serial: str = ""
    origin: Credential | None = None
    transform: str = ""
    """The name of the transform for which a runner was given this token. `serial` then begins with the serial
    number of its deployment, and a slash.
    """
    consent: Consent | None = None
    user: str = field(default="", compare=False)
    """The name under which a provider's JWT logs in. A revocation may give it instead of the ``sub``."""
    is_stored: bool = field(default=False, compare=False, repr=False)
    """Whether the broker's own users have vouched for it. A mechanism never sets this."""
    entry_ids: tuple[str, ...] = field(default=(), compare=False, repr=False)
    """The ids of the password provider's entry that has logged in."""

    @property
    def token_id(self) -> str:
        """The id of the API token that was presented or exchanged, or "" for another credential."""
        presented = self.origin or self
        return presented.id if presented.kind == "token" else ""

    @property
    def for_kafka_only(self) -> str:
        """Returns "transform" or "bridge" for the token of a transform or a bridge, which may be used only
        for records and offsets. Returns "" for any other credential.
        """
        return "transform" if self.transform else "bridge" if self.consent else ""


NO_CREDENTIAL = Credential()

TRANSFORM = "transform"
"""The origin kind of an API token that was issued to a transform's runner."""

PROVIDER = "provider"
"""The kind of a password that the password provider has checked. `issuer` is the provider's name, and
`subject` is its spelling of the user's name."""

LoginObserver = Callable[[Principal, Credential, tuple[str, ...]], None]
"""Is told who has logged in, with which credential and which groups."""

OWN_MECHANISMS = frozenset({"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"})
"""The built-in SASL mechanisms. Any other comes from an installed package."""

CERTIFICATE_MECHANISM = "MTLS"
"""The mechanism that subjects, logs and metrics show for a client that logged in with its TLS certificate."""


@dataclass(frozen=True, slots=True)
class Authenticated:
    """The peer is `principal`; `token` is the last message to it.

    `expires_at_ms` (wall clock) is when the identity expires, or None if it never does. `groups` are the
    names of groups that the credential itself vouches for. `scope` is a ceiling on what the principal may do
    (entries as `rights` reads them), None without one.
    """

    principal: Principal
    token: bytes = field(default=b"", repr=False)
    expires_at_ms: int | None = None
    groups: tuple[str, ...] = ()
    credential: Credential = NO_CREDENTIAL
    scope: tuple[str, ...] | None = None
    owner_groups: GroupSets = ()
    """The groups that count only for denials: see `Subject.owner_groups`."""


@dataclass(frozen=True, slots=True)
class Rejected:
    """The login is refused. `reason` is for the operator only; all peers get the same text.

    `text` replaces that text if a mechanism has its own. `reported` means that the operator has already seen
    the reason as the `failure` of a challenge. `unavailable` means that the credential could not be checked,
    so the attempt is audited, but neither counted nor delayed as a failed login.
    """

    reason: str
    token: bytes = field(default=b"", repr=False)
    code: ErrorCode = ErrorCode.SASL_AUTHENTICATION_FAILED
    text: str = ""
    reported: bool = False
    unavailable: bool = False


Step = Challenge | Authenticated | Rejected


@dataclass(frozen=True, slots=True)
class Deferred:
    """The step needs a thread or the network: await `outcome()` and give the result to the conversation.

    The code that returns it must limit the number and the duration of such steps.
    """

    outcome: Callable[[], Awaitable[Step]] = field(repr=False)


@dataclass(frozen=True, slots=True)
class AuthContext:
    """The listener and address of a peer's connection, and whether TLS protects it."""

    listener: str
    host: str
    tls: bool


class Credentials(Protocol):
    """The stored user data that mechanisms may read."""

    def scram_verifier(self, user: str, mechanism: ScramMechanism) -> ScramVerifier | None:
        """The user's verifier, None when there is no such user or no such credential of it."""
        ...

    def decoy_verifier(self, user: str, mechanism: ScramMechanism) -> ScramVerifier:
        """A verifier that no password satisfies, always the same for the same name."""
        ...

    def identity(self, user: str) -> Authenticated | None:
        """The user's current identity, with groups and credential; None if it may not log in."""
        ...


class Authenticator(Protocol):
    """One SASL exchange. After `Authenticated` or `Rejected`, every further step is `Rejected`."""

    def step(self, token: bytes, now_ms: int) -> Step | Deferred:
        """Consume one token of the peer. Must not raise for any bytes."""
        ...


AuthenticatorFactory = Callable[[AuthContext, Credentials, Entropy], Authenticator]
AuthenticatorSource = Mapping[str, AuthenticatorFactory]
"""Factories by SASL mechanism name, as loaded for the mechanisms the listeners offer."""
