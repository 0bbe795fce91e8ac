"""Creates the internal topics of a topology, with a CreateTopics request on the member's own session.

That request is served like any other, so the same rights, limits, quotas and audit apply.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from rivven.api.dispatch import Dispatch
from rivven.api.request_context import RequestContext
from rivven.errors import ErrorCode
from rivven.groups.streams.topology import InternalTopic
from rivven.protocol import codec
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey

TOPICS_AT_ONCE = 100
"""The most topics that one heartbeat creates and waits for. The next heartbeat creates more."""

_KEY, _VERSION = ApiKey.CREATE_TOPICS, 4
_Create = m.CreateTopicsRequest


class InternalTopics:
    def __init__(self, dispatch: Dispatch) -> None:
        self._dispatch = dispatch
        self._paused: dict[object, str] = {}
        """Why topic creation is paused for a principal, or for a principal in one group."""

    async def create(
        self, context: RequestContext, group_id: str, topics: Sequence[InternalTopic], retry_ms: int
    ) -> str:
        """Try to create missing internal topics. Returns the status text for the member."""
        assert context.subject is not None
        who, loop = context.subject.principal, asyncio.get_running_loop()
        if reason := self._paused.get(who) or self._paused.get((who, group_id)):
            return reason
        reason = self._paused[who, group_id] = "they are being created"
        pause_ms = 0
        try:
            results, throttle_ms = await self._send(context, topics[:TOPICS_AT_ONCE])
            # A muted connection would lose its session, so the next creation waits instead.
            if throttle_ms and who not in self._paused:
                self._paused[who] = "their creation waits for a quota"
                loop.call_later(throttle_ms / 1000, self._paused.pop, who)
            for each in results:
                if each.error_code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
                    reason = self._paused[who, group_id] = (
                        f"{each.name} cannot be created: {each.error_message}"
                    )
                    pause_ms = retry_ms
        finally:
            loop.call_later(pause_ms / 1000, self._paused.pop, (who, group_id))
        return reason

    async def _send(
        self, context: RequestContext, topics: Sequence[InternalTopic]
    ) -> tuple[list[m.CreateTopicsResponse.CreatableTopicResult], int]:
        if context.session.is_login_expired:
            return [], 0
        wanted = [
            _Create.CreatableTopic(
                name=context.names.topic_name(topic.name),
                num_partitions=topic.partitions,
                replication_factor=topic.replication_factor or -1,
                configs=[_Create.CreatableTopicConfig(name=key, value=value) for key, value in topic.configs],
            )
            for topic in topics
        ]
        header = codec.RequestHeader(_KEY, _VERSION, context.correlation_id, context.client_id)
        request = _Create(topics=wanted, timeout_ms=0)  # A heartbeat must not wait for a quota.
        frame = codec.request_header_bytes(header) + codec.write_request(_KEY, _VERSION, request)
        pending = self._dispatch.serve(
            context.session, memoryview(frame), lambda _answer: None, lambda _ms: None, lambda: None
        )
        assert callable(pending), "it is neither a Produce nor a Fetch"
        buffers, _ = await pending()
        body = memoryview(b"".join(buffers or ()))[4:]
        _, position = codec.parse_response_header(_KEY, _VERSION, body)
        response = codec.parse_response(_KEY, _VERSION, body[position:])
        return response.topics, response.throttle_time_ms
