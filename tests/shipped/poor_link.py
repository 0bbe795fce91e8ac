"""A relay before one port that is slow or narrow, or that cuts, stalls, refuses or drops connections.

Driver. A thread with an event loop of its own. Unlike `BadNetwork`, it does nothing by chance.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.shipped.ports import free_port

PACKET_BYTES = 1400
"""A narrow link passes data in pieces of at least this size, and so in parts of TLS records."""

PIECES_PER_SECOND_MAX = 64
"""A faster link takes larger pieces, because the event loop cannot time shorter pauses well."""

CHUNK_BYTES = 65_536
CHUNKS_IN_FLIGHT_MAX = 64


class Quality(NamedTuple):
    """What each direction of each connection gets."""

    delay_s: float = 0.0
    bytes_per_s: int | None = None

    @property
    def piece_bytes(self) -> int:
        if self.bytes_per_s is None:
            return CHUNK_BYTES
        return max(PACKET_BYTES, self.bytes_per_s // PIECES_PER_SECOND_MAX)


class _Chunk(NamedTuple):
    due_at: float
    data: bytes
    """It is empty at the end of the stream."""


@dataclass(eq=False)
class _Connection:
    caller: asyncio.StreamWriter
    dropped: bool = False


class PoorLink:
    """A context manager. Connections to `address` lead to `port` on 127.0.0.1.

    `port`, `quality`, `to_cut` and `to_stall` may change at any time.
    """

    def __init__(self, port: int = 0) -> None:
        self.port = port
        self._own_port = free_port()
        self.address = f"127.0.0.1:{self._own_port}"
        self.passed_bytes = 0
        self._connections: set[_Connection] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self.heal()

    def heal(self) -> None:
        """Make it a good link."""
        self.quality = Quality()
        self.to_cut = 0
        """How many of the next connections are closed at once."""
        self.to_stall = 0
        """How many of the next connections are accepted and never answered."""

    def __enter__(self) -> PoorLink:
        self._thread.start()
        self._listen()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_listening()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
        self._loop.close()

    @contextlib.contextmanager
    def refusing(self) -> Iterator[None]:
        """End all connections, and refuse new ones inside the block, as a stopped broker does."""
        self._stop_listening()
        try:
            yield
        finally:
            self._listen()

    def _listen(self) -> None:
        listening = asyncio.start_server(self._serve, "127.0.0.1", self._own_port)
        self._server = asyncio.run_coroutine_threadsafe(listening, self._loop).result(10)

    def _stop_listening(self) -> None:
        async def end() -> None:
            self._server.close()
            others = asyncio.all_tasks() - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(end(), self._loop).result(10)

    def drop(self, reset_after_s: float | None = None) -> None:
        """Let the present connections pass nothing more, not even a close. New ones work.

        With `reset_after_s`, their callers learn of it after that time, as from their own system's time-out.
        The other end never does.
        """

        async def drop_all() -> None:
            for connection in self._connections:
                connection.dropped = True
                if reset_after_s is not None:
                    self._loop.call_later(reset_after_s, connection.caller.transport.abort)

        asyncio.run_coroutine_threadsafe(drop_all(), self._loop).result(10)

    async def _serve(self, requests: asyncio.StreamReader, caller: asyncio.StreamWriter) -> None:
        connection = _Connection(caller)
        self._connections.add(connection)
        # Streams log an error if their handler ends as cancelled.
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.ExitStack() as ends:
            ends.callback(self._connections.discard, connection)
            ends.callback(caller.transport.abort)
            if self.to_cut:
                self.to_cut -= 1
                return
            if self.to_stall:
                self.to_stall -= 1
                await requests.read()  # until the caller gives up
                return
            answers, called = await asyncio.open_connection("127.0.0.1", self.port)
            ends.callback(called.transport.abort)
            async with asyncio.TaskGroup() as directions:
                for source, sink in ((requests, called), (answers, caller)):
                    in_flight: asyncio.Queue[_Chunk] = asyncio.Queue(CHUNKS_IN_FLIGHT_MAX)
                    directions.create_task(self._take(source, in_flight))
                    directions.create_task(self._deliver(connection, in_flight, sink))

    async def _take(self, source: asyncio.StreamReader, in_flight: asyncio.Queue[_Chunk]) -> None:
        with contextlib.suppress(OSError):
            while data := await source.read(self.quality.piece_bytes):
                await in_flight.put(_Chunk(self._loop.time() + self.quality.delay_s, data))
        await in_flight.put(_Chunk(0.0, b""))

    async def _deliver(
        self, connection: _Connection, in_flight: asyncio.Queue[_Chunk], sink: asyncio.StreamWriter
    ) -> None:
        while (chunk := await in_flight.get()).data:
            await asyncio.sleep(chunk.due_at - self._loop.time())
            if rate := self.quality.bytes_per_s:
                await asyncio.sleep(len(chunk.data) / rate)
            if not connection.dropped and not sink.is_closing():
                sink.write(chunk.data)
                self.passed_bytes += len(chunk.data)
                with contextlib.suppress(OSError):
                    await sink.drain()
        if not connection.dropped:
            sink.close()
