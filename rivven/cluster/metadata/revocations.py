"""The part of the metadata that holds revocations: credentials that others issued and that are no longer
accepted here.

Pure. A certificate is named by its serial number (of one issuer or of any) or its SHA-256 fingerprint, a JWT
by its ``jti`` (of one issuer or of any) or by issuer, subject and a time before which it was issued. Our own
users and tokens are not revoked here: they are deleted or disabled. It never parses a credential.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from itertools import islice
from typing import Any, ClassVar

from msgspec import Struct, convert

from rivven.cluster.metadata.family import Decided, EventCodec, Image
from rivven.cluster.metadata.tokens import Tokens
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.machine.timers import Timers
from rivven.types import Revocable

REVOCATIONS_MAX = 100_000
"""The most revocations that are stored. Each takes about 0.5 KB. A need for more means that credentials live
too long.

Pool (Metadata): revocations of certificates and JWTs. Refusal: 422. Share: none: only administrators add to
it.
"""

TEXT_MAX = 2_048
"""The most characters in a revocation's name, id or reason. Subjects of certificates are the longest.

Limit (Users, ACLs and quotas): the value or reason of a revocation, in characters. Refusal: 422.
"""

FORGOTTEN_PER_COMMAND_MAX = 1_000
"""The most expired revocations that one command removes, so that no commit grows without bound."""

CERTIFICATE_FINGERPRINT = "certificate-fingerprint"
CERTIFICATE_SERIAL = "certificate-serial"
JWT_ID = "jwt-id"
JWT_SUBJECT = "jwt-subject"
KINDS = (CERTIFICATE_FINGERPRINT, CERTIFICATE_SERIAL, JWT_ID, JWT_SUBJECT)


_Key = tuple[str, str, str]
"""Identifies a revoked credential: (kind, value, issuer)."""

_STORED_AS = {
    "kind": "of",
    "issued_before_ms": "issued_before",
    "revoked_at_ms": "revoked_at",
    "forget_after_ms": "forget_after",
}


class Revocation(Struct, frozen=True, rename=_STORED_AS):
    """The revocation of one certificate or JWT, or of a subject's JWTs.

    `value` is the fingerprint, the serial number (both hex in lower case), the ``jti`` or the subject. An
    empty `issuer` means any, except for a subject. `issued_before_ms` is used only for subjects.

    `forget_after_ms` (wall clock) is when the credential expires, so that the entry may be removed; None
    keeps the entry permanently. The entry applies until it is removed.
    """

    kind: str
    value: str
    issuer: str = ""
    issued_before_ms: int | None = None
    reason: str = ""
    revoked_at_ms: int = 0
    forget_after_ms: int | None = None

    @property
    def key(self) -> _Key:
        """Identifies the credential. A second entry with the same key replaces the first."""
        return self.kind, self.value, self.issuer

    @property
    def id(self) -> str:
        """A short name for `key`, the same on every broker."""
        return hashlib.sha256("\0".join(self.key).encode()).hexdigest()[:16]

    def __str__(self) -> str:
        return f"{self.kind} {self.value}" + (f" of {self.issuer}" if self.issuer else "")


class Revoke(Struct, frozen=True):
    """Command: from now on the credential is refused. Its reply is the stored `Revocation`."""

    revocation: Revocation
    expiry_ms: int | None = None
    """The current time as the sender judges expiry (`Clock.expiry_ms()`).

    Old revocations are removed by the earlier of this and the controller's time, so that a clock that leaps
    ahead removes none early.
    """


class TakeBack(Struct, frozen=True):
    """Command: remove the revocation with this id. Reply: the removed `Revocation`."""

    id: str


class RevocationsStored(Struct, frozen=True):
    """Event: a revocation was added, or has replaced the revocation with the same id."""

    entry: Revocation


class RevocationsDropped(Struct, frozen=True):
    """Event: the revocations with these ids were taken back or have expired."""

    keys: tuple[str, ...]


def normal_serial(text: str) -> str:
    """A hex serial number in canonical form: lower case, no colons, no leading zeros."""
    return text.replace(":", "").lower().lstrip("0") or "0"


def normal_fingerprint(text: str) -> str:
    """A SHA-256 fingerprint in hex, lower case, no colons. Raises ValueError for another length."""
    plain = text.replace(":", "").lower()
    if not re.fullmatch(r"[0-9a-f]{64}", plain):
        raise ValueError("a SHA-256 fingerprint must have 64 hex digits")
    return plain


def _journal_members(event: RevocationsStored) -> dict[str, Any]:
    entry = event.entry
    optional = {
        "issuer": entry.issuer or None,
        "issued_before": entry.issued_before_ms,
        "reason": entry.reason or None,
        "forget_after": entry.forget_after_ms,
    }
    given = {name: value for name, value in optional.items() if value is not None}
    return {"of": entry.kind, "value": entry.value, "revoked_at": entry.revoked_at_ms, **given}


class Revocations:
    """The revocations of the root or of one tenant, indexed by id and by the credential that they name."""

    codecs: ClassVar[tuple[EventCodec, ...]] = (
        EventCodec(
            RevocationsStored,
            "revoked",
            lambda event: event.entry.id,
            _journal_members,
            lambda document: RevocationsStored(convert(document, Revocation)),
        ),
        EventCodec(
            RevocationsDropped,
            "revocations-forgotten",
            lambda event: str(len(event.keys)),
            lambda event: {"ids": list(event.keys)},
            lambda document: RevocationsDropped(tuple(document["ids"])),
        ),
    )
    commands: ClassVar[tuple[type, ...]] = (Revoke, TakeBack)

    def __init__(self) -> None:
        self.version = 0
        self.by_id: dict[str, Revocation] = {}
        self._entries: dict[_Key, Revocation] = {}
        self._ends = Timers[str]()

    def __len__(self) -> int:
        return len(self.by_id)

    def reason(self, credential: Revocable) -> str | None:
        """Why a credential is revoked, or None if it is not."""
        if not self._entries:
            return None
        if credential.kind == "certificate":
            found = self._find(CERTIFICATE_FINGERPRINT, credential.id, credential.issuer) or self._find(
                CERTIFICATE_SERIAL, credential.serial, credential.issuer
            )
        elif credential.kind == "jwt":
            found = self._find(JWT_ID, credential.id, credential.issuer) or self._subject(credential)
        else:
            return None
        if found is None:
            return None
        return f"revoked: {found}" + (f" ({found.reason})" if found.reason else "")

    def _find(self, kind: str, value: str, issuer: str) -> Revocation | None:
        if not value:
            return None
        return self._entries.get((kind, value, "")) or self._entries.get((kind, value, issuer))

    def _subject(self, credential: Revocable) -> Revocation | None:
        found = self._entries.get((JWT_SUBJECT, credential.subject, credential.issuer))
        if found is None or found.issued_before_ms is None:
            return None
        issued = credential.issued_at_ms
        # A token that does not say when it was issued may be older than the time named.
        return found if issued is None or issued < found.issued_before_ms else None

    def decide(self, command: Revoke | TakeBack, image: Image, now_ms: int) -> Decided:
        if isinstance(command, TakeBack):
            if command.id not in self.by_id:
                raise RivvenError("there is no such revocation", ErrorCode.RESOURCE_NOT_FOUND)
            return (RevocationsDropped((command.id,)),), self.by_id[command.id]
        entry = command.revocation
        _check(entry)
        reached_ms = now_ms if command.expiry_ms is None else min(now_ms, command.expiry_ms)
        expired = self._past(image.of(Tokens), reached_ms, entry.key)
        if entry.id not in self.by_id and len(self) - len(expired) >= REVOCATIONS_MAX:
            reason = f"there can be at most {REVOCATIONS_MAX} revocations"
            raise RivvenError(reason, ErrorCode.POLICY_VIOLATION)
        dropped = (RevocationsDropped(expired),) if expired else ()
        return (*dropped, RevocationsStored(entry)), entry

    def _past(self, tokens: Tokens, now_ms: int, kept: _Key) -> tuple[str, ...]:
        """Returns the ids of the revocations that may be removed: their credential has expired, and no API
        token that is still valid was issued under it.
        """
        ended = (
            self.by_id[revocation_id] for revocation_id in self._ends.due(now_ms, len(self._entries) + 1)[0]
        )
        past = [entry for entry in ended if entry.key != kept]
        needed = _keys_of_origins(tokens, now_ms) if past else frozenset()
        over = (entry.id for entry in past if entry.key not in needed)
        return tuple(islice(over, FORGOTTEN_PER_COMMAND_MAX))

    def apply(self, event: RevocationsStored | RevocationsDropped, version: int) -> None:
        if isinstance(event, RevocationsStored):
            entry = event.entry
            self.by_id[entry.id] = self._entries[entry.key] = entry
            self._ends.set(entry.id, entry.forget_after_ms)
        else:
            for revocation_id in event.keys:
                del self._entries[self.by_id.pop(revocation_id).key]
                self._ends.set(revocation_id, None)
        self.version = version

    def events(self) -> Iterator[RevocationsStored]:
        return map(RevocationsStored, list(self.by_id.values()))


def _keys_of_origins(tokens: Tokens, now_ms: int) -> frozenset[_Key]:
    """Returns the keys of all revocations that could match a JWT or certificate under which a valid API token
    was issued.
    """
    keys: set[_Key] = set()
    for token in tokens:
        origin = token.origin
        if origin is None or token.state(now_ms) != "active":
            continue
        for issuer in ("", origin.issuer):
            keys.add((CERTIFICATE_FINGERPRINT, origin.id, issuer))
            keys.add((CERTIFICATE_SERIAL, origin.serial, issuer))
            keys.add((JWT_ID, origin.id, issuer))
            keys.add((JWT_SUBJECT, origin.subject, issuer))
    return frozenset(keys)


def _check(entry: Revocation) -> None:
    """Raises InvalidRequest for an entry that could never match, or would match what was not meant."""
    if entry.kind not in KINDS:
        raise InvalidRequest(f"a revocation's kind must be one of {', '.join(KINDS)}")
    if not entry.value or max(map(len, (entry.value, entry.issuer, entry.reason))) > TEXT_MAX:
        raise InvalidRequest(
            f"a revocation needs a value, and its value, issuer and reason may each have at most {TEXT_MAX}"
            " characters"
        )
    if (entry.kind == JWT_SUBJECT) != (entry.issued_before_ms is not None):
        raise InvalidRequest(
            "a revocation of a JWT subject needs the time before which its tokens were issued, and no other"
            " revocation may have that time"
        )
    if entry.kind == JWT_SUBJECT and not entry.issuer:
        raise InvalidRequest("a revocation of a JWT subject must also name its issuer")
    if entry.kind == CERTIFICATE_FINGERPRINT and entry.issuer:
        raise InvalidRequest("a revocation by certificate fingerprint takes no issuer")
    if entry.kind in (CERTIFICATE_FINGERPRINT, CERTIFICATE_SERIAL) and not set(entry.value) <= _HEX:
        raise InvalidRequest("fingerprints and serial numbers must be hexadecimal digits in lower case")


_HEX = frozenset("0123456789abcdef")
