"""Asks a topic's leaders whether it holds records, in the name of whoever makes a change."""

from __future__ import annotations

from typing import NamedTuple

from rivven.api.offsets import EARLIEST, LATEST
from rivven.errors import RivvenError
from rivven.features.data_rules.plan_builder import owning_namespace
from rivven.http.relay.in_process_client import InProcessClient, OnBehalf, raise_on_error
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.rights.request_access import Access
from rivven.types import Operation, ResourceType


class Caller(NamedTuple):
    access: Access
    request_id: str
    realm: str
    """The caller's namespace, or "" for the root."""


class RecordAges:
    """Answers None where the caller may not describe the topic, or a leader is silent, or for a bridge."""

    def __init__(self, kafka: InProcessClient, caller: Caller | None) -> None:
        self._kafka = kafka
        self._caller = caller

    def may_describe(self, stored: str) -> bool:
        caller = self._caller
        if caller is None or owning_namespace(self._kafka.metadata.image, stored) != caller.realm:
            return False
        return caller.access.sees(Operation.DESCRIBE, ResourceType.TOPIC, stored)

    async def has_records(self, stored: str) -> bool | None:
        if stored not in self._kafka.metadata.image.topics:
            return False
        return await self._offsets_differ(stored, EARLIEST, LATEST)

    async def has_records_before(self, stored: str, at_ms: int) -> bool | None:
        """Whether a partition begins with a record whose timestamp is before `at_ms`."""
        return await self._offsets_differ(stored, 0, at_ms)

    async def _offsets_differ(self, stored: str, first: int, second: int) -> bool | None:
        if not self.may_describe(stored):
            return None
        try:
            return await self._list_offsets(stored, first) != await self._list_offsets(stored, second)
        except RivvenError:
            return None

    async def _list_offsets(self, stored: str, timestamp: int) -> dict[int, int]:
        kafka, caller, kind = self._kafka, self._caller, m.ListOffsetsRequest
        assert caller is not None and caller.access.subject is not None
        sender = OnBehalf(caller.access.subject, caller.request_id)
        name = strip_namespace_prefix(stored) if caller.realm else stored
        by_leader: dict[int, list[int]] = {}
        for index in range(kafka.metadata.partition_count(stored)):
            by_leader.setdefault(kafka.leader(stored, index), []).append(index)
        found: dict[int, int] = {}
        for leader, indexes in by_leader.items():
            asked = [
                kind.ListOffsetsPartition(partition_index=index, timestamp=timestamp) for index in indexes
            ]
            request = kind(replica_id=-1, topics=[kind.ListOffsetsTopic(name=name, partitions=asked)])
            response = await kafka.send(sender, ApiKey.LIST_OFFSETS, request, leader)
            for entry in response.topics[0].partitions:
                found[entry.partition_index] = raise_on_error(entry).offset
        return found
