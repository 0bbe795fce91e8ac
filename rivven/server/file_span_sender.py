"""Sends responses whose buffers include file spans (ADR 0026).

A span leaves by `sendfile`, so only a connection without TLS gets any.

A file span, or span, is a byte range of a log file that stands in a response instead of a buffer.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import cast

from rivven.core.tasks import Tasks
from rivven.errors import StorageFailed
from rivven.log.file_spans import FileSpan
from rivven.server.transport import SEND_BUFFERS_MAX, Transport, WouldBlock, drop_sent_bytes

HELD_SECONDS_MAX = 1.0
"""The time after which unsent ranges of log files in a response are read into memory, so that a stalled
consumer keeps no file open.
"""

ANSWER_BYTES_MIN = 2 << 20
"""The smallest response that is sent straight from the log files.

Reading a smaller one into memory is cheaper, as it fits the CPU cache.
"""

_MORE = getattr(socket, "MSG_MORE", 0)


class Loading(Exception):
    """Raised when a send must wait until part of a file is read into memory.

    No socket event ends that wait.
    """


class SpanSender:
    """Sends responses that contain ranges of log files (*spans*), in place of the transport's `send`, until a
    connection's queue `out` is empty.

    The answer's lease covers its spans, so there is always room to load them. `loaded` is called when more
    can be sent, and `failed` when the answer cannot be completed.
    """

    __slots__ = ("_failed", "_loaded", "_loading", "_out", "_tasks", "_timer", "_transport")

    def __init__(
        self,
        transport: Transport,
        out: deque[memoryview],
        tasks: Tasks,
        loaded: Callable[[], None],
        failed: Callable[[str], None],
    ) -> None:
        self._transport = transport
        self._out = cast("deque[memoryview | FileSpan]", out)
        self._tasks = tasks
        self._loaded = loaded
        self._failed = failed
        self._timer: asyncio.TimerHandle | None = None
        self._loading: asyncio.Task[None] | None = None

    def watch(self) -> None:
        """Starts the timer that reads unsent ranges of log files into memory.

        It must be called for each response that has such ranges.
        """
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(HELD_SECONDS_MAX, self._begin_loading)

    def close(self) -> None:
        for pending in (self._timer, self._loading):
            if pending is not None:
                pending.cancel()
        # A task that is cancelled before its first step never runs its `finally`, and its error refers to us.
        self._timer = None
        self._loading = None

    def send(self, buffers: deque[memoryview]) -> int:
        """Send from the front of the queue, whether buffers or file ranges.

        Raises WouldBlock, Loading, OSError.
        """
        views, span = self._peek_send_queue()
        try:
            if views:  # With the flag, a partition's header gets no packet of its own.
                sent = self._transport.socket.sendmsg(views, (), _MORE if span else 0)
            elif span and not self._loading and (sent := span.send(self._transport.socket.fileno())):
                if not span:
                    buffers.popleft()
                return sent
            else:
                sent = 0
        except BlockingIOError, InterruptedError:
            raise WouldBlock(needs_write=True) from None
        if not sent:
            self._begin_loading()
            raise Loading
        drop_sent_bytes(buffers, sent)
        return sent

    def _peek_send_queue(self) -> tuple[deque[memoryview], FileSpan | None]:
        """Returns the memory buffers at the front of the send queue, and the file range that follows them."""
        views: deque[memoryview] = deque()
        for part in islice(self._out, SEND_BUFFERS_MAX):
            if isinstance(part, FileSpan):
                return views, part
            views.append(part)
        return views, None

    def _begin_loading(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._loading is None:
            self._loading = self._tasks.spawn(self._load(), "loading an answer")

    async def _load(self) -> None:
        out = self._out
        try:
            while span := next((part for part in out if isinstance(part, FileSpan)), None):
                data = await span.load()
                out[out.index(span)] = data
                self._loaded()
        except (OSError, StorageFailed) as error:
            self._failed(f"an answer cannot be completed: {error}")
        finally:
            self._loading = None
