"""SCRAM-SHA-256 and SCRAM-SHA-512 as an `Authenticator` (RFC 5802, RFC 7677); the server's side.

`protocol.scram` does the parsing and arithmetic; this module selects the verifier. An unknown user takes the
same path and the same work as a wrong password. A login fails if its credential is removed while it runs. The
server never runs a key derivation for a peer.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple, Protocol

from rivven.identity.authenticator import (
    AuthContext,
    Authenticated,
    Authenticator,
    Challenge,
    Credentials,
    Entropy,
    Rejected,
    Step,
)
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.decoy_credentials import NAME_SHOWN_MAX
from rivven.identity.tokens.token_authentication import TokenAuthentication
from rivven.protocol.exceptions import ScramError
from rivven.protocol.scram import (
    ClientFirst,
    ScramMechanism,
    ScramVerifier,
    ServerFirst,
    parse_client_final,
    parse_client_first,
    server_first,
    verify_client_final,
)
from rivven.text import HIDDEN
from rivven_shared.token_text import TOKEN_USER, is_token_id

NONCE_BYTES = 24
"""The size of the server's SCRAM nonce: 192 random bits, which are 32 characters on the wire."""


class ScramLogins(Protocol):
    """Looks up the credentials for a SCRAM exchange: users by name, or API tokens by id."""

    what: str

    def verifiers(self, name: str, now_ms: int) -> Sequence[ScramVerifier]:
        """The accepted verifiers, which share a salt and iteration count; empty for an unknown name."""
        ...

    def shown(self, name: str) -> str:
        """Returns the login name as the log shows it for a failed login. An unknown name may be a secret that
        was typed into the wrong field.
        """
        ...

    def describe_unusable(self, name: str, now_ms: int) -> str:
        """Says for the log why a name has no verifiers. The client never sees it."""
        ...

    def decoy(self, name: str) -> ScramVerifier:
        """Returns a fake SCRAM verifier for an unknown name, so that the challenge does not reveal that the
        name is unknown.
        """
        ...

    def identity(self, name: str, verifier: ScramVerifier, now_ms: int) -> Authenticated | Rejected:
        """The current identity of the peer whose proof matched this verifier."""
        ...


class UserLogins:
    """Logins with a user's password."""

    what = "user"

    def __init__(self, mechanism: ScramMechanism, credentials: Credentials) -> None:
        self._mechanism = mechanism
        self._credentials = credentials

    def verifiers(self, name: str, now_ms: int) -> Sequence[ScramVerifier]:
        stored = self._credentials.scram_verifier(name, self._mechanism)
        return () if stored is None else (stored,)

    def shown(self, name: str) -> str:
        known = self._credentials
        return known.shown(name) if isinstance(known, AuthenticationServices) else HIDDEN

    def describe_unusable(self, name: str, now_ms: int) -> str:
        return f"unknown user {self.shown(name)}"

    def decoy(self, name: str) -> ScramVerifier:
        return self._credentials.decoy_verifier(name, self._mechanism)

    def identity(self, name: str, verifier: ScramVerifier, now_ms: int) -> Authenticated | Rejected:
        identity = self._credentials.identity(name)
        if identity is None or self._credentials.scram_verifier(name, self._mechanism) != verifier:
            shown = name[:NAME_SHOWN_MAX]
            return Rejected(f"the credential of user {shown!r} was changed or removed during the login")
        return identity


class TokenLogins:
    """Logins with ``tokenauth=true`` (KIP-48): a token's id, and its secret in base64 as password."""

    what = "API token"

    def __init__(self, mechanism: ScramMechanism, tokens: TokenAuthentication, host: str) -> None:
        self._mechanism = mechanism
        self._tokens = tokens
        self._host = host

    def verifiers(self, name: str, now_ms: int) -> Sequence[ScramVerifier]:
        return self._tokens.scram_verifiers(name, self._mechanism, now_ms)

    def shown(self, name: str) -> str:
        return repr(name) if is_token_id(name) else HIDDEN

    def describe_unusable(self, name: str, now_ms: int) -> str:
        token = self._tokens.lookup(name)
        state = None if token is None else token.state(now_ms)
        if state in ("revoked", "expired"):
            return f"API token {self.shown(name)} is {state}"
        return f"unknown API token {self.shown(name)}"

    def decoy(self, name: str) -> ScramVerifier:
        return self._tokens.decoy_verifier(name, self._mechanism)

    def identity(self, name: str, verifier: ScramVerifier, now_ms: int) -> Authenticated | Rejected:
        return self._tokens.finish_scram_login(name, verifier, host=self._host, now_ms=now_ms)


class _Offer(NamedTuple):
    name: str
    first: ClientFirst
    challenge: ServerFirst
    logins: ScramLogins
    verifiers: tuple[ScramVerifier, ...]
    known: bool


class ScramAuthenticator:
    """One SCRAM conversation: client-first, challenge, client-final, server-final.

    Without `tokens` a login with ``tokenauth=true`` is refused.
    """

    def __init__(
        self,
        mechanism: ScramMechanism,
        credentials: Credentials,
        entropy: Entropy,
        tokens: ScramLogins | None = None,
    ) -> None:
        self._users: ScramLogins = UserLogins(mechanism, credentials)
        self._tokens = tokens
        self._entropy = entropy
        self._offer: _Offer | None = None
        self._over = False

    def step(self, token: bytes, now_ms: int) -> Step:
        """Consume client-first, then client-final; anything else is rejected."""
        if self._over:
            return Rejected("the client sent a SASL message after the exchange had finished")
        try:
            if self._offer is None:
                return self._challenge(token, now_ms)
            self._over = True
            return _verify_client_final(token, self._offer, now_ms)
        except ScramError as error:
            self._over = True
            return Rejected(str(error))

    def _challenge(self, token: bytes, now_ms: int) -> Step:
        first = parse_client_first(token)
        name = first.username.removeprefix(TOKEN_USER)
        of_token = name != first.username and is_token_id(name)
        name = name if of_token else first.username
        logins = self._tokens if first.token_auth or of_token else self._users
        if logins is None:
            raise ScramError("SCRAM client-first: this listener does not accept SCRAM logins with a token")
        # Always compute both, so that timing does not reveal which one is used.
        decoy = logins.decoy(name)
        stored = tuple(logins.verifiers(name, now_ms))
        verifiers = stored or (decoy,)
        nonce = b64encode(self._entropy(NONCE_BYTES)).decode()
        challenge = server_first(first, verifiers[0], nonce)
        self._offer = _Offer(name, first, challenge, logins, verifiers, bool(stored))
        return Challenge(challenge.message)


def _verify_client_final(token: bytes, offer: _Offer, now_ms: int) -> Step:
    name, logins = offer.name, offer.logins
    final = parse_client_final(token)
    proved: tuple[ScramVerifier, bytes] | None = None
    failure = "there is no stored SCRAM credential to check the client's proof against"
    # Try every verifier, so that timing does not reveal which of two valid secrets was used.
    for verifier in offer.verifiers:
        try:
            server_final = verify_client_final(verifier, offer.first, offer.challenge, final)
        except ScramError as error:
            failure = str(error)
        else:
            proved = (verifier, server_final)
    if proved is None:
        if not offer.known:
            return Rejected(f"{failure} ({logins.describe_unusable(name, now_ms)})")
        return Rejected(f"{failure} ({logins.what} {logins.shown(name)})")
    identity = logins.identity(name, proved[0], now_ms)
    if isinstance(identity, Rejected):
        return identity
    return replace(identity, token=proved[1])


def scram_sha_256(context: AuthContext, credentials: Credentials, entropy: Entropy) -> Authenticator:
    return _authenticator(ScramMechanism.SCRAM_SHA_256, context, credentials, entropy)


def scram_sha_512(context: AuthContext, credentials: Credentials, entropy: Entropy) -> Authenticator:
    return _authenticator(ScramMechanism.SCRAM_SHA_512, context, credentials, entropy)


def _authenticator(
    mechanism: ScramMechanism, context: AuthContext, credentials: Credentials, entropy: Entropy
) -> Authenticator:
    # The broker's own services have tokens, but `Credentials` does not require them.
    known = getattr(credentials, "tokens", None)
    tokens = TokenLogins(mechanism, known, context.host) if isinstance(known, TokenAuthentication) else None
    return ScramAuthenticator(mechanism, credentials, entropy, tokens)
