"""Writes each audit line to an internal topic of this broker, by default ``__rivven_audit``.

It appends directly to the partition, so that one audit event does not cause another. Clients may be allowed
to read the topic, but never to write to it. Lines wait in the queue until `connect` is called. When the sink
is opened, the sequence numbers show which lines it missed in a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from rivven.audit.chain import Line
from rivven.audit.events import AUDIT, FAILURE, AuditEvent, Fact
from rivven.audit.sinks import OpenDone, Opened, SinkFailed, WriteDone
from rivven.clock import Clock
from rivven.errors import RivvenError
from rivven.records.batch import build_batch
from rivven.records.record import Record

BATCH_BYTES_MAX: Final = 512 << 10
"""The size limit of a record batch, safely below the 1 MiB fetch limit of Kafka's consumers."""

Sent = Callable[[int | SinkFailed | None], None]
"""The callback for a write to the audit topic. It gets the failure, if there was one. The first write reports
the sequence number of the last line that the topic had before.
"""
Send = Callable[[Sequence[bytes], Sent], None]


class Store(Protocol):
    """The part of a partition's interface that the sink needs."""

    def append_internal(self, batch: bytearray, now_ms: int) -> int: ...
    def when_committed(self, last_offset: int, callback: Callable[[RivvenError | None], None]) -> None: ...


class TopicDelivery:
    """Writes audit lines to the internal audit topic. It implements `Delivery`, and runs on the event
    loop.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._send: Send | None = None
        self._held: tuple[Sequence[Line], bool, WriteDone] | None = None
        self._last_there: int | None = None

    def connect(self, store: Store, last_there: int | None) -> None:
        """Start writing to the partition. `last_there` is the number of its last line, or None if it is
        empty."""
        self._last_there = last_there
        self.send_with(partial(self._append, store))

    def send_with(self, send: Send) -> None:
        """Starts sending audit lines to the audit topic in a cluster, where another node may lead its
        partition.
        """
        self._send = send
        held, self._held = self._held, None
        if held is not None:
            self.write(*held)

    def open(self, done: OpenDone) -> None:
        done(Opened())  # lines wait in `write` for the topic

    def write(self, lines: Sequence[Line], durable: bool, done: WriteDone) -> None:
        if self._send is None:
            self._held = (lines, durable, done)  # the queue has one delivery under way at most
            return
        if not lines:
            done(())  # what was accepted is as durable as the topic's flush settings make it
            return

        def on_sent(outcome: int | SinkFailed | None) -> None:
            if isinstance(outcome, int):
                self._last_there = outcome
            done(outcome if isinstance(outcome, SinkFailed) else self._missed_lines_events(lines[0].sequence))

        self._send([line.data for line in lines], on_sent)

    def _append(self, store: Store, lines: Sequence[bytes], done: Sent) -> None:
        last_offset = -1
        try:
            for batch in lines_to_batches(lines, self._clock.now_ms()):
                last_offset = store.append_internal(batch, self._clock.now_ms())
        except RivvenError as error:
            done(SinkFailed(f"the audit topic cannot be written: {error}"))
            return

        def on_commit(error: RivvenError | None) -> None:
            done(None if error is None else SinkFailed(f"the audit topic cannot be written: {error}"))

        store.when_committed(last_offset, on_commit)

    async def close(self) -> None:
        self._send = None

    def _missed_lines_events(self, first: int) -> tuple[AuditEvent, ...]:
        """Returns an audit event about the lines that the audit topic missed because of a crash, if it missed
        any.

        Only the first write after a start can report one.
        """
        last, self._last_there = self._last_there, None
        if last is None or first <= last + 1:
            return ()
        details: dict[str, Fact] = {
            "sink": "topic",
            "first": last + 1,
            "last": first - 1,
            "count": first - last - 1,
        }
        return (AuditEvent(AUDIT, "sink_gap", "sink:topic", FAILURE, details=details),)


def lines_to_batches(lines: Sequence[bytes], now_ms: int, key: bytes | None = None) -> list[bytearray]:
    batches: list[bytearray] = []
    records: list[Record] = []
    size = 0
    for line in lines:
        if records and size + len(line) > BATCH_BYTES_MAX:
            batches.append(build_batch(records))
            records, size = [], 0
        records.append(Record(len(records), now_ms, key, line))
        size += len(line)
    batches.append(build_batch(records))
    return batches
