"""Sends admin requests to the coordinators of groups, around two faults of librdkafka.

- A client remembers a group's coordinator even after that broker has restarted, died or handed the group on.
  Requests then wait for ever, or get NOT_COORDINATOR. Only a new client looks the coordinator up again.
- A request that still waits after its timeout can abort the process at the next change of a connection. So a
  client with an unanswered request is destroyed before the call ends, by dropping every reference to it.

A slow coordinator looks like a stale one. So a read is repeated on a new client while the earlier ones still
wait, and the client that answers first is kept. A change is repeated only after a refusal.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING, Any

from rivven_client.connection import POLL_S, Connection
from rivven_client.gevent_support import call_blocking

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

Futures = Mapping[str, Future[Any]]
Ask = Callable[["AdminClient"], Futures]

FIRST_PATIENCE_S = 1.0
"""How long a read waits before it is repeated. The time doubles, up to a fifth of the call's timeout."""

_REFUSALS = {"NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS"}
_UNANSWERED = {"_DESTROY_BROKER", "_TRANSPORT", "_TIMED_OUT", "_TIMED_OUT_QUEUE"}


def describe_groups(connection: Connection, groups: Sequence[str], *, with_rights: bool = False) -> Futures:
    """Returns a finished future for each group, to be passed to `Connection.result`."""
    return read_groups(
        connection,
        lambda admin: admin.describe_consumer_groups(list(groups), include_authorized_operations=with_rights),
    )


def read_groups(connection: Connection, ask: Ask) -> Futures:
    """Sends a read-only request about groups, and returns its finished futures. Raises ClientFailed."""
    return _GroupRequest(connection, ask, is_read=True).finish()


def change_group(connection: Connection, ask: Ask, group: str) -> Any:
    """Sends a change of one group, and returns its result. Raises ClientFailed."""
    if connection.may_know_coordinators:
        connection.replace_admin(None)
    return connection.result(_GroupRequest(connection, ask, is_read=False).finish()[group], group)


class _GroupAttempt:
    def __init__(self, connection: Connection, ask: Ask) -> None:
        admin, self.cluster = connection.admin_for_groups()
        self.futures = ask(admin)
        self.admin: AdminClient | None = admin
        self.began = time.monotonic()

    def destroy(self) -> None:
        if self.admin is not None:
            call_blocking(setattr, self, "admin", None)  # The destructor waits for librdkafka's threads.

    def errors(self) -> set[str] | None:
        """Returns the names of the Kafka errors, or None while an answer is missing."""
        from confluent_kafka import KafkaException

        if not all(future.done() for future in self.futures.values()):
            return None
        errors = [future.exception() for future in self.futures.values()]
        return {error.args[0].name() for error in errors if isinstance(error, KafkaException)}


class _GroupRequest:
    """No local variable here holds a client, since the traceback of a failure would keep it alive."""

    def __init__(self, connection: Connection, ask: Ask, *, is_read: bool) -> None:
        self._connection = connection
        self._ask = ask
        self._is_read = is_read
        self._retriable = _REFUSALS | _UNANSWERED if is_read else _REFUSALS
        self._deadline = time.monotonic() + connection.timeout_s
        self._longest_pause_s = connection.timeout_s / 5
        self._attempts: list[_GroupAttempt] = []

    def finish(self) -> Futures:
        kept = None
        try:
            last = self._wait()
            wait([last.cluster], min(FIRST_PATIENCE_S, self._deadline - time.monotonic()))
            if last.cluster.done() and (_REFUSALS | _UNANSWERED).isdisjoint(last.errors() or ()):
                kept = last
            return last.futures
        finally:
            if kept is None or len(self._attempts) > 1:
                self._connection.replace_admin(kept.admin if kept else None)
            for attempt in self._attempts:
                if attempt is kept:
                    attempt.admin = None
                else:
                    attempt.destroy()

    def _wait(self) -> _GroupAttempt:
        """Returns the attempt that was answered, or at the deadline one that was refused."""
        connection = self._connection
        self._attempts.append(_GroupAttempt(connection, self._ask))
        while True:
            newest = self._attempts[-1]
            if newest.admin is None:  # It has failed, and the next one is not due yet.
                time.sleep(POLL_S)
            wait(newest.futures.values(), POLL_S)
            for attempt in self._attempts:
                if (errors := attempt.errors()) is None:
                    continue
                if self._retriable.isdisjoint(errors):
                    return attempt
                attempt.destroy()
            if time.monotonic() > self._deadline and newest.errors() is not None:
                return newest
            connection.check_waiting(self._deadline)
            if self._is_retry_due(newest):
                connection.replace_admin(None)
                self._attempts.append(_GroupAttempt(connection, self._ask))

    def _is_retry_due(self, newest: _GroupAttempt) -> bool:
        """Whether it is time for another attempt."""
        if newest.errors() is not None:
            first_s = POLL_S
        elif self._is_read and newest.cluster.done():  # Otherwise no broker has answered this client yet.
            first_s = FIRST_PATIENCE_S
        else:
            return False
        pause_s = min(first_s * 2.0 ** (len(self._attempts) - 1), self._longest_pause_s)
        return time.monotonic() - newest.began >= pause_s
