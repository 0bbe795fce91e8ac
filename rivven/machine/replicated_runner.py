"""Runs a state machine, the cluster's metadata, over a Raft log. `runner` does the same over a single
journal.

Callers `submit` commands. The Raft *member* (`raft_member.RaftMember`) calls the methods from `open` on.

Terms
-----
- The committed machine follows the log on every node.
- The speculative machine exists only on the leader, once that has applied an entry of its own term and so
  knows all earlier decisions.

A command is answered when its entry is applied with the term in which it was decided. If a later term gets
there first, the command never happened. The machine must answer each command in its own outcome, and must
have no deadlines.

A command's entry waits in `_decided` until the Raft member takes it (`propose`), and then in `_proposed`
until it is applied. The error of a command that does not get that far tells the caller what is known:
`NotLeading` if it certainly had no effect, and `CommitUnknown` if its entry may still be committed. Whenever
a decision is dropped, so is the speculative machine, which has applied it.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from rivven.clock import Clock
from rivven.errors import ErrorCode, RivvenError
from rivven.machine.journal import JournalCorrupt, JournalFailed
from rivven.machine.journal_frames import chunk_records, payload_of, records_of
from rivven.machine.runner import LOAD_SLICE, WAITING_MAX
from rivven.machine.state_machine import JournalRecord, MachineStopped, StateMachine

_log = logging.getLogger("rivven.machine")


ENTRY_BYTES_MAX = 15 * 1024 * 1024
"""The size limit for the events of one command, which keeps a Raft message below 16 MiB.

Limit (Topics and records): one change of a cluster's metadata, in bytes. Refusal: `KAFKA_STORAGE_ERROR` (56).
"""


class NotLeading(RivvenError):
    """This node is not the Raft leader. The command has certainly not taken effect."""

    code = ErrorCode.NOT_CONTROLLER


class CommitUnknown(RivvenError):
    """This node cannot find out whether the command was committed."""

    code = ErrorCode.REQUEST_TIMED_OUT


@dataclass(slots=True)
class _Proposal:
    """An entry that this node has decided, and the replies that wait for it."""

    term: int
    events: tuple[Any, ...]
    data: bytes
    replies: list[tuple[asyncio.Future[Any], Any]] = field(default_factory=list)
    index: int = 0

    def answer(self, error: RivvenError | None = None) -> None:
        for future, reply in self.replies:
            if future.done():
                continue
            if error is not None or isinstance(reply, BaseException):
                future.set_exception(error or reply)
            else:
                future.set_result(reply)


class ReplicatedRunner[M: StateMachine]:
    """Decides and applies the commands of a state machine that Raft replicates. A `raft_member.RaftMember`
    connects it to the log. It belongs to the event loop.
    """

    def __init__(self, machine_factory: Callable[[], M], clock: Clock) -> None:
        self._factory = machine_factory
        self._clock = clock
        self.committed: M = machine_factory()
        """The committed state. Never change it or keep a reference, because a snapshot replaces it."""
        self.applied_index = 0
        self.on_commit: list[Callable[[tuple[Any, ...]], None]] = []
        """Called with the events of a command once they are in `committed`, before its reply leaves."""
        self.on_restore: list[Callable[[M], None]] = []
        """Called with the old state machine after a snapshot has replaced it, except during the start."""
        self._speculative: M | None = None
        self._copying: tuple[M, Iterator[Any]] | None = None
        """While a new leader copies the committed state for deciding commands: the incomplete copy, and the
        events that it still lacks.
        """
        self._applied_term = 0
        self._decided: list[_Proposal] = []
        self._proposed: deque[_Proposal] = deque()
        self._watchers: dict[asyncio.Event, int] = {}
        self._wake_member: Callable[[], None] | None = None
        self._stopped = False

    @property
    def leads(self) -> bool:
        """Whether this node is the Raft leader and ready to decide commands."""
        return self._speculative is not None

    def submit(self, command: Any) -> asyncio.Future[Any]:
        """Decides a command now, and proposes its events to Raft. The future gets its reply or refusal,
        NotLeading or CommitUnknown.

        Even a command that changes nothing waits for a commit, because this node may have lost the leadership
        without knowing it.
        """
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        if self._speculative is None or self._wake_member is None:
            future.set_exception(NotLeading("this node does not lead the metadata"))
            return future
        if len(self._decided) + len(self._proposed) >= WAITING_MAX:
            future.set_exception(MachineStopped("this broker is not ready for the request"))
            return future
        try:
            reply = self._decide(self._speculative, command)
        except RivvenError as error:
            reply = error.with_traceback(None)
        if not self._decided:
            # An empty entry, whose commit proves that this node still led when it decided.
            self._decided.append(_Proposal(self._applied_term, (), b""))
        self._decided[-1].replies.append((future, reply))
        self._wake_member()
        return future

    def _decide(self, machine: M, command: Any) -> Any:
        outcome = machine.decide(command, 0, self._clock.now_ms())
        assert outcome.wake_at is None, "a replicated machine has no deadlines"
        [(_, reply)] = outcome.replies
        data = payload_of([machine.encode(event) for event in outcome.events])
        if len(data) > ENTRY_BYTES_MAX:
            raise JournalFailed("the metadata change is too large for the journal")
        # An event that cannot be applied must not reach the log, where it would stop every node.
        self._speculative = None
        for event in (*outcome.events, *outcome.volatile):
            machine.apply(event)
        self._speculative = machine
        if outcome.events:
            self._decided.append(_Proposal(self._applied_term, outcome.events, data))
        return reply

    async def wait_applied(self, index: int) -> None:
        """Wait until entry `index` is applied. Raises CommitUnknown if the member stops first."""
        if self.applied_index < index and not self._stopped:
            event = asyncio.Event()
            self._watchers[event] = index
            try:
                await event.wait()
            finally:
                del self._watchers[event]
        if self.applied_index < index:
            raise CommitUnknown("this node has stopped replicating the cluster's metadata")

    # -- what the member calls -------------------------------------------------------------------------------

    def open(self, wake_member: Callable[[], None]) -> None:
        """Starts notifying listeners, once the journal is loaded. The runner calls `wake_member` when it has
        new decisions, and the Raft member must then call `propose`.
        """
        self._wake_member = wake_member

    def lead(self, term: int | None, *, woken: bool = True) -> None:
        """Tells the runner the Raft term in which this node is the leader, or None. A new leader then copies
        the committed state, to decide commands on the copy.

        A large state is copied over many calls, or the new leader would be silent long enough to be deposed.
        Nobody decides meanwhile, so the state does not change. The copy advances only in the call that this
        runner has asked for (`woken`), because one turn of the loop may bring a message from every node.
        """
        if term != self._applied_term or self._wake_member is None:
            self._speculative = self._copying = None
        elif self._copying is not None and not woken:
            self._wake_member()
        elif self._speculative is None and not self._decided and not self._proposed:
            machine, rest = self._copying or (self._factory(), iter(self.committed.snapshot()))
            events = list(islice(rest, LOAD_SLICE))
            for event in events:
                machine.apply(event)
            if len(events) < LOAD_SLICE:
                self._speculative, self._copying = machine, None
            else:
                self._copying = machine, rest
                self._wake_member()

    def propose(self, append: Callable[[int, list[bytes]], int | None]) -> None:
        """Proposes all newly decided entries to the Raft log. `append(term, entries)` returns the first
        index, or None to refuse.
        """
        if not self._decided:
            return
        first = append(self._decided[0].term, [proposal.data for proposal in self._decided])
        if first is None:
            self._drop_decided()
            return
        for index, proposal in enumerate(self._decided, first):
            proposal.index, proposal.data = index, b""
        self._proposed += self._decided
        self._decided = []

    def apply(self, index: int, term: int, data: bytes) -> None:
        """Apply the next committed entry. Raises JournalCorrupt, because no entry may be skipped."""
        proposed = self._proposed
        if term != self._applied_term:
            # Terms only rise in the log, so no waiting entry of the earlier term can be committed any more.
            self._drop_decided()
            while proposed:
                proposed.popleft().answer(NotLeading("another node is the controller"))
        own = bool(proposed) and proposed[0].index == index
        events = proposed[0].events if own else self._decode(records_of(data) if data else (), index)
        for event in events:
            self.committed.apply(event)
        self._applied_term = term
        self._set_applied_index(index)
        if events:
            self._notify_listeners(self.on_commit, events)
        if own:
            proposed.popleft().answer()

    async def restore(self, index: int, data: bytes) -> None:
        """Replace the state by a snapshot's, over many turns of the loop. Raises JournalCorrupt."""
        old = self.committed
        # During the start the state is still empty. Later, readers must not see a half-restored one.
        machine = old if self._wake_member is None else self._factory()
        for records in chunk_records(records_of(data)):
            for event in self._decode(records, index):
                machine.apply(event)
            await asyncio.sleep(0)
        self.fail_waiting("this node fell behind while it waited")
        self.committed = machine
        self._set_applied_index(index)
        self._notify_listeners(self.on_restore, old)

    def snapshot(self) -> Iterable[JournalRecord]:
        """The records of the state at `applied_index`. They are encoded as they are read."""
        return map(self.committed.encode, self.committed.snapshot())

    def fail_waiting(self, reason: str) -> None:
        """Fail all waiting commands. Those whose entries were proposed get CommitUnknown with this reason."""
        self._drop_decided()
        while self._proposed:
            self._proposed.popleft().answer(CommitUnknown(f"{reason}; the change may have happened"))

    def stop(self) -> None:
        """Stop the runner, and fail all waiting commands and `wait_applied` calls."""
        self._stopped = True
        self.fail_waiting("this node is stopping")
        for event in self._watchers:
            event.set()

    def _drop_decided(self) -> None:
        self._speculative = self._copying = None
        for proposal in self._decided:
            proposal.answer(NotLeading("this node does not lead the metadata"))
        self._decided = []

    def _decode(self, records: Iterable[JournalRecord], index: int) -> tuple[Any, ...]:
        try:
            return tuple(event for event in map(self.committed.decode, records) if event is not None)
        except (ValueError, struct.error) as error:
            raise JournalCorrupt(f"entry {index} of the metadata log cannot be read: {error}") from error

    def _set_applied_index(self, index: int) -> None:
        self.applied_index = index
        for event, wanted in self._watchers.items():
            if wanted <= index:
                event.set()

    def _notify_listeners(self, listeners: Iterable[Callable[[Any], None]], news: Any) -> None:
        if self._wake_member is None:
            return
        for listener in listeners:
            try:
                listener(news)
            except Exception:  # noqa: BLE001 - the entry is committed, so the others must still hear of it
                _log.exception("a listener failed at entry %d of the metadata", self.applied_index)
