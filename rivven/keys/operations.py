"""The interface through which the Admin API performs operations on keys.

It has only values and protocols. A refused operation raises a RivvenError whose text is safe to show.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol
from uuid import UUID

from rivven.cluster.metadata.dead_letter_topics import Sees
from rivven.errors import ErrorCode, RivvenError
from rivven.keys.inventory import KeyInventory
from rivven.keys.public_keys import PublicKey
from rivven.keys.shredding.record import Erasure


class KeyOperationRefused(RivvenError):
    """The operation cannot be done now; the message says why."""

    code = ErrorCode.POLICY_VIOLATION


class NotFound(RivvenError):
    """There is no such topic, certificate or key."""

    code = ErrorCode.RESOURCE_NOT_FOUND


class KeysBusy(RivvenError):
    """Another operation on keys is in progress, and only one may run at a time."""

    code = ErrorCode.CONCURRENT_TRANSACTIONS


class PlaintextHistory(KeyOperationRefused):
    """The topic once had unencrypted records, and the caller has not accepted that shredding misses them."""


@dataclass(frozen=True, slots=True)
class Rotated:
    """The result of a rotation: the new KEK `key_id` wraps keys from now on, and `older_keys` topic keys
    still need a rewrap. `previous_id` is empty for a key name's first KEK.
    """

    name: str
    key_id: str
    previous_id: str
    older_keys: int
    note: str = ""
    """In a cluster: a sentence that says which nodes have rotated."""


BACKUP_IS_BEHIND = "The backup in the bucket still needs the older keys: rewrap again when it is up to date."
"""The note of a rewrap whose upload has failed."""


@dataclass(frozen=True, slots=True)
class Rewrapped:
    """How many keys were rewrapped, and which KEKs are no longer needed."""

    rewrapped: int
    unchanged: int
    retirable: tuple[str, ...]
    note: str = ""
    finished: bool = True
    """False while the backup in the bucket may open with older KEKs. `note` then says what to do."""


@dataclass(frozen=True, slots=True)
class KeyringSealing:
    """What became of one node's keyring."""

    node: int
    keyring: str = ""
    passphrase: str = ""
    """The reference with which the keyring has opened afresh, such as file:PATH. Empty if it is unsealed."""
    changed: bool = False
    problem: str = ""
    """Why the keyring is not known to open with what the configuration names."""
    away: bool = False


@dataclass(frozen=True, slots=True)
class Moved:
    """One node's move to another key provider. `previous` is empty if the node stays with `provider`."""

    node: int
    provider: str
    previous: str = ""
    moved: int = 0
    unchanged: int = 0
    bucket: str = ""
    """Where the key store is backed up, if it is."""
    bucket_problem: str = ""
    """Why that backup still needs the previous provider."""
    former_nodes: bool = False
    """Whether the bucket may have key stores of nodes that no longer exist."""
    erasures: tuple[str, ...] = ()
    """The unfinished erasures that need the previous provider."""
    problem: str = ""
    """In a cluster: why this node has not moved all its keys."""


@dataclass(frozen=True, slots=True)
class RewriteProgress:
    """The progress of a topic's re-encryption, in stored bytes."""

    topic: str
    topic_id: UUID
    done_bytes: int
    left_bytes: int
    finished: bool
    problem: str = ""


@dataclass(frozen=True, slots=True)
class CertificateEntry:
    """A stored erasure certificate. `completes` and `completed_by` link a pending certificate and its
    completion. `problem` says why a pending one will not complete by itself."""

    id: str
    topic: str
    state: str
    finished_at: str
    completes: str = ""
    completed_by: str = ""
    problem: str = ""
    part_of: str = ""


class Signing(Protocol):
    """A signing key with its public keys. Both calls may wait, and raise RivvenError."""

    async def public_keys(self) -> Sequence[PublicKey]:
        """Returns the public keys: the current key first, then the former ones."""
        ...

    async def rotate(self) -> PublicKey: ...


class KeyService(Protocol):
    """The operations of `rivven keys` that need a running broker. Each may raise RivvenError."""

    @property
    def running(self) -> Erasure | None:
        """The record of the shredding that is under way, or None."""
        ...

    @property
    def problem(self) -> str:
        """Why the running erasure is stalled; empty while it makes progress."""
        ...

    async def inventory(self) -> KeyInventory: ...

    async def rotate(self, name: str) -> Rotated: ...

    async def rewrap(self) -> Rewrapped: ...

    async def take_over_passphrase(self, *, remove: bool) -> Sequence[KeyringSealing]:
        """Has every node seal its keyring with the passphrase that its configuration names now."""
        ...

    async def move(self, *, dry_run: bool) -> Sequence[Moved]:
        """Move every node's keys to the provider that its configuration names now."""
        ...

    async def reencrypt(self, topic: str) -> RewriteProgress: ...

    async def check_start_over(self, topic: str) -> None:
        """Raise what `start_over` would raise, and change nothing."""
        ...

    async def start_over(self, topic: str) -> str:
        """Give new keys to a topic whose keys are lost, and return the id of the current one."""
        ...

    async def rewrites(self) -> Sequence[RewriteProgress]: ...

    async def check_shred(self, topic: str, *, accept_plaintext: bool) -> None:
        """Raise what `shred` would raise before it begins."""
        ...

    async def check_tenant_erasure(self, key_name: str) -> None:
        """Raise KeyOperationRefused if destroying the KEKs of this key name would erase nothing."""
        ...

    async def shred(self, topic: str, principal: str, *, accept_plaintext: bool, sees: Sees) -> bytes:
        """Erase a topic and return its signed certificate, which names only topics that the caller `sees`."""
        ...

    async def certificates(self) -> Sequence[CertificateEntry]: ...

    async def certificate(self, certificate_id: str) -> bytes: ...

    async def public_keys(self, name: str) -> Sequence[PublicKey]: ...

    async def rotate_signing(self, name: str) -> PublicKey: ...
