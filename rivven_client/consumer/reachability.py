"""Decides when a consumer stops waiting for brokers that it cannot reach."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from rivven_client.connection import UNREACHABLE_AFTER_S, Connection
from rivven_client.failures import (
    ClientFailed,
    OutcomeUnknown,
    Unavailable,
)
from rivven_client.outages import ASK_S

if TYPE_CHECKING:
    from confluent_kafka import Consumer


ASK_S_MAX = 3.0
PROBE_EVERY_S = 0.1

_now = time.monotonic


class ReachabilityCheck:
    """Tests a consumer's connections with metadata requests."""

    def __init__(self, connection: Connection, topics: Sequence[str]) -> None:
        self._connection = connection
        self._outage = connection.outage
        self.topic = next((topic for topic in topics if not topic.startswith("^")), None)
        """The topic whose metadata probes whether a broker is reachable. A pattern cannot serve for that."""
        self.waiting_since = 0.0
        """Since when the program has waited for a record."""
        self._reached_at = 0.0
        self._reported: float | None = None
        """When the last outage raised to the application began. `close` does not wait for it again."""

    def check(self, client: Consumer) -> None:
        """Raise Unavailable when no broker has been reachable for too long."""
        if self._outage.since is None or self._outage.ask(client, self.topic):
            return
        if self._outage.has_lasted_too_long(self.waiting_since):
            self.waiting_since, self._reported = math.inf, self._outage.since
            raise self._connection.refusal() or self._connection.unreachable()

    def require_reachable(self, client: Consumer, *, closed: bool, in_callback: bool) -> None:
        """Raise Unavailable if no broker is reachable. This precedes librdkafka calls that would otherwise
        block for most of a minute.
        """
        if in_callback:  # The probe could abort the process: see `AssignedPartitions.refresh_metadata`.
            since = self._outage.since
            if since is not None and (closed or self._outage.has_lasted_too_long(since)):
                raise self._connection.unreachable()
            return
        began = _now()
        if began - self._reached_at < PROBE_EVERY_S:
            return
        wait_s = 0.001  # If a connection exists, the probe need not wait for the broker's response.
        while not self._outage.ask(client, self.topic, wait_s):
            if self._outage.has_lasted_too_long(began) or (closed and self._reported == self._outage.since):
                self._reported = self._outage.since
                raise self._connection.unreachable()
            wait_s = ASK_S
        self._reached_at = _now()

    def recheck_login(self, client: Consumer, refusal: ClientFailed) -> None:
        """Raise a refused login only if a metadata request fails now too, because a renewal of the
        credentials may have come too early.
        """
        from confluent_kafka import KafkaException

        self._connection.accepted()
        try:
            client.list_topics(self.topic, timeout=ASK_S_MAX)
        except KafkaException:
            raise refusal from None

    def call_with_retries[Result](self, ask: Callable[[], Result]) -> Result:
        """Call the administration client with retries, because it waits only briefly for a broker."""
        while True:
            try:
                with self._connection.operation():
                    return ask()
            except OutcomeUnknown as failure:  # The call only reads, so it changed nothing.
                raise Unavailable(failure.reason, failure.kind).with_code_of(failure) from None
            except Unavailable:
                if _now() - self.waiting_since + UNREACHABLE_AFTER_S > self._outage.patience_s:
                    raise
