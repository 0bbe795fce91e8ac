"""Drives the partitions that this node leads: answers follower fetches, and requests ISR changes.

`leader_state` makes the decisions for one partition, `follower_reads` reads the batches, and `fetcher` is the
other end. The cost grows only with the number of active partitions. An idle one is neither scanned nor
opened.

Terms
-----
- A *session* is the series of fetches from one follower node, for all partitions. One fetch is in flight at a
  time, and it lists only what has changed. A fetch with nothing to answer is *parked*.
- A *position* is a follower's end offset in one partition. It acknowledges all records below it.
- A *cursor* is an accepted position. It gets batches at most once, and the next position replaces it.
- A follower is *in step* in a partition if it is a healthy member of the ISR, and has stored exactly what it
  was sent. Nearly all positions are, so they have shortcuts, which decline anything else without an effect.

Where a cursor waits
--------------------
| in                | because                                            | until                        |
|-------------------|----------------------------------------------------|------------------------------|
| `session.due`     | the follower needs batches, or must truncate       | the next response            |
| `session.stale`   | it lacks only news, such as the high watermark     | the next tick, or batches    |
| `session.cold`    | its batches must be read from the disk by a thread | `session.reading` has room   |
| `session.reading` | that read runs, or its result is not sent yet      | it is taken from `due` again |
| `Leader._held`    | the follower is outside the ISR, and throttled     | its rate allows more bytes   |
| `Leader._failed`  | the read has failed                                | the next lag check           |

Why races are safe
------------------
All state belongs to the event loop, and none is stored.

- A lost request or response ends the session: the follower opens a new one, and lists all positions again. A
  fetch out of sequence is refused, so no old position overwrites a newer one.
- A position counts only in the leader epoch that it names. One that comes too early waits for `add`.
- A cursor belongs to one `Leadership`, and is checked (`valid`) just before anything is sent for it.
- Lag is measured in ticks of `run`, so a stall of this process expels no follower from the ISR.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice

from rivven.clock import Clock
from rivven.cluster.metadata.nodes import Node
from rivven.cluster.peer_interfaces import Buffers, Peer
from rivven.cluster.replication.follower_reads import READ_BYTES, FollowerCursor, SharedReads
from rivven.cluster.replication.leader_state import Leadership
from rivven.cluster.replication.messages import Fetch, Hurry, Part, Position, decode_request, encode_parts
from rivven.cluster.replication.replica import Replica
from rivven.cluster.replication.throttle import ByteAccounts, ReplicationRates
from rivven.core.tasks import Tasks
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError
from rivven.log.files import Buffer

TICK_SECONDS = 0.1
"""The interval of the leader's timer.

A new high watermark is sent to followers with the next batches, or alone after this interval.
"""
TICKS_PER_CHECK = 5
"""Followers are checked for lag once in this many ticks."""
PARK_SECONDS = 2.0
"""A follower's waiting fetch is answered after this long even without news, so that the follower fetches
again and shows that it is alive.
"""
SILENT_SECONDS = 2 * PARK_SECONDS
"""A follower that has not fetched for this long counts as unable to reach this node."""
SESSION_SECONDS = 60.0
"""A fetch session expires after this long without a fetch."""
ANSWER_BYTES = 4 << 20
"""The soft size limit of a fetch response: the read that reaches it is the last."""
READS_PER_SLICE, SLICES_PER_ANSWER = 128, 4
"""How many small reads a response to a follower gathers per event loop iteration, and over how many
iterations.

Reads are gathered because each response costs the follower a disk sync.
"""
PARTS_PER_ANSWER = 1024
COLD_READS_MAX = 4
"""The limit on disk reads of one fetch session that are in progress or not yet sent."""
HELD_PER_TICK = 64
"""How many throttled follower partitions each timer tick retries, the longest waiting first.

Each check for lag retries all.
"""

_log = logging.getLogger("rivven.replication")


class _Session:
    """The leader's state for the fetches of one follower node: its position in each partition, and the queues
    of partitions that need a response."""

    def __init__(self, node: int, fetch: Fetch) -> None:
        self.node = node
        self.name = fetch.node_epoch, fetch.session
        """The identity of this fetch session: the follower's node epoch and session number.

        Only a session with a higher pair replaces this one.
        """
        self.sequence = -1
        self.heard_at = 0.0
        """The time of the follower's last fetch, measured in the leader's timer ticks."""
        self.answered_at = self.followed_at = self.wanted_at = -math.inf
        """Three monotonic times. `answered_at` is that of the last response. The follower is known to have
        followed this leader in all `cursors` after `followed_at`. A waiting read needs `followed_at` to pass
        `wanted_at`.
        """
        self.positions: dict[bytes, Position] = {}
        """The end offsets that the follower has reported but that are not accepted yet, because this node may
        not know of their leader epoch yet.
        """
        self.cursors: dict[bytes, FollowerCursor] = {}
        self.due: dict[FollowerCursor, None] = {}
        """The follower's partitions (cursors) that need a response, in arrival order. A served one rejoins at
        the end.
        """
        self.stale: dict[FollowerCursor, None] = {}
        self.cold: dict[FollowerCursor, None] = {}
        self.reading: set[FollowerCursor] = set()
        self.news_due = False
        """Whether the next response has the news of the `stale` cursors. Most news would soon leave with
        batches anyway, so they wait for a tick, unless the follower's consumers wait for them.
        """
        self.hurried = False
        """Whether the current fetch must be answered even if there is nothing to send."""
        self.parked: asyncio.Future[None] | None = None

    def wake(self) -> None:
        parked, self.parked = self.parked, None
        if parked is not None and not parked.done():
            parked.set_result(None)

    def request_prompt_response(self) -> None:
        self.hurried = True
        self.wake()

    def offer(self, cursor: FollowerCursor) -> None:
        """Queues one partition's cursor for the next fetch response, unless the follower has since reported a
        newer offset.
        """
        if self.cursors.get(cursor.position.partition) is cursor:
            cursor.awaits_batches = True
            self.due[cursor] = None
            self.wake()

    def drop(self, key: bytes) -> None:
        self.positions.pop(key, None)
        if (cursor := self.cursors.pop(key, None)) is not None:
            self.due.pop(cursor, None)
            self.stale.pop(cursor, None)
            self.cold.pop(cursor, None)
            self.reading.discard(cursor)


class Leader:
    """The leader side of replication, on the event loop. `ask` is called for a replica with a new ISR change.

    Leadership is handed over when a record has waited `stranded_seconds` and no in-sync follower is fetching.
    """

    def __init__(
        self,
        nodes: Callable[[], Mapping[int, Node]],
        ask: Callable[[Replica], None],
        lag_seconds: float,
        stranded_seconds: float,
        clock: Clock,
        tasks: Tasks,
        rates: ReplicationRates,
    ) -> None:
        self._nodes = nodes
        self._ask = ask
        self._lag_seconds = lag_seconds
        self._stranded_seconds = stranded_seconds
        self._clock = clock
        self._fetched: asyncio.Future[None] | None = None
        """Resolves at the next fetch of any follower, for the callers of `ask_followers`."""
        self._tasks = tasks
        self.replicas: dict[bytes, Replica] = {}
        self._sessions: dict[int, _Session] = {}
        self._watched: dict[Replica, None] = {}
        """The replicas that the next lag check looks at. Idle ones drop out."""
        self._failed: list[tuple[_Session, FollowerCursor]] = []
        self.full: set[int] = set()
        """The ids of the nodes whose disks are full, which may include this node."""
        self.has_keys: Callable[[Leadership, int], bool] = lambda _leadership, _node: True
        """Whether a follower has the partition's keys for the bucket, without which it may not join the
        ISR."""
        self._reads = SharedReads()
        self._rates = rates
        self._allowances = ByteAccounts()
        self._held: dict[FollowerCursor, _Session] = {}
        """The follower partitions that a replication throttle holds back, in arrival order.

        Their fetch sessions keep serving other partitions.
        """
        self._now = 0.0
        """A clock that counts ticks, so that a stall of this process does not count as follower lag."""

    # -- partitions ------------------------------------------------------------------------------------------

    def add(self, replica: Replica) -> None:
        """Registers a replica that has become leader, or whose partition state has changed."""
        self.replicas[replica.key] = replica
        replica.log.written_listener = partial(self._on_batches_written, replica)
        self._watched[replica] = None
        for session in self._sessions.values():
            if (position := session.positions.pop(replica.key, None)) is not None:
                self._accept_position(session, position)
        self._update_isr(replica)

    def remove(self, replica: Replica) -> None:
        del self.replicas[replica.key]
        for session in self._sessions.values():
            if replica.key in session.cursors:
                session.drop(replica.key)

    def note_disk(self, node: int, *, full: bool) -> None:
        """Records whether a node's disk is full. A change has all partitions checked again."""
        if full != (node in self.full):
            self.full ^= {node}
            self._watched.update(dict.fromkeys(self.replicas.values()))

    def fetching_followers(self, replica: Replica) -> list[int]:
        """Returns the followers that still fetch this partition. One that knows a newer leader does not."""
        return [
            node
            for node in (replica.leadership.followers if replica.leadership else ())
            if self._has_recent_fetch(node) and replica.key in self._sessions[node].cursors
        ]

    def have_followed(self, replica: Replica, nodes: Collection[int], since: float) -> bool:
        """Whether all `nodes` are known to have followed this leader, in its current epoch, after the
        monotonic time `since`.
        """
        return all(
            (session := self._sessions.get(node)) is not None
            and session.followed_at > since
            and (cursor := session.cursors.get(replica.key)) is not None
            and cursor.leadership is replica.leadership
            for node in nodes
        )

    def ask_followers(self, nodes: Collection[int], since: float) -> asyncio.Future[None]:
        """Answers the waiting fetches of the followers `nodes`, so that they fetch again. The returned future
        resolves at the next fetch.
        """
        for node in nodes:
            if (session := self._sessions.get(node)) is not None and session.followed_at <= since:
                session.wanted_at = max(session.wanted_at, since)
                session.request_prompt_response()
        if self._fetched is None:
            self._fetched = asyncio.get_running_loop().create_future()
        return self._fetched

    def _has_recent_fetch(self, node: int) -> bool:
        return node in self._sessions and self._now - self._sessions[node].heard_at < SILENT_SECONDS

    def on_replica_progress(self, replica: Replica) -> None:
        """Advances the high watermark, and marks the followers that must be sent the new offsets."""
        if (leadership := replica.leadership) is None:
            return
        if (end := leadership.committed_end(replica.log)) > replica.high_watermark:
            self._raise_high_watermark(replica, end)
            return
        for node in leadership.followers:
            session = self._sessions.get(node)
            if session and (cursor := session.cursors.get(replica.key)) and cursor.stale:
                session.stale[cursor] = None

    def _raise_high_watermark(self, replica: Replica, end: int) -> None:
        """Raises the high watermark to `end`, which is news for every follower."""
        leadership = replica.leadership
        assert leadership is not None
        replica.commit(end)
        for node in leadership.followers:
            if (session := self._sessions.get(node)) and (cursor := session.cursors.get(replica.key)):
                session.stale[cursor] = None

    def _on_batches_written(self, replica: Replica) -> None:
        """Wakes the fetches that wait for a replica's new batches. The log calls it after each write."""
        if replica.unwritten and replica.leadership is not None:
            self._reads.keep_written(replica, replica.leadership)
        self._watched[replica] = None
        if replica.leadership is None:
            return
        for node in replica.leadership.followers:
            if (
                (session := self._sessions.get(node))
                and (cursor := session.cursors.get(replica.key))
                and cursor.awaits_batches
            ):
                session.due[cursor] = None
                if session.parked is not None:
                    session.wake()

    def _update_isr(self, replica: Replica, silent: Collection[int] = ()) -> None:
        """Requests an ISR change if the replica needs one, and advances its high watermark.

        `silent` lists the followers that have stopped fetching although records wait for them.
        """
        if replica.leadership is not None and replica.leadership.ask(
            replica.high_watermark, self._nodes(), self.full, silent, self.has_keys
        ):
            self._ask(replica)
        if self._held:
            # Lift the throttle: producers wait for a follower as soon as its joining the ISR is requested.
            for session in self._sessions.values():
                cursor = session.cursors.get(replica.key)
                if cursor in self._held and cursor.node in cursor.leadership.counted:
                    self._held.pop(cursor).offer(cursor)
        self.on_replica_progress(replica)

    # -- fetches ---------------------------------------------------------------------------------------------

    def handle(self, peer: Peer, request: memoryview) -> Awaitable[Buffers] | None:
        """Handles a follower's call FETCH: takes its positions at once, and returns the pending response.

        A `Hurry` message has no response.
        """
        fetch, session = decode_request(request), self._sessions.get(peer.node_id)
        if isinstance(fetch, Hurry):
            if session is not None and (session.name[1], session.sequence) == (fetch.session, fetch.sequence):
                session.request_prompt_response()
            return None
        name = fetch.node_epoch, fetch.session
        if fetch.sequence == 0 and (session is None or name > session.name):
            if session is not None:
                session.request_prompt_response()
            session = self._sessions[peer.node_id] = _Session(peer.node_id, fetch)
        if session is None or (name, fetch.sequence) != (session.name, session.sequence + 1):
            raise RivvenError(
                "the leader does not know this follower's fetch session, or the fetch is out of sequence",
                ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
            )
        session.sequence, session.heard_at = fetch.sequence, self._now
        if fetch.may_wait:  # The follower has listed all partitions that it dropped.
            # This fetch may have waited in the socket, but it was sent after the last answer.
            session.followed_at = session.answered_at
        session.hurried = not fetch.may_wait or session.followed_at <= session.wanted_at
        if fetch.serves_consumers:
            session.news_due = True
        if self._fetched is not None:
            self._fetched.set_result(None)
            self._fetched = None
        self.note_disk(session.node, full=fetch.disk_full)
        for key in fetch.dropped:
            session.drop(key)
        for position in fetch.positions:
            if self.full or not self._accept_caught_up(session, position):
                session.drop(position.partition)
                self._accept_position(session, position)
        return self._build_response(session)

    def _accept_caught_up(self, session: _Session, position: Position) -> bool:
        """A shortcut for `_accept_position`, if the follower has stored exactly the batches that it was sent.

        Its cursor then waits for no read, throttle or retry, and can stand for the new position.
        """
        cursor = session.cursors.get(position.partition)
        if cursor is None or cursor.sent_end != position.end or position.got_damage:
            return False
        replica, leadership = cursor.replica, cursor.leadership
        log = replica.log
        if replica.leadership is not leadership:
            return False
        if not leadership.record_caught_up(session.node, session.name[0], log, position):
            return False
        cursor.move_to(position)
        cursor.in_step = True
        if position.end < log.written_end:
            session.due[cursor] = None
        self._watched[replica] = None
        if (end := leadership.committed_end(log)) > replica.high_watermark:
            self._raise_high_watermark(replica, end)
        elif cursor.stale:
            session.stale[cursor] = None
        return True

    def _accept_position(self, session: _Session, position: Position) -> None:
        """Accepts the end offset that a follower has reported for a partition, by creating a cursor for it.
        An offset that cannot be accepted yet stays in `session.positions`.
        """
        key, node, node_epoch = position.partition, session.node, session.name[0]
        replica = self.replicas.get(key)
        leadership = None if replica is None else replica.leadership
        if replica is None or leadership is None or not leadership.accepts(node, node_epoch, position):
            session.positions[key] = position
            return
        log = replica.log
        if log.must_wait_to_open and position.end and position.last_epoch < log.leader_epoch:
            # Only the open log knows where an older epoch ends.
            session.positions[key] = position
            self._open_in_background(replica, then=partial(self._add_again, replica))
            return
        try:
            diverged = leadership.record_position(node, node_epoch, replica.log, position)
        except RivvenError:  # The log cannot be opened, and has logged the reason.
            session.positions[key] = position
            asyncio.get_running_loop().call_later(PARK_SECONDS, self._add_again, replica)
            return
        cursor = session.cursors[key] = FollowerCursor(node, replica, leadership, position, diverged)
        follower = leadership.followers[node]
        if follower.end < replica.log.written_end:  # It is -1 if the follower must truncate or reset its log.
            session.offer(cursor)
        self._watched[replica] = None
        if self.full or follower.lagging or not leadership.row.is_trusted(node):
            self._update_isr(replica)
        else:  # A healthy member's position changes no ISR.
            self.on_replica_progress(replica)

    def _add_again(self, replica: Replica) -> None:
        if replica.leadership is not None:
            self.add(replica)

    def _open_in_background(self, replica: Replica, then: Callable[[], None]) -> None:
        """Opens a log in its own task (`log/open_pacing`), so that its wait delays no other partition."""

        async def open_log() -> None:
            await replica.log.wait_to_open()
            with suppress(RivvenError):  # The use that follows meets the error again, and handles it.
                replica.log.usable()
            then()

        self._tasks.spawn(open_log(), "open a log for a follower")

    async def _build_response(self, session: _Session) -> Buffers:
        """Builds the response to a follower's fetch. It waits until there are batches to send, or until a
        timer or the follower asks for an answer."""
        parts: list[Part] = []
        buffers: list[Buffer] = []
        room, slices = ANSWER_BYTES, 1
        while True:
            if session.due or session.cold:
                room = self._collect_due_partitions(session, parts, buffers, room)
            # More cursors are due and fit: let other tasks run, then go on with the same response.
            if session.due and room > 0 and slices < SLICES_PER_ANSWER:
                slices += 1
                await asyncio.sleep(0)
                continue
            if parts or session.hurried or session.due:
                break
            session.parked = asyncio.get_running_loop().create_future()
            await session.parked
        if session.news_due:
            _add_offset_updates(session, parts)
        session.answered_at = self._clock.monotonic()
        return [encode_parts(parts), *buffers]

    def _collect_due_partitions(
        self, session: _Session, parts: list[Part], buffers: list[Buffer], room: int
    ) -> int:
        """Adds the partitions that need a response to a follower's fetch response, in up to `room` bytes.
        Returns the room left.
        """
        for cursor in list(islice(session.due, READS_PER_SLICE)):
            if room <= 0:
                break
            session.due.pop(cursor, None)
            session.reading.discard(cursor)
            if (part := cursor.take_if_caught_up(buffers)) is not None:
                parts.append(part)
                room -= part.size
                continue
            share = max(READ_BYTES // 2, room // (len(session.due) + 1))
            if not (cursor.valid and cursor.due):
                continue
            cursor.awaits_batches = False
            if cursor.replica.log.must_wait_to_open:
                self._open_in_background(cursor.replica, then=partial(session.offer, cursor))
                continue
            if session.node not in cursor.leadership.counted and not self._may_send(cursor):
                self._held[cursor] = session
                continue
            try:
                taken = cursor.take(self._reads, share, self._now)
            except RivvenError as error:
                self._retry_read_later(session, cursor, error)
                continue
            if taken is None:
                session.cold[cursor] = None
            else:
                parts.append(taken[0])
                buffers += taken[1]
                room -= taken[0].size
                if cursor.allowance:
                    self._allowances.charge(cursor.rates, taken[0].size - cursor.allowance)
                    cursor.allowance = 0
        while session.cold and len(session.reading) < COLD_READS_MAX:
            cursor = next(iter(session.cold))
            del session.cold[cursor]
            session.reading.add(cursor)
            self._tasks.spawn(self._read_cold(session, cursor), "read for a follower")
        return room

    def _may_send(self, cursor: FollowerCursor) -> bool:
        """Returns False if the follower is throttled now. Otherwise grants the cursor its byte allowance."""
        if cursor.node in cursor.leadership.counted or cursor.allowance:
            return True
        cursor.rates = self._rates.of(cursor.leadership.partition, cursor.node, self._now)
        if cursor.rates:
            cursor.allowance = self._allowances.grant(cursor.rates, READ_BYTES, self._now)
        return bool(cursor.allowance or not cursor.rates)

    def _end_throttle(self, cursor: FollowerCursor) -> None:
        """Queues a throttled follower's partition for a response again if the rate allows, or forgets it if
        its cursor is outdated.
        """
        if (session := self._held.get(cursor)) is None:
            return
        current = (
            self._sessions.get(cursor.node) is session and session.cursors.get(cursor.replica.key) is cursor
        )
        if not (current and cursor.valid):
            del self._held[cursor]
        elif self._may_send(cursor):
            self._held.pop(cursor).offer(cursor)

    async def _read_cold(self, session: _Session, cursor: FollowerCursor) -> None:
        """Reads from the disk in its own task, so that one lagging partition does not delay the others."""
        try:
            await cursor.read_from_disk()
        except RivvenError as error:
            session.reading.discard(cursor)
            self._retry_read_later(session, cursor, error)
        else:
            session.offer(cursor)
        session.wake()

    def _retry_read_later(self, session: _Session, cursor: FollowerCursor, error: RivvenError) -> None:
        _log.debug("%s cannot be read for node %d: %s", cursor.replica, session.node, error)
        self._failed.append((session, cursor))

    # -- time ------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Runs the timers of all fetch sessions and partitions, so that a fetch needs no timer of its own."""
        while True:
            for _ in range(TICKS_PER_CHECK):
                await asyncio.sleep(TICK_SECONDS)
                self._tick()
            await self._check_partitions()

    def _tick(self) -> None:
        self._now += TICK_SECONDS
        self._reads.clear()
        for cursor in list(islice(self._held, HELD_PER_TICK)):
            self._end_throttle(cursor)
        for session in list(self._sessions.values()):
            if session.stale:
                session.news_due = True
            if session.stale or self._now - session.heard_at >= PARK_SECONDS:
                session.request_prompt_response()
            if self._now - session.heard_at >= SESSION_SECONDS:
                del self._sessions[session.node]

    async def _check_partitions(self) -> None:
        """This is no part of `run`, whose variables would keep deleted replicas alive."""
        while self._failed:
            session, cursor = self._failed.pop()
            session.offer(cursor)
        async for cursor in iterate_with_pauses(list(self._held), 256):
            self._end_throttle(cursor)
        self._allowances.forget_unused(self._now)
        watched, self._watched = self._watched, {}
        async for replica in iterate_with_pauses(watched, 256):
            self._check_lag(replica)

    def _check_lag(self, replica: Replica) -> None:
        """Marks a partition's lagging followers, and requests the ISR change that follows from it."""
        if (leadership := replica.leadership) is not None:
            again = leadership.check(self._now, replica.log.written_end, self._lag_seconds)
            replica.log.copied_end = leadership.copied_end(self._now - self._lag_seconds, self._nodes())
            if again or replica.log.copied_end is not None:
                self._watched[replica] = None
            since = self._now - self._stranded_seconds
            followers = leadership.followers.items()
            silent = [
                node
                for node, follower in followers
                if follower.since <= since and not self._has_recent_fetch(node)
            ]
            self._update_isr(replica, silent)


def _add_offset_updates(session: _Session, parts: list[Part]) -> None:
    """Adds the new offsets of partitions without batches to a follower's fetch response.

    A cursor that was sent batches, or is due for some, gets them with batches or for its next position.
    """
    for cursor in list(islice(session.stale, PARTS_PER_ANSWER - len(parts))):
        del session.stale[cursor]
        if cursor.awaits_batches and cursor.valid and cursor.stale and not cursor.due:
            parts.append(cursor.offsets_update())
    session.news_due = bool(session.stale)
