"""The copy of a key store that a backup keeps, and the remote keys that a restore takes from it.

A copy maps the path of each file in the store to its bytes. Nothing in it opens without the node's KEKs.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final
from uuid import UUID

from rivven.config.storage import RemoteConfig
from rivven.errors import RivvenError, StorageFailed
from rivven.keys.former_keks import FORMER_KEKS_MAGIC, FORMER_KEKS_NAME
from rivven.keys.key_file import VERSION, KeyFileRefused, disk_failures
from rivven.keys.key_store import (
    SECRET_MAGIC,
    STATE_MAGIC,
    STATE_NAME,
    TOPIC_MAGIC,
    KeyStore,
    StoredTopic,
    topic_of,
)
from rivven.keys.shredding.files import KEKS_MAGIC, PLAIN_MAGIC, PLAN_MAGIC
from rivven.keys.topic_keyring import Entropy, TopicKey, decode_ring, new_ring
from rivven.log.encryption.reencryption import ReencryptionProgress
from rivven.log.files import Files
from rivven_keys import framed_file
from rivven_keys.provider import KeyContext, KeyProvider
from rivven_shared.listing import first_few

UPLOAD_SECONDS = 20.0
"""How long a rewrap or a move to another provider waits for the key store's backup."""
ADMISSION_SECONDS = 15.0
"""How long a key operation waits for a node that has just started and may not write to the bucket yet."""
NAMED_MAX = 10
"""The most folders or topics that the description of a former key store lists."""

_FILES: Final = {STATE_NAME: STATE_MAGIC, "keks": KEKS_MAGIC, FORMER_KEKS_NAME: FORMER_KEKS_MAGIC}
_FOLDERS: Final = {
    "topics": TOPIC_MAGIC,
    "secrets": SECRET_MAGIC,
    "plain": PLAIN_MAGIC,
    "plans": PLAN_MAGIC,
    "public": b"-----BEGIN PUBLIC KEY",
    "certificates": b"{",
}
"""The folders that a backup copies, with their files' magic bytes. This excludes a keyring in the store."""


@dataclass(frozen=True, slots=True)
class FormerKeyStore:
    """The key store that a lost, replaced or removed node has left in the bucket, as the object `key`."""

    key: str
    keks: frozenset[str] = frozenset()
    """The KEKs that open it, or some keys in it."""
    remote_keys: frozenset[str] = frozenset()
    folders: tuple[str, ...] = ()
    """The folders that belong to no topic, and whose keys it has."""
    topic_ids: tuple[str, ...] = ()
    """The topics with a remote key that only former key stores have."""
    unreadable: bool = False
    """Whether its label is damaged, so that nothing else is known about it."""

    @property
    def is_kept(self) -> bool:
        return bool(self.folders or self.topic_ids or self.unreadable)

    def describe(self) -> str:
        """Says why it is in the bucket, and what removes it. A tenant's audit trail may get this text, so it
        names no KEK, whose id has its tenant's name.
        """
        if self.unreadable:
            return f"the former key store {self.key} cannot be read: delete it, or put it back"
        found = f"the former key store {self.key} is still in the bucket"
        reasons = []
        if self.folders:
            folders = first_few(self.folders, NAMED_MAX)
            reasons.append(
                f"has the only keys of {folders}, which belongs to no topic: delete that"
                " from the bucket, since no command can restore it from there any more"
            )
        if self.topic_ids:
            topic_ids = first_few(self.topic_ids, NAMED_MAX)
            reasons.append(
                f"has the only copy of a remote key of the topic with the id {topic_ids}:"
                " delete and purge that topic, or keep it by restoring the cluster with that store's keyring"
            )
        return f"{found}, and {'; it also '.join(reasons) or 'is deleted once the backup is up to date'}"


class StoreCopies:
    """Callbacks by which key operations reach the bucket. The backup sets `upload`, which uploads the key
    store, and `review`, which returns the former key stores. Both raise RivvenError on failure.
    """

    def __init__(self, remote: RemoteConfig | None = None) -> None:
        self.remote = remote
        self.upload: Callable[[], Awaitable[None]] | None = None
        self.review: Callable[[], Awaitable[Sequence[FormerKeyStore]]] | None = None
        self.wait_for_admission: Callable[[], Awaitable[None]] | None = None
        """Returns once a starting node knows whether it may write to the bucket. Raises RivvenError."""
        self.resealed: Callable[[UUID], ReencryptionProgress | None] = lambda _topic_id: None
        """Returns the re-encryption progress of a topic's objects in the bucket, or None."""

    @property
    def backs_up(self) -> bool:
        return self.remote is not None and self.remote.backup

    async def renew(self) -> None:
        """Waits until the current key store is in the backup, if backups are on. Raises RivvenError."""
        if not self.backs_up:
            return
        if self.upload is None:
            raise StorageFailed(
                "the key store must be uploaded first, and the backup has not started yet; try again shortly"
            )
        await self.upload()

    async def renew_once_admitted(self) -> None:
        """Like `renew`, but a node that has just started first gets time to be admitted to the bucket."""
        if self.wait_for_admission is not None:
            with suppress(TimeoutError):  # Then `renew` says why the node may not write.
                async with asyncio.timeout(ADMISSION_SECONDS):
                    await self.wait_for_admission()
        await self.renew()

    async def renewal_problem(self) -> str:
        """Like `renew`, but gives up after UPLOAD_SECONDS. Returns why the backup is behind, or nothing."""
        try:
            async with asyncio.timeout(UPLOAD_SECONDS):
                await self.renew_once_admitted()
        except RivvenError as error:
            return str(error)
        except TimeoutError:
            return f"the upload has not ended in {UPLOAD_SECONDS:g} s"
        return ""

    async def find_former_stores(self) -> Sequence[FormerKeyStore]:
        """Returns the former key stores that the bucket has. Call `renew` first. Raises RivvenError."""
        return () if self.review is None else await self.review()


def export_store(files: Files, path: str) -> dict[str, bytes]:
    """A copy of the store in this directory. It blocks, and raises KeyProviderError."""
    beginnings, copy = dict(_FILES), {}
    with disk_failures(path):
        for folder, beginning in _FOLDERS.items():
            if files.exists(f"{path}/{folder}"):
                names = (name for name in files.list(f"{path}/{folder}") if not name.endswith(".tmp"))
                beginnings |= {f"{folder}/{name}": beginning for name in names}
        for name, beginning in sorted(beginnings.items()):
            try:
                file = files.open(f"{path}/{name}", "read")
            except FileNotFoundError, IsADirectoryError:
                continue
            if (content := file.read(file.size(), 0)).startswith(beginning):
                copy[name] = content
    return copy


def topics_in(copy: Mapping[str, bytes]) -> dict[UUID, StoredTopic]:
    """The wrapped keys of each topic. Raises KeyFileRefused."""
    found = {}
    for name, content in copy.items():
        if name.startswith("topics/"):
            try:
                stored = topic_of(json.loads(framed_file.decode(name, content, TOPIC_MAGIC, VERSION)[1]))
            except framed_file.FramedFileDamaged, framed_file.FormatTooNew, ValueError, KeyError, TypeError:
                raise KeyFileRefused(f"{name}: the file does not hold the keys of a topic") from None
            found[stored.topic_id] = stored
    return found


def keks_in(copy: Mapping[str, bytes]) -> dict[str, str]:
    """Every KEK that the node has used and not destroyed, with its key name. Raises KeyFileRefused."""
    found = {stored.wrapped.key_id: stored.key_name for stored in topics_in(copy).values()}
    if "keks" in copy:
        try:
            found |= json.loads(framed_file.decode("keks", copy["keks"], KEKS_MAGIC, VERSION)[1])
        except framed_file.FramedFileDamaged, framed_file.FormatTooNew, ValueError, TypeError:
            raise KeyFileRefused(
                "keks: this file of the key store's backup does not hold the history of KEKs"
            ) from None
    return found


def newest_keks_in(copy: Mapping[str, bytes]) -> dict[str, str]:
    """By key name: the KEK that came last into the node's history. Raises KeyFileRefused."""
    history = keks_in({"keks": copy["keks"]}) if "keks" in copy else {}
    return {name: kek for kek, name in history.items()}


def remote_keys_in(stored: StoredTopic, provider: KeyProvider, cluster_id: str) -> list[TopicKey]:
    """Unwraps a topic's remote keys with the provider of the node that stored them. Blocks.

    Raises KeyProviderError, which is KeyGone once the topic is shredded.
    """
    content = provider.unwrap(stored.wrapped, KeyContext(cluster_id).topic(stored.topic_id))
    ring = decode_ring(content, stored.key_ids)
    keys = [key.copy() for key in ring.keys if key.key_id in stored.remote_ids]
    ring.wipe()
    return keys


def restore_remote_keys(
    store: KeyStore,
    provider: KeyProvider,
    cluster_id: str,
    old: StoredTopic,
    keys: Iterable[TopicKey],
    entropy: Entropy,
    now_ms: int,
) -> None:
    """Writes a topic's remote keys, and a new key for its segments, into a new key store. Blocks.

    The node reports these keys to the metadata when it starts. Raises KeyProviderError.
    """
    ring = new_ring(entropy)
    for key in {key.key_id: key for key in keys}.values():
        ring = ring.with_remote(key)
    wrapped = provider.wrap(old.key_name, ring.encode(), KeyContext(cluster_id).topic(old.topic_id))
    made = StoredTopic(old.topic_id, old.key_name, ring.key_ids, (now_ms,) * len(ring.keys), wrapped)
    store.write_topic(replace(made, former_names=old.former_names, remote_ids=ring.remote_ids))
    ring.wipe()
