"""The answer to a ShareFetch or ShareAcknowledge while it is built, and what its caller may read."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from uuid import UUID

from rivven.api.context import RequestContext
from rivven.api.fetch import denial
from rivven.cluster.metadata.image import MetadataImage
from rivven.core.turns import this_turn
from rivven.errors import ErrorCode
from rivven.groups.share.commands import Place
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import RESPONSES
from rivven.types import Operation, ResourceType


class Answer:
    def __init__(self, context: RequestContext) -> None:
        self.context = context
        self.fetching = context.api_key == ApiKey.SHARE_FETCH
        self.response: Any = RESPONSES[context.api_key]()
        self.entries: dict[Place, Any] = {}
        self.names: dict[UUID, str] = {}
        self.refused: dict[UUID, ErrorCode] = {}
        self.due = False
        """Whether it has records or an error, and so must not wait."""
        self._topics: dict[UUID, Any] = {}

    def entry(self, place: Place) -> Any:
        if place not in self.entries:
            response, (topic_id, index) = self.response, place
            if topic_id not in self._topics:
                self._topics[topic_id] = response.Topic(topic_id=topic_id)
                response.responses.append(self._topics[topic_id])
            unknown = response.LeaderIdAndEpoch(leader_id=-1, leader_epoch=-1)
            entry = self.entries[place] = response.Partition(partition_index=index, current_leader=unknown)
            if self.fetching:
                entry.records = b""
            self._topics[topic_id].partitions.append(entry)
        return self.entries[place]

    def fail(self, place: Place, code: ErrorCode) -> None:
        self.entry(place).error_code, self.due = code, True

    def acknowledged(self, place: Place, code: ErrorCode) -> None:
        if self.fetching:
            self.entry(place).acknowledge_error_code = code
        else:
            self.entry(place).error_code = code

    async def authorise(self, places: Iterable[Place], image: MetadataImage) -> None:
        """Fill `names` and `refused`. A repetition is audited only if it finds a permission revoked."""
        access, turn = self.context.access, this_turn()
        for topic_id in {place[0] for place in places} - self.refused.keys():
            topic = image.topics_by_id.get(topic_id)
            if topic is None:
                self.refused[topic_id] = ErrorCode.UNKNOWN_TOPIC_ID
            elif topic_id not in self.names or not access.filter(
                Operation.READ, ResourceType.TOPIC, (topic.name,)
            ):
                self.names[topic_id] = topic.name
                if code := denial(self.context, topic_id, topic.name):
                    self.refused[topic_id] = code
            if turn.over():
                await turn.next()

    def may_still_read(self, group_id: str) -> bool:
        access, right = self.context.access, (Operation.READ, ResourceType.GROUP)
        return bool(access.filter(*right, (group_id,))) or access.allowed(*right, group_id)
