"""The replicated metadata log: carries Raft messages between nodes, and forwards commands to the controller.

The controller is Raft's leader. It alone decides commands, but any node may `submit` one. Raft itself is in
`machine.raft_member`. Everything here runs on the event loop, in two tasks: `_tick` and `_forward`.

The life of a command
---------------------
    queued -> under way -> answered
       ^----------'  (retry)

`_forward` has one batch under way at a time, and puts retries back at the front of the queue. Each attempt
has one of three outcomes:

| outcome           | meaning                          | what follows                                      |
|-------------------|----------------------------------|---------------------------------------------------|
| reply or refusal  | the controller has decided       | the caller gets it                                |
| NOT_CONTROLLER    | the command had no effect        | a retry, until the deadline or `patience` is over |
| REQUEST_TIMED_OUT | it may or may not have an effect | a retry only with a deadline, and if `REPEATABLE` |

Why this is safe
----------------
- A command that may have had an effect is never reported as NOT_CONTROLLER: `under_way` and `retries`
  remember that possibility.
- `forwarding.reply_for_retry` turns an error that an earlier attempt's success has caused into that success.
- The reply is held until this node's own image has the change, so a client reads its own writes.
- The queue is only in memory. A crash loses only commands whose callers have had no answer.
- A voter is demoted before it is removed or replaced, so that the others keep their majority.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec import msgpack

from rivven.cluster.membership.member_list import hello_of
from rivven.cluster.membership.process_stalls import Stalls
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.forwarding import (
    REPEATABLE,
    affected_topic,
    command_for_retry,
    pack,
    reply_for_retry,
    unpack,
)
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.nodes import node_of
from rivven.cluster.metadata.placement import RemoveNode, ReplaceNode
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import TopicDeleted
from rivven.cluster.metadata.users import ScramCredentials
from rivven.cluster.peer_interfaces import Buffers, Call, Peer, PeerCalls, Unreachable, decoded
from rivven.core.agreed_clock import AgreedClock
from rivven.core.deadlines import request_deadline
from rivven.core.fair_share import Ledger
from rivven.core.tasks import Tasks
from rivven.core.time_slices import iterate_with_pauses, time_slice_owner
from rivven.errors import ErrorCode, RivvenError
from rivven.machine.local_journal import LocalJournal
from rivven.machine.replicated_runner import CommitUnknown, NotLeading, ReplicatedRunner

_log = logging.getLogger("rivven.cluster")

TICK_SECONDS = 0.05
PATIENCE_SECONDS = 10.0
"""How long a command without a deadline waits while nothing is committed. It spans several elections."""
CALM_TICKS, BUSY_TICKS = 20, 60
"""Ticks without a message before Raft's election timeout starts: normally, and on an overloaded machine."""
BUSY_SECONDS = 30.0
"""How long after a stall of this process the other nodes are assumed to be short of CPU time too."""
SNAPSHOT_SECONDS = 120.0
COMMANDS_PER_CALL = 200
WAITING_MAX = 250_000
"""The limit on queued commands. It exceeds the items of the largest request, so one request always fits.

Pool (Metadata): changes that wait at a node for the controller. Refusal: `NOT_CONTROLLER` (41); 503.
Share: nine tenths. Kept in: cluster.membership.metadata_log.
"""
REPEATS_MAX = 10
"""The limit on retries with an unknown outcome, since an unexpected error would recur at every retry."""
RETIRING_SECONDS = 2.0
"""How long a member is kept from voting after the last attempt to remove or replace it."""


@dataclass(slots=True)
class _Waiting:
    """A submitted command that has no answer yet. `since` is the monotonic time of its submission."""

    command: Any
    future: asyncio.Future[Any]
    since: float
    timed: bool = False
    """Whether the request behind this command has its own deadline, which then limits the wait for the
    controller.
    """
    before: Topic | None = None
    """The topic that the command deletes or adds partitions to, as it was at submission.

    It shows whether a retry failed only because an earlier attempt had succeeded.
    """
    under_way: bool = False
    retries: int = 0
    """The number of earlier attempts whose outcome is unknown."""

    def fail_unanswered(self) -> None:
        """Fails the command, with an error that says whether it may still have had an effect."""
        refusal = NotLeading("nothing can be changed now: most voters cannot be reached")
        self.answer(_commit_unknown_error() if self.under_way or self.retries else refusal)

    def answer(self, reply: Any) -> None:
        if self.future.done():
            return
        if isinstance(reply, BaseException):
            self.future.set_exception(reply)
        else:
            self.future.set_result(reply)


class MetadataLog:
    """Runs the metadata state machine of a cluster on Raft. Implements `metadata.service.MetadataRunner`.

    `failed` is called with the reason if the log has stopped.
    """

    def __init__(
        self,
        member: int,
        journal: LocalJournal,
        new_machine: Callable[[], MetadataMachine],
        links: PeerCalls,
        clock: AgreedClock,
        failed: Callable[[str], None],
    ) -> None:
        # Only this needs the Raft engine. The modules that import our constants also load without it.
        from rivven.machine.raft_member import RaftMember

        self._links = links
        self._clock = clock
        self._tasks = Tasks()
        self._new_machine = new_machine
        self._version = 0
        self.runner = ReplicatedRunner(self._create_machine, clock)
        self.on_commit = self.runner.on_commit
        self.on_commit.append(self._note_version)
        self.runner.on_restore.append(self._on_snapshot_restored)
        self.member = RaftMember(member, journal, self.runner, self._tasks, self._send, failed)
        self.forwarded: Callable[[Peer, Any, Any], None] = lambda peer, command, reply: None
        """Called for each command that this controller has decided on behalf of another node."""
        self.leader_changes = 0
        """The number of terms in which this node has known a controller."""
        self.patience = PATIENCE_SECONDS
        """How long a command waits for a controller, in seconds. A stopping node lowers it, and 0 refuses
        all."""
        self.stalls = Stalls(clock)
        self.stepped_at: dict[int, float] = {}
        """When the last of Raft's messages came from each node."""
        self._queue: deque[_Waiting] = deque()
        self._shares = Ledger()
        self._queued = asyncio.Event()
        self._batch: list[_Waiting] = []
        self._retiring: dict[int, float] = {}
        """By member id: the monotonic time until which the member is kept from being a voter."""
        self._progress = 0.0
        """When a controller last decided a batch of this node's commands. The timeout `patience` counts from
        then.
        """
        self._taking_part = self._closed = False

    @property
    def committed(self) -> MetadataMachine:
        return self.runner.committed

    @property
    def applied_index(self) -> int:
        return self.runner.applied_index

    @property
    def leader(self) -> int:
        """The controller's node id, or -1 if there is none."""
        return node_of(self.member.leader) if self.member.leader else -1

    async def start(self) -> None:
        """Starts taking part in Raft. Before this call, `member.start` has only read the journal."""
        self._taking_part = True
        self._note_version(())
        self._links.serve(Call.STEP, self._on_raft_message)
        self._links.serve(Call.SNAPSHOT, self._snapshot_received)
        self._links.serve(Call.SUBMIT, self._serve_submit)
        self._tasks.spawn(self._tick(), "ticks of the metadata log")
        self._tasks.spawn(self._forward(), "commands for the controller")

    def withdraw(self) -> None:
        """Stops taking part in Raft: this node no longer votes, sends messages or accepts commands."""
        self._taking_part = False
        self.patience = 0

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            self.withdraw()
            await self.member.close()
            await self._tasks.cancel_all()
            for waiting in (*self._queue, *self._batch):
                unknown = waiting.under_way or waiting.retries
                waiting.answer(_commit_unknown_error() if unknown else NotLeading("this node is stopping"))

    def _create_machine(self) -> MetadataMachine:
        machine = self._new_machine()
        machine.image.version = self._version  # Caches key on versions, so a new image must not repeat one.
        return machine

    def _note_version(self, _events: tuple[Any, ...]) -> None:
        self._version = self.committed.image.version

    def _on_snapshot_restored(self, old: MetadataMachine) -> None:
        """Tells the commit listeners that a snapshot has replaced the metadata image `old`, by passing them
        the new image's content as events.
        """
        image = self.committed.image
        if old.image.cluster_id:
            _log.info("this node was far behind: a snapshot has replaced its metadata")
        # Credentials that the snapshot leaves unchanged keep their versions, so that their sessions go on.
        image.of(ScramCredentials).keep_versions(old.image.of(ScramCredentials))
        image.realms.keep_versions(old.image.realms)
        # A snapshot has no event for a deletion, but the listeners must still remove those topics.
        gone = map(TopicDeleted, old.image.topics_by_id.keys() - image.topics_by_id.keys())
        events = (ImageReplaced(), *gone, *image.events())
        for listener in self.on_commit:
            listener(events)

    # -- Raft's messages -------------------------------------------------------------------------------------

    async def _tick(self) -> None:
        leader = term = -1
        while True:
            await asyncio.sleep(TICK_SECONDS)
            busy = self.stalls.stalled_seconds_since(self._clock.monotonic() - BUSY_SECONDS) > 0
            # If the controller's port refuses connections, its process is gone, and waiting would not help.
            if self._links.refuses(self.leader):
                self.member.tick(0)
            else:
                self.member.tick(BUSY_TICKS if busy else CALM_TICKS)
            if self.member.term != term and self.member.leader:
                term = self.member.term
                self.leader_changes += 1
            if self.leader not in (leader, -1):
                leader = self.leader
                _log.info("node %d is the controller", leader)

    def _send(self, member: int, message: bytes, is_snapshot: bool) -> bool:
        if self._taking_part and is_snapshot:
            self._tasks.spawn(self._send_snapshot(member, message), "send a snapshot of the metadata")
            return True
        return self._taking_part and self._links.cast(node_of(member), Call.STEP, message)

    async def _send_snapshot(self, member: int, message: bytes) -> None:
        try:
            await self._links.call(node_of(member), Call.SNAPSHOT, [message], SNAPSHOT_SECONDS)
        except RivvenError:
            self.member.snapshot_sent(member, False)
        else:
            self.member.snapshot_sent(member, True)

    def _on_raft_message(self, peer: Peer, message: memoryview) -> None:
        self.stepped_at[peer.node_id] = self._clock.monotonic()
        if self._taking_part:
            self.member.receive(hello_of(peer).member, bytes(message))

    async def _snapshot_received(self, peer: Peer, message: memoryview) -> Buffers:
        self._on_raft_message(peer, message)
        return []

    # -- commands --------------------------------------------------------------------------------------------

    def submit(self, command: Any) -> asyncio.Future[Any]:
        """Queues a command for the controller, and returns the future of its reply. The future fails with
        NOT_CONTROLLER if the command had no effect, or with REQUEST_TIMED_OUT if the outcome is unknown."""
        loop, deadline = asyncio.get_running_loop(), request_deadline()
        waiting = _Waiting(command, loop.create_future(), self._clock.monotonic())
        if not (self._taking_part and self.patience):
            waiting.answer(NotLeading("this node is starting or stopping"))
            return waiting.future
        who = time_slice_owner()
        if not self._shares.fits(who, 1, WAITING_MAX):
            waiting.answer(NotLeading("too many changes of this principal wait for the controller"))
            return waiting.future
        self._shares.add(who)
        waiting.future.add_done_callback(lambda _: self._shares.add(who, -1))
        if deadline is not None:
            waiting.timed = True
            waiting.before = affected_topic(command, self.committed.image)
            timer = loop.call_at(deadline, waiting.fail_unanswered)
            waiting.future.add_done_callback(lambda _: timer.cancel())
        self._queue.append(waiting)
        self._queued.set()
        return waiting.future

    async def _forward(self) -> None:
        """Sends queued commands to the controller, one batch at a time, which keeps them in order."""
        queue = self._queue
        while True:
            if not queue:
                self._queued.clear()
                await self._queued.wait()
            batch = [queue.popleft() for _ in range(min(len(queue), COMMANDS_PER_CALL))]
            batch = self._batch = [waiting for waiting in batch if not waiting.future.done()]
            for waiting in batch:
                waiting.under_way = True
            commands = [command_for_retry(waiting.command, waiting.retries) for waiting in batch]
            replies = await self._attempt_batch(commands) if batch else []
            if again := [
                each
                for each, reply in zip(batch, replies, strict=True)
                if self._resolve_or_retry(each, reply)
            ]:
                queue.extendleft(reversed(again))
                await asyncio.sleep(TICK_SECONDS)

    def _resolve_or_retry(self, waiting: _Waiting, reply: Any) -> bool:
        """Resolves a command's future after an attempt, or returns True if the command must be retried."""
        waiting.under_way = False
        code = reply.code if isinstance(reply, RivvenError) else None
        timed = waiting.timed and self.patience >= PATIENCE_SECONDS  # A stopping node ignores deadlines.
        if code is ErrorCode.REQUEST_TIMED_OUT and timed and isinstance(waiting.command, REPEATABLE):
            waiting.retries += 1
            if waiting.retries <= REPEATS_MAX:
                return True
        if code is ErrorCode.NOT_CONTROLLER:
            if timed or self.stalls.running_seconds_since(max(waiting.since, self._progress)) < self.patience:
                return True
            waiting.fail_unanswered()
        elif waiting.retries:
            image = self.committed.image
            waiting.answer(reply_for_retry(waiting.command, waiting.retries, reply, waiting.before, image))
        else:
            waiting.answer(reply)
        return False

    async def _attempt_batch(self, commands: list[Any]) -> Sequence[Any]:
        """Makes one attempt to have a batch decided. Returns a reply or an error for each command."""
        leader, began = self.leader, self._clock.monotonic()
        work = self._tasks.spawn(self._decide_or_forward(leader, commands), "ask the controller")
        last_led = began
        while not (await asyncio.wait([work], timeout=TICK_SECONDS))[0]:
            now = self._clock.monotonic()
            if self.leader in (leader, -1):
                last_led = now
            # A former controller answers soon after a handover. If it hangs, it must not block later
            # commands.
            ran_since = self.stalls.running_seconds_since
            if ran_since(began) > self.patience or ran_since(last_led) > 10 * TICK_SECONDS:
                work.cancel()
                return [_commit_unknown_error()] * len(commands)
        # An unexpected error is logged with its task, and leaves the outcome of the whole batch unknown.
        return [_commit_unknown_error()] * len(commands) if work.exception() else work.result()

    async def _decide_or_forward(self, leader: int, commands: list[Any]) -> Sequence[Any]:
        """Decides a batch here if this node is the controller, and otherwise sends it to the node
        `leader`."""
        if self.runner.leads:
            replies = await self._replicate_commands(commands)
        elif leader in (-1, self.committed.image.broker.node_id):
            return [NotLeading()] * len(commands)
        else:
            request = msgpack.encode([pack(command) async for command in iterate_with_pauses(commands)])
            try:
                # `_attempt_batch` cancels the call before this timeout, unless this process stalls meanwhile.
                answer = await self._links.call(leader, Call.SUBMIT, [request], SNAPSHOT_SECONDS)
                index, packed = decoded(answer, tuple[int, list[bytes]])
                replies = [unpack(reply) async for reply in iterate_with_pauses(packed)]
                await self.runner.wait_applied(index)
            except RivvenError as error:
                # Only `Unreachable` proves that the batch was never sent.
                return [NotLeading() if isinstance(error, Unreachable) else _commit_unknown_error()] * len(
                    commands
                )
        if getattr(replies[0], "code", None) is not ErrorCode.NOT_CONTROLLER:
            self._progress = self._clock.monotonic()
        return replies

    async def _replicate_commands(self, commands: Sequence[Any]) -> list[Any]:
        """Returns each command's reply or error. An item that is already an error is returned as it is."""
        futures: list[asyncio.Future[Any]] = []
        async for command in iterate_with_pauses(commands):
            refusal = command if isinstance(command, RivvenError) else self._would_lose_quorum(command)
            if refusal is None:
                futures.append(self.runner.submit(command))
            else:
                futures.append(asyncio.get_running_loop().create_future())
                futures[-1].set_result(refusal)
        return await asyncio.gather(*futures, return_exceptions=True)

    def retiring(self) -> set[int]:
        """Returns the members with a pending removal or replacement. The supervisor demotes them from voters
        to learners.
        """
        now = self._clock.monotonic()
        self._retiring = {member: end for member, end in self._retiring.items() if now < end}
        return set(self._retiring)

    def _would_lose_quorum(self, command: Any) -> RivvenError | None:
        """Returns an error for a removal or replacement that is invalid, or whose member is still a voter.
        Such a member is disconnected at once, so the command is retried until the member has been demoted."""
        if not isinstance(command, RemoveNode | ReplaceNode) or not self.runner.leads:
            return None
        status, nodes = self.member.status(), self.committed.image.nodes
        if (node := nodes.by_id.get(command.node_id)) is None or not node.member:
            return None
        if node.member not in self.retiring():
            try:
                self.committed.decide(command, 0, 0)  # Dry run: a refused command must not demote a voter.
            except RivvenError as error:
                return error
            if refusal := nodes.needed_voter(node.node_id, set(map(node_of, status.voters))):
                return refusal
        self._retiring[node.member] = self._clock.monotonic() + RETIRING_SECONDS
        return NotLeading() if status.changing or node.member in status.voters else None

    async def _serve_submit(self, peer: Peer, request: memoryview) -> Buffers:
        """Serves the call SUBMIT: another node forwards its commands. One that cannot be decoded fails
        alone."""
        commands = []
        async for packed in iterate_with_pauses(decoded(request, list[bytes])):
            try:
                commands.append(unpack(packed))
            except RivvenError as error:
                commands.append(error)
        # Shielded, so that a sender that disconnects cannot keep its commands out of the audit trail.
        deciding: asyncio.Task[Buffers] = self._tasks.spawn(
            self._decide_for_peer(peer, commands), "forwarded commands"
        )
        return await asyncio.shield(deciding)

    async def _decide_for_peer(self, peer: Peer, commands: list[Any]) -> Buffers:
        """Decides a peer's commands. Returns the replies, and the index that the peer must apply to see
        them."""
        packed = []
        async for command, reply in iterate_with_pauses(
            zip(commands, await self._replicate_commands(commands), strict=True)
        ):
            if not isinstance(reply, NotLeading):
                self.forwarded(peer, command, reply)
            packed.append(pack(reply))
        return [msgpack.encode((self.applied_index, packed))]


def _commit_unknown_error() -> CommitUnknown:
    return CommitUnknown("the controller did not answer; the change may or may not have been made")
