"""Keeps the cluster's fencing token for the bucket in the metadata.

`tiered_storage/bucket_fencing.py` copies it to the bucket.

A new token is committed here before it is written to the bucket, and only after the bucket has the previous
one. So the bucket always has `token` or `previous`, unless a clone of this cluster has advanced it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, ClassVar

from msgspec import Struct

from rivven.cluster.metadata.interfaces import Decided, EventCodec, Image, struct_codec
from rivven.cluster.metadata.nodes import Nodes
from rivven.machine.command import Command

FENCE_LEVEL = 7


class AdvanceFence(Command["FenceAdvanced"], frozen=True):
    """Command: replace the cluster's fencing token for the remote storage bucket by `token`, if the token
    that was `seen` in the bucket is the newest.

    Reply: a `FenceAdvanced`.
    """

    seen: str
    token: str


class FenceAdvanced(Struct, frozen=True):
    """Event: the cluster has a new fencing token for the remote storage bucket.

    `number` counts the tokens. Before the first it is 0, and the other fields are empty.
    """

    number: int = 0
    token: str = ""
    previous: str = ""


class BucketFence:
    """The part of the metadata that holds the bucket's fencing token. It is empty without
    `storage.remote`.
    """

    codecs: ClassVar[tuple[EventCodec, ...]] = (struct_codec(FenceAdvanced, "bucket-fence", "number"),)
    commands: ClassVar[tuple[type, ...]] = (AdvanceFence,)

    def __init__(self) -> None:
        self.version = 0
        self.newest = FenceAdvanced()

    def knows(self, token: str) -> bool:
        return token in (self.newest.token, self.newest.previous)

    def decide(self, command: AdvanceFence, image: Image, now_ms: int) -> Decided:
        image.of(Nodes).require_level(FENCE_LEVEL, "fencing tokens")
        if command.seen != self.newest.token:
            return (), self.newest
        event = FenceAdvanced(self.newest.number + 1, command.token, command.seen)
        return (event,), event

    def apply(self, event: FenceAdvanced, version: int) -> None:
        self.version, self.newest = version, event

    def events(self) -> Iterator[Any]:
        return iter([self.newest] if self.newest.number else [])
