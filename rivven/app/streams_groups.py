"""Builds the handlers of streams groups at their first use, so that other brokers do not pay for them."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from rivven.api.api_table import Handler
from rivven.api.dispatch import Dispatch
from rivven.groups.service import GroupCoordinator
from rivven.protocol.api import ApiKey


def streams_handler(coordinator: GroupCoordinator, dispatch: Callable[[], Dispatch]) -> Handler:
    """Returns one handler for both streams group APIs. `dispatch` is lazy, because it is built later."""

    @cache
    def handlers() -> dict[int, Handler]:
        from rivven.api.streams.groups import StreamsGroupHandlers
        from rivven.api.streams.internal_topics import InternalTopics

        on = StreamsGroupHandlers(coordinator, InternalTopics(dispatch()))
        return {ApiKey.STREAMS_GROUP_HEARTBEAT: on.heartbeat, ApiKey.STREAMS_GROUP_DESCRIBE: on.describe}

    return lambda context, request: handlers()[context.api_key](context, request)
