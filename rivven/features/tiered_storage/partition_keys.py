"""Decides whether a partition's objects are encrypted, and under which key (`remote.sealing.PieceKeys`).

A broker without encryption uses this module too, and imports no key store. It records that a topic has
plaintext objects, because after encryption is turned on, an unsigned manifest is trusted only with that
record.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING
from uuid import UUID

from rivven.cluster.metadata.bucket_key_holders import (
    AllowPlainObjects,
    RemoteKeyState,
    rotation_round_of_key,
)
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.log.encryption.sealing import KeyUnavailable, Sealer, SegmentHeader
from rivven.remote.bucket import Altered
from rivven.remote.sealing import RetiredSigner, sign_head, signer_of, verify_head

if TYPE_CHECKING:
    from rivven.features.tiered_storage.key_manager import RemoteKeyManager

PATIENCE = (0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.8)
"""The backoff, in seconds, while a new key reaches the replicas. After the last pause the caller must retry.
"""


class PartitionKeys:
    """Chooses the keys that encrypt and sign one partition's objects in the bucket, for one leader epoch or
    one reader. Only `sealer` may be called off the event loop.
    """

    def __init__(
        self, metadata: MetadataService, manager: RemoteKeyManager | None, topic_id: UUID, partition: int
    ) -> None:
        self._metadata = metadata
        self._known_manager = manager
        self._topic_id = topic_id
        self._partition = partition
        self._signer = ""
        """The id of the key that signed the partition's loaded manifest. The partition needs that key, even
        if the nodes that hold it have changed.
        """
        self._used = ""
        """The id of the newest key that this leader has written with. The backup has that key."""
        self._lowest_round = 0
        """The lowest re-encryption round whose key may be used. Keys of older rounds may be retired once the
        partition counts as re-encrypted.
        """
        self._pauses = iter(PATIENCE)

    @property
    def _manager(self) -> RemoteKeyManager:
        if self._known_manager is None:
            raise KeyUnavailable("the topic's objects are encrypted, and this node has no storage.encryption")
        return self._known_manager

    @property
    def _topic(self) -> Topic:
        topic = self._metadata.image.topics_by_id.get(self._topic_id)
        if topic is None:
            raise KeyUnavailable("the topic is deleted")
        return topic

    @property
    def _state(self) -> RemoteKeyState:
        return self._metadata.image.remote_keys.get(self._topic_id) or RemoteKeyState(self._topic_id)

    @property
    def _is_encrypted(self) -> bool:
        return self._metadata.topic_config(self._topic).encryption_enabled

    async def admit(self, header: SegmentHeader | None) -> bytes:
        """Returns the header for an upload from a segment, with its data key wrapped by the remote key.

        It is empty for a plain segment. Raises KeyUnavailable if the upload must wait.
        """
        if header is None:
            await self._allow_unencrypted()
            return b""
        keys = self._manager.keys
        # A segment that awaits re-encryption has an old data key. The oldest key marks its piece for
        # replacement.
        stale = header.topic_key_id != keys.newest(self._topic_id)
        key_id = await self._key_id(oldest=stale)
        return keys.rewrapped(header, key_id).encode()

    async def sign(self, content: bytes) -> bytes:
        """Signs the head of a partition's manifest, unless the topic has never needed a key for
        the bucket. Raises RivvenError.
        """
        if not (self._is_encrypted or self._signer or self._state.holders):
            await self._allow_unencrypted()
            return content
        try:
            key_id = await self._key_id()
        except KeyUnavailable:
            if self._signer or self._used or not self._state.plain:
                raise
            return content  # An unsigned manifest stays in use while its topic waits for the first key.
        key = self._manager.keys.remote_key(self._topic_id, key_id)
        return sign_head(content, self._topic_id, self._partition, key.key_id, key.tag)

    async def verify(self, stored: bytes) -> bytes:
        """Verifies the head of a partition's manifest, and returns it without the signature.
        Raises Altered if the signature is wrong or was removed.
        """
        key_id = signer_of(stored)
        if key_id is None:
            if self._signer or (not self._state.plain and (self._is_encrypted or self._state.holders)):
                raise Altered("the manifest of an encrypted topic is not signed")
            return stored
        if key_id.hex() not in self._manager.stored(self._topic_id):
            if key_id.hex() not in self._state.holders:
                if rotation_round_of_key(key_id.hex()) < self._state.oldest_round:
                    raise RetiredSigner("the manifest is signed with a key from before a re-encryption")
                raise Altered("the manifest is signed with a key that the topic does not have")
            await self._manager.reconcile(self._topic_id)
        tag = self._manager.keys.remote_key(self._topic_id, key_id).tag
        content = verify_head(stored, self._topic_id, self._partition, tag)
        self._signer = key_id.hex()
        self._lowest_round = max(self._lowest_round, rotation_round_of_key(self._signer))
        return content

    def sealer(self, header: SegmentHeader) -> Sealer:
        return self._manager.keys.sealer(header)

    async def reencryption_key_id(self) -> bytes:
        """Returns the id of the current re-encryption round's key, and rules out older keys from now on.
        Raises RivvenError.
        """
        key_id = await self._key_id(self._state.round)
        self._lowest_round = max(self._lowest_round, rotation_round_of_key(key_id.hex()))
        return key_id

    async def _allow_unencrypted(self) -> None:
        """Records in the metadata that the topic has plain objects. Raises KeyUnavailable if it is
        encrypted.
        """
        if not self._is_encrypted and (not self._state.plain or self._partition in self._state.resealed):
            await self._metadata.submit(AllowPlainObjects(self._topic_id))
        # Ask again, because encryption may have been turned on during the await.
        if self._is_encrypted:
            raise KeyUnavailable(
                f"a segment is not encrypted, and waits for: rivven keys reencrypt --topic {self._topic.name}"
            )

    def _usable_key_ids(self, from_round: int) -> list[str]:
        """The ids of the keys that this leader may write with, oldest round first."""
        state, stored = self._state, self._manager.stored(self._topic_id)
        agreed = state.usable(self._topic, self._partition, self._metadata.image.nodes)
        keys = (key for key in (self._signer, self._used, *agreed) if key in stored)
        retired = state.round if self._partition in state.resealed else state.oldest_round
        lowest = max(from_round, self._lowest_round, retired)
        return sorted(
            (key for key in keys if rotation_round_of_key(key) >= lowest), key=rotation_round_of_key
        )

    async def _key_id(self, from_round: int = 0, *, oldest: bool = False) -> bytes:
        """Returns the id of the newest (or `oldest`) usable remote key, creating a key if there is none."""
        if not self._usable_key_ids(from_round):
            await self._manager.create_key(self._topic_id)
        while not (usable := self._usable_key_ids(from_round)):
            if (pause := next(self._pauses, None)) is None:
                raise KeyUnavailable(
                    "the topic's remote key cannot be used for uploads until all in-sync replicas and a"
                    " majority of all replicas have it"
                )
            await asyncio.sleep(pause)
        if self._used != usable[-1]:
            # A restore could not read an object whose key is not in the backup.
            await self._manager.back_up(usable[-1])
            self._used, self._pauses = usable[-1], iter(PATIENCE)
        return bytes.fromhex(usable[0 if oldest else -1])
