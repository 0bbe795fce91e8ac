"""The requests that the console sends to a node, local or remote, and their handlers.

A node that only serves such requests imports neither the console's pages nor the web framework. The serving
node authorizes a relayed Kafka request itself. All other requests were authorized by the sending node.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

from msgspec import Struct, msgpack, structs

from rivven.api.authorization_gate import NotAuthenticated
from rivven.api.connection_session import ListenerFacts, Session
from rivven.api.dispatch import Dispatch
from rivven.audit.event_reader import EventFilter
from rivven.audit.events import AuditEvent, by_operator
from rivven.audit.trail import AuditTrail
from rivven.cluster.peer_interfaces import Buffers, Call, Links, decoded
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.groups.lag_evidence import Position
from rivven.http.admin.client_sessions import session_info
from rivven.http.console.responses import ListQuery, paginate
from rivven.identity.sessions import LiveSession, Sessions
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import peek_request_header
from rivven.rights.authorizer import Subject
from rivven.telemetry.source_status import SourceFacts, SourceKey
from rivven.transactions.service import Transactions
from rivven.transactions.state import AbortTransaction
from rivven.workers.pool import WorkerPool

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

CALL_SECONDS = 10
PROCESSES_MAX = 4
"""The size of the console's worker pool. One user may run two jobs, so that a search need not wait for a
verification of the audit trail.

Pool (Admin API and console): processes that search messages and the audit trail. Refusal: the job waits.
Share: two processes, round robin. Kept in: http.relay.console_node_calls.
"""

AUDIT_SECONDS = 100
NICENESS = 5


class KafkaCall(Struct, tag="kafka"):
    """A Kafka request on behalf of a user. The answer is the response frame and the throttle time."""

    subject: Subject
    request_id: str
    frame: bytes


class SearchAudit(Struct, tag="search"):
    wanted: EventFilter
    text: str
    limit: int
    cursor: str


class FindTokens(Struct, tag="tokens"):
    """Searches old audit lines for tokens. The answer has secrets, so no route may pass it on."""

    cursor: str


class VerifyAudit(Struct, tag="verify"):
    pass


class ReadAudit(Struct, tag="read-audit"):
    """Reads a page of the node's own audit files. The fields are the arguments of `read_trail`."""

    since: str
    cursor: str
    root_only: bool


class CatchUpTrail(Struct, tag="catch-up"):
    """Asks a node to write its pending audit events to a tenant's trail. `TenantTrails.catch_up` answers."""

    tenant: str


class ListSessions(Struct, tag="sessions"):
    query: dict[str, Any]
    root_only: bool = False


class EndSession(Struct, tag="end"):
    id: str
    reason: str


class FindCacheKey(Struct, tag="cache"):
    """Looks up a key of a cache. The answer is the offset of the key's record, or -1."""

    subject: Subject
    topic: str
    partition: int
    key: bytes


class ListIdsLikeStoredNames(Struct, tag="stored-names"):
    """Lists existing ids that look like a tenant's stored names. It is sent before the first tenant is
    created, and so only to nodes that support tenants.
    """


class ListFindings(Struct, tag="findings"):
    """Lists the personal data (PII) detected in the topics whose stored names have this prefix."""

    prefix: str


class ReadPrinted(Struct, tag="printed"):
    """Reads the log lines of one transform that runners have sent to this node."""

    key: str


class KeepSource(Struct, tag="source"):
    """Stores a runner's status report about a source on the receiving node, or with None removes it. Needs
    cluster level 7.
    """

    key: SourceKey
    facts: SourceFacts | None


class ReadHistory(Struct, tag="history"):
    key: int
    from_ms: int


class AbortOngoing(Struct, tag="abort"):
    """Aborts the open transaction of this stored transactional id. It is sent to the id's coordinator."""

    id: str


class Diagnose(Struct, tag="diagnose"):
    """Asks for the node's part of a support bundle, or only for its log levels."""

    levels_only: bool


class TrustClock(Struct, tag="clock"):
    """Reads the node's own clock. With `now_ms` it also gives the time that an operator vouches for."""

    now_ms: int | None


class ClearRefusals(Struct, tag="clear-refusals"):
    """Makes the node forget a user's refused passwords. A node of 0.7.0, which has none, refuses this."""

    name: str


class ListSecrets(Struct, tag="secrets"):
    """Asks for the node's `SecretReport`, which has only ids and digests."""


class CountJobs(Struct, tag="jobs"):
    """Asks a share group's coordinator for the `PartitionJobs` of some partitions. Needs cluster level 9."""

    group_id: str
    places: list[tuple[UUID, int]]
    log_starts: list[int] | None = None
    """The log start offset of each partition, if the lost jobs are to be counted. A node of 0.5.0 ignores it.
    """


class ListHeldLetters(Struct, tag="held-letters"):
    """Asks the coordinator of a redrive's position for its held letters. Needs cluster level 10."""

    group_id: str
    topic_id: UUID


class HoldLetters(Struct, tag="hold-letters"):
    """Has the coordinator of a redrive's position store it for one partition. Needs cluster level 10."""

    group_id: str
    place: tuple[UUID, int]
    position: int
    held: list[int]
    payer: str
    """The principal whose fair share of the coordinator's memory is charged."""


class ListDenials(Struct, tag="denials"):
    """Asks for the node's newest denials. The fields are the arguments of `RecentDenials.newest`."""

    realms: list[str]
    principal: str
    seconds: int
    limit: int
    names: list[str] | None = None


class InspectGroup(Struct, tag="group-evidence"):
    """Asks a group's coordinator for its `GroupEvidence`. A node of 0.6.0 refuses this and the next two."""

    group_id: str


class FindWaitingRecords(Struct, tag="waiting-records"):
    """Asks the leader of some partitions for the `WaitingRecord` at each position."""

    positions: list[Position]


class ListThrottles(Struct, tag="throttles"):
    """Asks for each `Throttle` of these principals' fetches of these topics, in the prefix's namespace."""

    prefix: str
    principals: list[str]
    topics: list[str]


Question = (
    ListIdsLikeStoredNames
    | InspectGroup
    | FindWaitingRecords
    | ListThrottles
    | ListDenials
    | CountJobs
    | ListHeldLetters
    | HoldLetters
    | TrustClock
    | ClearRefusals
    | ListSecrets
    | Diagnose
    | ReadHistory
    | ReadPrinted
    | KeepSource
    | AbortOngoing
    | ListFindings
    | KafkaCall
    | FindCacheKey
    | SearchAudit
    | VerifyAudit
    | ReadAudit
    | CatchUpTrail
    | FindTokens
    | ListSessions
    | EndSession
)


class NodeRelay:
    """Sends the console's requests to nodes, and serves them on this node. Only the event loop uses it.

    `audit_files` are the paths of the audit trail and of its public keys. `handlers` serve the requests of
    features, by tag.
    """

    def __init__(
        self,
        node_id: int,
        links: Links | None,
        dispatch: Dispatch,
        sessions: Sessions,
        transactions: Transactions,
        trail: AuditTrail,
        audit_files: tuple[str, str] | None,
        worker_start_failed: Callable[[], None],
        handlers: Mapping[str, Callable[[Any], Any]],
    ) -> None:
        self.node_id = node_id
        self._links = links
        self._dispatch = dispatch
        self._sessions = sessions
        self._unlisted = Sessions()
        """For the sessions of relayed requests, which nobody can list or end."""
        self._trail = trail
        self._audit_files = audit_files
        self._transactions = transactions
        self._handlers = handlers
        self._verifying = asyncio.Lock()
        self.workers = WorkerPool(
            PROCESSES_MAX,
            at_once=2,
            job_seconds_max=AUDIT_SECONDS,
            niceness=NICENESS,
            start_failed=worker_start_failed,
        )
        """The console has its own worker processes, so that no produce request waits for a search."""

    async def ask(self, node_id: int, question: Question) -> Any:
        """Send a request to a node, and return its answer as plain Python values. Raises RivvenError."""
        if node_id == self.node_id:
            return await self._answer(question)
        if self._links is None or node_id < 0:
            raise RivvenError(
                "no node that could answer this request is reachable now", ErrorCode.BROKER_NOT_AVAILABLE
            )
        seconds: float = AUDIT_SECONDS if isinstance(question, SearchAudit | VerifyAudit) else CALL_SECONDS
        request = msgpack.encode([question])
        return msgpack.decode(await self._links.call(node_id, Call.CONSOLE, [request], seconds))

    async def serve(self, request: memoryview) -> Buffers:
        """Answer the console of another node."""
        (question,) = decoded(request, tuple[Question])
        return [msgpack.encode(await self._answer(question))]

    async def _answer(self, question: Question) -> Any:
        if isinstance(question, KafkaCall):
            try:
                return await self._serve_kafka_request(question)
            except NotAuthenticated:  # This node's metadata is older or newer than the sending node's.
                reason = f"node {self.node_id} does not serve this namespace now"
                raise RivvenError(reason, ErrorCode.BROKER_NOT_AVAILABLE) from None
        if isinstance(question, AbortOngoing):
            await self._transactions.submit(AbortTransaction(question.id))
            return None
        if isinstance(question, EndSession):
            return self._end_session(question)
        if isinstance(question, ListSessions):
            shown = (
                each for each in self._sessions.all() if not (question.root_only and _belongs_to_tenant(each))
            )
            found, position = await paginate(shown, _session_key, ListQuery(**question.query))
            return {"items": [session_info(session).model_dump() for session in found], **position}
        if isinstance(question, SearchAudit | VerifyAudit | FindTokens | ReadAudit):
            return await self._answer_audit_request(question)
        answer = self._handlers[str(question.__struct_config__.tag)](question)
        return await answer if inspect.isawaitable(answer) else answer

    def _end_session(self, question: EndSession) -> bool:
        """End a session. Only this node knows which tenant owns the session, so it writes the tenant's audit
        event.
        """
        for each in self._sessions.all():
            if each.id == question.id and each.subject and (realm := each.subject.principal.realm):
                event = AuditEvent("session_change", "delete", f"session:{each.id}", reason=question.reason)
                self._trail.event(by_operator(event, realm))
        return self._sessions.kill(question.id, question.reason)

    async def _answer_audit_request(
        self, question: SearchAudit | VerifyAudit | FindTokens | ReadAudit
    ) -> Any:
        if self._audit_files is None:
            raise RivvenError("this node keeps no audit file; see audit.output", ErrorCode.RESOURCE_NOT_FOUND)
        path, keys = self._audit_files
        if isinstance(question, FindTokens):
            return await self.workers.run("find_tokens", path, question.cursor)
        if isinstance(question, ReadAudit):
            return await self.workers.run("read_trail", path, *structs.astuple(question))
        if isinstance(question, SearchAudit):
            await self._trail.stored_head()
            wanted = msgpack.encode(question.wanted)
            return await self.workers.run(
                "search_trail", path, wanted, question.text, question.limit, question.cursor
            )
        if self._verifying.locked():
            raise RivvenError(
                "the audit trail is being verified already; try again when that has ended",
                ErrorCode.THROTTLING_QUOTA_EXCEEDED,
            )
        async with self._verifying:
            head = await self._trail.stored_head()
            return await self.workers.run("verify_trail", path, keys, head.hash)

    async def _serve_kafka_request(self, call: KafkaCall) -> tuple[bytes, int]:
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


def _belongs_to_tenant(session: LiveSession) -> bool:
    return session.subject is not None and bool(session.subject.principal.realm)


def _session_key(session: LiveSession) -> str:
    subject = session.subject
    assert subject is not None
    return f"{subject.principal.qualified} {subject.host} {subject.client_id} {session.id:0>12}"
