"""Serves the Kafka requests that a node, this one or another, makes in the name of an HTTP caller."""

from __future__ import annotations

import asyncio

from rivven.api.authorization_gate import NotAuthenticated
from rivven.api.connection_session import ListenerFacts, Session
from rivven.api.dispatch import Dispatch
from rivven.cluster.peer_interfaces import Buffers
from rivven.cluster.questions import Question
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.identity.sessions import Sessions
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import peek_request_header
from rivven.rights.authorizer import Subject

VERSIONS = {
    ApiKey.LIST_TRANSACTIONS: 0,
    ApiKey.DESCRIBE_TRANSACTIONS: 0,
    ApiKey.DESCRIBE_CLIENT_QUOTAS: 1,
    ApiKey.ALTER_CLIENT_QUOTAS: 1,
    ApiKey.PRODUCE: 9,
    ApiKey.FETCH: 12,
    ApiKey.LIST_OFFSETS: 8,
    ApiKey.DESCRIBE_LOG_DIRS: 4,
    ApiKey.DESCRIBE_CONFIGS: 4,
    ApiKey.INCREMENTAL_ALTER_CONFIGS: 1,
    ApiKey.CREATE_TOPICS: 7,
    ApiKey.DELETE_TOPICS: 5,
    ApiKey.CREATE_PARTITIONS: 3,
    ApiKey.DELETE_RECORDS: 2,
    ApiKey.DELETE_GROUPS: 2,
    ApiKey.LIST_GROUPS: 5,
    ApiKey.DESCRIBE_GROUPS: 5,
    ApiKey.CONSUMER_GROUP_DESCRIBE: 1,
    ApiKey.STREAMS_GROUP_DESCRIBE: 0,
    ApiKey.SHARE_GROUP_DESCRIBE: 1,
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: 1,
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: 0,
    ApiKey.OFFSET_FETCH: 8,
    ApiKey.OFFSET_COMMIT: 8,
    ApiKey.CREATE_ACLS: 3,
    ApiKey.DELETE_ACLS: 3,
}
"""The Kafka APIs that the console and the caches may relay, with the version used for each."""

NOT_RELAYED = "a console does not make this request"
"""The error for an API that is not in `VERSIONS`. Older nodes send the same text for the APIs that they lack.
"""


class KafkaCall(Question[tuple[bytes, int]], tag="kafka"):
    """A Kafka request on behalf of a user. The answer is the response frame and the throttle time."""

    subject: Subject
    request_id: str
    frame: bytes


class RelayedRequests:
    """Answers `KafkaCall`. Only the event loop uses it."""

    def __init__(self, node_id: int, dispatch: Dispatch) -> None:
        self._node_id = node_id
        self._dispatch = dispatch
        self._unlisted = Sessions()
        """For the sessions of relayed requests, which nobody can list or end."""

    async def answer(self, call: KafkaCall) -> tuple[bytes, int]:
        try:
            return await self._serve(call)
        except NotAuthenticated:  # This node's metadata is older or newer than the sending node's.
            reason = f"node {self._node_id} does not serve this namespace now"
            raise RivvenError(reason, ErrorCode.BROKER_NOT_AVAILABLE) from None

    async def _serve(self, call: KafkaCall) -> tuple[bytes, int]:
        """Serve a Kafka request that the console has relayed, as a client's connection would, so that this
        node authorises it, charges its quotas and audits it.
        """
        if peek_request_header(call.frame)[0] not in VERSIONS:
            raise InvalidRequest(NOT_RELAYED)
        while self._dispatch.is_waiting_for_audit((room := asyncio.Event()).set, call.subject):
            await room.wait()
        subject = call.subject
        listener = ListenerFacts(subject.listener, subject.tls, False, "", 0)
        session = Session(listener, subject.host, None, self._unlisted, subject=subject, awaits_bucket=True)
        session.id = call.request_id
        session.may_postpone_produce = False  # The console keeps a user's throttle across its requests.
        try:
            return await self._dispatch_frame(session, memoryview(bytearray(call.frame)))
        finally:
            session.detach()

    async def _dispatch_frame(self, session: Session, frame: memoryview) -> tuple[bytes, int]:
        """Returns the response and the throttle time. `frame` is writable: offsets are patched in place."""
        throttles = [0]
        answered: asyncio.Future[Buffers | None] = asyncio.get_running_loop().create_future()
        pending = self._dispatch.serve(
            session, frame, answered.set_result, throttles.append, lambda: answered.set_result(None)
        )
        if pending is None:
            if (produced := await asyncio.shield(answered)) is None:
                raise RivvenError(
                    "the write failed; the broker's log says why", ErrorCode.UNKNOWN_SERVER_ERROR
                )
            return b"".join(produced), max(throttles)
        assert callable(pending), "a new session repeats nothing"
        buffers, lease = await pending()
        try:
            return b"".join(buffers or ()), max(throttles)
        finally:
            if lease is not None:
                lease.release()
