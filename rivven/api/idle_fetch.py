"""The fetch of an idle consumer: the same request again and again, with the same empty answer (ADR 0021).

It never reads a record. As soon as a partition moves, the frame is served anew for the rest of its time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from struct import Struct
from time import perf_counter

from rivven.api.context import RequestContext
from rivven.api.fetch_sessions import FetchSession, FetchSessions
from rivven.api.prepared import Buffers
from rivven.api.throttling import Throttling
from rivven.audit.requests import CURRENT
from rivven.cluster.partition import Partition
from rivven.core.timer_wheel import Slot, TimerWheel
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey, is_flexible
from rivven.protocol.codec import parse_request_header
from rivven.rights.authorizer import Action
from rivven.types import Operation, ResourceType

PARTITIONS_MAX = 128
WAIT_MS_MAX = 60_000
"""The longest max_wait_ms of an idle fetch. It is shorter than a fetch session's eviction time."""
KEPT_BYTES_MAX = 16 * 1024
"""The most bytes kept of a request and its response together. No memory budget covers them."""

_REPLICA_ID_UNTIL = 14
"""The last version whose body begins with a replica id before max_wait_ms."""
_EPOCH_AFTER_WAIT = 17
"""The bytes of max_wait_ms, min_bytes, max_bytes, isolation_level and session_id."""
_int32 = Struct(">i")


def _state(partition: Partition) -> tuple[object, ...]:
    """Returns the facts of a partition that must stay the same for an empty Fetch response to be replayed."""
    log = partition.log
    return (
        partition.high_watermark,
        partition.log_start_offset,
        partition.leader_epoch,
        partition.leads,
        partition.topic_name,
        partition.deleted or log.deleted or log.truncating or log.offline_reason,
    )


class IdleFetch:
    """A `PreparedFetch` that replays an empty response. The partitions must still match that response."""

    def __init__(
        self,
        context: RequestContext,
        request: m.FetchRequest,
        response: m.FetchResponse,
        partitions: list[Partition],
        timers: TimerWheel,
        throttling: Throttling,
        sessions: FetchSessions,
        session: FetchSession | None,
    ) -> None:
        self._context = context
        self._wait_ms = request.max_wait_ms
        self._partitions = partitions
        self._states = list(map(_state, partitions))
        topics = {partition.topic_name for partition in partitions}
        self._actions = [Action(Operation.READ, ResourceType.TOPIC, topic) for topic in topics]
        self._rights_version = context.access.version
        self._timers, self._sessions, self._throttling = timers, sessions, throttling
        self._named = [topic.topic for topic in response.responses]
        """The topics of the answer, whose quotas it is charged to."""
        self._busy_s = 0.0
        self._mute: Callable[[int], None] | None = None
        # Only the fetch session's id is kept, so that a closed session takes no memory here.
        self._session_id, self._epoch = (0, 0) if session is None else (session.id, session.epoch)
        self._loop = asyncio.get_running_loop()
        self._request, self._answer, self._wait_at, self._throttle_at = bytearray(), b"", 0, 0
        self._parked: tuple[memoryview, Callable[[Buffers | None], None], Slot, float] | None = None

    def remember(self, frame: memoryview, answer: Buffers, mute: Callable[[int], None]) -> bool:
        if len(frame) + sum(map(len, answer)) > KEPT_BYTES_MAX:
            return False
        header, position = parse_request_header(frame)
        self._wait_at = position + (4 if header.api_version <= _REPLICA_ID_UNTIL else 0)
        self._request, self._answer = bytearray(frame), b"".join(answer)
        # throttle_time_ms follows the size, the correlation id and, in flexible versions, the empty tags.
        self._throttle_at = 9 if is_flexible(ApiKey.FETCH, header.api_version) else 8
        self._mute = mute
        return True

    def repeats(self, frame: memoryview) -> bool:
        expected, context, started = self._request, self._context, perf_counter()
        if len(frame) != len(expected):
            return False
        (context.correlation_id,) = _int32.unpack_from(frame, 4)
        _int32.pack_into(expected, 4, context.correlation_id)
        if self._session_id:
            _int32.pack_into(expected, self._wait_at + _EPOCH_AFTER_WAIT, self._epoch)
        login = context.session
        same = (
            expected == frame
            and self._unchanged()
            and self._rights_version == context.access.version
            # If the login expired during the wait, serving the frame again would wrongly refuse it.
            and (login.expires_at_ms is None or not login.expired(login.now_ms() + 2 * self._wait_ms))
        )
        self._busy_s = perf_counter() - started
        return same

    def _unchanged(self) -> bool:
        return self._states == list(map(_state, self._partitions)) and (
            not self._session_id or self._sessions.expects(self._session_id, self._epoch)
        )

    def park(self, frame: memoryview, ended: Callable[[Buffers | None], None]) -> None:
        self._parked = frame, ended, self._timers.add(self._wait_ms, self._time_out), self._loop.time()
        for partition in self._partitions:
            partition.add_fetch_waiter(self)

    def cancel(self) -> None:
        if self._parked is not None:
            self._parked[2].pop(self._time_out, None)
            self._parked = None
            for partition in self._partitions:
                partition.remove_fetch_waiter(self)

    def wake(self, _partition: object = None, /) -> None:
        if self._parked is not None:
            frame, ended, _, since = self._parked
            self.cancel()
            self._request = bytearray()  # No frame repeats this one any more.
            waited_ms = int((self._loop.time() - since) * 1000)
            _int32.pack_into(frame, self._wait_at, max(self._wait_ms - waited_ms, 0))
            ended(None)

    def _time_out(self) -> None:
        context, subject, started = self._context, self._context.access.subject, perf_counter()
        assert self._parked is not None and self._mute is not None and subject is not None
        CURRENT.set(context)
        if not self._unchanged() or not context.access.grants(self._actions):
            self.wake()
            return
        if self._session_id:
            self._epoch = self._sessions.repeat(self._session_id, self._loop.time())
        answer, ended = bytearray(self._answer), self._parked[1]
        _int32.pack_into(answer, 4, context.correlation_id)
        self.cancel()
        throttle_ms, busy_s = 0, self._busy_s + perf_counter() - started
        if self._throttling.active and (
            throttle_ms := self._throttling.charge_idle(subject, self._named, busy_s)
        ):
            self._mute(throttle_ms)
        _int32.pack_into(answer, self._throttle_at, throttle_ms)
        ended([answer])
