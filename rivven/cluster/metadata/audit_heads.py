"""Keeps a second copy of the number and hash of the audit trail's last line (its *head*) in the metadata.

To hide a truncation of the audit log, an attacker must also cut the metadata journal, which loses other data
too. The next start compares the two copies. The module is pure and does not know the format of audit lines.

The same part of the metadata also has the public keys with which tenants verify their audit trails.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, ClassVar

from msgspec import Struct

from rivven.cluster.metadata.family import EventCodec, Image, struct_codec
from rivven.cluster.metadata.nodes import node_of
from rivven.errors import InvalidRequest

_HASH = re.compile(r"[0-9a-f]{64}", re.ASCII)


class KeepAuditHead(Struct, frozen=True):
    """Command: record that the audit line number `sequence`, with this hash (hex), is on stable storage. No
    reply.
    """

    sequence: int
    hash: str
    member: int = 0


class AuditHeadKept(Struct, frozen=True, omit_defaults=True):
    """Event: the newest audit line that is known to have been on stable storage."""

    sequence: int
    hash: str
    member: int = 0
    """The member id of the trail's node in a cluster. A replaced node is a new member, with a new trail."""


class AuditKey(Struct, frozen=True):
    """Event: a node signs the trails of tenants with this key."""

    node: int
    key_id: str
    pem: str


class KeepAuditKey(Struct, frozen=True):
    """Command: store a node's public key for the audit trails of tenants. No reply."""

    key: AuditKey


class AuditHeads:
    """The number and hash of each node's newest durable audit line. Through the hash chain, that hash vouches
    for all earlier lines.
    """

    codecs: ClassVar[tuple[EventCodec, ...]] = (
        struct_codec(AuditHeadKept, "audit-head", "sequence"),
        struct_codec(AuditKey, "audit-key", "key_id"),
    )
    commands: ClassVar[tuple[type, ...]] = (KeepAuditHead, KeepAuditKey)

    def __init__(self) -> None:
        self.version = 0
        self._by_node: dict[int, AuditHeadKept] = {}
        self.keys: list[AuditKey] = []
        """The public keys that verify the audit trails of tenants, oldest first."""

    def head(self, member: int = 0) -> AuditHeadKept | None:
        kept = self._by_node.get(node_of(member))
        return kept if kept is not None and kept.member == member else None

    def decide(self, command: Any, image: Image, now_ms: int) -> tuple[tuple[Any, ...], None]:
        if isinstance(command, KeepAuditKey):
            return (() if command.key in self.keys else (command.key,)), None
        if command.sequence < 0 or not _HASH.fullmatch(command.hash):
            raise InvalidRequest(
                "an audit trail's last line must be identified by a line number and a SHA-256 in hex"
            )
        kept = AuditHeadKept(command.sequence, command.hash, command.member)
        return ((), None) if kept == self.head(command.member) else ((kept,), None)

    def apply(self, event: AuditHeadKept | AuditKey, version: int) -> None:
        self.version = version
        if isinstance(event, AuditKey):
            self.keys.append(event)
        else:
            self._by_node[node_of(event.member)] = event

    def events(self) -> Iterator[Any]:
        return iter([*self._by_node.values(), *self.keys])
