"""The part of the metadata that holds secrets that all nodes of a cluster use. It stores them only
encrypted.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterator
from typing import ClassVar

from msgspec import Struct
from msgspec.structs import replace

from rivven.cluster.metadata.interfaces import Decided, EventCodec, Image, struct_codec
from rivven.errors import ErrorCode, RivvenError
from rivven.machine.command import Command


def secret_digest(secret: bytes) -> str:
    return hmac.digest(secret, b"rivven shared secret id", "sha256")[:16].hex()


class SharedSecret(Struct, frozen=True, omit_defaults=True):
    """Event: a secret that all nodes use was stored.

    `sealed` has it encrypted under each cluster secret, by that secret's id, and `digest` identifies it.
    """

    name: str
    digest: str
    sealed: dict[str, bytes]
    rotated_ms: int = 0
    """When it replaced another value, or 0. The controller sets it."""


class ShareSecret(Command[None], frozen=True):
    """Command: store a secret, if the current one has the digest `replaces` or none exists. Reply: None."""

    name: str
    secret: SharedSecret
    replaces: str


class SharedSecrets:
    """The secrets that all nodes share. A single node keeps only the digest of `mask-token` here."""

    codecs: ClassVar[tuple[EventCodec, ...]] = (struct_codec(SharedSecret, "shared-secret", "name"),)
    commands: ClassVar[tuple[type, ...]] = (ShareSecret,)

    def __init__(self) -> None:
        self.version = 0
        self.by_name: dict[str, SharedSecret] = {}

    def decide(self, command: ShareSecret, image: Image, now_ms: int) -> Decided:
        old = self.by_name.get(command.name)
        if old is not None and old.digest != command.replaces:
            raise RivvenError(
                f"the secret {command.name} was just rotated at another node",
                ErrorCode.CONCURRENT_TRANSACTIONS,
            )
        if old is not None and old.digest != command.secret.digest:
            return (replace(command.secret, rotated_ms=now_ms),), None
        return (command.secret,), None

    def apply(self, event: SharedSecret, version: int) -> None:
        self.version = version
        old = self.by_name.get(event.name)
        if old is not None and old.digest == event.digest:  # It is only encrypted anew.
            event = replace(event, rotated_ms=old.rotated_ms)
        self.by_name[event.name] = event

    def events(self) -> Iterator[SharedSecret]:
        return iter(list(self.by_name.values()))
