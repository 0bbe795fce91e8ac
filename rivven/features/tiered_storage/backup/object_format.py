"""The format of the objects under `backup/<generation>/`, which docs/internals/formats.md describes.

Each object begins with a plaintext JSON line, the label, which shows the backup's age and the KEKs it needs.
The rest is encrypted, with the label as associated data. Only a heartbeat's is not: see `upload_history`.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import re
import zlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, Literal, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct, json
from msgspec.structs import replace

from rivven.config.broker_settings import OFFSETS_RETENTION, synonyms_of, topic_defaults
from rivven.config.settings import SettingValue
from rivven.remote.bucket import Altered, Bucket, Missing
from rivven.remote.store import BACKUP_FOLDER

FOLDER: Final = BACKUP_FOLDER
VERSION: Final = 1
OBJECT_BYTES_MAX: Final = 1 << 30
"""The most bytes that are read of a metadata snapshot or a key store object."""
_LINE_BYTES: Final = 4096
"""The size of the first read of an object, which is enough for most labels."""
_NONCE_BYTES: Final = 12
TAG_BYTES: Final = 32
_KEY: Final = re.compile(FOLDER + r"([0-9]{1,18})/(metadata|keys-[0-9]+|node-[0-9]+)")


class Label(Struct, frozen=True, kw_only=True):
    """The plaintext first line of a backup object. The content is at least as recent as `taken_ms`."""

    version: int = VERSION
    cluster_id: str
    generation: int
    node: int
    taken_ms: int


class SnapshotLabel(Label, frozen=True, kw_only=True):
    index: int
    defaults: dict[str, str] | None = None
    """The result of `defaults_in_force` on the node that wrote it. None up to 0.6.0."""
    counter: int = 0
    """Like `taken_ms`, but it rises even if a clock steps back. 0.8.0 does not write it."""

    @property
    def serial(self) -> int:
        """Orders the snapshots of one generation."""
        return self.counter or self.taken_ms


def defaults_in_force(broker: Mapping[str, SettingValue]) -> dict[str, str]:
    """Returns the topic defaults that these broker settings give, and the retention of groups' offsets."""
    found = {name: text for name, text in topic_defaults(broker).items() if synonyms_of(name)}
    return found | {OFFSETS_RETENTION: str(broker[OFFSETS_RETENTION])}


class Envelope(Struct, frozen=True):
    """Keys of a node that are encrypted for a saved keyring. See `envelopes`."""

    kek: str
    wrapped: bytes
    """The recipient's private key, under the saved KEK `kek`."""
    sealed: bytes
    """HPKE's encapsulated key, and then the ciphertext."""


class StoreLabel(Label, frozen=True, kw_only=True):
    """The plaintext first line of a key store's backup. `member` is the node's member number, 0 on a single
    node. `bootstrap` is the content of the file `encryption.key`.
    """

    member: int
    bootstrap: str
    keks: tuple[str, ...]
    """The ids of the KEKs that wrap the metadata key and the remote keys."""
    remote_keys: tuple[str, ...]
    uploaded: dict[str, tuple[int, ...]]
    """By topic folder: the partitions that the node knows to have a manifest."""
    saved_keks: tuple[str, ...] = ()
    """The ids of the KEKs from before a restore that open what the node's own KEKs of their names open."""
    envelopes: tuple[Envelope, ...] = ()
    """The metadata key, for each of those that has the default name."""


class Damage(Struct, frozen=True):
    """An object because of which a restore would fail."""

    problem: Literal["missing", "altered"]
    key: str


class CheckResult(Struct, frozen=True):
    """What a node's regular check has found. Labels are not encrypted, so it has no topic's name."""

    checked_ms: int
    """The time since which the node has checked its objects, or 0 while some are in doubt. It does not hold
    for partitions whose first check is still to come.
    """
    damaged: int = 0
    damage: tuple[Damage, ...] = ()
    """The first of the `damaged` objects."""
    excluded: tuple[str, ...] = ()
    """The first ids of topics that upload no records."""
    unchecked_since_ms: int = 0
    """Since when the node leads a partition that it has not checked yet, or 0 if it leads none."""


class WriterHeartbeat(Label, frozen=True, kw_only=True):
    period_ms: int
    complete_ms: int
    """The time up to which this node's backup is complete, or 0 if it never was."""
    awaited: tuple[int, ...]
    """The nodes that a complete backup needs: live ones, and the ISR of leaderless partitions."""
    stopped: bool = False
    turned_off: bool = False
    """Whether the node has since run with the backup off. It may still tier here, without a heartbeat."""
    skew_ms: int | None = None
    """How far this node's dates are ahead of the cluster's agreed time. 0.6.0 does not write it."""
    led_complete_ms: int | None = None
    """If `stopped`: like `complete_ms`, but without the partitions that another node has gone on leading."""
    check: CheckResult | None = None
    """What the node's regular check has found. None from a version without that check."""


def snapshot_key(generation: int) -> str:
    return f"{FOLDER}{generation}/metadata"


def store_key(generation: int, member: int) -> str:
    """Returns a key store's object key. A replacement node is a new member, so it overwrites no store."""
    return f"{FOLDER}{generation}/keys-{member}"


def heartbeat_key(generation: int, node: int) -> str:
    return f"{FOLDER}{generation}/node-{node}"


def is_backup_key(key: str) -> bool:
    return _KEY.fullmatch(key) is not None


def seal(label: Label, secret: bytes, content: bytes) -> bytes:
    line, nonce = json.encode(label), os.urandom(_NONCE_BYTES)
    return b"".join((line, b"\n", nonce, AESGCM(secret).encrypt(nonce, zlib.compress(content, 1), line)))


def unseal(key: str, stored: bytes, secret: bytes) -> bytes:
    """Decrypts and decompresses a backup object. Raises Altered if it fails authentication."""
    line, _, rest = stored.partition(b"\n")
    try:
        return zlib.decompress(AESGCM(secret).decrypt(rest[:_NONCE_BYTES], rest[_NONCE_BYTES:], line))
    except InvalidTag, ValueError:
        raise Altered(
            f"the backup object {key} is not what was written: it is damaged or was altered"
        ) from None


def hmac_of(sealed: bytes, secret: bytes) -> bytes:
    """Returns the HMAC appended to a key store, which lets nodes verify a store they cannot decrypt."""
    return hmac.digest(hmac.digest(secret, b"rivven key store tag 1", "sha256"), sealed, "sha256")


def check_hmac(key: str, stored: bytes, secret: bytes) -> None:
    """Verifies the HMAC at the end of a key store object. Raises Altered on a mismatch."""
    if not hmac.compare_digest(hmac_of(stored[:-TAG_BYTES], secret), stored[-TAG_BYTES:]):
        raise Altered(f"the backup object {key} is not what was written: it is damaged or was altered")


def parse_label[L: Label](key: str, stored: bytes, kind: type[L]) -> L:
    """Parses an object's label. Raises Altered if it is invalid, or of another format or generation."""
    try:
        label = json.decode(stored.partition(b"\n")[0], type=kind)
    except ValueError, RecursionError:
        raise Altered(
            f"the backup object {key} is not what was written: it is damaged or was altered"
        ) from None
    if label.version != VERSION:
        raise Altered(f"{key} has format {label.version}, but this version reads {VERSION}")
    if not key.startswith(f"{FOLDER}{label.generation}/"):
        raise Altered(f"{key} is in the wrong folder: it was written for generation {label.generation}")
    return label


async def read_label[L: Label](bucket: Bucket, key: str, kind: type[L]) -> tuple[L, str]:
    """Downloads an object's label, and returns it with the object's ETag. Raises BucketError."""
    got = await bucket.get(key, 0, _LINE_BYTES)
    if len(got.data) == _LINE_BYTES and b"\n" not in got.data:
        got = await bucket.get(key, 0, OBJECT_BYTES_MAX)
    return parse_label(key, got.data, kind), got.etag


async def changed_heartbeat(bucket: Bucket, key: str, **changes: object) -> bytes:
    """Returns a stored heartbeat with `changes` to its label, and the same history. Raises BucketError."""
    line, newline, history = (await bucket.get(key, 0, OBJECT_BYTES_MAX)).data.partition(b"\n")
    beat = replace(parse_label(key, line, WriterHeartbeat), **changes)
    return json.encode(beat) + newline + history


class Contents(NamedTuple):
    """An overview of the backup in the bucket: the plaintext first line (label) of each backup object of
    every cluster generation, by object key.
    """

    snapshots: dict[str, SnapshotLabel]
    stores: dict[str, StoreLabel]
    heartbeats: dict[str, WriterHeartbeat]
    altered: dict[str, str]
    """By object key: the reason why the object's label cannot be read."""
    limit_ms: int | None = None
    """If objects are older than the heartbeats say: the agreed time up to which they are complete, or 0 if
    that is unknown. See `upload_history`.
    """

    @property
    def snapshot(self) -> SnapshotLabel | None:
        """The label of the newest generation's metadata snapshot, which a restore would use."""
        return max(self.snapshots.values(), key=lambda label: label.generation, default=None)

    @property
    def complete_ms(self) -> int:
        """The time up to which the backup is complete by all nodes' heartbeats, or 0 if it never was.

        It is a date of the slowest clock, so that it holds for whatever any node has dated before it.
        """
        if (snapshot := self.snapshot) is None or self.limit_ms == 0:
            return 0
        beats = {
            each.node: each for each in self.heartbeats.values() if each.generation == snapshot.generation
        }
        stored = {label.node for label in self.stores.values() if label.generation == snapshot.generation}
        newest = max(beats.values(), key=lambda beat: beat.taken_ms, default=None)
        awaited = () if newest is None else (newest.node, *newest.awaited)
        if not awaited or not (stored & beats.keys()).issuperset(awaited):
            return 0
        slowest_ms = min(beat.skew_ms or 0 for beat in beats.values())
        # A stopped follower never learns what its leader has uploaded since. Once all nodes have stopped,
        # the last leader of each partition knows.
        all_stopped = all(beats[node].led_complete_ms for node in awaited)
        agreed_ms = min(
            ((all_stopped and beat.led_complete_ms) or beat.complete_ms) - (beat.skew_ms or 0)
            for beat in (beats[node] for node in awaited)
        )
        if self.limit_ms is not None:
            agreed_ms = min(agreed_ms, self.limit_ms)
        return max(0, agreed_ms + slowest_ms)

    @property
    def is_older_than_heartbeats(self) -> bool:
        """Whether the limit matters. A running cluster has newer objects by the time its history is read."""
        return self.complete_ms < self._replace(limit_ms=None).complete_ms


async def read_contents(bucket: Bucket, keys: Iterable[str] | None = None) -> Contents:
    """Reads the labels of the objects `keys`, or of all backup objects. Raises BucketError."""
    contents = Contents({}, {}, {}, {})

    async def read[L: Label](key: str, labels: dict[str, L], kind: type[L]) -> None:
        try:
            with suppress(Missing):  # The object was deleted after the listing.
                labels[key] = (await read_label(bucket, key, kind))[0]
        except Altered as error:
            contents.altered[key] = error.message

    keys = [found.key for found in await bucket.list(FOLDER)] if keys is None else keys
    known = list(filter(is_backup_key, keys))
    await asyncio.gather(
        *(read(key, contents.snapshots, SnapshotLabel) for key in known if key.endswith("/metadata")),
        *(read(key, contents.stores, StoreLabel) for key in known if "/keys-" in key),
        *(read(key, contents.heartbeats, WriterHeartbeat) for key in known if "/node-" in key),
    )
    return contents
