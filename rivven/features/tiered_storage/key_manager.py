"""Reconciles this node's remote keys with the metadata: creates them, fetches them from peers, retires them.

A topic's *remote key* protects its objects in the bucket. All its replicas need the same one, because any of
them may lead. The metadata lists each key's *holders*, and a re-encryption begins a new *round* with a new
key. `cluster/metadata/bucket_key_holders.py` has the state machine, and `_reconcile_key` brings one key
in step with it.

A key is stored before the metadata lists this node as its holder, and removed only after the metadata has
released it. So a crash leaves at worst a key too many, and every step can be repeated. Everything runs on the
event loop, under one lock for each topic.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from typing import Any
from uuid import UUID
from weakref import WeakValueDictionary

from msgspec import Struct, msgpack

from rivven.cluster.metadata.bucket_key_holders import (
    HoldRemoteKey,
    ReleaseRemoteKey,
    RemoteKeyState,
    rotation_round_of_key,
)
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.nodes import NodeChanged
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import Placed
from rivven.cluster.peer_interfaces import Buffers, Call, Peer, PeerCalls, decoded
from rivven.core.tasks import wait_for_event
from rivven.errors import ErrorCode, RivvenError
from rivven.keys.key_store_backup import StoreCopies
from rivven.keys.loaded_topic_keys import CALLS_MAX
from rivven.keys.topic_keyring import Entropy, TopicKey, decode_key, new_remote_key
from rivven.keys.topic_keys import TopicKeys
from rivven.log.encryption.sealing import KeyUnavailable

RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 0.1, 5.0
CALL_SECONDS = 10.0

_log = logging.getLogger("rivven.keys")


class RemoteKeyRequest(Struct, frozen=True, array_like=True):
    """Asks a peer for a remote key, or with `back_up` only to confirm that its backup has the key."""

    topic_id: UUID
    key_id: str
    back_up: bool = False


class RemoteKeyManager:
    """Keeps this node's remote keys in step with the metadata. Runs on the event loop."""

    def __init__(
        self,
        metadata: MetadataService,
        keys: TopicKeys,
        copies: StoreCopies,
        links: PeerCalls | None,
        entropy: Entropy,
    ) -> None:
        self.keys = keys
        self._copies = copies
        self._backed_up: set[str] = set()
        self._backing_up = asyncio.Lock()
        self._entropy = entropy
        self._metadata = metadata
        self._links = links
        self.problems: dict[UUID, str] = {}
        self._reported: set[UUID] = set()
        self._made: set[str] = set()
        """The ids of keys created on this node that the metadata has not yet accepted or refused."""
        self._locks: WeakValueDictionary[UUID, asyncio.Lock] = WeakValueDictionary()
        self._due = dict.fromkeys(self._topics_with_keys())
        self._changed = asyncio.Event()
        metadata.on_commit(self._on_commit)
        if links is not None:
            links.serve(Call.REMOTE_KEY, self._on_peer_request)

    @property
    def member(self) -> int:
        node = self._metadata.image.nodes.by_id.get(self._metadata.node_id)
        return 0 if node is None else node.member

    def _topics_with_keys(self) -> Iterable[UUID]:
        stored = (topic.topic_id for topic in self.keys.stored().values() if topic.remote_ids)
        return (*self._metadata.image.remote_keys, *stored)

    def _on_commit(self, events: tuple[Any, ...]) -> None:
        for event in events:
            if isinstance(event, ImageReplaced | NodeChanged):
                self._due.update(dict.fromkeys(self._topics_with_keys()))
            elif isinstance(event, RemoteKeyState | Placed) and self.state(event.topic_id).holders:
                self._due[event.topic_id] = None
        if self._due:
            self._changed.set()

    async def follow(self) -> None:
        """Reconciles the keys of every topic that has changed or failed, with backoff, until cancelled."""
        delay = RETRY_SECONDS_MIN
        while True:
            self._changed.clear()
            due, self._due = iter(list(self._due | self.problems)), {}
            await asyncio.gather(*(self._reconcile_all(due, delay >= 1) for _ in range(CALLS_MAX)))
            await wait_for_event(self._changed, delay if self.problems else None)
            delay = min(2 * delay, RETRY_SECONDS_MAX) if self.problems else RETRY_SECONDS_MIN

    async def _reconcile_all(self, topic_ids: Iterable[UUID], lasting: bool) -> None:
        for topic_id in topic_ids:
            try:
                await self.reconcile(topic_id)
                self.problems.pop(topic_id, None)
                self._reported.discard(topic_id)
            except RivvenError as error:
                if lasting and topic_id in self.problems and topic_id not in self._reported:
                    self._reported.add(topic_id)
                    _log.warning("the remote keys of topic %s are not up to date here: %s", topic_id, error)
                self.problems[topic_id] = str(error)

    # -- one topic -------------------------------------------------------------------------------------------

    def _lock(self, topic_id: UUID) -> asyncio.Lock:
        return self._locks.setdefault(topic_id, asyncio.Lock())

    def state(self, topic_id: UUID) -> RemoteKeyState:
        return self._metadata.image.remote_keys.get(topic_id) or RemoteKeyState(topic_id)

    def stored(self, topic_id: UUID) -> list[str]:
        """Returns the ids of the topic's remote keys in this node's key store. Raises KeyUnavailable."""
        found = self.keys.remote_ids(topic_id)
        if found is None:
            raise KeyUnavailable(self.keys.failure(topic_id))
        return [key_id.hex() for key_id in found]

    async def back_up(self, key_id: str) -> None:
        """Returns once the backup has the stored key. Waiters share one upload. Raises RivvenError."""
        if self._copies.backs_up and key_id not in self._backed_up:
            async with self._backing_up:
                if key_id not in self._backed_up:
                    stored = {key.hex() for topic in self.keys.stored().values() for key in topic.remote_ids}
                    await self._copies.renew()
                    self._backed_up = stored

    async def create_key(self, topic_id: UUID) -> None:
        """Creates the key that encrypts the topic's objects in the bucket, for its current re-encryption
        round, unless a live node already has one. Raises RivvenError.
        """
        await self.reconcile(topic_id)
        async with self._lock(topic_id):
            image, state = self._metadata.image, self.state(topic_id)
            topic = image.topics_by_id.get(topic_id)
            if topic is None or state.reachable_keys(image.nodes):
                return
            if any(rotation_round_of_key(key_id) >= state.round for key_id in self.stored(topic_id)):
                return  # The key exists, but is not in the metadata yet.
            key = new_remote_key(state.round, self._entropy)
            self._made.add(key.key_id.hex())
            await self._store(topic, key)
            await self._reconcile_key(topic_id, key.key_id.hex())

    async def reconcile(self, topic_id: UUID) -> None:
        """Brings this node's key store in line with the metadata, for each key that encrypts the topic's
        objects in the bucket. Raises the first RivvenError after trying all keys.
        """
        async with self._lock(topic_id):
            if topic_id not in self._metadata.image.topics_by_id:
                return
            errors = []
            for key_id in dict.fromkeys((*self.state(topic_id).holders, *self.stored(topic_id))):
                try:
                    await self._reconcile_key(topic_id, key_id)
                except RivvenError as error:
                    errors.append(error)
            if errors and topic_id in self._metadata.image.topics_by_id:
                raise errors[0]

    async def _reconcile_key(self, topic_id: UUID, key_id: str) -> None:
        """Takes the next step for one remote key of a topic, such as fetching or retiring it. The step
        depends on whether this node has the key, is listed in the metadata as holding it, and has a replica
        of the topic.
        """
        image, state = self._metadata.image, self.state(topic_id)
        topic = image.topics_by_id.get(topic_id)
        if topic is None:
            return
        have, counted = key_id in self.stored(topic_id), self.member in state.holders.get(key_id, ())
        hosts = _hosts_topic(topic, self._metadata.node_id)
        if (
            rotation_round_of_key(key_id) < state.oldest_round
        ):  # A re-encryption has replaced the key everywhere.
            await self.keys.retire(topic_id, {bytes.fromhex(key_id)})
        elif not have:
            if counted:  # The key store was replaced by an older copy.
                await self._metadata.submit(ReleaseRemoteKey(topic_id, key_id, self.member, lost=True))
            if hosts and await self._fetch(topic, key_id):
                await self._metadata.submit(HoldRemoteKey(topic_id, key_id, self.member))
        elif not hosts and key_id in state.holders and state.is_on_all_replicas(key_id, topic, image.nodes):
            # The topic has moved away. Another holder's backup must have the key before ours loses it.
            if self._copies.backs_up:
                await self._ask_key_holders(RemoteKeyRequest(topic_id, key_id, back_up=True))
            if await self._metadata.submit(ReleaseRemoteKey(topic_id, key_id, self.member)):
                self._backed_up.discard(key_id)
                await self.keys.retire(topic_id, {bytes.fromhex(key_id)})
        elif not counted:
            # The key is new here, or a crash came before the metadata heard of it.
            try:
                await self._metadata.submit(
                    HoldRemoteKey(topic_id, key_id, self.member, key_id in self._made)
                )
            except RivvenError as error:
                if error.code is not ErrorCode.CONCURRENT_TRANSACTIONS:
                    raise  # The key stays, because the command may have taken effect.
                await self.keys.retire(topic_id, {bytes.fromhex(key_id)})
            self._made.discard(key_id)

    async def _store(self, topic: Topic, key: TopicKey) -> None:
        try:
            await self.keys.add_remote(topic.topic_id, self._metadata.topic_config(topic).encryption_key, key)
        except RivvenError:
            self._made.discard(key.key_id.hex())
            raise
        finally:
            key.wipe()

    # -- between nodes ---------------------------------------------------------------------------------------

    def _peers_with_key(self, topic_id: UUID, key_id: str) -> list[int]:
        nodes, state = self._metadata.image.nodes, self.state(topic_id)
        others = sorted(nodes.alive - {self._metadata.node_id})
        return [
            node for node in others if key_id in state.holders and state.is_held_by_node(key_id, nodes, node)
        ]

    async def _fetch(self, topic: Topic, key_id: str) -> bool:
        """Fetches a remote key from a peer. Returns False if no live node has the key; the fetch is then
        retried when a node returns.
        """
        if not self._peers_with_key(topic.topic_id, key_id):
            return False
        await self._store(
            topic, decode_key(bytes(await self._ask_key_holders(RemoteKeyRequest(topic.topic_id, key_id))))
        )
        return key_id in self.stored(topic.topic_id)

    async def _ask_key_holders(self, request: RemoteKeyRequest) -> memoryview:
        """Sends the request to the key's holders in turn, and returns the first successful response."""
        reason = "no live node has it"
        for node in self._peers_with_key(request.topic_id, request.key_id):
            assert self._links is not None
            try:
                return await self._links.call(node, Call.REMOTE_KEY, [msgpack.encode(request)], CALL_SECONDS)
            except RivvenError as error:
                reason = f"node {node}: {error}"
        raise KeyUnavailable(f"remote key {request.key_id}: {reason}")

    async def _on_peer_request(self, peer: Peer, body: memoryview) -> Buffers:
        request = decoded(body, RemoteKeyRequest)
        topic = self._metadata.image.topics_by_id.get(request.topic_id)
        # Only replicas may hold the key, because an erasure reaches only them.
        if topic is None or not _hosts_topic(
            topic, self._metadata.node_id if request.back_up else peer.node_id
        ):
            raise KeyUnavailable(
                "the node is not a replica of the topic, and only replicas may hold the topic's remote key"
            )
        if request.key_id not in self.stored(topic.topic_id):
            raise KeyUnavailable("the node that was asked does not have the topic's remote key")
        if request.back_up:
            await self._copies.renew()
            return [b""]
        return [self.keys.remote_key(topic.topic_id, bytes.fromhex(request.key_id)).encoded()]


def _hosts_topic(topic: Topic, node_id: int) -> bool:
    """Whether the node has a replica of the topic. A single node has them all."""
    return not topic.rows or any(node_id in row.replicas for row in topic.rows)
