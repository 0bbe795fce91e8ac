"""Authenticates API tokens, sent as a PLAIN password, as a bearer token or by SCRAM with ``tokenauth=true``.

A token acts as its owner. Checking it costs a lookup and a keyed hash, but no key derivation. The client gets
the same answer for every kind of failure; only the operator sees the reason.
"""

from __future__ import annotations

import hmac
import ipaddress
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import replace
from typing import Protocol

from rivven.identity.authenticator import PROVIDER, TRANSFORM, Authenticated, Credential, Rejected
from rivven.identity.decoy_credentials import Decoys, VerifierShape
from rivven.identity.tokens.token_format import (
    SALT_BYTES,
    SCRAM_ITERATIONS,
    MalformedToken,
    TokenHashKeys,
    parse_token,
)
from rivven.identity.users import Users, group_change
from rivven.protocol.scram import ScramMechanism, ScramVerifier
from rivven.rights.authorizer import Subject, canonical_host
from rivven.text import truncate_text
from rivven.types import Consent, GroupSets, Principal, Revocable
from rivven_shared.token_text import is_token_id

DECOY_SHAPES = (VerifierShape(SCRAM_ITERATIONS, SALT_BYTES),)
"""The iteration count and salt length of the decoy SCRAM verifiers for unknown token ids. One pair suffices,
because the verifiers of all real tokens have the same.
"""


class StoredSecret(Protocol):
    """The keyed hash and SCRAM verifiers that are stored instead of a token's secret."""

    @property
    def digest(self) -> bytes: ...
    @property
    def key_id(self) -> str: ...
    def verifier(self, mechanism: ScramMechanism) -> ScramVerifier | None: ...


class StoredToken(Protocol):
    """A token as the metadata has it."""

    @property
    def token_id(self) -> str: ...
    @property
    def owner(self) -> Principal: ...
    @property
    def creator(self) -> Principal: ...
    @property
    def external_owner(self) -> bool: ...
    @property
    def external_groups(self) -> GroupSets: ...
    @property
    def version(self) -> int: ...
    @property
    def expires_at_ms(self) -> int: ...
    @property
    def previous_until_ms(self) -> int: ...
    @property
    def scope(self) -> tuple[str, ...] | None: ...
    @property
    def allowed_cidrs(self) -> tuple[str, ...]: ...
    @property
    def local_owner(self) -> bool: ...
    @property
    def origin(self) -> Revocable | None: ...
    @property
    def namespace(self) -> str: ...
    @property
    def namespace_number(self) -> int: ...
    @property
    def consent(self) -> Consent | None: ...
    def state(self, now_ms: int) -> str: ...
    def secrets(self, now_ms: int) -> Sequence[tuple[int, StoredSecret]]: ...


class TokenDirectory(Protocol):
    """Looks up stored API tokens by id."""

    def find(self, token_id: str) -> StoredToken | None: ...


class TokenAuthentication:
    """Authenticates API tokens on the event loop. Each success calls `used(token_id, now_ms, host)`."""

    def __init__(
        self,
        directory: Callable[[], TokenDirectory],
        owners: Users,
        keys: TokenHashKeys,
        used: Callable[[str, int, str], None],
        *,
        realm_of: Callable[[StoredToken], str | None],
    ) -> None:
        self._directory = directory
        self._owners = owners
        self._keys = keys
        self._used = used
        self.origins: dict[str, Callable[[Credential], str | None]] = {}
        """By origin kind: a function that returns why such a credential is no longer valid, or None. A token
        whose origin kind has no entry is refused."""
        self.judge_maker: Callable[[Credential], str | None] = lambda _origin: (
            "the user who created the token cannot be checked"
        )
        """Takes the place of `origins` if a user of the password provider has made a token for somebody else.
        Only tokens of 0.7.0 have such an origin.
        """
        self.consents: Callable[[str, Consent], str | None] = lambda *_: (
            "the bridge's permission to mirror topics (its consent) cannot be checked"
        )
        """A callback for tokens that let a bridge of another cluster connect. It returns why the consent
        behind the token is not valid now, or None.
        """
        self.suspended: Container[str] = ()
        """The ids of the tokens whose owner has left. A namesake does not revive them."""
        self.tenant = ""
        self.realm_of = realm_of
        """A callback that returns the tenant or namespace that a token logs in to, or None if its namespace
        was deleted.
        """

    # -- logins that send the whole token: PLAIN, bearer

    def verify(self, text: str, *, host: str, now_ms: int) -> Authenticated | Rejected:
        """Authenticate a client at `host` by the text of an API token. Returns its identity, or the
        refusal.
        """
        try:
            token_id, secret = parse_token(text)
        except MalformedToken as error:
            return Rejected(f"malformed API token: {error}")
        digests = self._keys.digests(secret)
        token = self.lookup(token_id)
        # Compare for an unknown id too, so that timing does not reveal which ids exist.
        stored = token.secrets(now_ms) if token is not None else ()
        matching = None
        for version, secret_hash in stored or ((0, None),):
            digest = digests.get(secret_hash.key_id if secret_hash is not None else self._keys.key_id, b"")
            same = hmac.compare_digest(
                digest, secret_hash.digest if secret_hash is not None else bytes(len(digest))
            )
            if same and secret_hash is not None:
                matching = version
        if token is None:
            return Rejected(f"unknown API token {token_id}")
        if matching is None:
            return Rejected(self._mismatch_reason(token, stored))
        return self._finish_login(token, matching, host, now_ms)

    def _mismatch_reason(self, token: StoredToken, stored: Sequence[tuple[int, StoredSecret]]) -> str:
        if all(secret_hash.key_id not in self._keys.key_ids for _, secret_hash in stored):
            return f"API token {token.token_id} was hashed with another token-hash.key than this one"
        return f"wrong secret of API token {token.token_id}"

    # -- a proof without the secret: SCRAM -------------------------------------------------------------------

    def scram_verifiers(self, token_id: str, mechanism: ScramMechanism, now_ms: int) -> list[ScramVerifier]:
        """The verifiers that a login with this id may satisfy, the current secret's first; all have one salt.

        Empty when there is no such token, or it is no longer valid.
        """
        token = self.lookup(token_id)
        if token is None or token.state(now_ms) != "active":
            return []
        found = (secret.verifier(mechanism) for _, secret in token.secrets(now_ms))
        return [token for token in found if token is not None]

    def decoy_verifier(self, token_id: str, mechanism: ScramMechanism) -> ScramVerifier:
        """Returns a fake SCRAM verifier for an unknown token id, so that the challenge does not reveal that
        the id is unknown. The same id always gets the same one.
        """
        return Decoys(self._keys.decoy_key(), DECOY_SHAPES).verifier(token_id, mechanism)

    def finish_scram_login(
        self, token_id: str, verifier: ScramVerifier, *, host: str, now_ms: int
    ) -> Authenticated | Rejected:
        """Finish a SCRAM login with an API token, after the client's proof has matched `verifier`. Returns
        the client's identity, or the refusal.
        """
        token = self.lookup(token_id)
        if token is None:
            return Rejected(f"unknown API token {token_id}")
        for version, secret in token.secrets(now_ms):
            if secret.verifier(verifier.mechanism) == verifier:
                return self._finish_login(token, version, host, now_ms)
        return Rejected(f"API token {token_id} was rotated during the login")

    # -- shared by both kinds of login

    def lookup(self, token_id: str) -> StoredToken | None:
        """The token with this id, even if it is no longer valid."""
        return self._directory().find(token_id) if is_token_id(token_id) else None

    def digests(self, secret: bytes) -> Iterable[bytes]:
        """The hashes under which a token with this secret may be stored."""
        return self._keys.digests(secret).values()

    def _finish_login(
        self, token: StoredToken, version: int, host: str, now_ms: int
    ) -> Authenticated | Rejected:
        """Finish a login whose peer has proved the secret `version`: check the token's state, address and
        owner.
        """
        what = f"API token {token.token_id} of {token.owner}"
        state = token.state(now_ms)
        if state != "active":
            return Rejected(f"{what} is {state}")
        if not in_ranges(host, token.allowed_cidrs):
            return Rejected(f"{what} is not allowed from {host}")
        problem = self.why_refused(token)
        if problem is not None:
            return Rejected(f"{what}: {problem}")
        realm = self.realm_of(token)
        if realm is None:
            return Rejected(f"{what}: its namespace no longer exists")
        ends = token.expires_at_ms
        # A session with the secret from before a rotation ends with the overlap of the two secrets.
        if version != token.version:
            ends = min(ends, token.previous_until_ms)
        self._used(token.token_id, now_ms, host)
        origin = token.origin
        transform, serial = (origin.id, origin.serial) if origin and origin.kind == TRANSFORM else ("", "")
        return Authenticated(
            Principal(token.owner.kind, token.owner.name, realm),
            expires_at_ms=ends,
            groups=self.groups(token),
            owner_groups=self.owner_groups(token),
            credential=Credential(
                "token", token.token_id, version, serial=serial, transform=transform, consent=token.consent
            ),
            scope=token.scope,
        )

    def _owner_problem(self, token: StoredToken) -> str | None:
        """Returns why an API token's owner may not act, or None if the owner may."""
        owner = self._owners.find(token.owner.name) if token.owner.kind == "User" else None
        if owner is None and token.local_owner:
            return "its owner was deleted"
        # An external user's token must not gain the permissions of a local user who got that name later.
        if owner is not None and token.external_owner:
            return "its owner's name became a local user's"
        if owner is not None and not owner.enabled:
            return "its owner was disabled"
        return "its owner has left" if token.token_id in self.suspended else None

    def _origin_problem(self, token: StoredToken) -> str | None:
        """Returns why an API token is no longer valid because of its origin, or None. The origin is a
        bridge's consent, or the external identity that created the token.
        """
        origin = origin_of(token)
        if token.consent is not None and (refusal := self.consents(token.namespace, token.consent)):
            return refusal
        if origin is None:
            return None
        judge = self.origins.get(origin.kind)
        if judge is None:
            return f"made with a {origin.kind}, and none is accepted here"
        if origin.kind == PROVIDER and origin.id != token.owner.name:
            judge = self.judge_maker
        problem = judge(origin)
        return None if problem is None else f"made with a {origin.kind}: {problem}"

    def why_refused(self, token: StoredToken) -> str | None:
        """Returns why an active token cannot log in now, or None."""
        return self._owner_problem(token) or self._origin_problem(token)

    def subject_for_token(self, token: StoredToken, owner: Subject) -> Subject:
        """The subject that `owner` would be if it logged in with this token."""
        return replace(
            owner,
            groups=self.groups(token),
            owner_groups=self.owner_groups(token),
            scope=token.scope,
            token_id=token.token_id,
        )

    def owner_groups(self, token: StoredToken) -> GroupSets:
        """The groups that only limit a token: an external owner's, or those of a user made after it."""
        if token.local_owner or token.owner.kind != "User":
            return token.external_groups
        later = self._owners.find(token.owner.name)
        if later is None or not later.groups:
            return token.external_groups
        return (tuple(sorted(later.groups)), *token.external_groups)

    def groups(self, token: StoredToken) -> tuple[str, ...]:
        """The groups whose rights a token has."""
        owner = self._owners.find(token.owner.name) if token.local_owner else None
        return owner.groups if owner is not None else ()

    # -- live sessions ---------------------------------------------------------------------------------------

    def session_problem(self, subject: Subject, credential: Credential, now_ms: int) -> str | None:
        """Why a session must end: its token is no longer valid, or other groups limit the token now."""
        if credential.kind != "token":
            return None
        if problem := self.no_longer_valid(credential, subject.groups, now_ms):
            return problem
        token = self._directory().find(credential.id)
        if token is not None and self.owner_groups(token) != subject.owner_groups:
            return "the groups of the API token's owner have changed"
        return None

    def no_longer_valid(
        self, credential: Credential, groups: Sequence[str] | None, now_ms: int
    ) -> str | None:
        """Why a session opened with this token and these groups must end, None if it may go on.

        Other kinds of credentials are not judged here.
        """
        if credential.kind != "token":
            return None
        token = self.lookup(credential.id)
        if token is None:
            return "the API token no longer exists"
        state = token.state(now_ms)
        if state != "active":
            return f"the API token is {state}"
        if all(version != credential.version for version, _ in token.secrets(now_ms)):
            return "the API token was rotated"
        problem = self.why_refused(token)
        if problem is not None:
            return f"the API token: {problem}"
        change = group_change(groups, self.groups(token))
        return change and f"the API token's owner {change}"


def origin_of(token: StoredToken) -> Credential | None:
    """Returns the external credential with which a token was made, if there is one."""
    origin = token.origin
    if origin is None:
        return None
    return Credential(
        kind=origin.kind,
        id=origin.id,
        issuer=origin.issuer,
        subject=origin.subject,
        issued_at_ms=origin.issued_at_ms,
        serial=origin.serial,
        user=token.creator.name,
    )


def in_ranges(host: str, cidrs: Iterable[str]) -> bool:
    """Whether an address lies in one of the ranges; true when there are none, false for no address."""
    ranges = tuple(cidrs)
    if not ranges:
        return True
    try:
        address = ipaddress.ip_address(canonical_host(host))
    except ValueError:
        return False
    return any(address in ipaddress.ip_network(network) for network in ranges)


def canonical_range(text: str) -> str:
    """Returns an IP address or CIDR range in canonical form. Raises ValueError.

    Bits beyond the prefix are refused: ``10.0.0.1/8`` is more likely a mistake than ``10.0.0.0/8``.
    """
    try:
        return str(ipaddress.ip_network(text.strip()))
    except ValueError:
        raise ValueError(f"{truncate_text(text, 64)!r} is not an address range such as 10.0.0.0/8") from None
