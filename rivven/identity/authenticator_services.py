"""The object that every `AuthenticatorFactory` receives, with all services a mechanism may need.

It holds and forwards; it decides nothing. Mechanisms of other packages need no more than the members of
`authenticator.Credentials`; the built-in ones also use the attributes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from rivven.identity.authenticator import Authenticated, Credential, Rejected
from rivven.identity.bearer import BearerAuthentication
from rivven.identity.certificates import CertificateAuthentication
from rivven.identity.decoy_credentials import Decoys, VerifierShape, shown_name
from rivven.identity.oidc.issuers import Issuers
from rivven.identity.tokens.token_authentication import TokenAuthentication
from rivven.identity.users import Users
from rivven.protocol.scram import ScramMechanism, ScramVerifier


class Passwords(Protocol):
    """Checks cleartext passwords. `password_check_queue` implements it."""

    tokens: TokenAuthentication | None
    """The verifier of passwords that are API tokens, or None if tokens are not in use."""

    def verify(self, user: str, password: str, host: str) -> Awaitable[Authenticated | Rejected]:
        """Whether this is the user's password, for a login from address `host`."""
        ...

    def work[Result](self, derivation: Callable[[], Result]) -> Awaitable[Result]:
        """Run a key derivation where it does not hold up the event loop."""
        ...


class AuthenticationServices:
    """The users, tokens and verifiers that SASL mechanisms use. It implements `authenticator.Credentials`."""

    def __init__(self, users: Users, decoys: Decoys, passwords: Passwords) -> None:
        self.users = users
        self.passwords = passwords
        self.tokens: TokenAuthentication | None = None
        """The verifier of API tokens. If None, no API token is accepted."""
        self.issuers = Issuers()
        self.bearer = BearerAuthentication()
        self.certificates: CertificateAuthentication | None = None
        """The verifier of client certificates, or None if no listener asks for them."""
        self._decoys = decoys

    def scram_verifier(self, user: str, mechanism: ScramMechanism) -> ScramVerifier | None:
        return self.users.scram_verifier(user, mechanism)

    def decoy_verifier(self, user: str, mechanism: ScramMechanism) -> ScramVerifier:
        like = self.users.scram_shape(user)
        shape = VerifierShape(*(like or (0, 0)))  # always built, so that timing reveals nothing
        return self._decoys.verifier(user, mechanism, shape if like is not None else None)

    def identity(self, user: str) -> Authenticated | None:
        return self.users.identity(user)

    def name_digest(self, login: str) -> str:
        """The keyed digest that logs and audit trails show in place of a user name that does not exist."""
        return self._decoys.name_digest(login)

    def shown(self, user: str) -> str:
        """Returns a user name as the log shows it for a failed login: a digest, if no such user exists."""
        return shown_name(user, self.name_digest(user), exists=self.users.find(user) is not None)

    def admit(self, identity: Authenticated, host: str) -> Authenticated | Rejected:
        """The final check of an authenticated identity. This base class admits only logins outside any
        tenant.
        """
        return Rejected("there is no such tenant") if identity.principal.realm else identity

    def revoked_in(self, realm: str, certificate: Credential) -> str | None:
        """Why a client certificate is revoked in a tenant or namespace, or None."""
        return "there is no such tenant"

    @property
    def realm(self) -> str:
        """The existing tenant or namespace that the login targets, whose audit trail records a failure."""
        return ""
