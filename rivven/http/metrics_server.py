"""The metrics listener: a driver on the broker's own event loop, on a loopback address.

What it needs is imported on a thread after the Kafka listeners are up, so that the start does not wait.
"""

from __future__ import annotations

import socket
from abc import abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING

from rivven.config.value_types import Address
from rivven.http.base_listener import HttpListener
from rivven.server.transport import PlainTransport, Transport
from rivven.telemetry import Metrics, get_logger

if TYPE_CHECKING:
    from rivven.http.connection import HttpConnection
    from rivven.http.metrics_application import Receive, Scope, Send
    from rivven.http.metrics_exposition import Exposition

_log = get_logger("rivven.http")

CONNECTIONS_MAX = 32  # scrapers and probes; more is a mistake or an attack
"""Pool (Admin API and console): connections of the metrics listener. Refusal: the oldest idle connection is
closed. Share: none: it has no authentication."""

KEEP_ALIVE_SECONDS = 15  # A time beyond the usual scrape interval would only hold sockets.


class MetricsListener(HttpListener):
    """Serves /metrics and the probes between `start` and `stop`; belongs to the event loop."""

    async def start(self) -> Address:
        """Start serving and return the bound address. Raises OSError if the address cannot be bound."""
        address = self.bind()
        self._application = await self._load(self._build)
        self._accepting.spawn(self._accept(), "metrics listener")
        _log.info("metrics listener ready", address=str(address))
        return address

    @abstractmethod
    def _build(self) -> object:
        """Make the application. This runs on a thread."""

    def _admit(self, sock: socket.socket, host: str) -> Transport | None:
        """Admit a connection. At the limit, evict the oldest idle one, so idlers lock nobody out."""
        if len(self._connections) >= CONNECTIONS_MAX:
            oldest = next((held for held in self._connections if not held.answering), None)
            if oldest is not None:
                oldest.close()
            elif not self._close_stalled(self._connections):
                return None
        return PlainTransport(sock)

    async def _serve(self, connection: HttpConnection) -> None:
        await connection.serve(self._application, self._requests, KEEP_ALIVE_SECONDS)


class MetricsServer(MetricsListener):
    """The metrics listener of a broker that runs as a single process."""

    def __init__(
        self,
        bind: str,
        metrics: Metrics,
        health: Callable[[], dict[str, object]],
        ready: Callable[[], bool],
        live: Callable[[], bool] = lambda: True,
    ) -> None:
        super().__init__(bind)
        self._metrics = metrics
        self._health = health
        self._ready = ready
        self._live = live
        self._exposition: Exposition | None = None

    def _build(self) -> object:
        from rivven.http.metrics_application import Application

        application = Application(self._answer_scrape, self._health, self._ready, self._live)

        async def serve(scope: Scope, receive: Receive, send: Send) -> None:
            if scope["path"] == "/metrics":
                self._exposition = self._exposition or await self._load(self._load_exposition)
                await self._metrics.refresh()
            await application(scope, receive, send)

        return serve

    def _load_exposition(self) -> Exposition:
        """Import prometheus-client at the first scrape, because it takes several megabytes."""
        from rivven.http.metrics_exposition import Exposition

        return Exposition(self._metrics)

    def _answer_scrape(self, accept: str) -> tuple[str, bytes]:
        assert self._exposition is not None
        return self._exposition.answer(accept)
