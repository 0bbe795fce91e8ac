"""A TCP relay before a server that would lose its memory in a restart: taken away and brought back.

Driver. `cut` closes the listening socket and every connection; `join` listens on the same port again.
"""

from __future__ import annotations

import contextlib
import itertools
import socket
import threading
from collections.abc import Iterator
from urllib.parse import urlsplit

_CHUNK_BYTES = 65_536


class Relay:
    """A relay to one server, or to several in turns like a load balancer; a context manager."""

    def __init__(self, *urls: str, port: int = 0) -> None:
        self.point_to(*urls)
        self._port = port
        self._listening: socket.socket | None = None
        self._open: set[socket.socket] = set()
        self._lock = threading.Lock()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self._port}"

    def point_to(self, *urls: str) -> None:
        """As with a DNS name, only new connections go there."""
        self._targets = itertools.cycle(
            (str(parts.hostname), int(parts.port or 0)) for parts in map(urlsplit, urls)
        )

    def join(self) -> None:
        self._listening = socket.create_server(("127.0.0.1", self._port))
        self._port = self._listening.getsockname()[1]
        threading.Thread(target=self._accept, args=(self._listening,), daemon=True).start()

    def cut(self) -> None:
        assert self._listening is not None
        # shutdown wakes the accepting thread; close alone would leave the port listening under it
        with contextlib.suppress(OSError):
            self._listening.shutdown(socket.SHUT_RDWR)
        self._listening.close()
        self._listening = None
        with self._lock:
            ends, self._open = self._open, set()
        for end in ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        self.cut()
        try:
            yield
        finally:
            self.join()

    def __enter__(self) -> Relay:
        self.join()
        return self

    def __exit__(self, *_: object) -> None:
        if self._listening is not None:
            self.cut()

    def _accept(self, listening: socket.socket) -> None:
        while True:
            try:
                near, _ = listening.accept()
            except OSError:
                return
            try:
                far = socket.create_connection(next(self._targets))
            except OSError:
                near.close()
                continue
            with self._lock:
                self._open |= {near, far}
            for source, sink in ((near, far), (far, near)):
                with contextlib.suppress(OSError):  # Else a request's body waits for the ACK of its head.
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self._pump, args=(source, sink), daemon=True).start()

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(_CHUNK_BYTES):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
        with self._lock:
            self._open.discard(source)
        source.close()
