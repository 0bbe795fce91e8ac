"""The two ends of a connection after its login. The node that connected calls, and the other answers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Mapping
from typing import Final

from rivven.cluster.peer_interfaces import Buffers, Call, Handler, Peer, Unanswered, Unreachable
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError
from rivven.peers.framed_socket import (
    ANSWER,
    FAILED,
    REQUEST,
    RETIRE,
    TICK_S,
    UNSERVED,
    BadFrame,
    FramedSocket,
)

CALLS_MAX: Final = 10_000
"""The most calls that one connection may have in progress.

Limit (Between nodes): calls in progress on a connection. Refusal: `BROKER_NOT_AVAILABLE` (8).
"""

UNSENT_BYTES_MAX: Final = 64 << 20
"""The most unsent bytes of a peer connection. Beyond that it accepts no new calls.

Limit (Between nodes): unsent data on a peer connection, in bytes. Refusal: `BROKER_NOT_AVAILABLE` (8).
"""

RETIRE_SECONDS: Final = 10.0
"""How long the running calls of a peer connection may take to finish, once the cluster secret of its login is
no longer accepted.
"""

CAST: Final = 0
"""The call id of a request that gets no answer."""

_CALLS: Final = frozenset(Call)
_CODES: Final = {code & 0xFFFF: code for code in ErrorCode}

_log = logging.getLogger("rivven.peers")


class PeerCaller:
    """The calling end of a peer connection, which allows any number of concurrent calls."""

    def __init__(self, wire: FramedSocket, peer: Peer) -> None:
        self.wire = wire
        self.peer = peer
        self.usable = True
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, asyncio.Future[memoryview]] = {}
        self._last_id = CAST
        wire.when_closed(self._closed)
        wire.listen(self._received)

    async def call(self, call: Call, request: Buffers, seconds: float) -> memoryview:
        """Sends a request on this connection and waits for its answer. `PeerCalls.call` has the errors."""
        if self.wire.unsent_bytes > UNSENT_BYTES_MAX:
            raise Unreachable(
                f"node {self.peer.node_id} is not reading from its connection, so the send buffer is full"
            )
        call_id = self._last_id = self._last_id + 1
        # No variable holds the future: its exception's traceback has this frame, which would close a cycle.
        self._waiting[call_id] = self._loop.create_future()
        deadline = self._loop.time() + seconds
        timer: asyncio.TimerHandle

        def expired() -> None:
            nonlocal timer
            # A late timer means a stall: the answer may be unread, or the peer may have stalled too.
            late = self._loop.time() - deadline
            grace = min(late, seconds) if late > TICK_S else 0
            timer = self._loop.call_later(grace, self._fail_call, call_id, "it did not answer in time")

        timer = self._loop.call_later(seconds, expired)
        try:
            if not self.wire.send(REQUEST, call, call_id, request):
                raise Unreachable(f"node {self.peer.node_id}: {self.wire.ended or 'the call is too large'}")
            return await self._waiting[call_id]
        finally:
            timer.cancel()
            del self._waiting[call_id]

    def cast(self, call: Call, message: bytes) -> bool:
        """Sends a message that gets no answer on this connection, as `PeerCalls.cast` describes."""
        wire = self.wire
        sent = wire.unsent_bytes <= UNSENT_BYTES_MAX and wire.send(REQUEST, call, CAST, (message,))
        return sent and wire.ended is None

    def retire(self) -> None:
        """Take no new calls, and close after the last answer."""
        if self.usable:
            self.usable = False
            self._loop.call_later(TICK_S, self._close_when_idle, RETIRE_SECONDS)

    def _close_when_idle(self, seconds: float) -> None:
        if seconds > 0 and self.wire.ended is None and (self._waiting or self.wire.unsent_bytes):
            self._loop.call_later(TICK_S, self._close_when_idle, seconds - TICK_S)
        else:
            self.wire.close("the credentials have changed")

    def _received(self, kind: int, code: int, call_id: int, body: memoryview) -> None:
        answer = self._waiting.get(call_id)
        if answer is None or answer.done():
            if kind == RETIRE:
                self.retire()
        elif kind == ANSWER:
            answer.set_result(body)
        elif kind == FAILED:
            answer.set_exception(RivvenError(str(body, "utf-8", "replace"), _CODES.get(code)))
        elif kind == UNSERVED:
            answer.set_exception(Unreachable(f"node {self.peer.node_id}: {str(body, 'utf-8', 'replace')}"))

    def _fail_call(self, call_id: int, reason: str) -> None:
        answer = self._waiting[call_id]
        if not answer.done():
            answer.set_exception(Unanswered(f"node {self.peer.node_id}: {reason}"))

    def _closed(self) -> None:
        self.usable = False
        for call_id in self._waiting:
            self._fail_call(call_id, str(self.wire.ended))


class Answerer:
    """The answering end of a peer connection, which dispatches the peer's requests to handlers. With
    `greeting`, it serves only a single cluster handshake (GREET).
    """

    def __init__(
        self, wire: FramedSocket, peer: Peer, handlers: Mapping[int, Handler], tasks: Tasks, *, greeting: bool
    ) -> None:
        self.wire = wire
        self.peer = peer
        self._handlers = handlers
        self._tasks = tasks
        self._greeting = greeting
        self._greeted = False
        self._loop = asyncio.get_running_loop()
        self._running: set[asyncio.Task[None]] = set()
        wire.when_closed(self._closed)
        wire.listen(self._received)

    def retire(self) -> None:
        """Ask the caller to use a new connection, and close this one if it does not."""
        self.wire.send(RETIRE)
        self._loop.call_later(RETIRE_SECONDS, self.wire.close, "the credentials have changed")

    def _received(self, kind: int, call: int, call_id: int, request: memoryview) -> None:
        if kind != REQUEST:
            return
        if self._greeting:
            if call != Call.GREET or self._greeted:
                raise BadFrame("the peer made a call without being a member of the cluster")
            self._greeted = True
        handler = self._handlers.get(call)
        if call not in _CALLS:
            self._fail(
                call_id,
                RivvenError(
                    f"the inter-node request type {call} is unknown to this node",
                    ErrorCode.UNSUPPORTED_VERSION,
                ),
            )
        elif handler is None:
            self._reply(UNSERVED, 0, call_id, [b"it is still starting"])
        elif call_id != CAST and (
            len(self._running) >= CALLS_MAX or self.wire.unsent_bytes > UNSENT_BYTES_MAX
        ):
            self._reply(UNSERVED, 0, call_id, [b"it has too many calls in progress"])
        else:
            self._serve(handler, call_id, request)

    def _serve(self, handler: Handler, call_id: int, request: memoryview) -> None:
        try:
            answer = handler(self.peer, request)
        except Exception as error:  # noqa: BLE001 - the other calls of the connection go on
            self._fail(call_id, error)
            return
        if answer is None:
            self._reply(ANSWER, 0, call_id, ())
            return
        task = self._tasks.spawn(self._answer(call_id, answer), "answer another node")
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        if self.wire.ended is not None:
            self._closed()

    async def _answer(self, call_id: int, answer: Awaitable[Buffers]) -> None:
        try:
            if not self._reply(ANSWER, 0, call_id, await answer):
                raise RivvenError(
                    "the answer is too large to send to another node", ErrorCode.MESSAGE_TOO_LARGE
                )
        except Exception as error:  # noqa: BLE001 - the caller receives it
            self._fail(call_id, error)

    def _fail(self, call_id: int, error: Exception) -> None:
        if not isinstance(error, RivvenError):
            _log.error("a call of node %d failed", self.peer.node_id, exc_info=error)
            error = RivvenError("another node failed unexpectedly; its log says why")
        self._reply(FAILED, error.code & 0xFFFF, call_id, [error.message.encode(errors="replace")])

    def _reply(self, kind: int, code: int, call_id: int, body: Buffers) -> bool:
        return call_id == CAST or self.wire.send(kind, code, call_id, body)

    def _closed(self) -> None:
        for task in self._running:
            # A task that is cancelled before its first step would not cancel what the handler returned.
            self._loop.call_soon(task.cancel)
