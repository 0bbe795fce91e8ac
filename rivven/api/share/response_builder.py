"""The answer to a ShareFetch or ShareAcknowledge while it is built, and what its caller may read."""

from __future__ import annotations

from collections.abc import Iterable
from uuid import UUID

from rivven.api.permissions import READ_TOPIC
from rivven.api.request_context import RequestContext
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import ShareAcknowledgeResponse, ShareFetchResponse
from rivven.types import Operation, PartitionById, ResourceType

Response = ShareFetchResponse | ShareAcknowledgeResponse
_Entry = ShareFetchResponse.Partition | ShareAcknowledgeResponse.Partition


class Answer:
    def __init__(self, context: RequestContext) -> None:
        self.context = context
        fetching = context.api_key == ApiKey.SHARE_FETCH
        self.response: Response = ShareFetchResponse() if fetching else ShareAcknowledgeResponse()
        self.entries: dict[PartitionById, _Entry] = {}
        self.names: dict[UUID, str] = {}
        self.refused: dict[UUID, ErrorCode] = {}
        self.due = False
        """Whether the response has records or an error, and so must be sent without waiting."""
        self._fetched: dict[UUID, ShareFetchResponse.Topic] = {}
        self._acknowledged: dict[UUID, ShareAcknowledgeResponse.Topic] = {}

    def entry(self, topic_partition: PartitionById) -> _Entry:
        if topic_partition not in self.entries:
            response = self.response
            if isinstance(response, ShareFetchResponse):
                self.entries[topic_partition] = self._fetch_entry(response, *topic_partition)
            else:
                self.entries[topic_partition] = self._acknowledge_entry(response, *topic_partition)
        return self.entries[topic_partition]

    def _fetch_entry(self, response: ShareFetchResponse, topic_id: UUID, index: int) -> _Entry:
        if topic_id not in self._fetched:
            self._fetched[topic_id] = response.Topic(topic_id=topic_id)
            response.responses.append(self._fetched[topic_id])
        unknown = response.LeaderIdAndEpoch(leader_id=-1, leader_epoch=-1)
        entry = response.Partition(partition_index=index, current_leader=unknown, records=b"")
        self._fetched[topic_id].partitions.append(entry)
        return entry

    def _acknowledge_entry(self, response: ShareAcknowledgeResponse, topic_id: UUID, index: int) -> _Entry:
        if topic_id not in self._acknowledged:
            self._acknowledged[topic_id] = response.Topic(topic_id=topic_id)
            response.responses.append(self._acknowledged[topic_id])
        unknown = response.LeaderIdAndEpoch(leader_id=-1, leader_epoch=-1)
        entry = response.Partition(partition_index=index, current_leader=unknown)
        self._acknowledged[topic_id].partitions.append(entry)
        return entry

    def fail(self, topic_partition: PartitionById, code: ErrorCode) -> None:
        self.entry(topic_partition).error_code, self.due = code, True

    def acknowledged(
        self, topic_partition: PartitionById, code: ErrorCode, message: str | None = None
    ) -> None:
        entry = self.entry(topic_partition)
        if isinstance(entry, ShareFetchResponse.Partition):
            entry.acknowledge_error_code, entry.acknowledge_error_message = code, message
        else:
            entry.error_code, entry.error_message = code, message

    async def authorise(self, topic_ids: Iterable[UUID]) -> None:
        """Check Read on each topic, and fill `names` and `refused`.

        A recheck is audited only if it is denied.
        """
        gate, turn = self.context.names, current_time_slice()
        for topic_id in set(topic_ids) - self.refused.keys():
            if (topic := gate.by_id(topic_id)) is None:
                self.refused[topic_id] = ErrorCode.UNKNOWN_TOPIC_ID
            elif topic_id not in self.names:
                self.names[topic_id] = topic.name
                if isinstance(code := gate.resolve(READ_TOPIC, topic_id), ErrorCode):
                    self.refused[topic_id] = code
            elif gate.was_revoked(Operation.READ, ResourceType.TOPIC, topic.name):
                self.refused[topic_id] = gate.denial(topic_id)
            if turn.over():
                await turn.next()

    def may_still_read(self, group_id: str) -> bool:
        return not self.context.names.was_revoked(Operation.READ, ResourceType.GROUP, group_id)
