"""One member of the quorum: connects the Raft engine to a journal, a network and a `ReplicatedRunner`.

    tick, message or command -> engine -> ready -> send messages, apply committed entries
                                                -> write -> apply a received snapshot -> send promises

The engine is asked once per turn of the loop, so the commands of a turn share a write and a message. One task
does all writing, rewrites included. Nothing can therefore be appended while a rewrite collects its records.

A member whose disk is full or hangs is *stalled*. It keeps what it has to write, and takes no part until that
is written. To the others it looks like a node that is down.

Raft is safe only if a member never forgets what it has told others. So the *promises* of a `Ready`, such as
votes and acknowledgements of entries, wait in `_Write` until its records are durable. Other messages leave at
once. A crash before the write therefore loses nothing that another node relies on. An error in the engine or
the journal stops the member for good. All state belongs to the event loop.

Terms
-----
- The *engine* (`rivven_raft.Node`) is the Raft algorithm without any I/O. A `Ready` is its output: records to
  write, messages to send and committed entries to apply.
- A *tick* is one step of Raft's clock. A *rewrite* replaces the journal's history by a snapshot.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable
from random import randrange
from typing import Any, NamedTuple

from rivven_raft import EntriesLost, Node, Panic, Ready, founded, recovered

from rivven.core.tasks import Tasks
from rivven.errors import RivvenError
from rivven.machine import quorum_journal
from rivven.machine.journal import JournalFailed
from rivven.machine.journal_frames import chunk_records, merge_payloads, payload_of
from rivven.machine.local_journal import LocalJournal
from rivven.machine.replicated_runner import ReplicatedRunner
from rivven.machine.state_machine import JournalRecord

_log = logging.getLogger("rivven.machine")

ELECTION_TICKS = 10
"""A voter campaigns after one to two times this many ticks without a leader."""

QUIET_TICKS = 4
"""The ticks of silence that are normal, because a Raft leader sends heartbeats every second tick."""

STALL_TICKS = 100
"""The member counts as stalled once a journal write has taken this many ticks."""

OUTCOME_TICKS = 100
"""The ticks for which a deposed leader waits to learn whether its entries were committed. A member that was
removed would never learn it.
"""

REWRITE_TICKS = 20
"""The fewest ticks between journal rewrites. After a full disk, a rewrite may be due again at once."""

_Messages = list[tuple[int, bytes, bool]]
"""Raft messages to send. Each has the receiver's member id, its bytes, and whether it is a snapshot."""


class Status(NamedTuple):
    """A Raft member's state. During joint consensus, `voters` and `learners` are the new sets."""

    term: int
    leader: int
    commit: int
    applied: int
    last_index: int
    voters: frozenset[int]
    learners: frozenset[int]
    changing: bool
    matched: dict[int, int]
    """The last durable index of each member. It is empty except on the leader."""


class Recovered(NamedTuple):
    """The result of a forced recovery. The entries after `commit` now count as committed too."""

    commit: int
    last_index: int


class _Write:
    """The records of the next journal write, and the messages that must wait until it is durable."""

    def __init__(self) -> None:
        self.number = self.term = 0
        """The number of the newest Raft output (`Ready`) in this write, or 0 if it has none."""
        self.records: quorum_journal.Records = []
        self.snapshot: tuple[int, bytes] | None = None
        self.messages: _Messages = []

    def add(self, ready: Ready) -> None:
        self.number, self.term = ready.number, ready.term
        self.records += ready.records
        self.snapshot = ready.snapshot or self.snapshot
        self.messages += ready.promises


class RaftMember:
    """A member of the Raft quorum. It owns its journal and runs on the event loop.

    `send(to, message, is_snapshot)` returns False if it did not send. After it accepts a snapshot,
    `snapshot_sent` must follow. `failed(reason)` is called once if the member has to stop for good.
    """

    def __init__(
        self,
        member_id: int,
        journal: LocalJournal,
        runner: ReplicatedRunner[Any],
        tasks: Tasks,
        send: Callable[[int, bytes, bool], bool],
        failed: Callable[[str], None],
    ) -> None:
        self._id = member_id
        self._journal = journal
        self._runner = runner
        self._tasks = tasks
        self._send = send
        self._failed = failed
        self._node = Node(member_id, [], ELECTION_TICKS)
        self._running = False
        self._woken = False
        """Whether a call that takes the Raft engine's output is already scheduled on the event loop."""
        self._stalled = False
        self._rewrite_due = False
        self._durable_term = 0
        self._next_write = _Write()
        self._writer: asyncio.Task[None] | None = None
        self._snapshotter: asyncio.Task[None] | None = None
        self._ticked = asyncio.Event()
        self._now = 0
        """The number of Raft ticks since the start. The attributes that end in `_at` are such numbers."""
        self._led_at = 0
        self._write_began_at = 0
        self._rewritten_at = 0
        self._heard_at: dict[int, int] = {}
        self._recent_commits: deque[int] = deque([0], ELECTION_TICKS)
        """The Raft commit index at each of the latest ticks, the oldest first."""

    async def start(self, stored_index: int = 0) -> None:
        """Loads the journal, and applies all entries that it knows to be committed. Raises JournalCorrupt and
        OSError.

        `stored_index` is an index that this node is known to have reached before. A lone voter leads at once,
        unless its log ends before that: such a log is an older copy. Leading appends an entry, so after some
        starts it would be long enough to pass for the current one.
        """
        records = await quorum_journal.load(self._journal)
        try:
            node = self._node = Node(self._id, records, ELECTION_TICKS)
        except (ValueError, Panic) as error:
            raise quorum_journal.corruption_error(error) from error
        self._durable_term = node.term
        if snapshot := node.snapshot():
            await self._runner.restore(*snapshot)
        while node.has_ready:
            self._handle_ready(node.ready())
            await asyncio.sleep(0)
        self._running = True
        self._runner.open(self._wake)
        if node.last_index >= stored_index:
            self._step_engine(node.campaign_if_alone)

    async def close(self) -> None:
        """Fail the waiting commands, finish writing if the disk has room, and close the journal."""
        self._stop()
        if tasks := [task for task in (self._writer, self._snapshotter) if task is not None]:
            await asyncio.wait(tasks)
        await self._journal.close()

    @property
    def leader(self) -> int:
        """The leader's member id, or 0 if none is known."""
        return self._node.leader if self._running else 0

    @property
    def term(self) -> int:
        return self._node.term

    def status(self) -> Status:
        node = self._node
        voters, learners = node.members()
        return Status(
            node.term,
            self.leader,
            node.commit,
            self._runner.applied_index,
            node.last_index,
            frozenset(voters),
            frozenset(learners),
            node.changing,
            node.matched(),
        )

    def tick(self, patience: int = 0) -> None:
        """Advance Raft's clock; call this every 50 ms. If the leader or its majority falls silent, the clock
        pauses for `patience` ticks, which delays an election or a step-down."""
        self._step_engine(self._tick, patience)

    def receive(self, from_member_id: int, message: bytes) -> None:
        """Take a message. One that is malformed, or names another sender or receiver, is dropped."""
        if not self._stalled and self._step_engine(self._node.step, from_member_id, bytes(message)):
            self._heard_at[from_member_id] = self._now

    def snapshot_sent(self, to_member_id: int, ok: bool) -> None:
        """Report the outcome of sending a snapshot. Its receiver gets no entries until then."""
        self._step_engine(self._node.snapshot_sent, to_member_id, ok)

    def transfer_to(self, member_id: int) -> None:
        """Transfer leadership to another voter. If the transfer times out, this member stays leader."""
        self._step_engine(self._runner.propose, self._node.propose)
        self._step_engine(self._node.transfer_to, member_id)

    def change_members(self, voters: set[int], learners: set[int]) -> bool:
        """Propose a new membership, or return False if that cannot be done now.

        Joint consensus needs a majority of the new voters for every commit, including the one that ends it.
        So it begins only when such a majority and every added voter have caught up.
        """
        if not voters or voters & learners or 0 in voters | learners:
            raise ValueError(
                "the new quorum is invalid: it has no voter, a member that is both voter and learner,"
                " or a member with id 0"
            )
        now = self.status()
        if not self._runner.leads or now.changing:
            return False
        if voters != now.voters:
            current = self._caught_up_members()
            added_but_behind = voters - now.voters - current
            has_majority = 2 * len(voters & current) > len(voters)
            if added_but_behind or not has_majority:
                return False
        elif learners == now.learners:
            return True
        new_voters = sorted(voters - now.voters)
        new_learners = sorted(learners - now.learners)
        removed = sorted((now.voters | now.learners) - voters - learners)
        return bool(self._step_engine(self._node.change_members, new_voters, new_learners, removed))

    def _caught_up_members(self) -> set[int]:
        """Returns the responsive members that have a recent commit. Under load, none has the latest."""
        since, needed = self._now - ELECTION_TICKS, max(1, self._recent_commits[0])
        return {
            member
            for member, index in self._node.matched().items()
            if member == self._id or (index >= needed and self._heard_at.get(member, since) > since)
        }

    # -- the engine ------------------------------------------------------------------------------------------

    def _step_engine(self, step: Callable[..., Any], *arguments: Any) -> Any:
        """Run one step of the Raft engine. Any error stops the member, as the state is then unknown."""
        if not self._running:
            return None
        try:
            result = step(*arguments)
            self._runner.lead(self._node.deciding_term, woken=step == self._poll_engine)
            if self._node.has_ready:
                self._wake()
        except (Exception, Panic) as error:  # noqa: BLE001
            self._fail(error)
            return None
        return result

    def _wake(self) -> None:
        if not self._woken:
            self._woken = True
            asyncio.get_running_loop().call_soon(self._step_engine, self._poll_engine)

    def _tick(self, patience: int) -> None:
        node = self._node
        self._now += 1
        self._ticked.set()
        self._recent_commits.append(node.commit)
        if node.leader == self._id:
            self._led_at = self._now
        elif self._now - self._led_at == OUTCOME_TICKS:
            self._runner.fail_waiting("this node has lost the lead of the metadata")
        if self._writer is not None and self._now - self._write_began_at > STALL_TICKS:
            self._stall("the disk does not answer")
        if not self._stalled:
            # Raft's clock pauses for the first `patience` ticks of an unusual silence.
            if not QUIET_TICKS < self._ticks_since_leader() <= QUIET_TICKS + patience:
                node.tick(randrange(ELECTION_TICKS, 2 * ELECTION_TICKS))  # noqa: S311
            self._consider_snapshot()

    def _ticks_since_leader(self) -> int:
        """The ticks since this member last heard from its leader, or, if it is the leader, from a majority. 0
        without a leader.
        """
        leader = self._node.leader
        heard_at = self._heard_at | {self._id: self._now}
        needed = self._node.members()[0] if leader == self._id else [leader]
        times = sorted((heard_at.get(member, self._now) for member in needed), reverse=True)
        # A majority has been heard at or after the middle one of these times.
        return self._now - times[len(times) // 2] if times else 0

    def _poll_engine(self) -> None:
        self._woken = False
        self._runner.propose(self._node.propose)
        if self._node.has_ready:
            self._handle_ready(self._node.ready())

    def _handle_ready(self, ready: Ready) -> None:
        """Handles one output of the Raft engine: sends the messages that need not wait for the disk, applies
        the committed entries, and starts to write the new state to the journal.
        """
        write = self._next_write
        write.add(ready)
        # A lone voter leads before its term is durable. After a crash it would lead that term again, and
        # the others rely on hearing only one history for each term.
        if ready.term > self._durable_term:
            write.messages += ready.messages
        else:
            self._send_all(ready.messages)
        if committed := ready.committed:
            for entry in committed:
                self._runner.apply(*entry)
            self._node.applied(self._runner.applied_index)
        if write.records:
            self._start_writer()
        elif self._writer is None:
            self._next_write = _Write()
            self._on_durable(write)

    def _on_durable(self, write: _Write) -> None:
        """Tell the engine that a write is durable, and send the messages that waited for it."""
        self._durable_term = write.term
        self._node.persisted(write.number)
        if write.snapshot is not None:
            self._node.applied(write.snapshot[0])
        self._send_all(write.messages)

    def _send_all(self, messages: _Messages) -> None:
        for to, message, is_snapshot in messages:
            if not self._send(to, message, is_snapshot):
                self._node.unreachable(to)
                if is_snapshot:
                    self._node.snapshot_sent(to, False)

    # -- the disk --------------------------------------------------------------------------------------------

    def _start_writer(self) -> None:
        if self._writer is None:
            self._write_began_at = self._now
            self._writer = self._tasks.spawn(self._write_all(), "quorum journal")

    async def _write_all(self) -> None:
        try:
            while self._next_write.number or self._rewrite_due:
                if self._rewrite_due:
                    await self._rewrite()
                write, self._next_write = self._next_write, _Write()
                if write.number:
                    await self._store(write)
                self._write_began_at = self._now
        except (Exception, Panic) as error:  # noqa: BLE001
            self._fail(error)
            return
        self._writer = None  # If this task fails or is cancelled, no other may write behind the gap.
        if self._stalled:
            self._stalled = False
            _log.warning("the metadata is written again, and this node takes part in the quorum")

    async def _store(self, write: _Write) -> None:
        if write.records:
            for piece in quorum_journal.split_write(write.records):
                await self._append(piece)
        if write.snapshot is not None and self._running:
            await self._runner.restore(*write.snapshot)
        self._step_engine(self._on_durable, write)

    async def _append(self, piece: JournalRecord) -> None:
        """Append, and try again at each tick while the disk is full."""
        while True:
            try:
                await self._journal.append([piece])
                return
            except JournalFailed as error:
                if self._journal.offline or not self._running:
                    raise
                self._ticked.clear()
                self._step_engine(self._stall, error.message)
            await self._ticked.wait()

    def _stall(self, reason: str) -> None:
        if not self._stalled:
            self._stalled = True
            self._node.stand_back()
            _log.error("this node takes no part in the quorum until it can write the metadata: %s", reason)

    def _consider_snapshot(self) -> None:
        """Start making a snapshot if the journal is due for a rewrite, or the engine wants one."""
        if self._snapshotter is not None or self._rewrite_due:
            return
        due = self._journal.compaction_due and self._now - self._rewritten_at >= REWRITE_TICKS
        if (due or self._node.snapshot_wanted) and (head := self._node.snapshot_head()) is not None:
            making = self._make_snapshot(head, self._runner.snapshot(), due)
            self._snapshotter = self._tasks.spawn(making, "metadata snapshot")

    async def _make_snapshot(self, head: bytes, records: Iterable[JournalRecord], rewrite: bool) -> None:
        try:
            self._step_engine(self._node.compact, head, await _encode(records))
        except Exception as error:  # noqa: BLE001
            self._fail(error)
        self._snapshotter = None
        if rewrite and self._running:
            self._rewrite_due = True
            self._start_writer()

    async def _rewrite(self) -> None:
        """Compact the journal. The next write may repeat some of the new file's records, which is harmless,
        because a write is atomic.
        """
        journal = self._journal
        if self._running:
            await journal.compact(quorum_journal.split_write(self._node.records()), journal.committed_index)
        self._rewrite_due = False
        self._rewritten_at = self._now

    # -- stopping --------------------------------------------------------------------------------------------

    def _fail(self, error: BaseException) -> None:
        if not self._running:
            return
        self._stop()
        if isinstance(error, RivvenError | EntriesLost):
            self._failed(str(error))
        else:
            _log.error("the metadata's log has stopped", exc_info=error)
            self._failed(f"an internal error stopped the metadata's log: {error!r}")

    def _stop(self) -> None:
        self._running = False
        self._ticked.set()
        self._runner.stop()


async def create_quorum(journal: LocalJournal, member_id: int, records: Iterable[JournalRecord]) -> None:
    """Creates a Raft quorum of one voter, whose initial state is `records`, in a new journal, and closes the
    journal.

    A crash leaves either the whole state or an empty log. Raises JournalFailed, JournalCorrupt and OSError.
    """
    try:
        if await quorum_journal.load(journal):
            raise quorum_journal.corruption_error(
                "the journal is not empty, so this node already belongs to a quorum"
            )
        for piece in quorum_journal.split_write(founded(member_id, await _encode(records))):
            await journal.append([piece])
    finally:
        await journal.close()


async def recover(journal: LocalJournal, member_id: int) -> Recovered:
    """Forces a stopped Raft member to become the only member, keeping all its entries, and closes its
    journal. Raises JournalFailed, JournalCorrupt and OSError.

    The others may have other entries. They must join again as new members, with empty journals.
    """
    try:
        records, commit, last_index = recovered(member_id, await quorum_journal.load(journal))
        for piece in quorum_journal.split_write(records):
            await journal.append([piece])
    except ValueError as error:
        raise quorum_journal.corruption_error(error) from error
    finally:
        await journal.close()
    return Recovered(commit, last_index)


async def _encode(records: Iterable[JournalRecord]) -> bytes:
    """Encodes a snapshot's records as bytes, over many iterations of the event loop."""
    payloads = []
    for part in chunk_records(records):
        payloads.append(payload_of(part))
        await asyncio.sleep(0)
    return merge_payloads(payloads)
