"""A relay before a broker that is distant, narrow, or cuts, stalls or refuses new connections.

Driver. Each direction of a connection has one thread that reads, and one that writes when the time has come.
"""

from __future__ import annotations

import contextlib
import math
import queue
import socket
import threading
import time
from collections.abc import Iterator

from tests.shipped.ports import free_port

CHUNK_BYTES = 16_384


class FlakyLink:
    """A context manager; clients connect to `address`. All attributes may change while it runs."""

    def __init__(self) -> None:
        self._listening = socket.create_server(("127.0.0.1", free_port()))
        self.address = f"127.0.0.1:{self._listening.getsockname()[1]}"
        self.target = ("127.0.0.1", 0)
        self._sockets: list[socket.socket] = []
        self._threads: list[threading.Thread] = []
        self.heal()

    def heal(self) -> None:
        """Makes it a good link."""
        self.round_trip_s = 0.0
        self.bytes_per_second = math.inf
        self.to_cut = 0
        """How many of the next connections are closed at once."""
        self.to_stall = 0
        """How many of the next connections are accepted and never answered."""

    def __enter__(self) -> FlakyLink:
        self._start(self._accept)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def _stop(self) -> None:
        _shut(self._listening)
        self._threads[0].join(10)
        self.heal()
        for end in self._sockets:
            _shut(end)
        for thread in self._threads:
            thread.join(10)
        for end in (self._listening, *self._sockets):
            end.close()
        self._sockets, self._threads = [], []

    @contextlib.contextmanager
    def refusing(self) -> Iterator[None]:
        """Ends all connections, and refuses new ones inside the block, as a stopped broker does."""
        address = self._listening.getsockname()
        self._stop()
        try:
            yield
        finally:
            self._listening = socket.create_server(address)
            self._start(self._accept)

    def _start(self, function, *arguments) -> None:
        self._threads.append(threading.Thread(target=function, args=arguments, daemon=True))
        self._threads[-1].start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near = self._listening.accept()[0]
                self._sockets.append(near)
                if self.to_cut:
                    self.to_cut -= 1
                    _shut(near)
                elif self.to_stall:
                    self.to_stall -= 1
                else:
                    self._relay(near)

    def _relay(self, near: socket.socket) -> None:
        far = socket.create_connection(self.target)
        self._sockets.append(far)
        for source, sink in ((near, far), (far, near)):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            on_the_way = queue.SimpleQueue()
            self._start(self._read, source, on_the_way)
            self._start(self._write, on_the_way, sink)

    def _read(self, source: socket.socket, on_the_way: queue.SimpleQueue) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(CHUNK_BYTES):
                on_the_way.put((time.monotonic() + self.round_trip_s / 2, data))
        on_the_way.put(None)

    def _write(self, on_the_way: queue.SimpleQueue, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for due, data in iter(on_the_way.get, None):
                time.sleep(max(0.0, due - time.monotonic()) + len(data) / self.bytes_per_second)
                sink.sendall(data)
        _shut(sink)


def _shut(end: socket.socket) -> None:
    with contextlib.suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
