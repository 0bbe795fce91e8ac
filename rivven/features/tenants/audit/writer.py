"""Writes each tenant's events to its own audit topic, in this node's hash chain for that tenant.

Auditing here never fails a request. An administrative change waits briefly for its lines, unless the tenant's
trail is failing. A tenant's trail does not depend on the operator's topic output.

The way of an event
-------------------
1. Authorization decisions are counted in `Decisions`, and most become events only at the end of a period.
2. The tenant's `FloodGuard` admits the event or only counts it. Each node gets an equal part of the trail's
   size.
3. The event waits in the tenant's `_Outbox`. Beyond the queue limits it is dropped, and a later line reports
   how many were.
4. `_send` turns waiting events into chained and signed lines, and appends them to the topic. An outbox has at
   most one such task, which retries the same lines until they are stored, so the chain keeps its order.

The topic's retention removes old lines, which a later line states.

All state is in memory, on the event loop. A crash loses the waiting events; the node's next line continues
the chain from its last stored one. A clean stop keeps what it cannot send in the `UnsentFile`, for the next
start. Outboxes are keyed by the topic's stored name, so a recreated tenant never gets its predecessor's
events.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterable, Iterator, Sequence

from rivven.app.services import Services, Stage
from rivven.audit.decision_counts import HOUR_MS, LINE_BYTES, MINUTE_MS, Decisions
from rivven.audit.disk_space import DAY_MS
from rivven.audit.events import LIFECYCLE, Asked, Asking, AuditEvent, Decided
from rivven.audit.flood_guard import AccountCharge, FairShareUsage, FloodGuard, TrailBudget
from rivven.audit.request_context import current_request_id
from rivven.audit.signing import Signer
from rivven.audit.tenant_chain import STOP, TenantChain
from rivven.audit.trail import seconds_to_next_period
from rivven.audit.unsent_file import UnsentFile
from rivven.cluster.metadata.audit_trail_hashes import AuditHeads, AuditKey, KeepAuditKey
from rivven.cluster.metadata.tenants.deletions import audit_topic_of
from rivven.cluster.metadata.tenants.realms import Tenant
from rivven.core.fair_share import allowance
from rivven.core.tasks import wait_for_event
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError
from rivven.features.tenants.audit.topics import TenantAuditTopics
from rivven.identity.session_audit import oldest_connection_times

_log = logging.getLogger("rivven.audit")

TOPIC_CONFIGS = {"cleanup.policy": "delete", **Tenant("").trail_limits, "segment.bytes": str(32 << 20)}
"""The settings of a new audit topic. The controller replaces the retention by the tenant's own limits."""

TENANT_EVENTS_MAX = 5_000
"""As many first reads and writes of topics may wait beside the other events.

Limit (Admin API): events queued for one tenant's audit trail. Refusal: further events are only counted.
"""

ALL_EVENTS_MAX = 50_000
"""The most audit events queued on a node for all tenants; `TENANT_EVENTS_MAX` is the limit for one.

Pool (Connections and requests): events that wait for the audit trails of tenants. Refusal: the event is only
counted. Share: nine tenths. Kept in: features.tenants.audit.writer.
"""

OPERATOR_EVENTS_MAX = 100
"""Extra queue room for operator events in each trail, so that no flood of events can hide them."""

LINGER_SECONDS = 0.2
"""How long events that nobody waits for are batched, to share one write and one signature."""

OLDEST_LINES_SEARCHED = 20_000
"""How many of an audit trail's oldest lines a node searches for its own first line, after retention has
removed lines.

A node that finds none leaves it to the other nodes to record the removal in the trail.
"""

CHANGE_SECONDS_MAX = 0.5
STOP_SECONDS_MAX = 2.0
CATCH_UP_SECONDS_MAX = 5.0
RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 0.05, 5.0


class _Outbox(TenantChain):
    """One tenant's waiting events and hash chain on this node. `sending` is the task that writes them."""

    def __init__(self, tenant: str, node_id: int, guard: FloodGuard) -> None:
        super().__init__(tenant, node_id)
        self.guard = guard
        self.measured_ms: int | None = None
        """When the size and the first offset of the tenant's audit topic were last requested."""
        self.stored_bytes = 0
        self.audit_bytes = 0
        """The topic's size and the tenant's bound, from which the guard has its budget."""
        self.first_offset = 0
        self.first_accesses = 0
        """How many of the waiting events are first accesses."""
        self.sending: asyncio.Task[None] | None = None
        self.hurry: asyncio.Event | None = None
        """Set to make the task in `sending` write at once, instead of waiting for more events."""
        self.failure = ""
        self.slow = False
        """Whether an administrative change has timed out waiting for its audit events to be stored, since the
        queue was last empty.
        """


class TenantTrails:
    """Queues and writes all tenants' audit events, on the event loop. Implements `audit.trail.OwnTrails`."""

    def __init__(self, s: Services) -> None:
        self._s = s
        self.topics = TenantAuditTopics(s.metadata, s.replicas, s.links, s.clock)
        self._outboxes: dict[str, _Outbox] = {}
        """Queues by stored topic name, which differs for a recreated tenant of the same name."""
        self._waiting = 0
        self._decisions = self._new_decision_counts()
        self._complete_ms = s.clock.now_ms()
        """The time at which the counted authorization decisions of all tenants were last turned into audit
        events.
        """
        self._announcing = asyncio.Lock()
        self._recording: set[asyncio.Task[None]] = set()
        self._stopping = False
        self._unsent_file = UnsentFile(s.storage.files, str(s.config.data_dir), s.storage.secrets)
        s.trail.tenants = self
        # Session ids have sixteen digits, which keeps them valid as numbers.
        s.sessions.drawn_id = lambda: str(10**15 + int.from_bytes(os.urandom(8)) % (9 * 10**15))
        s.tasks.spawn(self._run_count_periods(), "counts of tenants' decisions")
        s.on_stop(Stage.NOTICE, self._lift_queue_limits)
        s.on_stop(Stage.TRAILS, self._close)
        self._carry_over_unsent()

    # -- taking events ---------------------------------------------------------------------------------------

    def event(self, event: AuditEvent) -> None:
        # The last steps of an erasure may run after a new tenant has taken the same name.
        if event.namespace or event.action not in ("erase", "carry-out"):
            self._admit_event(event, audit_topic_of(self._s.metadata.image, event.tenant))

    def decided(self, subject: Asking, action: Asked, decision: Decided) -> None:
        event = self._decisions.decided(subject, action, decision, current_request_id)
        if event is not None:
            self._s.trail.event(event)
            if self._decisions.full:
                self._end_period()

    def release(self, subject: Asking) -> None:
        self._decisions.release(subject)

    async def changed(self, events: Sequence[AuditEvent]) -> None:
        """Queues the events of administrative changes, and waits up to CHANGE_SECONDS_MAX until they are
        stored."""
        image = self._s.metadata.image
        taken: set[_Outbox] = set()
        for event in events:
            if event.tenant and (topic := audit_topic_of(image, event.tenant)) is not None:
                outbox = self._get_or_create_outbox(event.tenant, topic)
                if (admitted := outbox.guard.admit_change(event)) is not None:
                    self._enqueue_event(admitted, topic, outbox)
                taken.add(outbox)
        for outbox in taken:
            if outbox.sending is not None and outbox.hurry is not None:
                outbox.hurry.set()
                if not outbox.slow:
                    stored, _ = await asyncio.wait([outbox.sending], timeout=CHANGE_SECONDS_MAX)
                    outbox.slow = not stored and outbox.sending is not None

    def counted(self, event: AuditEvent) -> None:
        if (topic := audit_topic_of(self._s.metadata.image, event.tenant)) is not None:
            outbox = self._get_or_create_outbox(event.tenant, topic)
            if (admitted := outbox.guard.admit_count(event)) is not None:
                self._enqueue_event(admitted, topic, outbox, beyond_allowance=True)

    def used_fair_shares(self) -> Iterator[FairShareUsage]:
        for outbox in self._outboxes.values():
            self._follow_bound(outbox)
            yield from outbox.guard.used_fair_shares()

    def fair_share_used(self, change: AuditEvent) -> float:
        if not change.tenant or "operator" in change.details:
            return 0.0  # The operator must be able to raise the bound.
        outbox = self._outboxes.get(audit_topic_of(self._s.metadata.image, change.tenant) or "")
        if outbox is None:
            return 0.0
        self._follow_bound(outbox)
        return outbox.guard.fair_share_used(change)

    def charges(self) -> dict[str, list[AccountCharge]]:
        image, idle = self._s.metadata.image, self._s.trail.idle_charges
        # Those of a deleted tenant are left out.
        topics = (audit_topic_of(image, tenant) for tenant in image.realms.tenants)
        found = {topic: idle[topic] for topic in topics if topic is not None and topic in idle}
        return found | {topic: outbox.guard.charges() for topic, outbox in self._outboxes.items()}

    def _get_or_create_outbox(self, tenant: str, topic: str) -> _Outbox:
        outbox = self._outboxes.get(topic)
        if outbox is None:
            guard = FloodGuard(self._s.clock.now_ms, self._s.trail.count_coarse_event)
            outbox = self._outboxes[topic] = _Outbox(tenant, self._s.metadata.node_id, guard)
            self._set_budget(outbox, 0)
            guard.restore(self._s.trail.idle_charges.pop(topic, ()))
        return outbox

    def _limits(self, tenant: str) -> Tenant:
        return self._s.metadata.image.realms.tenants.get(tenant) or Tenant("")

    def _follow_bound(self, outbox: _Outbox) -> None:
        """Applies a changed bound at once. The next measurement waits for a line, which may never come."""
        if self._limits(outbox.tenant).audit_bytes != outbox.audit_bytes:
            self._set_budget(outbox, outbox.stored_bytes)

    def _set_budget(self, outbox: _Outbox, stored_bytes: int) -> None:
        limits = self._limits(outbox.tenant)
        writers = max(1, len(self._s.metadata.image.nodes.by_id))
        keep_ms = limits.audit_days * DAY_MS
        budget = TrailBudget(limits.audit_bytes // writers, stored_bytes // writers, keep_ms, writers=writers)
        outbox.guard.measured(budget)
        outbox.stored_bytes, outbox.audit_bytes = stored_bytes, limits.audit_bytes

    def _admit_event(self, event: AuditEvent, topic: str | None) -> _Outbox | None:
        """Queues an audit event for a tenant, if the tenant's rate limit (flood guard) admits it. Returns the
        tenant's queue, or None if the tenant has no audit topic.
        """
        if topic is None:
            return None
        outbox = self._get_or_create_outbox(event.tenant, topic)
        if (admitted := outbox.guard.admit(event)) is not None:
            self._enqueue_event(admitted, topic, outbox)
        return outbox

    def _enqueue_event(
        self, event: AuditEvent, topic: str, outbox: _Outbox, *, beyond_allowance: bool = False
    ) -> None:
        held = len(outbox.waiting)
        alike = outbox.first_accesses if event.first_access else held - outbox.first_accesses
        if self._stopping:
            fits = True
        elif "operator" in event.details:
            fits = alike < TENANT_EVENTS_MAX + OPERATOR_EVENTS_MAX
        else:
            fits = alike < TENANT_EVENTS_MAX and allowance(held, self._waiting, ALL_EVENTS_MAX) > 0
        if fits or (beyond_allowance and self._waiting < ALL_EVENTS_MAX):
            outbox.waiting.append((event, self._s.clock.now_ms() if event.at_ms is None else event.at_ms))
            outbox.first_accesses += event.first_access
            self._waiting += 1
        else:
            outbox.lost += 1
            self._s.trail.dropped += 1
        self._start_sending(topic, outbox)

    def _start_sending(self, topic: str, outbox: _Outbox) -> None:
        if outbox.sending is None:
            outbox.hurry = asyncio.Event()
            outbox.sending = self._s.tasks.spawn(self._send(topic, outbox), "a tenant's audit lines")

    # -- counts ----------------------------------------------------------------------------------------------

    def _new_decision_counts(self) -> Decisions:
        return Decisions(each=self._s.config.audit.allowed == "each", now_ms=self._s.clock.now_ms)

    async def _run_count_periods(self) -> None:
        clock = self._s.clock
        hour = clock.now_ms() // HOUR_MS
        while True:
            await asyncio.sleep(seconds_to_next_period(clock.now_ms()))
            self._decisions.renew()
            if clock.now_ms() // HOUR_MS == hour:
                self._end_period()
            else:
                hour = clock.now_ms() // HOUR_MS
                self._end_hour()

    def _end_period(self) -> asyncio.Task[None]:
        return self._record_decision_counts(self._decisions.counts())

    def _end_hour(self) -> asyncio.Task[None]:
        self._complete_ms = self._s.clock.now_ms()
        coarse = [(topic, outbox.guard.end_hour()) for topic, outbox in self._outboxes.items()]
        return self._record_decision_counts(self._decisions.end_hour(), coarse)

    async def record_hourly_counts(self) -> None:
        tenants = {outbox.tenant for outbox in self._outboxes.values() if outbox.guard.reports_may_fetch}
        counts = self._decisions.early_hourly_counts(tenants, self._s.clock.now_ms())
        await asyncio.wait({self._record_decision_counts(counts), *self._recording})

    def _record_decision_counts(
        self, counts: Iterator[AuditEvent], coarse: Iterable[tuple[str, Iterator[AuditEvent]]] = ()
    ) -> asyncio.Task[None]:
        """Writes audit events for the counts of authorization decisions. They go to the tenants that were
        counted, never to recreated ones of the same name.

        `coarse` has the counts of the flood guards, by audit topic. They come last, since they may include
        the other events.
        """
        image = self._s.metadata.image
        topics = {tenant: audit_topic_of(image, tenant) for tenant in image.realms.tenants}

        async def record() -> None:
            async for event in iterate_with_pauses(counts):
                self._admit_event(event, topics.get(event.tenant))
                self._s.trail.record(event)
            async for topic, events in iterate_with_pauses(coarse):
                async for event in iterate_with_pauses(events):
                    if (outbox := self._outboxes.get(topic)) is not None:
                        self._enqueue_event(event, topic, outbox)

        task = self._s.tasks.spawn(record(), "counts of tenants' decisions")
        self._recording.add(task)
        task.add_done_callback(self._recording.discard)
        return task

    async def catch_up(self, tenant: str) -> tuple[int, dict[str, int]]:
        """Stores the audit events that a tenant has on this node so far. Returns the time up to which they
        are complete, and who is connected. Raises RivvenError.
        """
        present = oldest_connection_times(self._s.sessions, tenant)
        topic = audit_topic_of(self._s.metadata.image, tenant)
        complete_ms = await self._flush_tenant_counts(tenant, topic or "")
        # Only with its first line after a start does a node notice that a crash may have lost events.
        resume = AuditEvent(LIFECYCLE, "resume", "broker", tenant=tenant)
        outbox = self._outboxes.get(topic or "") or self._admit_event(resume, topic)
        if outbox is not None and outbox.sending is not None and outbox.hurry is not None:
            outbox.hurry.set()
            if (await asyncio.wait([outbox.sending], timeout=CATCH_UP_SECONDS_MAX))[1]:
                raise RivvenError(
                    "the tenant's audit trail is behind: its newest events are not stored yet",
                    ErrorCode.REQUEST_TIMED_OUT,
                )
        return complete_ms, present

    async def _flush_tenant_counts(self, tenant: str, topic: str) -> int:
        """Turns a tenant's counts of the current period into audit events early, for an audit report. Returns
        the time up to which all counts are recorded.
        """
        outbox = self._outboxes.get(topic)
        complete_ms = self._complete_ms
        if outbox is None or outbox.guard.reports_may_fetch:
            began_ms = self._s.clock.now_ms()
            await self._s.trail.record_repeats(tenant, for_report=True)  # The guard may have to count these.
            counts, decided_ms = self._decisions.early_counts(tenant, self._s.clock.now_ms())
            complete_ms = min(began_ms, decided_ms)
            self._record_decision_counts(
                counts, [] if outbox is None else [(topic, outbox.guard.early_counts())]
            )
        if self._recording:
            await asyncio.wait(self._recording)
        return complete_ms

    def forget_deleted_tenants(self) -> None:
        """Drops the state of deleted tenants, so a recreated tenant inherits no counts or first uses."""
        self._record_decision_counts(self._decisions.end_hour())
        self._decisions = self._new_decision_counts()
        for topic, outbox in list(self._outboxes.items()):
            if audit_topic_of(self._s.metadata.image, outbox.tenant) != topic:
                del self._outboxes[topic]
                self._s.trail.end_tenant(outbox.tenant)
                self._waiting -= len(outbox.waiting)
                if outbox.sending is not None:
                    outbox.sending.cancel()

    # -- sending ---------------------------------------------------------------------------------------------

    async def _send(self, topic: str, outbox: _Outbox) -> None:
        """Writes a tenant's queued audit events to its audit topic, until none is left or the tenant is being
        deleted.
        """
        assert outbox.hurry is not None
        await wait_for_event(outbox.hurry, LINGER_SECONDS)
        delay = RETRY_SECONDS_MIN
        while outbox.has_unsent:
            if audit_topic_of(self._s.metadata.image, outbox.tenant) != topic:
                self._waiting -= len(outbox.waiting)
                self._outboxes.pop(topic, None)
                self._s.trail.end_tenant(outbox.tenant)
                return
            try:
                if not outbox.resumed:
                    await self._resume_chain(topic, outbox)
                outbox.batch = outbox.batch or await self._next_lines(topic, outbox)
                await self.topics.append(topic, outbox.batch)
            except RivvenError as error:
                if delay == RETRY_SECONDS_MAX and str(error) != outbox.failure:
                    outbox.failure = str(error)
                    _log.error("the audit trail of the tenant %s waits: %s", outbox.tenant, error)
                outbox.hurry.clear()
                await wait_for_event(outbox.hurry, delay)
                delay = min(2 * delay, RETRY_SECONDS_MAX)
            else:
                outbox.batch, delay, outbox.failure = [], RETRY_SECONDS_MIN, ""
        outbox.sending, outbox.hurry, outbox.slow = None, None, False

    async def _resume_chain(self, topic: str, outbox: _Outbox) -> None:
        """Reads the audit topic to find where this node's hash chain ended."""
        await self._s.metadata.create_internal_topic(topic, 1, TOPIC_CONFIGS)
        own = (line.data async for line in self.topics.read_backwards(topic) if line.node == outbox.node_id)
        outbox.resume(await anext(own, b""))

    async def _next_lines(self, topic: str, outbox: _Outbox) -> list[bytes]:
        """Takes a tenant's queued audit events, and returns them as hash-chained lines."""
        await self._measure_topic(topic, outbox)
        signer = await self._announced_signer()
        before = len(outbox.waiting)
        lines = outbox.next_lines(signer, self._s.clock.now_ms())
        self._waiting -= before - len(outbox.waiting)
        if outbox.first_accesses:
            outbox.first_accesses = sum(event.first_access for event, _ in outbox.waiting)
        return lines

    async def _measure_topic(self, topic: str, outbox: _Outbox) -> None:
        """Once a minute, tells the rate limiter of audit events (flood guard) the size of a tenant's audit
        topic, and records in the trail what retention has removed.
        """
        now_ms = self._s.clock.now_ms()
        if outbox.measured_ms is not None and abs(now_ms - outbox.measured_ms) < MINUTE_MS:
            return
        span = await self.topics.read(topic, None)
        stored_bytes = span.stored_bytes or (span.end - span.start) * LINE_BYTES
        self._set_budget(outbox, stored_bytes)
        if span.start > outbox.first_offset:
            oldest = self.topics.read_forwards(
                topic, span.start, min(span.end, span.start + OLDEST_LINES_SEARCHED)
            )
            first = await anext((line.data async for line in oldest if line.node == outbox.node_id), b"")
            by_size = stored_bytes >= self._limits(outbox.tenant).audit_bytes
            outbox.record_removal(first, "audit_bytes" if by_size else "audit_days")
        outbox.measured_ms = now_ms
        outbox.first_offset = span.start

    async def _announced_signer(self) -> Signer:
        """Returns this node's signer once its public key is in the metadata. Raises RivvenError."""
        s = self._s
        async with self._announcing:
            signer = await s.auditing.signer(s.storage.secrets)
            key = AuditKey(s.metadata.node_id, signer.key_id, signer.public_pem.decode("ascii"))
            if key not in s.metadata.image.of(AuditHeads).keys:
                await s.metadata.submit(KeepAuditKey(key))
        return signer

    # -- across a restart ------------------------------------------------------------------------------------

    def _carry_over_unsent(self) -> None:
        for topic, unsent in self._unsent_file.take().items():
            if audit_topic_of(self._s.metadata.image, unsent.tenant) == topic:
                outbox = self._get_or_create_outbox(unsent.tenant, topic)
                outbox.carry_over(unsent)
                self._waiting += len(unsent.waiting)
                self._start_sending(topic, outbox)
        sending = [outbox.sending for outbox in self._outboxes.values() if outbox.sending]

        async def remove_file_once_sent() -> None:
            if sending:
                await asyncio.wait(sending)
            if not self._stopping:
                self._unsent_file.store({})

        self._s.tasks.spawn(remove_file_once_sent(), "tenants' audit lines from before the start")

    def _lift_queue_limits(self) -> None:
        """Makes room for the counts and the usage that the stop records all at once."""
        self._stopping = True

    async def _close(self) -> None:
        await self._s.trail.record_repeats()
        await self._end_hour()
        for topic, outbox in list(self._outboxes.items()):
            self._enqueue_event(STOP, topic, outbox)
        for outbox in self._outboxes.values():
            if outbox.hurry is not None:
                outbox.hurry.set()
        if sending := [each.sending for each in self._outboxes.values() if each.sending and not each.failure]:
            seconds = min(STOP_SECONDS_MAX, self._s.config.shutdown_timeout_secs / 4)
            await asyncio.wait(sending, timeout=seconds)
        self._s.trail.idle_charges = self.charges()  # They are stored when the operator's trail closes.
        self._s.trail.tenants = None
        for outbox in self._outboxes.values():
            if outbox.sending is not None:
                outbox.sending.cancel()
        unsent = {topic: outbox.unsent() for topic, outbox in self._outboxes.items() if outbox.has_unsent}
        self._unsent_file.store(unsent)
