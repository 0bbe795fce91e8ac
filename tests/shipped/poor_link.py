"""A relay before one port that a test makes slow or narrow, or that drops its connections without a word.

Driver. A thread with an event loop of its own. Unlike `BadNetwork`, it does nothing by chance.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from dataclasses import dataclass
from typing import NamedTuple

PACKET_BYTES = 1400
"""A narrow link passes data in pieces of this size, and so in parts of TLS records."""

CHUNK_BYTES = 65_536
CHUNKS_IN_FLIGHT_MAX = 64


class Quality(NamedTuple):
    """What each direction of each connection gets."""

    delay_s: float = 0.0
    bytes_per_s: int | None = None


class _Chunk(NamedTuple):
    due_at: float
    data: bytes
    """It is empty at the end of the stream."""


@dataclass(eq=False)
class _Connection:
    caller: asyncio.StreamWriter
    dropped: bool = False


class PoorLink:
    """A context manager. Connections to `address` lead to `port` on 127.0.0.1. Set `quality` at any time."""

    def __init__(self, port: int) -> None:
        self.quality = Quality()
        self.address = ""
        self.passed_bytes = 0
        self._port = port
        self._connections: set[_Connection] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self) -> PoorLink:
        self._thread.start()
        listening = asyncio.start_server(self._serve, "127.0.0.1", 0)
        self._server = asyncio.run_coroutine_threadsafe(listening, self._loop).result(10)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    def __exit__(self, *_: object) -> None:
        async def end() -> None:
            self._server.close()
            others = asyncio.all_tasks() - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(end(), self._loop).result(10)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
        self._loop.close()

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
            answers, called = await asyncio.open_connection("127.0.0.1", self._port)
            ends.callback(called.transport.abort)
            async with asyncio.TaskGroup() as directions:
                for source, sink in ((requests, called), (answers, caller)):
                    in_flight: asyncio.Queue[_Chunk] = asyncio.Queue(CHUNKS_IN_FLIGHT_MAX)
                    directions.create_task(self._take(source, in_flight))
                    directions.create_task(self._deliver(connection, in_flight, sink))

    async def _take(self, source: asyncio.StreamReader, in_flight: asyncio.Queue[_Chunk]) -> None:
        with contextlib.suppress(OSError):
            while data := await source.read(PACKET_BYTES if self.quality.bytes_per_s else CHUNK_BYTES):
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
