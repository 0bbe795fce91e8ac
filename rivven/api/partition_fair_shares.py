"""Keeps principals who may create or grow some topics from taking all partitions.

A topic stores no owner. A principal is therefore charged for every topic that it may create or alter, which
is the same on every node and after a restart. A principal with Create on the root's cluster has no such
limit.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

from msgspec.structs import replace

from rivven.api.name_filters import visible_names
from rivven.cluster.metadata.commands import CreatePartitions, CreateTopic
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import CLUSTER_PARTITIONS_MAX, PARTITIONS_TOTAL_MAX, Topics
from rivven.core.fair_share import allowance
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.rights.request_access import Access
from rivven.types import CLUSTER_NAME, Operation, Principal, ResourceType

Growth = CreateTopic | CreatePartitions
Sizes = Counter[int | None]
"""Replica counts by node id. The key None holds the count of partitions."""


class PartitionFairShares:
    """Limits each principal's fair share of the cluster's partitions. Use it only on the event loop."""

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata
        self._deciding = WeakValueDictionary[Principal, asyncio.Lock]()
        """Serialises each principal's requests, so that each counts the partitions of the earlier ones."""

    async def submit_all(self, access: Access, commands: Sequence[Growth]) -> list[Topic | BaseException]:
        """Submits topic commands like `MetadataService.submit_all`.

        A command that would exceed the caller's fair share of the cluster's partitions gets POLICY_VIOLATION.
        """
        async with self._refusals(access, commands) as refusals:
            allowed = [command for command, refusal in zip(commands, refusals, strict=True) if not refusal]
            replies = iter(await self._metadata.submit_all(allowed))
        return [refusal or next(replies) for refusal in refusals]

    async def auto_create(
        self, access: Access, name: str, create: Callable[[str], Awaitable[Topic]]
    ) -> Topic:
        """Auto-creates a topic with the broker's defaults by calling `create`.

        Raises POLICY_VIOLATION if that would exceed the caller's fair share of the cluster's partitions.
        """
        async with self._refusals(access, [CreateTopic(name, self._metadata.new_topic_id())]) as [refusal]:
            if refusal:
                raise refusal
            return await create(name)

    @asynccontextmanager
    async def _refusals(
        self, access: Access, commands: Sequence[Growth]
    ) -> AsyncIterator[Sequence[RivvenError | None]]:
        if access.subject is None or (
            not access.subject.principal.realm
            and access.filter(Operation.CREATE, ResourceType.CLUSTER, [CLUSTER_NAME])
        ):
            yield [None] * len(commands)
            return
        lock = self._deciding.setdefault(access.subject.principal, asyncio.Lock())
        async with lock:
            yield await self._check_fair_share(access, commands)

    async def _check_fair_share(self, access: Access, commands: Sequence[Growth]) -> list[RivvenError | None]:
        """Returns, for each topic command, the error if it would exceed the caller's fair share of
        partitions, or else None.

        A dry run first finds the command's defaults and replica placement.
        """
        metadata, turn = self._metadata, current_time_slice()
        plans = await metadata.submit_all([replace(command, validate_only=True) for command in commands])
        topics = metadata.image.of(Topics)
        used = Sizes({None: topics.partition_count})
        for node, count in topics.replica_counts.items():
            used[node] = count
        held: Sizes | None = None
        granted = Sizes()
        refusals: list[RivvenError | None] = []
        for plan in plans:
            if not isinstance(plan, Topic):
                if not isinstance(plan, RivvenError):
                    raise plan
                # An existing topic is not refused here, because auto-creation accepts it.
                refusals.append(None if plan.code is ErrorCode.TOPIC_ALREADY_EXISTS else plan)
                continue
            before = metadata.image.topics.get(plan.name)
            wanted = granted + (
                _partition_counts(plan) - (Sizes() if before is None else _partition_counts(before))
            )
            if held is None and not _fits_fair_share(
                wanted, used, used, plan
            ):  # Count only near the limit: it is slow.
                held = await self._partitions_held(access)
            if _fits_fair_share(wanted, used if held is None else held, used, plan):
                granted = wanted
                refusals.append(None)
            else:
                reason = "this user has its share of all partitions (docs/reference/limits.md)"
                refusals.append(RivvenError(reason, ErrorCode.POLICY_VIOLATION))
            if turn.over():
                await turn.next()
        return refusals

    async def _partitions_held(self, access: Access) -> Sizes:
        topics, held = self._metadata.image.view().topics, Sizes()
        names = await visible_names(access, Operation.CREATE, ResourceType.TOPIC, topics)
        names |= await visible_names(access, Operation.ALTER, ResourceType.TOPIC, topics)
        async for some in current_time_slice().slices(names, 1):
            held.update(_partition_counts(topics[some[0]]))
        return held


def _partition_counts(topic: Topic) -> Sizes:
    sizes = Sizes(node for row in topic.rows for node in row.replicas)
    sizes[None] = topic.partitions
    return sizes


def _fits_fair_share(wanted: Sizes, held: Sizes, used: Sizes, plan: Topic) -> bool:
    whole = CLUSTER_PARTITIONS_MAX if plan.rows else PARTITIONS_TOTAL_MAX
    return all(
        count <= allowance(held[node], used[node], whole if node is None else PARTITIONS_TOTAL_MAX)
        for node, count in wanted.items()
    )
