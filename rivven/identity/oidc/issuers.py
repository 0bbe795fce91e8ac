"""Holds the trusted identity providers, and checks whether their identities are still valid.

It runs on the event loop. The configuration loader calls `replace`, and code that depends on the issuers
registers in `on_change`. It does no I/O and holds no keys.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace

from msgspec import Struct

from rivven.identity.authenticator import Credential


class TrustedIssuer(Struct, frozen=True):
    """An entry of `auth.oidc.issuers`: the requirements for its tokens and the mapping of its names."""

    issuer: str
    audiences: frozenset[str]
    algorithms: frozenset[str] = frozenset({"RS256", "ES256"})
    token_types: frozenset[str] = frozenset({"jwt", "at+jwt"})
    clock_skew_ms: int = 30_000
    principal_claim: str = "sub"
    groups_claim: str | None = None
    prefix: str = ""
    group_prefix: str = ""
    group_roles: tuple[tuple[str, str], ...] = ()
    prefix_in_claim: bool = False

    def user_name(self, name: str) -> str:
        return name if self.prefix_in_claim else self.prefix + name

    def group_name(self, name: str) -> str:
        return self.group_prefix + name


class Issuers:
    """All trusted issuers by their exact name, each with a revision that rises when its settings change."""

    def __init__(self) -> None:
        self.version = 0
        """Incremented whenever the trusted issuers change."""
        self.on_change: list[Callable[[], None]] = []
        self.of_kubernetes: Callable[[], Collection[str]] = tuple
        """The issuers of the Kubernetes cluster, which all sign for the same accounts."""
        self.of_exchanged_tokens = ""
        """In a tenant, the ``iss`` of the JWTs that the broker signs itself."""
        self._trusted: dict[str, tuple[TrustedIssuer, int]] = {}

    def replace(self, trusted: Sequence[TrustedIssuer]) -> None:
        """Replace the trusted issuers, and notify `on_change` if they differ."""
        before = self._trusted
        if [issuer for issuer, _ in before.values()] == list(trusted):
            return
        self.version += 1
        self._trusted = {}
        for issuer in trusted:
            known = before.get(issuer.issuer)
            revision = known[1] if known is not None and known[0] == issuer else self.version
            self._trusted[issuer.issuer] = (issuer, revision)
        for changed in self.on_change:
            changed()

    def find(self, issuer: str) -> tuple[TrustedIssuer, int] | None:
        """The issuer of exactly that name and its revision."""
        return self._trusted.get(issuer)

    def names(self) -> list[str]:
        """The issuers' names, in the order they are configured."""
        return list(self._trusted)

    def all(self) -> list[TrustedIssuer]:
        return [issuer for issuer, _ in self._trusted.values()]

    def credential_aliases(self, credential: Credential) -> Iterator[Credential]:
        """Yields a credential under each issuer and subject by which a revocation may name it.

        ACLs, sessions and the audit trail show a user's name, and not the ``sub`` of its JWT.
        """
        yield credential
        found = self._trusted.get(credential.issuer)
        if found is None or credential.kind != "jwt":
            return
        trusted, _ = found
        claim = credential.user if trusted.prefix_in_claim else credential.user.removeprefix(trusted.prefix)
        together = self.of_kubernetes()
        for issuer in together if credential.issuer in together else (credential.issuer,):
            for subject in dict.fromkeys((credential.subject, credential.user, claim)):
                if (issuer, subject) != (credential.issuer, credential.subject):
                    yield replace(credential, issuer=issuer, subject=subject)

    def group_roles(self) -> list[tuple[str, str, str]]:
        """(group with its prefix, role, issuer) for every group that has a role."""
        return [
            (issuer.group_name(group), role, issuer.issuer)
            for issuer, _ in self._trusted.values()
            for group, role in issuer.group_roles
        ]

    def problem_of(self, credential: Credential) -> str | None:
        """Why this credential's identity is no longer valid; None if it is valid or is not from a JWT."""
        if credential.kind != "jwt":
            return None
        found = self._trusted.get(credential.issuer)
        if found is not None and found[1] != credential.version:
            return f"the settings of the issuer {credential.issuer} have changed"
        return self.distrust_reason(credential.issuer)

    def distrust_reason(self, issuer: str) -> str | None:
        """Why the issuer is no longer trusted, or None if it is. Changed settings are ignored."""
        return None if issuer in self._trusted else f"the issuer {issuer} is no longer trusted"
