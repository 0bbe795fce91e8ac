"""Writes each tenant's events to its own audit topic, in this node's hash chain for that tenant.

Auditing here never fails a request. An administrative change waits briefly for its lines, unless the tenant's
trail is failing. Events beyond the queue limits are dropped and counted, and a later line reports the count.

A tenant's trail does not depend on the operator's topic output.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterator, Sequence

from rivven.app.services import Services, Stage
from rivven.audit.aggregation import Decisions
from rivven.audit.events import LIFECYCLE, Asked, Asking, AuditEvent, Decided
from rivven.audit.requests import current_request_id
from rivven.audit.signing import Signer
from rivven.audit.tenant_chain import STOP, TenantChain
from rivven.audit.trail import PERIOD_SECONDS
from rivven.cluster.metadata.audit_heads import AuditHeads, AuditKey, KeepAuditKey
from rivven.cluster.metadata.tenants.deletions import audit_topic_of
from rivven.cluster.metadata.tenants.realms import Tenant
from rivven.core.shares import room
from rivven.core.tasks import wait_for_event
from rivven.core.turns import pausing
from rivven.errors import ErrorCode, RivvenError
from rivven.features.tenants.audit.topics import TenantAuditTopics
from rivven.identity.session_audit import connected

_log = logging.getLogger("rivven.audit")

TOPIC_CONFIGS = {"cleanup.policy": "delete", **Tenant("").trail_limits, "segment.bytes": str(32 << 20)}
"""The controller puts the tenant's own limits in the place of these, unless it runs an older version."""

TENANT_EVENTS_MAX = 5_000
"""Limit (Admin API): events queued for one tenant's audit trail. Refusal: further events are only counted."""

ALL_EVENTS_MAX = 50_000
"""The most audit events queued on a node for all tenants; `TENANT_EVENTS_MAX` is the limit for one.

Pool (Connections and requests): events that wait for the audit trails of tenants. Refusal: the event is only
counted. Share: nine tenths. Kept in: features.tenants.audit.writer.
"""

OPERATOR_EVENTS_MAX = 100
"""Extra queue room for operator events in each trail, so that no flood of events can hide them."""

LINGER_SECONDS = 0.2
"""How long events that nobody waits for are batched, to share one write and one signature."""

CHANGE_SECONDS_MAX = 0.5
STOP_SECONDS_MAX = 2.0
CATCH_UP_SECONDS_MAX = 5.0
RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 0.05, 5.0


class _Outbox(TenantChain):
    def __init__(self, tenant: str, node_id: int) -> None:
        super().__init__(tenant, node_id)
        self.sending: asyncio.Task[None] | None = None
        self.hurry: asyncio.Event | None = None
        self.failure = ""
        self.slow = False
        """Whether a change has timed out waiting for its lines since the queue was last empty."""


class TenantTrails:
    """Queues and writes all tenants' audit events, on the event loop. Implements `audit.trail.OwnTrails`."""

    def __init__(self, s: Services) -> None:
        self._s = s
        self.topics = TenantAuditTopics(s.metadata, s.replicas, s.links, s.clock)
        self._outboxes: dict[str, _Outbox] = {}
        """Queues by stored topic name, which differs for a recreated tenant of the same name."""
        self._waiting = 0
        self._decisions = Decisions(each=s.config.audit.allowed == "each")
        self._announcing = asyncio.Lock()
        self._recording: set[asyncio.Task[None]] = set()
        s.trail.tenants = self
        # Session ids have sixteen digits, because the CLI of earlier releases parses them as numbers.
        s.sessions.drawn_id = lambda: str(10**15 + int.from_bytes(os.urandom(8)) % (9 * 10**15))
        s.tasks.spawn(self._count_forever(), "counts of tenants' decisions")
        s.on_stop(Stage.WORK, self._close)

    # -- taking events ---------------------------------------------------------------------------------------

    def event(self, event: AuditEvent) -> None:
        # The last steps of an erasure may run after a new tenant has taken the same name.
        if event.namespace or event.action not in ("erase", "carry-out"):
            self._take(event, audit_topic_of(self._s.metadata.image, event.tenant))

    def decided(self, subject: Asking, action: Asked, decision: Decided) -> None:
        event = self._decisions.decided(subject, action, decision, current_request_id)
        if event is not None:
            self._s.trail.event(event)
            if self._decisions.full:
                self._end_period()

    async def changed(self, events: Sequence[AuditEvent]) -> None:
        image = self._s.metadata.image
        taken = {self._take(event, audit_topic_of(image, event.tenant)) for event in events if event.tenant}
        for outbox in filter(None, taken):
            if outbox.sending is not None and outbox.hurry is not None:
                outbox.hurry.set()
                if not outbox.slow:
                    stored, _ = await asyncio.wait([outbox.sending], timeout=CHANGE_SECONDS_MAX)
                    outbox.slow = not stored and outbox.sending is not None

    def _take(self, event: AuditEvent, topic: str | None) -> _Outbox | None:
        if topic is None:
            return None
        outbox = self._outboxes.get(topic)
        if outbox is None:
            outbox = self._outboxes[topic] = _Outbox(event.tenant, self._s.metadata.node_id)
        held = len(outbox.waiting)
        if event is STOP or "operator" in event.details:
            fits = held < TENANT_EVENTS_MAX + OPERATOR_EVENTS_MAX
        else:
            fits = held < TENANT_EVENTS_MAX and room(held, self._waiting, ALL_EVENTS_MAX) > 0
        if fits:
            outbox.waiting.append((event, self._s.clock.now_ms() if event.at_ms is None else event.at_ms))
            self._waiting += 1
        else:
            outbox.lost += 1
            self._s.trail.dropped += 1
        if outbox.sending is None:
            outbox.hurry = asyncio.Event()
            outbox.sending = self._s.tasks.spawn(self._send(topic, outbox), "a tenant's audit lines")
        return outbox

    # -- counts ----------------------------------------------------------------------------------------------

    async def _count_forever(self) -> None:
        while True:
            await asyncio.sleep(PERIOD_SECONDS)
            self._decisions.renew()
            self._end_period()

    def _end_period(self) -> asyncio.Task[None]:
        return self._record(self._decisions.counts())

    def _record(self, counts: Iterator[AuditEvent]) -> asyncio.Task[None]:
        """Audits counts of decisions, to the current tenants and never to recreated ones."""
        image = self._s.metadata.image
        topics = {tenant: audit_topic_of(image, tenant) for tenant in image.realms.tenants}

        async def record() -> None:
            async for event in pausing(counts):
                self._take(event, topics.get(event.tenant))
                self._s.trail.record(event)

        task = self._s.tasks.spawn(record(), "counts of tenants' decisions")
        self._recording.add(task)
        task.add_done_callback(self._recording.discard)
        return task

    async def catch_up(self, tenant: str) -> tuple[int, dict[str, int]]:
        """Stores a tenant's events so far. Returns up to when, and who is connected. Raises RivvenError."""
        present = connected(self._s.sessions, tenant)
        counts, complete_ms = self._decisions.early_counts(tenant, self._s.clock.now_ms())
        await asyncio.wait({self._record(counts), *self._recording})
        topic = audit_topic_of(self._s.metadata.image, tenant)
        # Only with its first line after a start does a node notice that a crash may have lost events.
        resume = AuditEvent(LIFECYCLE, "resume", "broker", tenant=tenant)
        outbox = self._outboxes.get(topic or "") or self._take(resume, topic)
        if outbox is not None and outbox.sending is not None and outbox.hurry is not None:
            outbox.hurry.set()
            if (await asyncio.wait([outbox.sending], timeout=CATCH_UP_SECONDS_MAX))[1]:
                raise RivvenError("the tenant's trail is behind", ErrorCode.REQUEST_TIMED_OUT)
        return complete_ms, present

    def forget_ended(self) -> None:
        """Drops the state of deleted tenants, so a recreated tenant inherits no counts or first uses."""
        self._end_period()
        self._decisions = Decisions(each=self._s.config.audit.allowed == "each")
        for topic, outbox in list(self._outboxes.items()):
            if audit_topic_of(self._s.metadata.image, outbox.tenant) != topic:
                del self._outboxes[topic]
                self._waiting -= len(outbox.waiting)
                if outbox.sending is not None:
                    outbox.sending.cancel()

    # -- sending ---------------------------------------------------------------------------------------------

    async def _send(self, topic: str, outbox: _Outbox) -> None:
        assert outbox.hurry is not None
        await wait_for_event(outbox.hurry, LINGER_SECONDS)
        lines: list[bytes] = []
        delay = RETRY_SECONDS_MIN
        while lines or outbox.waiting or outbox.lost:
            if audit_topic_of(self._s.metadata.image, outbox.tenant) != topic:
                self._waiting -= len(outbox.waiting)
                self._outboxes.pop(topic, None)
                return
            try:
                lines = lines or await self._next_lines(topic, outbox)
                await self.topics.append(topic, lines)
            except RivvenError as error:
                if delay == RETRY_SECONDS_MAX and str(error) != outbox.failure:
                    outbox.failure = str(error)
                    _log.error("the audit trail of the tenant %s waits: %s", outbox.tenant, error)
                await asyncio.sleep(delay)
                delay = min(2 * delay, RETRY_SECONDS_MAX)
            else:
                lines, delay, outbox.failure = [], RETRY_SECONDS_MIN, ""
        outbox.sending, outbox.hurry, outbox.slow = None, None, False

    async def _next_lines(self, topic: str, outbox: _Outbox) -> list[bytes]:
        if not outbox.resumed:
            await self._s.metadata.create_internal_topic(topic, 1, TOPIC_CONFIGS)
            own = (line.data async for line in self.topics.backwards(topic) if line.node == outbox.node_id)
            outbox.resume(await anext(own, b""))
        signer = await self._announced_signer()
        before = len(outbox.waiting)
        lines = outbox.next_lines(signer, self._s.clock.now_ms())
        self._waiting -= before - len(outbox.waiting)
        return lines

    async def _announced_signer(self) -> Signer:
        """Returns this node's signer once its public key is in the metadata. Raises RivvenError."""
        s = self._s
        async with self._announcing:
            signer = await s.auditing.signer(s.storage.secrets)
            key = AuditKey(s.metadata.node_id, signer.key_id, signer.public_pem.decode("ascii"))
            if key not in s.metadata.image.of(AuditHeads).keys:
                await s.metadata.submit(KeepAuditKey(key))
        return signer

    async def _close(self) -> None:
        await self._end_period()
        for topic in list(self._outboxes):
            self._take(STOP, topic)
        for outbox in self._outboxes.values():
            if outbox.hurry is not None:
                outbox.hurry.set()
        if sending := [each.sending for each in self._outboxes.values() if each.sending and not each.failure]:
            await asyncio.wait(sending, timeout=STOP_SECONDS_MAX)
        self._s.trail.tenants = None
