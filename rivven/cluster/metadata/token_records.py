"""API tokens as values, their events, and the bytes of those events in the journal.

Pure. A token's secret is never here: only a keyed hash of it and SCRAM verifiers.
See docs/internals/formats.md.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from msgspec import Struct, convert, to_builtins
from msgspec.structs import replace

from rivven.cluster.metadata.interfaces import EventCodec
from rivven.protocol.scram import ScramMechanism, ScramVerifier, format_verifier, parse_verifier
from rivven.types import Consent, GroupSets, Principal


@dataclass(frozen=True, slots=True)
class HashedSecret:
    """The stored form of a token's secret.

    `digest` is the keyed hash of the secret's 32 bytes, under the key `key_id`. `verifiers` are the SCRAM
    verifiers of its base64 text, for ``tokenauth=true`` (KIP-48).
    """

    digest: bytes = field(repr=False)
    key_id: str
    verifiers: tuple[ScramVerifier, ...] = field(repr=False)

    def verifier(self, mechanism: ScramMechanism) -> ScramVerifier | None:
        """The verifier of a mechanism."""
        return next((verifier for verifier in self.verifiers if verifier.mechanism is mechanism), None)


class TokenOrigin(Struct, frozen=True):
    """The external identity that a token was issued under, with the fields that revocation needs.

    `kind` is jwt (`id` its ``jti``, then ``iss``, ``sub``, ``iat``) or certificate (`id` its SHA-256
    fingerprint in hex, its issuer, serial in hex): the members of `types.Revocable`.

    A certificate's `subject` is its distinguished name, which no revocation needs. If its holder is not both
    the token's creator and owner, it is the holder's principal instead. A field of its own would be lost on
    nodes before 0.9.2.
    """

    kind: str
    id: str = ""
    issuer: str = ""
    subject: str = ""
    serial: str = ""
    issued_at_ms: int | None = None


class OwnerGroups(Struct, frozen=True):
    """The groups that an external source has stated for a token's owner, each sorted.

    `first` are those from when the token was made, or else the first that became known. `latest` are those of
    the newest login, whose credential dates from `stated_at_ms`.
    """

    first: tuple[str, ...]
    latest: tuple[str, ...]
    stated_at_ms: int

    def after_login(self, other: OwnerGroups) -> OwnerGroups:
        """These groups after another login. One with an older credential changes nothing."""
        if other.stated_at_ms < self.stated_at_ms or other.latest == self.latest:
            return self
        return replace(other, first=self.first)


class Token(Struct, frozen=True):
    """One API token. Times are wall clock milliseconds.

    `version` rises with each rotation; `previous` is the secret before the last one and counts as version - 1
    until `previous_until_ms`. `scope` None means no limit. `local_owner` says that the owner was a user of
    this cluster: the token then lives no longer than that user. `origin` is the external identity it was
    issued under, which must stay valid too. `last_used_ms` may be an hour behind. A tenant's token is
    for the `namespace` that has this name and number, or without one for the tenant's routes.
    """

    token_id: str
    owner: Principal
    creator: Principal
    label: str
    secret: HashedSecret
    issued_at_ms: int
    expires_at_ms: int
    max_expires_at_ms: int
    renewers: tuple[Principal, ...] = ()
    scope: tuple[str, ...] | None = None
    allowed_cidrs: tuple[str, ...] = ()
    local_owner: bool = False
    origin: TokenOrigin | None = None
    version: int = 1
    previous: HashedSecret | None = None
    previous_until_ms: int = 0
    revoked_at_ms: int | None = None
    last_used_ms: int | None = None
    last_used_from: str = ""
    namespace: str = ""
    namespace_number: int = 0
    consent: Consent | None = None
    owner_groups: OwnerGroups | None = None

    @property
    def external_owner(self) -> bool:
        """Whether the owner is known to log in from outside. Otherwise it may be a future local user."""
        return not self.local_owner and (self.creator == self.owner or self.owner_groups is not None)

    @property
    def certificate_holder(self) -> Principal | None:
        """Whose certificate the token is tied to, or None if it is tied to none."""
        if self.origin is None or self.origin.kind != "certificate":
            return None
        if self.origin.subject.startswith("User:"):  # No distinguished name begins like that.
            return Principal.parse(self.origin.subject)
        # Before 0.9.2 only the owner's rotation moved the tie, and left no trace of who had rotated.
        return self.owner if self.version > 1 and self.external_owner else self.creator

    @property
    def external_groups(self) -> GroupSets:
        """The distinct sets of `owner_groups` that are not empty."""
        known = self.owner_groups
        return () if known is None else tuple(filter(None, dict.fromkeys((known.first, known.latest))))

    def with_groups(self, login: OwnerGroups) -> Token:
        """The token after a login of its owner. It is the same object if the login changes nothing."""
        groups = login if self.owner_groups is None else self.owner_groups.after_login(login)
        return self if groups is self.owner_groups else replace(self, owner_groups=groups)

    def state(self, now_ms: int) -> str:
        """``active``, ``expired`` or ``revoked``."""
        if self.revoked_at_ms is not None:
            return "revoked"
        return "expired" if now_ms >= self.expires_at_ms else "active"

    def ended_at_ms(self) -> int:
        """Returns when the token ceased, or will cease, to be valid."""
        return self.expires_at_ms if self.revoked_at_ms is None else self.revoked_at_ms

    def secrets(self, now_ms: int) -> tuple[tuple[int, HashedSecret], ...]:
        """(version, secret) of each secret that is accepted now, the current one first."""
        current = (self.version, self.secret)
        if self.previous is None or now_ms >= self.previous_until_ms:
            return (current,)
        return (current, (self.version - 1, self.previous))

    def may_renew(self, principal: Principal) -> bool:
        """The owner and the renewers may renew or expire the token (KIP-48)."""
        return principal.plain in (self.owner, *self.renewers)


class TokenStored(Struct, frozen=True):
    """Event: the whole state of a token, after it was issued or changed in any way but its last use."""

    token: Token


class TokensUsed(Struct, frozen=True):
    """Event: the last use of some tokens, each as (token id, time, address)."""

    uses: tuple[tuple[str, int, str], ...]


class TokensForgotten(Struct, frozen=True):
    """Event: tokens that expired or were revoked long ago are removed."""

    token_ids: tuple[str, ...]


def _encode_secret(secret: HashedSecret) -> dict[str, Any]:
    return {
        "digest": b64encode(secret.digest).decode(),
        "key": secret.key_id,
        "scram": [format_verifier(verifier) for verifier in secret.verifiers],
    }


def _decode_secret(document: Mapping[str, Any]) -> HashedSecret:
    return HashedSecret(
        b64decode(document["digest"], validate=True),
        str(document["key"]),
        tuple(parse_verifier(text) for text in document["scram"]),
    )


def _encode_origin(origin: TokenOrigin) -> dict[str, Any]:
    named = {"id": origin.id, "issuer": origin.issuer, "subject": origin.subject, "serial": origin.serial}
    members: dict[str, Any] = {"kind": origin.kind, **{name: text for name, text in named.items() if text}}
    if origin.issued_at_ms is not None:
        members["issued"] = origin.issued_at_ms
    return members


def _decode_origin(document: Mapping[str, Any]) -> TokenOrigin:
    return TokenOrigin(
        kind=str(document["kind"]),
        id=str(document.get("id", "")),
        issuer=str(document.get("issuer", "")),
        subject=str(document.get("subject", "")),
        serial=str(document.get("serial", "")),
        issued_at_ms=document.get("issued"),
    )


def _encode_token(event: TokenStored) -> dict[str, Any]:
    token = event.token
    members: dict[str, Any] = {
        "id": token.token_id,
        "owner": str(token.owner),
        "creator": str(token.creator),
        "label": token.label,
        "secret": _encode_secret(token.secret),
        "issued": token.issued_at_ms,
        "expires": token.expires_at_ms,
        "max": token.max_expires_at_ms,
        "version": token.version,
        "local": token.local_owner,
    }
    if token.renewers:
        members["renewers"] = [str(renewer) for renewer in token.renewers]
    if token.scope is not None:
        members["scope"] = list(token.scope)
    if token.allowed_cidrs:
        members["cidrs"] = list(token.allowed_cidrs)
    if token.origin is not None:
        members["origin"] = _encode_origin(token.origin)
    if token.previous is not None:
        members["previous"] = _encode_secret(token.previous)
        members["previous_until"] = token.previous_until_ms
    if token.revoked_at_ms is not None:
        members["revoked"] = token.revoked_at_ms
    if token.last_used_ms is not None:
        members["used"] = [token.last_used_ms, token.last_used_from]
    if token.namespace:
        members["namespace"] = [token.namespace, token.namespace_number]
    if token.consent is not None:
        members["consent"] = to_builtins(token.consent)
    if token.owner_groups is not None:
        members["owner_groups"] = to_builtins(token.owner_groups)
    return members


def _decode_token(document: dict[str, Any]) -> TokenStored:
    scope, previous, origin = (document.get(name) for name in ("scope", "previous", "origin"))
    used_ms, used_from = document.get("used", (None, ""))
    namespace, namespace_number = document.get("namespace", ("", 0))
    return TokenStored(
        Token(
            token_id=document["id"],
            owner=Principal.parse(document["owner"]),
            creator=Principal.parse(document["creator"]),
            label=document["label"],
            secret=_decode_secret(document["secret"]),
            issued_at_ms=document["issued"],
            expires_at_ms=document["expires"],
            max_expires_at_ms=document["max"],
            renewers=tuple(Principal.parse(renewer) for renewer in document.get("renewers", ())),
            scope=None if scope is None else tuple(scope),
            allowed_cidrs=tuple(document.get("cidrs", ())),
            local_owner=document["local"],
            origin=None if origin is None else _decode_origin(origin),
            version=document["version"],
            previous=None if previous is None else _decode_secret(previous),
            previous_until_ms=document.get("previous_until", 0),
            revoked_at_ms=document.get("revoked"),
            last_used_ms=used_ms,
            last_used_from=used_from,
            namespace=namespace,
            namespace_number=namespace_number,
            consent=convert(document["consent"], Consent) if "consent" in document else None,
            owner_groups=convert(document.get("owner_groups"), OwnerGroups | None),
        )
    )


TOKEN_CODECS = (
    EventCodec(TokenStored, "token", lambda event: event.token.token_id, _encode_token, _decode_token),
    EventCodec(
        TokensUsed,
        "tokens-used",
        lambda event: str(len(event.uses)),
        lambda event: {"uses": [list(use) for use in event.uses]},
        lambda document: TokensUsed(tuple((use, ms, where) for use, ms, where in document["uses"])),
    ),
    EventCodec(
        TokensForgotten,
        "tokens-forgotten",
        lambda event: str(len(event.token_ids)),
        lambda event: {"ids": list(event.token_ids)},
        lambda document: TokensForgotten(tuple(document["ids"])),
    ),
)
"""The journal codecs of the three token events, which `metadata.tokens` applies."""
