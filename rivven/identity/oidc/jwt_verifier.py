"""Verifies JWTs of identity providers, without I/O. Only the operator sees why a token is refused.

    parts -> issuer by exact `iss` -> header -> claims -> key by `kid` -> signature -> revoked? -> names

Cheap checks come first, but nothing is trusted before the signature has been verified. `SigningKeys` waits
for a missing key, and limits the number and duration of waits. See RFC 7519, RFC 8725, KIP-768.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from rivven.identity.authenticator import Authenticated, Credential, Deferred, LoginObserver, Rejected, Step
from rivven.identity.external_principal_names import ExternalNames
from rivven.identity.oidc.issuers import Issuers, TrustedIssuer
from rivven.identity.oidc.jwk_set import NoMatchingKey, VerificationKey
from rivven.identity.oidc.jwt_claims import (
    ClaimRefused,
    SignatureHeader,
    TokenIdentity,
    read_claims,
    read_header,
)
from rivven.identity.oidc.jwt_format import MalformedJwt, UnverifiedJwt, parse_jwt, quote_untrusted
from rivven.types import Principal

Verdict = Authenticated | Rejected
Finish = Callable[[Verdict], Step]
"""A callback that turns the result of verifying a JWT into the next step of the login. It is a callback
because the result may have to wait for a key fetch.
"""


class SigningKeys(Protocol):
    """The interface by which the JWT verifier gets the public keys of the trusted issuers."""

    def find(self, issuer: str, kid: str | None, algorithm: str) -> VerificationKey | None:
        """Returns the key that a token names, or None if it is not known yet. Raises NoMatchingKey."""
        ...

    def wait(
        self, issuer: str, kid: str | None, host: str, resume: Callable[[int, Rejected | None], Step]
    ) -> Deferred | Rejected:
        """Wait for the issuer's next key fetch and call `resume`, or return why that is refused.

        `resume` gets the time in ms, and the login's refusal if the keys could not be fetched.
        """
        ...


class JwtVerifier:
    """Verifies JWTs on the event loop. `revoked` returns why a credential is revoked, or None."""

    def __init__(
        self,
        issuers: Issuers,
        keys: SigningKeys,
        names: ExternalNames,
        revoked: Callable[[Credential], str | None],
    ) -> None:
        self._issuers = issuers
        self._keys = keys
        self._names = names
        self._revoked = revoked
        self.on_login: list[LoginObserver] = []
        """Called for each valid JWT, also of an HTTP request, which has no session."""

    def verify(
        self, text: str, host: str, now_ms: int, finish: Finish, client_id: str = ""
    ) -> Step | Deferred:
        """Verify a JWT sent from `host`, and pass the result to `finish`. Never raises for any text.

        With `client_id` it must be an ID token for that client, whatever the issuer's audiences are.
        """
        try:
            jwt = parse_jwt(text)
            return self._verify_parsed(jwt, host, now_ms, finish, client_id, waited=False)
        except (MalformedJwt, ClaimRefused, NoMatchingKey) as error:
            return finish(Rejected(str(error)))

    def _verify_parsed(
        self, jwt: UnverifiedJwt, host: str, now_ms: int, finish: Finish, client_id: str, *, waited: bool
    ) -> Step | Deferred:
        name = jwt.claims.get("iss")
        found = self._issuers.find(name) if isinstance(name, str) else None
        if found is None:
            raise ClaimRefused(f"iss: {quote_untrusted(name)} is not a trusted issuer")
        issuer, revision = found
        if client_id:
            issuer = replace(issuer, audiences=frozenset({client_id}), token_types=frozenset({"jwt"}))
        header = read_header(jwt.header, issuer)
        identity = read_claims(jwt.claims, issuer, now_ms)
        key = self._keys.find(issuer.issuer, header.kid, header.algorithm)
        if key is None:
            if waited:
                raise NoMatchingKey(f"kid: {quote_untrusted(header.kid)} is not a key of {issuer.issuer}")
            return self._wait_for_keys(jwt, issuer, header, host, finish, client_id)
        if key.verifies(header.algorithm, jwt.signing_input, jwt.signature):
            return finish(self._evaluate_claims(identity, issuer, revision))
        if header.kid is None and not waited:  # the issuer may have signed with a key not fetched yet
            return self._wait_for_keys(jwt, issuer, header, host, finish, client_id)
        return finish(
            Rejected(f"signature: not made by the key {quote_untrusted(header.kid)} of {issuer.issuer}")
        )

    def _wait_for_keys(
        self,
        jwt: UnverifiedJwt,
        issuer: TrustedIssuer,
        header: SignatureHeader,
        host: str,
        finish: Finish,
        client_id: str,
    ) -> Step | Deferred:
        def resume(now_ms: int, refusal: Rejected | None) -> Step:
            if refusal is not None:
                return finish(refusal)
            try:
                step = self._verify_parsed(jwt, host, now_ms, finish, client_id, waited=True)
            except (ClaimRefused, NoMatchingKey) as error:
                return finish(Rejected(str(error)))
            assert not isinstance(step, Deferred), "one wait only"
            return step

        waiting = self._keys.wait(issuer.issuer, header.kid, host, resume)
        return waiting if isinstance(waiting, Deferred) else finish(waiting)

    def _evaluate_claims(self, identity: TokenIdentity, issuer: TrustedIssuer, revision: int) -> Verdict:
        """Decide on the claims of a token whose signature has been verified."""
        user = issuer.user_name(identity.name)
        credential = Credential(
            kind="jwt",
            id=identity.token_id,
            version=revision,
            issuer=issuer.issuer,
            subject=identity.subject,
            issued_at_ms=identity.issued_at_ms,
            user=user,
        )
        groups = self._names.split_groups([issuer.group_name(group) for group in identity.groups])
        problem = self._revoked(credential) or self._names.login_problem(user, groups)
        if not user.startswith(issuer.prefix):
            problem = f"{issuer.principal_claim}: {quote_untrusted(user)} does not begin with {issuer.prefix}"
        if problem is not None:
            return Rejected(f"{problem} (issuer {issuer.issuer})")
        principal = Principal("User", user)
        for observer in self.on_login:
            observer(principal, credential, groups.all)
        return Authenticated(
            principal,
            expires_at_ms=identity.expires_at_ms,
            groups=groups.granting,
            owner_groups=groups.owner_groups,
            credential=credential,
        )
