"""The objects under `backup/<generation>/`, which docs/formats.md describes.

Each begins with a line of JSON, so that anybody can tell how old a backup is and which KEKs it needs. What
follows is sealed, with that line as associated data.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import re
import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple, TypeVar

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct, json

from rivven.remote.bucket import Altered, Bucket, Missing
from rivven.remote.store import BACKUP_FOLDER

FOLDER: Final = BACKUP_FOLDER
VERSION: Final = 1
OBJECT_BYTES_MAX: Final = 1 << 30
"""The most that is read of a snapshot or of a key store."""
_LINE_BYTES: Final = 4096
"""Most first lines end within this many bytes."""
_NONCE_BYTES: Final = 12
TAG_BYTES: Final = 32
_KEY: Final = re.compile(FOLDER + r"([0-9]{1,18})/(metadata|keys-[0-9]+|node-[0-9]+)")


class Label(Struct, frozen=True, kw_only=True):
    """The first line of an object. `taken_ms` is a time at or before the moment of its content."""

    version: int = VERSION
    cluster_id: str
    generation: int
    node: int
    taken_ms: int


class SnapshotLabel(Label, frozen=True, kw_only=True):
    index: int


class StoreLabel(Label, frozen=True, kw_only=True):
    """`member` is 0 on a single node. `bootstrap` is the text of `encryption.key`."""

    member: int
    bootstrap: str
    keks: tuple[str, ...]
    """What wraps the metadata key and the remote keys."""
    remote_keys: tuple[str, ...]
    uploaded: dict[str, tuple[int, ...]]
    """By the folder of a topic, the partitions that the node knows to have a head."""


class WriterHeartbeat(Label, frozen=True, kw_only=True):
    period_ms: int
    complete_ms: int
    """The bucket has all that this node answered for at that time. It is 0 if there was no such time."""
    awaited: tuple[int, ...]
    """The nodes that run, or that have a partition without a leader."""
    stopped: bool = False
    turned_off: bool = False
    """The node has run without the backup since. It may go on tiering here, and no heartbeat shows that."""


L = TypeVar("L", bound=Label)


def snapshot_key(generation: int) -> str:
    return f"{FOLDER}{generation}/metadata"


def store_key(generation: int, member: int) -> str:
    """A replaced node is a new member, so that its empty store does not replace the one that it lost."""
    return f"{FOLDER}{generation}/keys-{member}"


def heartbeat_key(generation: int, node: int) -> str:
    return f"{FOLDER}{generation}/node-{node}"


def is_known(key: str) -> bool:
    return _KEY.fullmatch(key) is not None


def seal(label: Label, secret: bytes, content: bytes) -> bytes:
    line, nonce = json.encode(label), os.urandom(_NONCE_BYTES)
    return b"".join((line, b"\n", nonce, AESGCM(secret).encrypt(nonce, zlib.compress(content, 1), line)))


def unseal(key: str, stored: bytes, secret: bytes) -> bytes:
    """Raises Altered."""
    line, _, rest = stored.partition(b"\n")
    try:
        return zlib.decompress(AESGCM(secret).decrypt(rest[:_NONCE_BYTES], rest[_NONCE_BYTES:], line))
    except (InvalidTag, ValueError):
        raise Altered(f"{key} is not what was written") from None


def tag_of(sealed: bytes, secret: bytes) -> bytes:
    """It follows a node's key store, so that the other nodes can check what they cannot open."""
    return hmac.digest(hmac.digest(secret, b"rivven key store tag 1", "sha256"), sealed, "sha256")


def check_tag(key: str, stored: bytes, secret: bytes) -> None:
    """Raises Altered."""
    if not hmac.compare_digest(tag_of(stored[:-TAG_BYTES], secret), stored[-TAG_BYTES:]):
        raise Altered(f"{key} is not what was written")


def label_in(key: str, stored: bytes, kind: type[L]) -> L:
    """Raises Altered."""
    try:
        label = json.decode(stored.partition(b"\n")[0], type=kind)
    except (ValueError, RecursionError):
        raise Altered(f"{key} is not what was written") from None
    if label.version != VERSION:
        raise Altered(f"{key} has format {label.version}, and {VERSION} is known")
    if not key.startswith(f"{FOLDER}{label.generation}/"):
        raise Altered(f"{key} was written for generation {label.generation}")
    return label


async def read_label(bucket: Bucket, key: str, kind: type[L]) -> tuple[L, str]:
    """The label of an object, and its ETag. Raises BucketError."""
    got = await bucket.get(key, 0, _LINE_BYTES)
    if len(got.data) == _LINE_BYTES and b"\n" not in got.data:
        got = await bucket.get(key, 0, OBJECT_BYTES_MAX)
    return label_in(key, got.data, kind), got.etag


class Contents(NamedTuple):
    """The labels of all generations, by the keys of their objects."""

    snapshots: dict[str, SnapshotLabel]
    stores: dict[str, StoreLabel]
    heartbeats: dict[str, WriterHeartbeat]
    altered: dict[str, str]
    """Why an object has no label that can be read."""

    @property
    def snapshot(self) -> SnapshotLabel | None:
        """What a restore would take."""
        return max(self.snapshots.values(), key=lambda label: label.generation, default=None)

    @property
    def complete_ms(self) -> int:
        """The bucket has everything up to this time, by the word of the nodes. It is 0 if it never had."""
        if (snapshot := self.snapshot) is None:
            return 0
        beats = {
            each.node: each for each in self.heartbeats.values() if each.generation == snapshot.generation
        }
        stored = {label.node for label in self.stores.values() if label.generation == snapshot.generation}
        newest = max(beats.values(), key=lambda beat: beat.taken_ms, default=None)
        awaited = () if newest is None else (newest.node, *newest.awaited)
        return min(
            (beats[node].complete_ms if node in stored & beats.keys() else 0 for node in awaited), default=0
        )


async def read_contents(bucket: Bucket, keys: Iterable[str] | None = None) -> Contents:
    """Read the labels of these objects, or of all. Raises BucketError."""
    contents = Contents({}, {}, {}, {})

    async def read(key: str, labels: dict[str, L], kind: type[L]) -> None:
        try:
            with suppress(Missing):  # It was cleaned up since the listing.
                labels[key] = (await read_label(bucket, key, kind))[0]
        except Altered as error:
            contents.altered[key] = error.message

    keys = [found.key for found in await bucket.list(FOLDER)] if keys is None else keys
    known = list(filter(is_known, keys))
    await asyncio.gather(
        *(read(key, contents.snapshots, SnapshotLabel) for key in known if key.endswith("/metadata")),
        *(read(key, contents.stores, StoreLabel) for key in known if "/keys-" in key),
        *(read(key, contents.heartbeats, WriterHeartbeat) for key in known if "/node-" in key),
    )
    return contents
