"""Translates between Kafka frames and the gate: it decodes a request, charges quotas and encodes the answer.

A connection calls `Dispatch.serve` once for each frame. This module must not decide about rights or audit.

A request may name 200,000 things, and one thread serves everybody. Every loop over what a client sent
therefore pauses when its time slice is over (`rivven.core.time_slices`).

The way of a request
--------------------
A decoded request is a *call* (`KafkaRequest`).

    accept (decode, authorise) -> perform or start (handler) -> settle (quotas) -> encode

| frame                            | way                                                                  |
|----------------------------------|----------------------------------------------------------------------|
| a repeated Produce or a Fetch    | offered to `session.prepared`, which does not decode it (`fast_paths`) |
| any other short Produce          | `_decode_produce` starts it at once, and a callback gets the answer  |
| everything else                  | the connection runs the coroutine `_answer_frame`, which may wait    |

A request is *long* if it cannot be decoded in one step. `accept` then raises LongRequest before it authorises
anything, and `_accept_long` begins again with pauses.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Generator, Hashable, Iterable
from functools import partial
from operator import attrgetter
from typing import Any

from rivven.api.api_table import Answer, Respond, Row, Table
from rivven.api.authorization_gate import Gate, GatedRequest, NotAuthenticated
from rivven.api.connection_session import Session
from rivven.api.fast_paths import (
    HEAD_BYTES_MAX,
    PRODUCES_MAX,
    Buffers,
    Header,
    Prepared,
    PreparedFetch,
    PreparedProduce,
)
from rivven.api.memory_budget import Lease
from rivven.api.name_authorization import Names
from rivven.api.permissions import DENIED_CODES, Failure, Open, Permission, Reach, Require, Split
from rivven.api.produce_charges import Charge, ProduceAccount
from rivven.api.produce_memory import BATCH_BYTES, REQUEST_BYTES, ProduceMemory
from rivven.api.realm_security import LiveRealms
from rivven.api.request_context import RequestContext
from rivven.api.tenant_time_slices import Pacing
from rivven.api.throttling import Throttling, Usage, measure_loop_time
from rivven.audit.events import AuditEvent
from rivven.audit.request_context import CURRENT
from rivven.clock import Clock
from rivven.core.deadlines import run_with_deadline
from rivven.core.time_slices import Scheduler, TimeSlice
from rivven.errors import ErrorCode, RivvenError
from rivven.identity.sasl import SaslState
from rivven.protocol.api import APIS, ApiKey
from rivven.protocol.codec import (
    EncodedBody,
    parse_request,
    parse_request_header,
    parse_request_in_pieces,
    write_response_buffers,
    write_response_in_pieces,
)
from rivven.protocol.exceptions import UnsupportedApi
from rivven.protocol.message_splitting import clear_in_chunks, join, split_message
from rivven.protocol.messages import ProduceResponse
from rivven.protocol.namespaces import ROOT_TRANSLATION, Translation
from rivven.protocol.schema import Response, Struct
from rivven.protocol.versions import unsupported_version_frame
from rivven.records.batch import HEADER_BYTES
from rivven.rights.authorizer import Subject
from rivven.telemetry import Metrics
from rivven.types import CLUSTER_NAME, ResourceType

_log = logging.getLogger("rivven.api")

SHORT_BYTES = 1024
"""A request up to this size has too few entries to need decoding in chunks."""

PRODUCE_PIECE = 100
"""How many partitions and topics of a long Produce are appended between two pauses: about 2 ms of work."""

PIECES_WAITING = 20
"""How many chunks of a long Produce may wait for the disk together, so that one fsync covers them all."""

PRODUCE_KEY = ApiKey.PRODUCE.to_bytes(2, "big")
"""The API key of Produce, as the first bytes of its frame."""

_FETCH_KEY = ApiKey.FETCH.to_bytes(2, "big")
_PRODUCE, _FETCH = int(ApiKey.PRODUCE), int(ApiKey.FETCH)
_API_NAMES = {key: key.name for key in ApiKey}  # Reading an enum's name costs two calls.
_API_VERSIONS = int(ApiKey.API_VERSIONS)
_OWN_HANDLERS = (Reach.NAMESPACE, Reach.TENANT)
_AUTHENTICATED = SaslState.AUTHENTICATED
_CLUSTER = ResourceType.CLUSTER
_partition_data = attrgetter("partition_data")

PendingAnswer = Callable[[], Awaitable[tuple[Buffers | None, Lease | None]]]
"""An async function that produces a response, together with the memory that is reserved for it (a `Lease`).

The lease must be released once the response is sent.
"""

RawToken = Callable[[Session, bytes], Awaitable[Buffers]]


class LongRequest(Exception):
    """Raised by `Dispatch.accept` for a request that must be decoded in chunks, by `_accept_long`."""


class Postponed(Exception):
    """Raised by `Dispatch.serve` for a frame that must be served again after `milliseconds`.

    Nothing of it has been authorised, appended or charged.
    """

    def __init__(self, milliseconds: int) -> None:
        super().__init__(milliseconds)
        self.milliseconds = milliseconds


class KafkaRequest(GatedRequest[Answer]):
    """A decoded Kafka request, until it is answered."""

    __slots__ = ("_metrics", "audited", "context", "denied", "refused", "request", "row", "turn", "usage")

    log = _log

    def __init__(
        self, row: Row, context: RequestContext, turn: TimeSlice, metrics: Metrics, request: Any = None
    ) -> None:
        self.row = row
        self.rules = row.rules
        self.audited = row.audited is not None
        self.context = context
        self.access = context.access
        self.turn = turn
        self.request = request
        self._metrics = metrics
        self.denied: list[tuple[Split, list[Struct | str]]] = []
        """The items, such as topics, that were removed from the request for lack of permission, by the
        `Split` rule that denied them.
        """
        self.refused: Require | None = None
        """The authorisation rule that refused the whole request, if any."""
        self.usage: Usage | None = None
        """The resources that this request has used, to be charged to quotas. None while no quota applies."""

    def __str__(self) -> str:
        return self.row.key.name

    def resource(self, rule: Permission) -> str:
        if rule.resource_type is _CLUSTER:
            return CLUSTER_NAME
        return getattr(self.request, self.row.entities[rule.resource_type].name) or ""

    def items(self, rule: Split) -> Iterable[tuple[str, Struct | str]]:
        marked = self.row.entities[rule.resource_type]
        items = getattr(self.request, marked.name) or ()
        if self.context.api_version >= marked.ids_from:
            return map(self._resolve_topic_name, items)
        names = items if marked.item_field is None else map(attrgetter(marked.item_field), items)
        return zip(names, items, strict=True)

    def _resolve_topic_name(self, item: Any) -> tuple[str, Any]:
        """Give an item the name of its topic id. An unknown id gets a name that no topic can have."""
        topic = self.context.names.by_id(item.topic_id)
        item.name = f"id:{item.topic_id}" if topic is None else topic.name
        return item.name, item

    def denial(self, rule: Split, item: Any) -> ErrorCode:
        """Returns the error code for an item of the request, such as a topic, that was removed for lack of
        permission.
        """
        if self.context.api_version >= self.row.entities[rule.resource_type].ids_from:
            return self.context.names.denial(item.topic_id)
        return DENIED_CODES[rule.resource_type]

    def deny(self, rule: Permission | Split, denied: list[Any], allowed: list[Any]) -> None:
        self._metrics.denied(self.row.key)
        if isinstance(rule, Split):
            self.denied.append((rule, denied))
            setattr(self.request, self.row.entities[rule.resource_type].name, allowed)
        else:
            assert isinstance(rule, Require)
            self.refused = rule

    def cluster_right_suffices(self, name: str) -> bool:
        return self.context.names.cluster_right_suffices(name)

    def handle(self) -> Awaitable[Answer]:
        assert self.row.handler is not None
        if (timeout_ms := getattr(self.request, "timeout_ms", 0)) > 0:
            return run_with_deadline(timeout_ms, partial(self.row.handler, self.context, self.request))
        return self.row.handler(self.context, self.request)

    async def failure(self, error: Exception | None) -> Response:
        code, reason = ErrorCode.UNKNOWN_SERVER_ERROR, ""
        if isinstance(error, RivvenError):
            code, reason = error.code, error.message
        elif error is not None:
            self._metrics.failed(self.row.key)
        return await self.turn.through(
            _build_error_response(self, partial(self.row.failure, reason=reason), code)
        )

    async def intents(self) -> list[AuditEvent]:
        assert self.row.audited is not None
        return await self.turn.through(self.row.audited.intents(self.context, self.request))

    async def results(self, answer: Answer) -> list[AuditEvent]:
        assert self.row.audited is not None and isinstance(answer, Response)
        return await self.turn.through(self.row.audited.results(self.context, self.request, answer))

    def abandoned(self) -> list[AuditEvent]:
        assert self.row.audited is not None
        return self.row.audited.abandoned(self.context, self.request)


class Dispatch:
    """Serves Kafka requests by the API table. It holds no per-connection state."""

    prepares = True
    """Whether a connection's repeated requests may be served from `session.prepared`, without being decoded.
    """

    def __init__(
        self,
        table: Table,
        gate: Gate,
        clock: Clock,
        observer: Metrics,
        raw_token: RawToken,
        throttling: Throttling | None = None,
        realms: LiveRealms | None = None,
        produce_memory: ProduceMemory | None = None,
    ) -> None:
        self.produce_memory = produce_memory or ProduceMemory()
        """Whoever gives a Produce to `serve` waits for room in this pool first."""
        self._realms = realms
        self._turns = Scheduler()
        self._throttling = throttling
        self.pacing = Pacing(clock) if throttling is None else throttling.pacing
        self._trail = gate.trail
        self.may_hold_back = gate.trail is not None and gate.trail.blocks
        """Whether the audit queue can block requests. If not, callers can skip `is_waiting_for_audit`."""
        self._raw_token = raw_token
        self._rows = table.rows
        self._gate = gate
        self._clock = clock
        self._metrics = observer

    @property
    def active_throttling(self) -> Throttling | None:
        """The quotas' keeper, or None while nothing is limited or measured."""
        return self._throttling if self._throttling is not None and self._throttling.active else None

    def serve(
        self,
        session: Session,
        frame: memoryview,
        produced: Callable[[Buffers | None], None],
        mute: Callable[[int], None],
        failed: Callable[[], None],
    ) -> PendingAnswer | PreparedFetch | None:
        """Serve one frame. Raises ProtocolError if the connection must close, and Postponed if it must wait.

        A short Produce is appended at once, and None is returned. `produced` gets its answer, possibly before
        this returns; after an unexpected error, `failed` is called instead. For any other frame, the
        connection runs or parks what is returned, and starts nothing else meanwhile. `mute` gets the
        milliseconds for which a client that is over its quota must not be read.
        """
        prepared, known = session.prepared, None
        # A prepared request skips `_read_header`, so the checks of the login are repeated here.
        if (
            prepared is not None
            and prepared.subject is session.subject
            and (session.exchange is None or session.exchange.state is _AUTHENTICATED)
            and (session.expires_at_ms is None or not session.is_login_expired)
        ):
            if frame[0:2] == _FETCH_KEY:
                fetch = self._accept_fetch(session, prepared, frame)
                if fetch is not None:
                    return fetch
            size = len(frame)
            for each in prepared.produces:
                if size < each.front.size:
                    continue
                start, number, head = each.front.unpack_from(frame)
                if head == each.head and start == each.start:
                    if each.serve(frame, number, self._clock.now_ms(), produced, mute, failed):
                        self._metrics.took_path(_PRODUCE, "fast")
                        return None
                    known = each
                    break
        key = None if session.expects_raw_token else frame[0:2].tobytes()
        if key == PRODUCE_KEY:
            return self._decode_produce(session, frame, produced, mute, failed, known=known)
        if key == _FETCH_KEY:
            self._metrics.took_path(_FETCH, "general")
        return partial(self._answer_frame, session, frame, mute)

    def _accept_fetch(self, session: Session, prepared: Prepared, frame: memoryview) -> PreparedFetch | None:
        """Offer a Fetch to the connection's fast path. Returns that path if it has accepted the frame."""
        backoff, fetch = prepared.fetch_backoff, prepared.fetch
        if backoff.skips:
            backoff.skips -= 1
            return None
        if fetch is None or not fetch.recognises(frame):
            fetch = prepared.fetch = self._prepare_fetch(session, prepared, frame)
        if fetch is not None and fetch.accept(frame, self._clock.now_ms()):
            return fetch
        backoff.note_declined()
        return None

    def _prepare_fetch(self, session: Session, prepared: Prepared, frame: memoryview) -> PreparedFetch | None:
        """Build the fast path for the fetches that have this frame's header, if there can be one."""
        call, body_at = self._read_header(session, frame)
        assert call is not None
        # A new client id has given the session another subject, for which nothing is prepared yet.
        if (
            call.row.prepare_fetch is None
            or session.subject is not prepared.subject
            or body_at > HEAD_BYTES_MAX
        ):
            return None
        return call.row.prepare_fetch(call.context, Header.of(frame, body_at), prepared.fetch_backoff)

    def _postpone_if_in_debt(self, session: Session, frame: memoryview) -> None:
        """Raises Postponed if a connection's first Produce must wait for its user's quota."""
        if self._throttling is None or not self._throttling.active:
            return
        header, _ = parse_request_header(frame)
        subject = session.subject_of(header.client_id or "")
        if subject is not None and (wait_ms := self._throttling.first_produce_wait_ms(subject)):
            raise Postponed(wait_ms)

    def _decode_produce(
        self,
        session: Session,
        frame: memoryview,
        produced: Callable[[Buffers | None], None],
        mute: Callable[[int], None],
        failed: Callable[[], None],
        *,
        known: PreparedProduce | None,
    ) -> PendingAnswer | None:
        """Decode and serve a Produce. `known` is the prepared one that has declined it, if any."""
        if session.may_postpone_produce:  # No fast path exists before the first Produce.
            session.may_postpone_produce = False
            self._postpone_if_in_debt(session, frame)
        self._metrics.took_path(_PRODUCE, "general")
        try:
            call = self.accept(session, frame)
        except LongRequest:
            # Until it is decoded, it counts as having as many batches as could fit.
            account = self._produce_account(session)
            size = len(frame) + len(frame) // HEADER_BYTES * BATCH_BYTES
            account.unclaimed = Charge(account, size, session.frame_lease)
            return partial(self._answer_long_produce, session, frame, mute)
        assert isinstance(call, KafkaRequest)
        if call.refused is not None:
            return partial(self._answer_frame, session, frame, mute, call)
        account = self._produce_account(session)
        if call.row.prepare is not None and (prepared := self._request_cache(call)):
            if known is None and len(prepared.produces) < PRODUCES_MAX:
                known = call.row.prepare(call.context, call.request)
                if known is not None:
                    prepared.produces.append(known)
            if known is not None:
                known.learn(call.request)

        def respond(response: ProduceResponse | None) -> None:
            if throttle_ms := self.charge_quotas(call, response):
                mute(throttle_ms)
            produced(None if response is None else self.encode(call, response))

        charge = call.context.charge = Charge(account, _produce_bytes(frame, call), session.frame_lease)
        try:
            if throttle_ms := self.start(call, partial(respond_or_fail, respond, failed)):
                mute(throttle_ms)
        except Exception:  # noqa: BLE001 - an error code would make the client send duplicates
            failed()
        finally:
            charge.release()
        return None

    def _produce_account(self, session: Session) -> ProduceAccount:
        if session.produce_account is None:
            assert session.subject is not None  # `_read_header` lets nobody else produce.
            session.produce_account = ProduceAccount(self.produce_memory, session.subject.principal)
        return session.produce_account

    async def _answer_long_produce(
        self, session: Session, frame: memoryview, mute: Callable[[int], None]
    ) -> tuple[Buffers | None, Lease | None]:
        account = self._produce_account(session)
        charge, account.unclaimed = account.unclaimed, None
        assert charge is not None
        try:
            call = await self._accept_long(session, frame)
            assert isinstance(call, KafkaRequest)
            charge.resize(_produce_bytes(frame, call))
            call.context.charge = charge
            return await self._answer_frame(session, frame, mute, call)
        finally:
            charge.release()

    async def _answer_frame(
        self,
        session: Session,
        frame: memoryview,
        mute: Callable[[int], None],
        call: KafkaRequest | Buffers | None = None,
    ) -> tuple[Buffers | None, Lease | None]:
        """Answer a frame, and return the response with its memory lease.

        `call` is given if the frame is decoded already.
        """
        if call is None:
            if session.expects_raw_token:  # After SaslHandshake v0, tokens come without a header.
                return await self._raw_token(session, bytes(frame)), None
            try:
                call = self.accept(session, frame)
            except LongRequest:
                call = await self._accept_long(session, frame)
        if not isinstance(call, KafkaRequest):
            return call, None
        context = call.context
        try:
            response = await self.perform(call)
            if throttle_ms := self.charge_quotas(call, response):
                mute(throttle_ms)
            if response is not None and call.turn.pieces == 1:  # A short request has a short answer.
                answer: Buffers | None = self.encode(call, response)
            else:
                answer = await self._encode_long(call, response)
        except BaseException:
            if context.lease is not None:
                context.lease.release()
            raise
        if call.row.prepare_fetch is not None:
            self._request_cache(
                call
            )  # From now on, `serve` offers this connection's fetches to the fast path.
        return answer, context.lease

    def _request_cache(self, call: KafkaRequest) -> Prepared | None:
        """Returns the connection's cache of decoded requests, by which a repeated request skips decoding.

        Returns None if this request must not be cached.
        """
        if not self.prepares or call.denied or call.context.session.detached:
            return None
        session, subject = call.context.session, call.access.subject
        if session.prepared is None or session.prepared.subject is not subject:
            session.prepared = Prepared(subject)
        return session.prepared

    def accept(self, session: Session, frame: memoryview) -> KafkaRequest | Buffers:
        """Decode and authorise one frame.

        Returns the call to perform, or the finished answer of an ApiVersions request that is too new.
        Raises ProtocolError when the connection must close (unknown API, malformed body, no identity), and
        LongRequest for what `_accept_long` takes.
        """
        started = time.perf_counter()
        call, position = self._read_header(session, frame)
        if call is None:
            return [unsupported_version_frame(frame)]
        context = call.context
        if len(frame) - position <= SHORT_BYTES:
            call.request = parse_request(
                context.api_key, context.api_version, frame, position, context.translation
            )
        else:
            steps = parse_request_in_pieces(
                context.api_key, context.api_version, frame, position, context.translation
            )
            try:
                next(steps)
            except StopIteration as ended:
                call.request = ended.value
            else:
                raise LongRequest
        # Without a transactional id, the rule about that id is left out.
        if call.row.plain_rules and not call.request.transactional_id:
            call.rules = call.row.plain_rules
        if call.row.gated:
            for _ in self._gate.authorize(call):
                pass
        if self._throttling is not None and self._throttling.active:
            self._start_measuring_usage(call, time.perf_counter() - started)
        return call

    async def _accept_long(self, session: Session, frame: memoryview) -> KafkaRequest | Buffers:
        """Decodes and authorises a long request like `accept`, but pauses in between so that other clients
        are served.
        """
        call, position = self._read_header(session, frame)
        if call is None:
            return [unsupported_version_frame(frame)]
        context = call.context
        turn = call.turn
        await turn.next()  # Pause first, so that many long requests do not add up to a stall.
        call.request = await turn.through(
            parse_request_in_pieces(
                context.api_key, context.api_version, frame, position, context.translation
            )
        )
        if call.row.plain_rules and not call.request.transactional_id:
            call.rules = call.row.plain_rules
        await turn.through(self._gate.authorize(call))
        self._start_measuring_usage(call, turn.busy_s)
        return call

    def _read_header(self, session: Session, frame: memoryview) -> tuple[KafkaRequest | None, int]:
        """Read a frame's header, and check that the session may send this API now.

        Returns the call, whose body is not decoded yet, and the body's position in the frame. The call is
        None for an ApiVersions request that is too new.
        """
        (key, version, number, client_id), position = parse_request_header(frame)
        if key == _API_VERSIONS and version > APIS[ApiKey.API_VERSIONS].max:
            return None, position
        now_ms = self._clock.now_ms()
        row = self._rows.get(key)
        if row is None:
            raise UnsupportedApi(f"API key {key} is not offered by this broker")
        subject = session.subject
        if subject is not None and subject.client_id != client_id:
            subject = session.subject_of(client_id or "")
        exchange = session.exchange
        if exchange is not None and exchange.state is not _AUTHENTICATED and not exchange.permits(key):
            raise NotAuthenticated(f"{row.key.name} is not legal before authentication has succeeded")
        gate, translation = self._gate, None
        realms = self._realms
        if realms is not None and subject is not None and (realms.exist or subject.principal.realm):
            row, gate, translation = self._route_to_realm(realms, row, subject, session)
        access = gate.access(row.rules[0], subject, _API_NAMES[row.key])
        if session.expires_at_ms is not None and access.subject is not None and session.is_login_expired:
            raise NotAuthenticated(f"{row.key.name} was requested after the session expired")
        names = Names(access, self._gate.image, version, translation)
        context = RequestContext(key, version, number, client_id, session, access, names, now_ms, translation)
        who = subject.principal if subject is not None else session.host
        CURRENT.set(context)  # decisions and handlers of this request are audited under its number
        return KafkaRequest(row, context, self._turns.begin(who), self._metrics), position

    def _route_to_realm(
        self, realms: LiveRealms, row: Row, subject: Subject, session: Session
    ) -> tuple[Row, Gate, Translation]:
        """Returns the API table row, gate and name translation for a request in the caller's namespace."""
        principal = subject.principal
        if not principal.realm:
            return row, self._gate, ROOT_TRANSLATION
        realm = realms.built.get(principal.realm) or realms.of(principal.realm)
        if realm is None or not realm.active:
            raise NotAuthenticated(
                f"{row.key.name} was requested after the namespace {principal.realm} was deleted or suspended"
            )
        if row.reach in _OWN_HANDLERS:
            row = realm.rows[row.key]
        if (translation := realms.translations.get(realm)) is None:
            translation = realms.translations[realm] = realm.translation
        return row, realm.gate_for(row.reach, principal, session.credential), translation

    def _start_measuring_usage(self, call: KafkaRequest, busy_s: float) -> None:
        if self._throttling is not None and type(call.row.rules[0]) is not Open:
            usage = call.usage = self._throttling.begin(call.access.subject)
            if usage is not None:
                usage.busy_s = busy_s

    def line_up(self, who: Hashable, turn: Callable[[float], None]) -> None:
        """Queues a tenant's short requests for a time slice on the event loop.

        `turn` is called when the slice begins, with its length in seconds.
        """
        self.pacing.line_up(self._turns, who, turn)

    def is_waiting_for_audit(self, resume: Callable[[], None], subject: Subject | None = None) -> bool:
        """Whether requests must wait for the audit queue to drain (``audit.overflow: block``). If so,
        `resume` is called when it has room."""
        if self._trail is None or not self._trail.is_congested_for(subject):
            return False
        self._trail.when_room(resume)
        return True

    def perform(self, call: KafkaRequest) -> Awaitable[Answer | None]:
        """Run the handler of a call and return its response struct. A Produce comes here only if it is long,
        and its response may be None."""
        if call.refused is not None:
            if call.row.start is not None and call.request.acks == 0:
                return _no_response()
            code = DENIED_CODES[call.refused.resource_type]
            work: Awaitable[Answer] = call.turn.through(
                _build_error_response(call, call.refused.denied, code)
            )
        elif call.row.start is not None:
            return self._run_long_produce(call)
        else:
            work = self._gate.perform(call)
        return work if call.usage is None else measure_loop_time(work, call.usage)

    async def _run_long_produce(self, call: KafkaRequest) -> ProduceResponse | None:
        """Start the chunks of a long Produce in order, then wait for all their responses and merge them."""
        turn, loop = call.turn, asyncio.get_running_loop()
        answers: list[asyncio.Future[ProduceResponse | None]] = []
        throttle_ms = 0
        for piece in split_message(call.request, PRODUCE_PIECE):
            if len(answers) >= PIECES_WAITING and not answers[-PIECES_WAITING].done():
                await asyncio.wait([answers[-PIECES_WAITING]])
                turn.again()
            answer: asyncio.Future[ProduceResponse | None] = loop.create_future()
            answers.append(answer)
            part = KafkaRequest(call.row, call.context, turn, self._metrics, piece)
            part.usage = call.usage
            throttle_ms += self.start(part, partial(_resolve_if_pending, answer))
            if turn.over():
                await turn.next()
        if len(answers) <= PIECES_WAITING and not throttle_ms and not answers[-1].done():
            call.context.session.overlap()  # Otherwise each long request needs its own commit round.
        response = await answers[0]
        for answer in answers[1:]:
            more = await answer
            if response is not None and more is not None:
                join(response, more)
            if turn.over():
                await turn.next()
        return response

    def start(self, call: KafkaRequest, respond: Respond) -> int:
        """Begin to handle a Produce request.

        `respond` gets the response (or None) once, maybe before this returns.

        Returns for how many milliseconds the connection must be muted. An exception that escapes the
        handler closes the connection: the caller must not answer it.
        """
        assert call.row.start is not None
        if call.usage is None or self._throttling is None:
            call.row.start(call.context, call.request, respond)
            return 0
        started = time.perf_counter()
        throttle_ms = self._throttling.charge_produced(call.context, call.usage, call.request)
        call.row.start(call.context, call.request, respond)
        call.usage.busy_s += time.perf_counter() - started
        return throttle_ms

    def charge_quotas(self, call: KafkaRequest, response: Answer | None) -> int:
        """Charge a finished call to the quotas, before `encode`. Returns for how many milliseconds the
        connection must be muted, which the answer also states. A Produce without an answer can report a
        denial only by closing the connection."""
        if response is None and (call.denied or call.refused):
            call.context.session.closing = "produce with acks=0 was denied"
        if call.usage is None or self._throttling is None:
            return 0
        throttle_ms = self._throttling.charge(call.context, call.usage, call.request, response)
        if throttle_ms and isinstance(response, Response) and hasattr(response, "throttle_time_ms"):
            response.throttle_time_ms = throttle_ms
        return throttle_ms

    def encode(self, call: KafkaRequest, response: Answer) -> Buffers:
        """Encodes a response into buffers for sending, including the size prefix and the header."""
        context = call.context
        if call.denied:
            for _ in self._add_denied_entries(call, response):
                pass
        return write_response_buffers(
            context.api_key, context.api_version, response, context.correlation_id, context.translation
        )

    async def _encode_long(self, call: KafkaRequest, response: Answer | None) -> Buffers | None:
        """Like `encode`, for a response of any length, with pauses for other clients.

        It may empty the request and the response, so neither can be used afterwards. A Produce with acks=0
        has the response None.
        """
        if response is None:
            return None
        context = call.context
        turn = call.turn
        await turn.through(self._add_denied_entries(call, response))
        if isinstance(response, EncodedBody):
            return self.encode(call, response)
        buffers = await turn.through(
            write_response_in_pieces(
                context.api_key, context.api_version, response, context.correlation_id, context.translation
            )
        )
        for used in (response, call.request):
            await turn.through(clear_in_chunks(used))
        for _, items in call.denied:
            await turn.release(items)
        return buffers

    def _add_denied_entries(self, call: KafkaRequest, response: Answer) -> Generator[None]:
        """Add an error entry to `response` for each item that the gate removed from the request. Yields where
        the caller may pause.
        """
        version = call.context.api_version
        for rule, items in call.denied:
            for item in items:
                code = call.denial(rule, item)
                for part in split_message(item) if isinstance(item, Struct) else (item,):
                    rule.deny(response, part, version, code)
                    yield


def respond_or_fail[Outcome](
    respond: Callable[[Outcome], None], failed: Callable[[], None], outcome: Outcome
) -> None:
    """Call `respond` with a Produce's outcome. If it raises, call `failed` to close the connection."""
    try:
        respond(outcome)
    except Exception:  # noqa: BLE001 - the log that calls this has other producers to answer
        failed()


def _produce_bytes(frame: memoryview, call: KafkaRequest) -> int:
    """The memory that a decoded Produce takes while it waits. Denied topics are kept for the response."""
    topics: list[Any] = call.request.topic_data
    for _, denied in call.denied:
        topics = topics + denied
    entries = len(topics) + sum(map(len, map(_partition_data, topics)))
    return len(frame) + REQUEST_BYTES + entries * BATCH_BYTES


async def _no_response() -> None:
    return None


def _build_error_response(
    call: KafkaRequest, refusal: Failure, code: ErrorCode
) -> Generator[None, None, Response]:
    """Build, in chunks, a response that reports `code` for every requested item."""
    version = call.context.api_version
    response = None
    for piece in split_message(call.request):
        more = refusal(piece, version, code)
        if response is None:
            response = more
        else:
            join(response, more)
        yield
    assert response is not None  # Every request has at least one chunk.
    return response


def _resolve_if_pending(
    answer: asyncio.Future[ProduceResponse | None], response: ProduceResponse | None
) -> None:
    if not answer.done():  # else the connection has closed
        answer.set_result(response)
