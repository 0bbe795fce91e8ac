"""Injects faults into the broker's real dispatch, listener and file system.

Each class here subclasses the broker's own, and changes only what an active fault requires.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Any

from rivven.api.connection_session import ListenerFacts
from rivven.api.dispatch import Dispatch, KafkaRequest
from rivven.api.fetch import ERROR_OF_ALL_SINCE, fetch_failed
from rivven.errors import ErrorCode
from rivven.log.files import OsFiles
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import RESPONSES, MetadataResponse
from rivven.server.listener import Listener
from rivven.testing.active_faults import FaultKind, FaultsInForce

OF_FETCH_SESSIONS = frozenset(
    {
        ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
        ErrorCode.INVALID_FETCH_SESSION_EPOCH,
        ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
    }
)
"""The errors that a Fetch response carries as a whole. All others are errors of partitions."""


class FaultyDispatch(Dispatch):
    """A `Dispatch` with faults. Requests are decoded, authorised and counted as usual. A failing request
    skips its handler; a delayed one is handled first, and only its response waits."""

    prepares = False

    def __init__(self, shipped: Dispatch, faults: FaultsInForce) -> None:
        vars(self).update(vars(shipped))  # `Dispatch` has no per-connection state.
        self._faults = faults

    async def perform(self, call: KafkaRequest) -> Any:
        if call.row.start is not None:  # A long Produce: `start` gets its chunks.
            return await super().perform(call)
        key = call.row.key
        response = self._refusal(call)
        if response is None:
            response = await super().perform(call)
            if (
                isinstance(response, MetadataResponse)
                and response.topics
                and self._faults.has(FaultKind.ERROR, key)
            ):
                _refuse_topics(response, ErrorCode(int(self._faults.apply_to_request(FaultKind.ERROR, key))))
        late = self._faults.apply_to_request(FaultKind.DELAY, key)
        if late:
            await asyncio.sleep(late)
        if self._faults.has(FaultKind.SILENCE):
            await asyncio.Event().wait()  # until the connection closes
        return response

    def start(self, call: KafkaRequest, respond: Callable[[Any], None]) -> int:
        late = self._faults.apply_to_request(FaultKind.DELAY, ApiKey.PRODUCE)

        def answer(response: Any) -> None:
            if self._faults.has(FaultKind.SILENCE):
                return
            if late:
                asyncio.get_running_loop().call_later(late, respond, response)
            else:
                respond(response)

        response = self._refusal(call)
        if response is None:
            return super().start(call, answer)
        if call.request.acks == 0:  # acks=0 has no response, so disconnect.
            call.context.session.closing = "a test has Produce fail"
            response = None
        answer(response)
        return 0

    def charge_quotas(self, call: KafkaRequest, response: Any) -> int:
        silence_ms = super().charge_quotas(call, response)
        if call.context.subject is None or not hasattr(response, "throttle_time_ms"):
            return silence_ms
        asked_ms = round(self._faults.apply_to_request(FaultKind.THROTTLE, call.row.key) * 1000)
        if asked_ms <= silence_ms:
            return silence_ms
        response.throttle_time_ms = asked_ms
        return asked_ms

    def _refusal(self, call: KafkaRequest) -> Any:
        """Returns the error response if an injected fault makes this request fail, else None."""
        key, version, request = call.row.key, call.context.api_version, call.request
        if key is ApiKey.METADATA or not self._faults.has(FaultKind.ERROR, key):
            return None
        if key is ApiKey.FETCH and version >= ERROR_OF_ALL_SINCE and request.session_epoch > 0:
            # An incremental fetch omits unchanged partitions. Force a full fetch, whose partitions then fail.
            return RESPONSES[key](error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        code = ErrorCode(int(self._faults.apply_to_request(FaultKind.ERROR, key)))
        if key is not ApiKey.FETCH or code in OF_FETCH_SESSIONS:
            return call.row.failure(request, version, code)
        response = fetch_failed(request, ERROR_OF_ALL_SINCE - 1, code)
        for topic, asked in zip(response.responses, request.topics, strict=True):
            topic.topic_id = asked.topic_id
        return response


def _refuse_topics(response: Any, code: ErrorCode) -> None:
    """Fails the topics of a Metadata response, but keeps the brokers, so that clients can retry."""
    topics = [getattr(entry, "topic", entry) for entry in response.topics]
    response.topics = [
        MetadataResponse.MetadataResponseTopic(error_code=code, name=topic.name, topic_id=topic.topic_id)
        for topic in topics
    ]


class FaultyListener(Listener):
    """A listener that can cut, refuse or ignore connections, as the active faults require."""

    def __init__(
        self,
        info: ListenerFacts,
        sockets: list[socket.socket],
        *,
        faults: FaultsInForce,
        dispatch: Dispatch,
        **given: Any,
    ) -> None:
        super().__init__(info, sockets, dispatch=FaultyDispatch(dispatch, faults), **given)
        self._faults = faults
        self._unheard: list[socket.socket] = []
        """The sockets accepted during a silence fault, which are never read."""

    def forget_failed_logins(self) -> None:
        """Resets the count of failed logins, each of which doubles the delay of the next refusal."""
        self._admission.forget_failures()

    def close_connections(self) -> int:
        """Close every connection, whatever is pending; returns how many there were."""
        found = len(self.connections) + len(self._unheard)
        for connection in list(self.connections):
            connection.abort("cut by a test")
        while self._unheard:
            self._unheard.pop().close()
        return found

    def _admit(self, sock: socket.socket, host: str, port: int) -> None:
        if self._faults.has(FaultKind.UNREACHABLE):
            sock.close()
        elif self._faults.has(FaultKind.SILENCE):
            self._unheard.append(sock)
        else:
            super()._admit(sock, host, port)


class FillableFiles(OsFiles):
    """The real file system, except that it reports no free space during a full-disk fault."""

    def __init__(self, faults: FaultsInForce) -> None:
        super().__init__()
        self._faults = faults

    def free_bytes(self, path: str) -> int:
        return 0 if self._faults.has(FaultKind.FULL_DISK) else super().free_bytes(path)
