"""Records this node's segments and keys of a topic that the cluster shreds, before they are deleted.

The deletion never waits for the key provider. The KEKs are destroyed afterwards, using this plan.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from typing import Any
from uuid import UUID

from msgspec import to_builtins

from rivven.cluster.metadata.key_operations import Caveats, KeyOrder, KeyOrders
from rivven.cluster.metadata.nodes import node_of
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_settings import running_config
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.record import (
    Erasure,
    ErasurePlan,
    OldKek,
    limit_segment_lists,
    mark_possibly_plain,
    remote_facts,
    with_formerly_plain,
)
from rivven.keys.shredding.topic_files import erased_partition
from rivven.keys.topic_keys import TopicKeys
from rivven.log.directory import LogDirectory

_log = logging.getLogger("rivven.keys")


def part_id(order: KeyOrder, member: int) -> str:
    """Returns the id of the first erasure certificate that a node issues for a cluster's shredding order."""
    return hashlib.sha256(f"{order.id} {member}".encode()).hexdigest()[:32]


def part_of(order: KeyOrder, member: int) -> dict[str, Any]:
    """Returns the `part_of` field that links a node's certificate to the cluster's certificate."""
    nodes = sorted(set(map(node_of, order.members)))
    return {"certificate_id": order.id, "node": node_of(member), "nodes": nodes}


class ErasurePlans:
    """Creates and stores this node's plans for the cluster's erasures. Use it only on the event loop."""

    def __init__(
        self,
        metadata: MetadataService,
        directory: LogDirectory,
        topic_keys: TopicKeys,
        files: ErasureFiles,
        provider: str,
    ) -> None:
        self._member = metadata.image.nodes.require_node(metadata.node_id).member
        self._metadata = metadata
        self._directory = directory
        self._topic_keys = topic_keys
        self._files = files
        self._provider = provider
        self._alone = asyncio.Lock()

    async def before_deletion(self, topic_id: UUID | None = None) -> None:
        """Durably stores a plan for each pending erasure of `topic_id`, or of all topics. Logs failures."""
        tried: set[str] = set()
        while orders := [
            order
            for order in self._metadata.image.of(KeyOrders).due(self._member)
            if order.operation == "shred" and order.topic_id is not None
            if topic_id in (None, order.topic_id) and order.id not in tried
        ]:
            for order in orders:
                tried.add(order.id)
                try:
                    await self.plan(order)
                except (RivvenError, OSError) as error:
                    _log.error(
                        "the certificate of %s will not list this node's segments: %s", order.name, error
                    )

    async def plan(self, order: KeyOrder) -> ErasurePlan:
        """Returns this node's stored plan for shredding the topic that a cluster-wide order names. The plan
        is created and stored if needed. Raises RivvenError.
        """
        async with self._alone:
            plan = await asyncio.to_thread(self._files.load_plan, order.id)
            if plan is None:
                plan = await self._new_plan(order)
                await asyncio.to_thread(self._files.save_plan, order.id, plan)
            return plan

    async def _new_plan(self, order: KeyOrder) -> ErasurePlan:
        topic_id = order.topic_id
        assert topic_id is not None
        await self._topic_keys.freeze(topic_id)
        stored = self._topic_keys.stored().get(topic_id)
        indexes = sorted(index for topic, index in self._directory.stored() if topic == topic_id)
        config = running_config({}, self._metadata.topic_defaults)
        plain = await asyncio.to_thread(self._files.plain_segments, topic_id)
        partitions = []
        async for log in iterate_with_pauses(
            await self._directory.open_partitions(topic_id, indexes, config)
        ):
            await log.wait_to_open()
            partitions.append(with_formerly_plain(erased_partition(log), *plain.get(log.partition, ((), 0))))
        if order.caveats.before_restore in ("plain", "unknown"):
            partitions = mark_possibly_plain(partitions)
        key_ids = {segment.topic_key_id for part in partitions for segment in part.segments}
        # A backup of the key store may have the topic's keys, under any key name that it has had.
        if stored is None:
            known = ("", *(await asyncio.to_thread(self._files.keks)).values())
            names = tuple(name for name in known if order.key_names is None or name in order.key_names)
        else:
            names = (stored.key_name, *stored.former_names)
            key_ids.update(key_id.hex() for key_id in stored.key_ids)
        erasure = Erasure(
            id=part_id(order, self._member),
            cluster_id=self._metadata.image.cluster_id,
            topic_id=topic_id,
            topic=order.name,
            principal=order.principal,
            requested_ms=order.requested_ms,
            provider=self._provider,
            partitions=limit_segment_lists(partitions),
            topic_key_ids=tuple(sorted(filter(None, key_ids))),
            old_keks=() if stored is None else (OldKek(stored.key_name, stored.wrapped.key_id),),
            accepted_plaintext=order.accept_plaintext,
            part_of=part_of(order, self._member),
            remote=remote_facts(order.remote_keys, order.plain_objects),
            caveats=to_builtins(Caveats(order.caveats.before_restore)) or None,
            held_plain=self._member in order.plain or None,
        )
        return ErasurePlan(erasure, tuple(dict.fromkeys(names)))
