"""The audit trail chains events into lines and gives every sink the same lines.

The trail runs on the event loop and never blocks it. `event` and `decided` put a line in a bounded queue and
return at once. `intent` and `result`, which administrative changes use, wait until every required sink has
stored the line durably, and raise an error if one cannot.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final, Protocol

from msgspec import Struct

from rivven.audit.chain import Chain, Head, Line, Sign
from rivven.audit.decision_counts import HOUR_MS, Decisions
from rivven.audit.events import (
    AUDIT,
    EVENT_TYPES,
    FAILURE,
    LIFECYCLE,
    USAGE,
    Asked,
    Asking,
    AuditEvent,
    Decided,
    principal_text,
)
from rivven.audit.flood_guard import AccountCharge, FairShareUsage, FloodGuard, refusal_event
from rivven.audit.login_counts import RepeatedLogins
from rivven.audit.repeated_change_counts import RepeatedChanges
from rivven.audit.request_context import current_request_id
from rivven.audit.sinks import AuditUnavailable, ShareUsedUp, SinkQueue
from rivven.clock import Clock
from rivven.core.fair_share import Ledger, allowance
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode
from rivven.protocol.namespaces import tenant_of
from rivven.types import Principal
from rivven.workers.threads import Cancellable, Threads

_log = logging.getLogger("rivven.audit")

PERIOD_SECONDS: Final = 60.0
"""The period over which authorization decisions are counted. Steady use is counted by the hour."""

CHECKPOINT_LINES: Final = 1000
"""The number of audit lines after which a signature is written, even if the minute is not over."""

INTENT_SECONDS_MAX: Final = 10.0
"""How long an administrative change waits for the required audit sinks to store its event.

Clients give such a request 30 s or more.
"""

SCARCE_EVENTS_MAX: Final = 500
"""How many audit events (about 300 KB) are still recorded while the disk is full.

The rest of the disk reserve is for changes that free space. Later events are only counted, unless the policy
is to block requests.
"""

GROWING: Final = frozenset({"topic_create", "topic_alter"})
"""The event types of changes that are refused while the disk is full."""

BEYOND_LIMIT: Final = 2
"""The multiple of the audit backlog's limit beyond which events are only counted, even with the policy
`block`.

That policy stops new requests, but running ones still add events.
"""

TRAIL_SECONDS_TO_CLOSE: Final = 5.0
"""How long a shutdown waits for queued lines. A sink that does not answer must not hold up the broker."""

OWN_TRAIL: Final = ""
"""The key of the operator's audit trail in the file of users' fair shares (`fair_shares_file`). A tenant's
trail has the stored name of its topic as its key.
"""

LINES_AT_ONCE: Final = 50
"""How many audit lines are added to the hash chain before yielding to the event loop.

A line takes about 30 µs.
"""


class TrailSettings(Struct, frozen=True):
    """`types` selects the events to record. `each` records every allowed decision and HTTP login instead of
    counts. When `backlog_max` events wait for a required sink, `block` makes requests wait; otherwise events
    are only counted. The same applies to one principal that has used its fair share of the backlog
    (`core.fair_share`).
    """

    types: frozenset[str] = frozenset(EVENT_TYPES)
    each: bool = False
    block: bool = False
    backlog_max: int = 10_000


class OwnTrails(Protocol):
    """The interface to the tenants' own audit trails, which get their events whatever the operator's audit
    trail is configured to record.
    """

    def event(self, event: AuditEvent) -> None: ...
    def decided(self, subject: Asking, action: Asked, decision: Decided) -> None: ...
    def release(self, subject: Asking) -> None: ...
    async def changed(self, events: Sequence[AuditEvent]) -> None:
        """Record a change's events, and wait briefly for them to be stored. Never raises."""
        ...

    def fair_share_used(self, change: AuditEvent) -> float:
        """The part of its fair share of the tenant's audit trail that the user of this change has used."""
        ...

    def used_fair_shares(self) -> Iterator[FairShareUsage]: ...
    def counted(self, event: AuditEvent) -> None:
        """Queues a count of repeated changes or logins, even beyond the tenant's fair share of the queue."""
        ...

    def charges(self) -> dict[str, list[AccountCharge]]:
        """Returns the bytes that are charged to each user in each tenant's audit trail, to be saved across a
        restart.
        """
        ...

    async def record_hourly_counts(self) -> None:
        """Record all tenants' hourly counts of allowed decisions before the hour has ended, because the
        operator's access report includes them.
        """
        ...


def seconds_to_next_period(now_ms: int) -> float:
    """Returns the seconds until the period of counting decisions ends. It ends with the hour at the latest,
    so that no hourly count reaches into the next day or month.
    """
    to_next_hour_ms = HOUR_MS - now_ms % HOUR_MS
    return min(PERIOD_SECONDS, max(to_next_hour_ms, 50) / 1000)  # A timer may fire a little early.


class AuditTrail:
    """Chains audit events into lines and delivers them to all sinks. It is started and closed once."""

    def __init__(
        self, queues: Sequence[SinkQueue], clock: Clock, threads: Threads, settings: TrailSettings
    ) -> None:
        self.queues = tuple(queues)
        self.lines = 0
        self.dropped = 0
        """The number of audit events since the start that were dropped, and only counted."""
        self.coarse = 0
        """The number of events since the start that were only counted because their user flooded this audit
        trail or a tenant's.
        """
        self.scarce: Callable[[], bool] = lambda: False
        """Whether the disk is full."""
        self.tenants: OwnTrails | None = None
        """The tenants' own audit trails, or None until a tenant exists."""
        self.denied: Callable[[Asking, Asked, Decided, str], None] = lambda *_denial: None
        """A callback that is called for each authorization denial, even if no audit sink records it."""
        self._in_scarcity = 0
        self._required = [queue for queue in queues if queue.required]
        self._clock = clock
        self._threads = threads
        self._settings = settings
        self.blocks = settings.block
        """Whether the audit trail is configured to make requests wait while its backlog is full."""
        self._types = settings.types | {AUDIT, LIFECYCLE, USAGE} if queues else frozenset()
        self._decisions = Decisions(each=settings.each, now_ms=lambda: clock.now_ms())
        self.guard = FloodGuard(lambda: clock.now_ms(), self.count_coarse_event)
        self.repeats = RepeatedChanges(lambda: clock.now_ms())
        self._logins = RepeatedLogins(lambda: clock.now_ms())
        self.metadata_version: Callable[[], object] = object
        """Returns a value that stays equal only while the metadata does not change."""
        self.idle_charges: dict[str, list[AccountCharge]] = {}
        """The bytes charged to each user in those tenants' audit trails that have no running `FloodGuard`.
        They are kept here so that they are still saved.
        """
        self._logged_refusal = False
        """Whether this period's log already has a message about a user whose changes are refused for flooding
        the audit trail.
        """
        self._hour = clock.now_ms() // HOUR_MS
        self._complete_ms = clock.now_ms()
        """When the counts of authorisation decisions were last all written to the audit trail."""
        self._wants_decisions = "authorization" in settings.types
        self._chain: Chain | None = None
        self._settled = Head()
        self._sign: Sign | None = None
        self._key_id = ""
        self._unsigned = 0
        self._unsigned_since_ms = 0
        self._to_sign: list[AuditEvent] = []
        self._pending: deque[tuple[AuditEvent, int]] = deque()
        self._causers: deque[str] = deque()
        """The originator of each backlog event, oldest first. It is "" for the broker's own events."""
        self._shares = Ledger()
        self._passed = 0
        """The number of pending events that have been chained since the start."""
        self._counted: deque[Iterator[AuditEvent]] = deque()
        """The counts of authorisation decisions from ended periods, which become audit events when the queues
        have room.
        """
        self._deferred = Ledger()
        """The first accesses that wait among those counts, by their originator."""
        self._scheduled = False
        self._gap: Counter[str] = Counter()
        self._room_waiters: dict[Callable[[], None], None] = {}
        self._timer: Cancellable | None = None
        for queue in queues:
            queue.record = self.event
            queue.progressed = self._on_sink_progress

    # -- life ------------------------------------------------------------------------------------------------

    async def start(self, before_lines: Callable[[Head], None] = lambda _head: None) -> None:
        """Open the sinks and continue the chain. Raises what a required sink raised.

        `before_lines` is told where the chain continues, before any line is written.
        """
        opening = [queue.open() for queue in self.queues]
        found = [await future for queue, future in zip(self.queues, opening, strict=True) if queue.required]
        heads = [opened.head for opened in found if opened.head is not None]
        self._settled = max(heads, key=lambda head: head.next_sequence, default=Head())
        before_lines(self._settled)
        self._chain = Chain(self._settled)
        for opened in found:
            for event in reversed(opened.events):
                self._pending.appendleft((event, self._clock.now_ms()))
        self._timer = self._threads.later(seconds_to_next_period(self._clock.now_ms()), self._on_period_timer)
        self._drain()

    def sign_with(self, sign: Sign, key_id: str) -> None:
        """Start signing checkpoints. This follows `start`, because loading the key takes a while."""
        self._sign, self._key_id = sign, key_id
        waiting, self._to_sign = self._to_sign, []
        for event in waiting:
            self._enqueue(event)
        self._checkpoint()

    async def close(self, last: AuditEvent | None = None) -> None:
        """Shut the audit trail down: record the pending counts and the event `last`, sign the chain, and
        deliver the queued lines.
        """
        if self._timer is not None:
            self._timer.cancel()
        if self._chain is not None:
            await self.record_repeats()
            self._end_hour()
            await self._chain_all()
            if last is not None:
                self._enqueue(last)
            await self._chain_all()
            self._checkpoint()
        # The sinks close concurrently, so that their timeouts do not add up.
        ends = await asyncio.gather(*(queue.close(TRAIL_SECONDS_TO_CLOSE) for queue in self.queues))
        left = [queue.name for queue, delivered in zip(self.queues, ends, strict=True) if not delivered]
        if left:
            _log.error("audit lines were left undelivered: %s", ", ".join(left))

    @property
    def head(self) -> Head:
        """The chain's next sequence number and last hash."""
        return self._chain.head if self._chain is not None else Head()

    def charges(self) -> dict[str, list[AccountCharge]]:
        """Returns the bytes that are charged to each user, by audit trail, so that flood protection can
        continue after a restart.
        """
        of_tenants = self.idle_charges if self.tenants is None else self.tenants.charges()
        found = {OWN_TRAIL: self.guard.charges(), **of_tenants}
        return {trail: charges for trail, charges in found.items() if charges}

    def restore(self, charges: Mapping[str, list[AccountCharge]]) -> None:
        """Restore the bytes charged to each user, which `charges` returned before a restart."""
        self.idle_charges = dict(charges)
        self.guard.restore(self.idle_charges.pop(OWN_TRAIL, ()))

    # -- data plane ------------------------------------------------------------------------------------------

    def event(self, event: AuditEvent) -> None:
        """Queues an audit event without waiting.

        If the backlog is full, the event is dropped and counted, and a later audit line reports the loss.
        """
        if event.tenant and self.tenants is not None:
            self.tenants.event(event)
        self.record(event)

    def logged_in(self, login: AuditEvent, principal: Principal, credential: object) -> None:
        """Queues a successful HTTP login like `event`, or counts it if it repeats an earlier one."""
        if self._settings.each or not self._logins.count_if_repeated(login, principal, credential):
            self.event(login)

    def record(self, event: AuditEvent) -> None:
        """Queues an audit event like `event`, but only for the operator's audit trail, and not for a
        tenant's.
        """
        if event.event_type not in self._types:
            return
        beyond = self._settings.backlog_max * (BEYOND_LIMIT if self._settings.block else 1)
        if event.first_access and not self._has_room(_backlog_owner(event), beyond) and self._defer(event):
            return
        if (admitted := self.guard.admit(event)) is None:
            return
        event = admitted
        if self._is_dispensable(event) or (
            event.event_type != AUDIT and not self._has_room(_backlog_owner(event), beyond)
        ):
            self._count_dropped(event)
            return
        self._enqueue(event)

    def _defer(self, event: AuditEvent) -> bool:
        """Lets an event wait until the backlog has room. Returns False if too many are waiting already."""
        who, deferred = _backlog_owner(event), self._deferred
        if not allowance(deferred.held(who), deferred.used, self._settings.backlog_max):
            return False

        def when_due() -> Iterator[AuditEvent]:
            deferred.add(who, -1)
            yield event

        deferred.add(who)
        self._counted.append(when_due())
        return True

    def _has_room(self, who: str, bound: int) -> bool:
        backlog = self._trimmed_backlog()
        return allowance(self._shares.held(who) if who else 0, backlog, bound) > 0

    def _trimmed_backlog(self) -> int:
        """Returns the number of events in the audit backlog.

        Events that have left the backlog, which they do in order, stop counting against their users' shares.
        """
        backlog = self.backlog
        while len(self._causers) > backlog:
            self._shares.add(self._causers.popleft(), -1)
        return backlog

    def _is_dispensable(self, event: AuditEvent) -> bool:
        """Whether an event must be left out to save space: the disk is full, and more than
        `SCARCE_EVENTS_MAX` events have come since. Some event types, and all under the policy `block`, are
        never left out.
        """
        self._in_scarcity = self._in_scarcity + 1 if self.scarce() else 0
        spared = self._settings.block or event.event_type in {AUDIT, LIFECYCLE, USAGE}
        return self._in_scarcity > SCARCE_EVENTS_MAX and not spared

    def count_coarse_event(self) -> None:
        self.coarse += 1

    def _count_dropped(self, event: AuditEvent) -> None:
        self._gap[event.event_type] += 1
        self.dropped += 1

    def decided(self, subject: Asking, action: Asked, decision: Decided, realm: str = "") -> None:
        """Counts an authorisation decision.

        Denials and first uses of a permission become audit events at once. `realm` names the tenant or
        namespace whose rules decided, if it is not the subject's own.
        """
        if not decision.allowed:
            self.denied(subject, action, decision, realm)
        if self.tenants is not None and subject.principal.realm:
            self.tenants.decided(subject, action, decision)
            return
        if not self._wants_decisions:
            return
        event = self._decisions.decided(subject, action, decision, current_request_id)
        if event is not None:
            self.event(event)
            if self._decisions.full:
                self._end_period()

    def release(self, subject: Asking) -> None:
        """Frees what speeds up the counting of a subject's decisions, because its connection has closed."""
        if self.tenants is not None and subject.principal.realm:
            self.tenants.release(subject)
        else:
            self._decisions.release(subject)

    @property
    def backlog(self) -> int:
        """The number of audit events that a required sink has not accepted yet."""
        return len(self._pending) + max((len(queue) for queue in self._required), default=0)

    @property
    def congested(self) -> bool:
        """Whether requests must wait because the audit backlog is full. That happens only with the policy
        `block`.
        """
        return self._settings.block and self.backlog >= self._settings.backlog_max

    def is_congested_for(self, subject: Asking | None) -> bool:
        """Whether this subject's requests must wait, because the audit backlog or the subject's fair share of
        it is full.
        """
        if not self._settings.block:
            return False
        who = "" if subject is None else principal_text(subject.principal)
        if subject is not None and subject.principal.realm:
            who = f"tenant:{tenant_of(subject.principal.realm)}"
        return not self._has_room(who, self._settings.backlog_max)

    def when_room(self, callback: Callable[[], None]) -> None:
        """Call back once when the backlog has room again, however often it was asked."""
        self._room_waiters[callback] = None

    # -- administration --------------------------------------------------------------------------------------

    async def intent(self, *events: AuditEvent) -> None:
        """Records the audit events that announce a change, and waits until every required sink has stored
        them durably.

        Raises AuditUnavailable. The change must be made only after this returns, and not at all if it raises.
        """
        if self.scarce() and any(event.event_type in GROWING for event in events):
            raise AuditUnavailable("the broker's disk is full", ErrorCode.KAFKA_STORAGE_ERROR)
        for event in events:
            if not event.spared and self.must_wait(event):
                self._note_refusal(event, len(events))
                raise ShareUsedUp(
                    "this user's changes have used up their share of the audit trail: "
                    "try again in an hour, or have the bound on the trail's size raised"
                )
        await self._record_durably(events)
        if self.tenants is not None:
            await self.tenants.changed(events)

    def must_wait(self, change: AuditEvent) -> bool:
        """Whether the user of this change has used up its fair share of this trail, or of its tenant's."""
        return self._fair_share_used(change) >= 1

    def _fair_share_used(self, change: AuditEvent) -> float:
        of_tenant = 0.0 if self.tenants is None else self.tenants.fair_share_used(change)
        return max(of_tenant, self.guard.fair_share_used(change))

    def highest_fair_share_used(self) -> float:
        """The largest part of its fair share that any user has used, in any trail."""
        of_tenants = () if self.tenants is None else self.tenants.used_fair_shares()
        return max((share.used for share in (*self.guard.used_fair_shares(), *of_tenants)), default=0.0)

    @property
    def impaired(self) -> bool:
        """Whether `intent` may fail for another reason than a user's fair share."""
        behind = self.backlog >= self._settings.backlog_max
        return behind or self.scarce() or any(queue.failure for queue in self._required)

    async def record_repeats(self, tenant: str | None = None, *, for_report: bool = False) -> None:
        """Queues the open counts of repeated changes and logins, or those of one tenant."""
        for counts in (self.repeats, self._logins):
            async for lines in iterate_with_pauses(counts.take(tenant)):
                self._record_counted([replace(line, for_report=for_report) for line in lines])

    def end_tenant(self, tenant: str) -> None:
        """Ends a deleted tenant's counts of repeats. Only the operator's trail is left to take them."""
        for counts in (self.repeats, self._logins):
            for line in counts.end_tenant(tenant):
                self.record(line)

    def _record_due_repeats(self, due: Iterator[list[AuditEvent]]) -> None:
        some = list(islice(due, LINES_AT_ONCE))
        for lines in some:
            self._record_counted(lines)
        if some:
            self._threads.soon(lambda: self._record_due_repeats(due))

    def _record_counted(self, lines: list[AuditEvent]) -> None:
        # Unlike `event`, this drops nothing. The memory of the counts bounds the number of lines.
        for line in lines:
            if line.tenant and self.tenants is not None:
                self.tenants.counted(line)
            if line.event_type in self._types and (admitted := self.guard.admit_count(line)) is not None:
                self._enqueue(admitted)

    def _note_refusal(self, change: AuditEvent, number: int) -> None:
        self.event(refusal_event(change, number))
        if not self._logged_refusal:
            self._logged_refusal = True
            _log.error(
                "changes by %r are refused: its share of the audit trail is used up"
                " (logged once a minute; the trail counts all refusals)",
                change.principal,
            )

    async def result(self, *events: AuditEvent) -> None:
        """Record the result of an administrative change, and wait until every required sink has stored it
        durably. Raises AuditUnavailable.
        """
        try:
            await self._record_durably(events)
        finally:
            if self.tenants is not None:
                await self.tenants.changed(events)

    async def _record_durably(self, events: Sequence[AuditEvent]) -> None:
        wanted = [event for event in events if event.event_type in self._types]
        if not wanted:
            return
        if self._chain is None:
            raise AuditUnavailable("the audit trail is not open")
        if self.backlog >= self._settings.backlog_max * BEYOND_LIMIT:
            raise AuditUnavailable("the audit trail is full")
        for event in wanted:
            if (admitted := self.guard.admit_change(event)) is not None:
                self._enqueue(admitted)
        await self._wait_until_stored(await self._chain_pending())

    async def _wait_until_stored(self, sequence: int) -> None:
        try:
            async with asyncio.timeout(INTENT_SECONDS_MAX):
                for queue in self._required:
                    await queue.durable(sequence)
        except TimeoutError:
            raise AuditUnavailable("the audit trail did not record this change in time") from None

    async def settled(self) -> Head:
        """Wait until every required sink has durably stored all lines so far. Returns the chain's next
        sequence number and last hash. Raises AuditUnavailable.
        """
        await self._chain_pending()
        head = self.head
        await self._wait_until_stored(head.next_sequence - 1)
        self._settled = head
        return head

    async def stored_head(self) -> Head:
        """Returns a position of the hash chain (next sequence number and last hash) up to which all lines are
        durable: the newest, or an earlier one while a required sink is failing.
        """
        try:
            return await self.settled()
        except AuditUnavailable:
            return self._settled

    async def catch_up(self) -> tuple[int, int]:
        """Write the decisions counted so far outside tenants, so that an access report includes them.

        Returns a time, and the number of lines that the chain needs to hold all events before that time.
        """
        complete_ms = self._clock.now_ms()
        if self._chain is not None:
            if self.backlog < self._settings.backlog_max and self.guard.reports_may_fetch:
                await self._record_counts_early(complete_ms)
            complete_ms = self._complete_ms
        needed = self.head.next_sequence + len(self._pending) + bool(self._gap)
        await self.stored_head()
        return complete_ms, needed

    async def _record_counts_early(self, now_ms: int) -> None:
        counts, complete_ms = self._decisions.early_counts("", now_ms)
        if complete_ms == now_ms and self.tenants is not None:
            await self.tenants.record_hourly_counts()
        self._counted.append(counts)
        await self.record_repeats("", for_report=True)
        self._counted.append(self.guard.early_counts())  # Last, because it may have counted the others.
        await self._chain_all()
        self._complete_ms = complete_ms

    @property
    def types(self) -> list[str]:
        """The types of events that `audit.events` has chosen."""
        return sorted(self._settings.types)

    # -- chaining --------------------------------------------------------------------------------------------

    def _enqueue(self, event: AuditEvent) -> None:
        if event.signed and self._sign is None:
            # The removal of files waits for this event. Each sink has at most one such event pending.
            self._to_sign.append(event)
            return
        at_ms = event.at_ms if event.at_ms is not None else self._clock.now_ms()
        self._trimmed_backlog()
        self._causers.append(who := _backlog_owner(event))
        self._shares.add(who)
        self._pending.append((event, at_ms))
        if self._chain is not None:
            self._schedule_drain()

    def _schedule_drain(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._threads.soon(self._drain_scheduled)

    def _drain_scheduled(self) -> None:
        # Only this call clears the flag. Otherwise every direct drain would add one more to each turn.
        self._scheduled = False
        self._drain()

    async def _chain_pending(self) -> int:
        """Adds the pending audit events to the hash chain, and asks the sinks to store them durably.

        Returns the sequence number of the last line.
        """
        below = self._passed + len(self._pending)
        while self._passed + LINES_AT_ONCE < below:
            self._drain()
            await asyncio.sleep(0)
        self._drain(durable=True)
        return self.head.next_sequence - 1

    async def _chain_all(self) -> None:
        """Adds the pending audit events to the hash chain like `_chain_pending`, together with all counts of
        decisions, even if the queues are full.
        """
        while self._pending or self._counted:
            self._pending.extend((event, self._clock.now_ms()) for event in self._next_counts())
            self._drain()
            await asyncio.sleep(0)

    def _next_counts(self) -> list[AuditEvent]:
        """Returns the next events with counts of ended periods, at most as many as are appended to the chain
        in one turn.
        """
        events: list[AuditEvent] = []
        for _ in range(LINES_AT_ONCE):
            event = next(self._counted[0], None) if self._counted else None
            if event is not None:
                admitted = self.guard.admit(event)
                if admitted is not None and self._is_dispensable(admitted):
                    self._count_dropped(admitted)
                elif admitted is not None:
                    events.append(admitted)
            elif self._counted:
                self._counted.popleft()
            else:
                break
        return events

    def _drain(self, *, durable: bool = False) -> None:
        """Chain up to `LINES_AT_ONCE` pending events, queue them at the sinks, and schedule the rest."""
        chain = self._chain
        if chain is None:
            return
        if self._unsigned and self._clock.now_ms() - self._unsigned_since_ms > PERIOD_SECONDS * 1000:
            self._checkpoint()  # the machine slept, or its clock was set
        lines: list[Line] = []
        if self._gap and (self._pending or not self.scarce()):
            lines.append(self._gap_line(chain))
        pending = self._pending
        takes_counts = not pending and bool(self._counted) and self.backlog < self._settings.backlog_max
        if takes_counts:
            pending.extend((event, self._clock.now_ms()) for event in self._next_counts())
        for _ in range(min(len(pending), LINES_AT_ONCE)):
            event, at_ms = pending.popleft()
            lines.append(chain.append(event, at_ms, self._sign))
            self._passed += 1
        self._send_to_sinks(lines, durable=durable)
        if (lines or takes_counts) and (pending or self._counted):
            self._schedule_drain()
        if self._unsigned >= CHECKPOINT_LINES:
            self._checkpoint()

    def _gap_line(self, chain: Chain) -> Line:
        gap, self._gap = self._gap, Counter()
        details = {"count": sum(gap.values()), **{f"of_{name}": count for name, count in sorted(gap.items())}}
        return chain.append(AuditEvent(AUDIT, "gap", result=FAILURE, details=details), self._clock.now_ms())

    def _send_to_sinks(self, lines: Sequence[Line], *, durable: bool) -> None:
        if lines:
            self.lines += len(lines)
            self._unsigned_since_ms = self._unsigned_since_ms if self._unsigned else self._clock.now_ms()
            self._unsigned += len(lines)
        for queue in self.queues:
            queue.offer(lines, durable=durable)

    def _checkpoint(self) -> None:
        if self._sign is None or self._chain is None or not self._unsigned:
            return
        line = self._chain.checkpoint(self._clock.now_ms(), self._sign, self._key_id)
        self._send_to_sinks([line], durable=False)
        self._unsigned = 0

    def _on_period_timer(self) -> None:
        self._decisions.renew()
        self._logged_refusal = False
        now_ms = self._clock.now_ms()
        if now_ms // HOUR_MS == self._hour:
            self._end_period()
        else:
            self._hour = now_ms // HOUR_MS
            self._record_due_repeats(self.repeats.end_hour(self._fair_share_used))
            self._record_due_repeats(self._logins.end_hour())
            self._end_hour()
        self._drain()
        self._checkpoint()
        self._timer = self._threads.later(seconds_to_next_period(now_ms), self._on_period_timer)

    def _end_hour(self) -> None:
        # The guard comes second, because it may have to count the counts of decisions.
        self._counted += (self._decisions.end_hour(), self.guard.end_hour())
        self._complete_ms = self._clock.now_ms()
        self._schedule_drain()

    def _end_period(self) -> None:
        self._counted.append(self._decisions.counts())
        if self._chain is not None:
            self._schedule_drain()

    def _on_sink_progress(self) -> None:
        if (self._gap or self._counted) and self.backlog < self._settings.backlog_max:
            self._drain()
        if self._room_waiters and not self.congested:
            waiters, self._room_waiters = self._room_waiters, {}
            for waiter in waiters:
                waiter()


def _backlog_owner(event: AuditEvent) -> str:
    """Returns whose share of the audit backlog an event uses: its tenant's, its principal's, or else its
    client address's.
    """
    if event.tenant and "operator" not in event.details:
        return f"tenant:{event.tenant}"
    return event.principal or event.client_ip
