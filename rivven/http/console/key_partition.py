"""Chooses the partition for a message from the console, by the keys that its topic holds.

It reads the oldest and the newest records of some partitions. The oldest show whether partitions were added
since. The fetches are made in the caller's name, so the choice tells no more than the caller may read.
`rivven_shared.key_placement` decides.
"""

from __future__ import annotations

import asyncio

from rivven.api.offsets import EARLIEST, LATEST
from rivven.cluster.metadata.data_rules import masks_on_read
from rivven.cluster.metadata.tenants.topic_sharing import export_granting_read
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import RivvenError
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.fetch import fetch
from rivven.http.relay.in_process_client import InProcessClient, partitions_of, stored_topic
from rivven.protocol.namespaces import realm_of
from rivven.types import Operation, ResourceType
from rivven.workers.pool import WorkerPool
from rivven_shared.key_placement import (
    NEWEST_RECORDS,
    SAMPLE_BYTES,
    SAMPLED_PARTITIONS,
    SAMPLING_SECONDS,
    KeyEvidence,
    KeySample,
    partition_of,
)
from rivven_shared.names import CACHE_PREFIX


async def find_key_partition(
    kafka: InProcessClient,
    workers: WorkerPool,
    call: AdminRequest,
    topic: Topic,
    key: bytes,
    *,
    is_tombstone: bool,
) -> int:
    """Returns the partition of a key. Raises a 409 if the caller must choose it."""
    if topic.partitions == 1 or topic.name.startswith(CACHE_PREFIX):
        return partition_of(key, topic.partitions)
    evidence = KeyEvidence(key, topic.partitions)
    sampler = _TopicSampler(kafka, workers, call, topic, evidence)
    await sampler.sample_topic()
    if (partition := evidence.choose_partition(is_tombstone=is_tombstone)) is None:
        raise Problem(409, evidence.describe_doubt(is_masked=sampler.is_masked))
    return partition


class _TopicSampler:
    def __init__(
        self,
        kafka: InProcessClient,
        workers: WorkerPool,
        call: AdminRequest,
        topic: Topic,
        evidence: KeyEvidence,
    ) -> None:
        self._kafka, self._workers, self._call = kafka, workers, call
        self._topic, self._evidence = topic, evidence
        self._stored = stored_topic(call, topic.name)
        self.is_masked = False
        """Whether records were read under a mask, which may have withheld some."""

    async def sample_topic(self) -> None:
        kafka, call, evidence = self._kafka, self._call, self._evidence
        starts = await kafka.offsets(call, partitions_of(self._topic), EARLIEST)
        ends = await kafka.offsets(call, starts, LATEST)
        likely = set(evidence.hash_key().values())
        filled = sorted(
            (at for at in ends if starts[at] < ends[at]), key=lambda at: (at[1] not in likely, at[1])
        )
        # A fetch without the permission would be audited as a denial.
        may_read = call.access.sees(Operation.READ, ResourceType.TOPIC, self._stored)
        now = asyncio.get_running_loop().time
        deadline, read_whole = now() + SAMPLING_SECONDS, 0
        for at in filled[:SAMPLED_PARTITIONS] if may_read else ():
            if now() < deadline:
                read_whole += await self._sample_partition(at[1], starts[at], ends[at])
        if filled and may_read:
            self.is_masked = self._is_read_masked()
        is_read_whole = len(ends) == self._topic.partitions and read_whole == len(filled)
        evidence.is_complete = is_read_whole and not self.is_masked

    def _is_read_masked(self) -> bool:
        image, call = self._kafka.metadata.image, self._call
        masks = tuple(filter(masks_on_read, image.rules_covering(self._stored)))
        if export := export_granting_read(image, realm_of(call.prefix), self._stored):
            if any(mask.name not in export.unmask for mask in masks):
                return True
            masks = image.masks_of_importer(call.prefix, self._stored)
        return not all(call.access.sees(Operation.UNMASK, ResourceType.RULE, mask.name) for mask in masks)

    async def _sample_partition(self, partition: int, start: int, end: int) -> bool:
        """Adds a partition's oldest and newest records to the evidence. Returns whether those were all."""
        try:
            following = await self._sample_from(partition, start)
            if following >= end:
                return True
            newest = max(following, end - NEWEST_RECORDS)
            return await self._sample_from(partition, newest) >= end and newest == following
        except RivvenError:  # The other partitions may still tell enough.
            return False

    async def _sample_from(self, partition: int, offset: int) -> int:
        """Adds one fetch to the evidence, and returns the offset after it.

        Uncommitted records count too, because their producers have hashed their keys all the same.
        """
        evidence = self._evidence
        found = await fetch(
            self._kafka,
            self._call,
            self._topic,
            {partition: offset},
            SAMPLE_BYTES,
            committed=False,
            patience_s=0,
        )
        job = found[partition].checked().batches, offset, evidence.key, partition, evidence.partitions
        sample = KeySample(*await self._workers.run("sample_keys", *job))
        evidence.add_sample(partition, sample)
        return sample.following
