"""Connections that are idle, busy or parked while something is taken away from them."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, batch, fetch_request
from tests.conformance.wire import TIMEOUT_S, Closed
from tests.shipped.connection import Connection

KINDS = ("idle", "busy", "parked")
PARKED_MS = 60_000
"""It outlasts `wait_until_closed`, so a broker that waits for the end of the fetch fails."""


class Live:
    """A client doing one of `KINDS` with a topic on a thread of its own, until its connection ends."""

    def __init__(self, client: Client, kind: str, topic: str) -> None:
        self.client = client
        self.is_open = True
        self.acknowledged = 0
        self.errors: list[int] = []
        self._topic = topic
        self._began = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(getattr(self, f"_{kind}"),), daemon=True)
        self._thread.start()
        assert self._began.wait(TIMEOUT_S)

    def wait_until_closed(self) -> None:
        """Fails unless the broker ends the stream."""
        self._thread.join(TIMEOUT_S)
        assert not self.is_open, "the connection is still open"

    def _run(self, work: Callable[[], None]) -> None:
        try:
            work()
        except (Closed, OSError) as error:
            self.is_open = isinstance(error, TimeoutError)

    def _idle(self) -> None:
        self._began.set()
        while True:
            self.client.receive_frame(PARKED_MS / 1000)

    def _parked(self) -> None:
        end = self.client.list_offset(self._topic, -1).offset
        self.client.send(ApiKey.FETCH, 12, fetch_request(self._topic, end, max_wait_ms=PARKED_MS))
        time.sleep(0.05)  # until it is parked
        self._idle()

    def _busy(self) -> None:
        while True:
            entry = self.client.produce(self._topic, batch(b"v" * 100))
            self.acknowledged += entry.error_code == 0
            self.errors.append(entry.error_code)
            self._began.set()


def is_refused(connection: Connection) -> bool:
    """Whether the broker closes before it answers anything (with TLS 1.3 the client's own handshake is over
    before the server has seen its certificate)."""
    try:
        with Client(connection) as client:
            client.metadata()
    except Closed, OSError:
        return True
    return False
