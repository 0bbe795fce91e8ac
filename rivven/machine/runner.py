"""Drives one machine: appends what it decides to the journal, and applies what the journal commits.

The machine is a pure state machine, such as a group coordinator.

Only `decide` reads the speculative instance of the machine. The committed one has seen only the entries that
the journal handed out, whichever node decided them, and everybody else reads it. The runner has no effects of
its own; listeners start those after a commit.

    submit -> decide -> journal.append -> apply to speculative
    committed entry -> apply to committed -> listeners -> replies, if this node decided it

Replies leave in the order of their commands. A reply without events still waits for the commits before it,
because it may describe a state that depends on them.

If the journal fails, the speculative machine has seen decisions that will never be committed. It is rebuilt
from the committed one, and every waiting command fails. So no reply ever describes a state that a restart
would not find.

The machine may answer a ticket in the outcome of a later command, as when a join waits for the other members.
The event loop owns all state.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from contextvars import Context
from typing import Any

from msgspec import Struct

from rivven.clock import Clock
from rivven.core.fair_share import Ledger
from rivven.core.tasks import Tasks
from rivven.core.time_slices import Scheduler, time_slice_owner
from rivven.errors import ErrorCode, RivvenError
from rivven.machine.journal import Entry, EntryRefused, Journal, JournalCorrupt
from rivven.machine.state_machine import JournalRecord, MachineStopped, Moment, Outcome, StateMachine, Wake

_log = logging.getLogger("rivven.machine")


WAITING_MAX = 100_000
"""The most commands awaiting a reply in one state machine. Connection limits keep the number far lower, so
reaching it means that something is stuck, and refusing is better than growing.

Pool (Coordinators): waiting joins and other requests, for each partition of a coordinator's topic.
Refusal: `COORDINATOR_NOT_AVAILABLE` (15). Share: nine tenths. Kept in: machine.runner.
"""

RETRY_WAKE_MS = 1_000
"""Pause before a machine is woken after its journal failed, so that a deadline which wants to journal an
event does not spin on a dead disk."""

LOAD_SLICE = 2_000
"""The most journal records that a state machine applies in one turn of the event loop while it loads. A
coordinator's journal also pauses by time.
"""


def steady_ms(clock: Clock) -> int:
    return round(clock.monotonic() * 1000)


def current_moment(clock: Clock) -> Moment:
    return Moment(steady_ms(clock), clock.now_ms(), clock.expiry_ms())


class _Decision(Struct, frozen=True):
    """One decided command on its way to the commit. `durable` is its append, or None if it has no events."""

    outcome: Outcome
    durable: asyncio.Future[int] | None


class Runner[M: StateMachine]:
    """Drives one state machine and its journal, on the event loop. A `timed` machine gets the time as a
    `Moment`, and others in milliseconds.
    """

    def __init__(
        self,
        machine_factory: Callable[[], M],
        journal: Journal,
        clock: Clock,
        tasks: Tasks,
        *,
        timed: bool = False,
        turns: Scheduler | None = None,
    ) -> None:
        self._factory = machine_factory
        self._journal = journal
        self._clock = clock
        self._timed = timed
        self._turns = turns
        """The scheduler that the runners of a coordinator share, so that timers which fire together wake
        their machines one at a time.
        """
        self._tasks = tasks
        self.committed: M = machine_factory()
        """The state machine with all durable events applied. Read it freely, but never change it."""
        self.applied_index = 0
        """The index of the newest entry in `committed`."""
        self.on_commit: list[Callable[[tuple[Any, ...]], None]] = []
        """Called with the events of a command once they are in `committed`, before its replies leave. A
        listener starts effects; it must not submit."""
        self.deciding: M = machine_factory()
        """The speculative state machine, with all decisions applied, even uncommitted ones. Other machines
        read it to check limits that they share with this one.
        """
        self._decisions: deque[_Decision] = deque()
        self._watched: asyncio.Future[int] | None = None
        """The oldest append in flight. Appends end in order, so its callback serves all that end with it."""
        self._entries: deque[Entry] = deque()
        """The entries that the journal has committed and that are not applied yet."""
        self._refusal: RivvenError | None = None
        """The error with which the journal has refused an append. It is kept until all earlier appends have
        ended, and then fails the waiting commands.
        """
        self._waiting: dict[int, tuple[Hashable, asyncio.Future[Any]]] = {}
        self._shares = Ledger()
        self._next_ticket = 0
        self._running = False
        self._compacting = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0

    async def start(self) -> None:
        """Replay the journal, then give the machine its first `Wake`.

        Raises JournalCorrupt for a record the machine cannot read, and what the journal raises.
        """
        self._journal.on_entry = self._queue_entry
        self.applied_index = self._journal.committed_index
        count = 0
        async for record in self._journal.load():
            event = self._decode(record, "record", count)
            if event is not None:
                self.committed.apply(event)
                self.deciding.apply(event)
            count += 1
            if count % LOAD_SLICE == 0:
                await asyncio.sleep(0)
        self._running = True
        self.wake()

    def _decode(self, record: JournalRecord, unit: str, number: int) -> Any | None:
        try:
            return self.committed.decode(record)
        except ValueError as error:
            raise JournalCorrupt(f"{unit} {number} of the journal cannot be decoded: {error}") from error

    @property
    def pending(self) -> int:
        """Commands decided but not yet committed."""
        return len(self._decisions)

    def submit(self, command: Any) -> asyncio.Future[Any]:
        """Decide a command now; the future gets its reply when that is due.

        Fails with the RivvenError the machine replied, with the journal's error, or with MachineStopped.
        """
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._catch_up()
        who = time_slice_owner()
        if not self._running or not self._shares.fits(who, 1, WAITING_MAX):
            future.set_exception(MachineStopped("this broker is not ready for the request"))
            return future
        ticket = self._next_ticket
        self._next_ticket = ticket + 1
        self._waiting[ticket] = who, future
        self._shares.add(who)
        self._decide(command, ticket)
        return future

    def wake(self) -> None:
        """Let the state machine check its deadlines now, by deciding a `Wake` command."""
        self._cancel_timer()
        self._catch_up()
        if not self._running:
            return
        decided = False
        try:
            self._decide(Wake(), None)
            decided = True
        finally:
            if not decided:  # a bug in the machine must not stop its clock as well
                self._schedule(steady_ms(self._clock) + RETRY_WAKE_MS)

    async def close(self) -> None:
        """Refuse new commands, wait for those in flight, fail the requests that still wait for a reply and
        close the journal.
        """
        self._running = False
        self._cancel_timer()
        in_flight = [decision.durable for decision in self._decisions if decision.durable is not None]
        if in_flight:
            await asyncio.wait(in_flight)
            await asyncio.sleep(0)  # their callbacks run before the journal closes
        self._fail_waiting(MachineStopped("the broker is shutting down"))
        await self._journal.close()

    # -- deciding --------------------------------------------------------------------------------------------

    def _decide(self, command: Any, ticket: int | None) -> None:
        """Decides a command on the state machine's copy that includes uncommitted decisions. `ticket`
        identifies the waiting request, and is None for a `Wake`, which has no reply.
        """
        now = current_moment(self._clock) if self._timed else self._clock.now_ms()
        try:
            outcome = self.deciding.decide(command, ticket, now)
        except RivvenError as error:
            if ticket is None:
                raise
            outcome = Outcome(replies=((ticket, error.with_traceback(None)),))  # or it would form a cycle
        except BaseException:
            if ticket is not None:
                self._close_ticket(ticket)
            raise
        if outcome.events:
            try:
                self._journal_events(outcome)
                return
            except EntryRefused as error:
                outcome = Outcome(replies=() if ticket is None else ((ticket, error.with_traceback(None)),))
        self._apply_speculative(outcome)
        if self._decisions:
            if outcome.replies:
                self._decisions.append(_Decision(outcome, None))
        else:
            self._reply(outcome.replies)

    def _journal_events(self, outcome: Outcome) -> None:
        """Appends a decided command's events to the journal, and applies them to the copy of the state that
        has the uncommitted decisions. Raises EntryRefused.
        """
        if self._refusal is not None:
            return  # its ticket fails together with the refused one
        encode = self.deciding.encode
        try:
            durable = self._journal.append([encode(event) for event in outcome.events])
        except EntryRefused:
            raise
        except RivvenError as error:
            # Earlier appends may still be committed, so the machine is rebuilt only after they have ended.
            self._refusal = error
            self._apply_committed()
            return
        self._decisions.append(_Decision(outcome, durable))
        if len(self._decisions) == 1:
            self._watch(durable)
        self._apply_speculative(outcome)

    def _apply_speculative(self, outcome: Outcome) -> None:
        apply = self.deciding.apply
        for event in outcome.events:
            apply(event)
        for event in outcome.volatile:
            apply(event)
        if outcome.wake_at is not None:
            self._schedule(outcome.wake_at)

    # -- committing ------------------------------------------------------------------------------------------

    def _queue_entry(self, entry: Entry) -> None:
        self._entries.append(entry)
        if not self._decisions:  # otherwise the callback of an append is about to run
            asyncio.get_running_loop().call_soon(self._catch_up)

    def _watch(self, durable: asyncio.Future[int]) -> None:
        if durable is not self._watched:
            self._watched = durable
            durable.add_done_callback(self._on_append_done)

    def _on_append_done(self, _durable: asyncio.Future[int]) -> None:
        self._apply_committed()

    def _catch_up(self) -> None:
        """Apply the journal's new results, so that no command is decided on an outdated state."""
        oldest = self._decisions[0].durable if self._decisions else None
        if self._running and (self._entries or (oldest is not None and oldest.done())):
            self._apply_committed()

    def _apply_committed(self) -> None:
        """Apply the committed entries in order, and answer the commands that waited for them."""
        decisions, entries = self._decisions, self._entries
        while decisions:
            decision = decisions[0]
            if decision.durable is None:
                self._reply(decisions.popleft().outcome.replies)
            elif not decision.durable.done():
                self._watch(decision.durable)
                return
            elif (error := _append_error(decision.durable)) is not None:
                self._journal_failed(error)
            else:
                index = entries.popleft().index
                assert index == decision.durable.result(), "the journal committed an outdated decision"
                decisions.popleft()
                try:
                    self._commit(index, decision.outcome.events)  # our own entry need not be decoded again
                except BaseException:
                    # A listener's bug must not keep the later commands waiting.
                    asyncio.get_running_loop().call_soon(self._apply_committed)
                    raise
                finally:
                    self._reply(decision.outcome.replies)
        if self._refusal is not None:
            self._journal_failed(self._refusal)
        while entries and self._running:
            self._apply_remote_entry(entries.popleft())
        if self._journal.compaction_due and self._running and not self._compacting:
            self._compacting = True
            self._tasks.spawn(self._compact(), "journal compaction")

    def _apply_remote_entry(self, entry: Entry) -> None:
        """Apply an entry of another node. One that cannot be read stops the runner: it may not be skipped."""
        try:
            decoded = [self._decode(record, "entry", entry.index) for record in entry.records]
        except JournalCorrupt as error:
            self._running = False
            self._journal.on_entry = lambda entry: None
            self._journal_failed(error)
            return
        events = tuple(event for event in decoded if event is not None)
        self._apply_speculative(Outcome(events))
        self._commit(entry.index, events)

    def _commit(self, index: int, events: tuple[Any, ...]) -> None:
        self.applied_index = index
        apply = self.committed.apply
        for event in events:
            apply(event)
        for listener in self.on_commit:
            listener(events)

    def _reply(self, replies: tuple[tuple[int, Any], ...]) -> None:
        for ticket, value in replies:
            future = self._close_ticket(ticket)
            if future is None or future.done():
                continue  # the caller no longer waits
            if isinstance(value, BaseException):
                future.set_exception(value)
            else:
                future.set_result(value)

    def _close_ticket(self, ticket: int) -> asyncio.Future[Any] | None:
        if ticket not in self._waiting:
            return None
        who, future = self._waiting.pop(ticket)
        self._shares.add(who, -1)
        return future

    async def _compact(self) -> None:
        try:
            if self._decisions:
                return  # the next commit that leaves nothing in flight tries again
            index, events = self.snapshot()
            encode = self.committed.encode
            await self._journal.compact(map(encode, events), index)
        finally:
            self._compacting = False

    def snapshot(self) -> tuple[int, Iterable[Any]]:
        """The index of the newest applied entry, and the events that recreate the state at that index."""
        return self.applied_index, self.committed.snapshot()

    # -- failing ---------------------------------------------------------------------------------------------

    def _journal_failed(self, error: RivvenError) -> None:
        """Drops all uncommitted decisions after a journal failure, and fails the waiting requests."""
        level = logging.INFO if error.code is ErrorCode.NOT_LEADER_OR_FOLLOWER else logging.ERROR
        _log.log(level, "journal failed, %d commands in flight are refused: %s", len(self._decisions), error)
        for decision in self._decisions:
            if decision.durable is not None:  # asyncio reports an error that nobody has retrieved.
                decision.durable.add_done_callback(_append_error)
        self._decisions.clear()
        self._refusal = None
        self.deciding = self._factory()
        for event in self.committed.snapshot():
            self.deciding.apply(event)
        self._fail_waiting(error)
        self._cancel_timer()
        if self._running:
            self._schedule(steady_ms(self._clock) + RETRY_WAKE_MS)

    def _fail_waiting(self, error: BaseException) -> None:
        waiting, self._waiting, self._shares = self._waiting, {}, Ledger()
        for _, future in waiting.values():
            if not future.done():
                future.set_exception(error)

    # -- time ------------------------------------------------------------------------------------------------

    def _schedule(self, wake_at: int) -> None:
        """Sets a timer to wake the state machine at this monotonic time, unless an earlier timer is set."""
        if not self._running or (self._timer is not None and self._timer_at <= wake_at):
            return
        self._cancel_timer()
        delay_ms = max(1, wake_at - steady_ms(self._clock))
        self._timer_at = wake_at
        # Each timer sets the next, so a request's context would be handed on for ever, with its namespace.
        self._timer = asyncio.get_running_loop().call_later(
            delay_ms / 1000, self._timer_fired, context=Context()
        )

    def _timer_fired(self) -> None:
        if self._turns is None:
            self.wake()
        else:
            self._turns.line_up(self).add_done_callback(lambda _turn: self.wake())

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def _append_error(durable: asyncio.Future[int]) -> RivvenError | None:
    """Why an append failed, None if it did not."""
    if durable.cancelled():
        return MachineStopped("the broker is shutting down")
    error = durable.exception()
    if error is None or isinstance(error, RivvenError):
        return error
    _log.error("the journal raised what it must not", exc_info=error)
    return MachineStopped("the journal failed")
