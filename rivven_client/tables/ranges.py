"""Reads ranges of offsets in batches, with little Python for each record."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Generator
from contextlib import closing
from typing import Any

from confluent_kafka import KafkaException, Message, TopicPartition

from rivven_client.connection import Connection
from rivven_client.consuming import END_FETCH_WAIT_MS, END_TIMEOUT_S, NO_GROUP
from rivven_client.failures import ClientFailed, FailureKind, Refused, from_kafka_error
from rivven_client.topics import partition_numbers

Ranges = dict[int, range]
"""The offsets to read, by partition."""
OnProgress = Callable[[str, int, int], object]
"""Takes what is being done, the offsets that are read, and their total."""

BATCH_RECORDS, BATCH_BYTES = 8192, 4 << 20
POLL_S = 0.05
_SETTINGS = {
    "group.id": NO_GROUP,
    "enable.auto.commit": False,
    "enable.partition.eof": True,
    "auto.offset.reset": "error",
    "isolation.level": "read_committed",
    "fetch.wait.max.ms": END_FETCH_WAIT_MS,
    "fetch.queue.backoff.ms": 5,
    "queued.min.messages": 4 * BATCH_RECORDS,
    "queued.max.messages.kbytes": 2 * BATCH_BYTES >> 10,
}


class RangeReader:
    """Several reads may run at once, each with its own consumer. They raise ClientFailed."""

    def __init__(self, connection: Connection, progress: OnProgress) -> None:
        self.connection, self._progress = connection, progress
        self.stopped = threading.Event()

    def read(
        self, topic: str, ranges: Ranges, doing: str, client_id: str = ""
    ) -> Generator[list[Any], None, None]:
        left = {number: offsets for number, offsets in ranges.items() if offsets}
        if not left:
            return
        settings = {**_SETTINGS, "throttle_cb": self.connection.throttled}
        if client_id:
            settings["client.id"] = client_id
        try:
            with closing(self.connection.consumer(settings)) as consumer:
                consumer.assign([TopicPartition(topic, number, left[number].start) for number in left])
                yield from self._batches(consumer, topic, left, doing)
        except KafkaException as error:
            raise from_kafka_error(error.args[0], topic) from None

    def _batches(
        self, consumer: Any, topic: str, left: Ranges, doing: str
    ) -> Generator[list[Any], None, None]:
        total, count, heard = sum(map(len, left.values())), 16, time.monotonic()
        while left:
            if self.stopped.is_set():
                raise Refused("the query was closed")
            messages, ends = _without_events(consumer.consume(count, POLL_S), topic)
            last: dict[Any, Any] = dict(zip(map(Message.partition, messages), messages, strict=True))
            reached = {number: message.offset() + 1 for number, message in last.items()}
            if any(position - 1 not in left.get(number, ()) for number, position in reached.items()):
                messages = [each for each in messages if each.offset() in left.get(each.partition(), ())]
            moved = (reached.keys() | ends.keys()) & left.keys()
            for number in moved:
                left[number] = range(max(reached.get(number, 0), ends.get(number, 0)), left[number].stop)
                if not left[number]:
                    del left[number]
                    consumer.pause([TopicPartition(topic, number)])
            self._progress(doing, total - sum(map(len, left.values())), total)
            if messages:
                size = sum(map(len, messages)) // len(messages) + 1
                count = min(BATCH_RECORDS, BATCH_BYTES // size + 1)
                yield messages
            if moved:
                heard = time.monotonic()
                self.connection.connected()
            else:
                self._check(topic, heard)

    def _check(self, topic: str, heard: float) -> None:
        """Waits longer than `Connection.check` would, so that a query outlasts a change of leader."""
        connection = self.connection
        quiet_s = time.monotonic() - max(heard, connection.throttled_until)
        if connection.refusal() or quiet_s > connection.timeout_s:
            connection.check()
        if quiet_s > max(END_TIMEOUT_S, connection.timeout_s):
            partition_numbers(connection, topic)  # Buffered records may have hidden the start of an outage.
            raise ClientFailed(f"{topic}: no record came, though the end is not reached", FailureKind.TIMEOUT)


def _without_events(messages: list[Any], topic: str) -> tuple[list[Any], dict[int, int]]:
    """The records, and the partition ends that were reached. A range's last offsets may hold no record."""
    events: list[Any] = list(filter(Message.error, messages))
    ends = {}
    for event in events:
        error = event.error()
        if error.name() == "_PARTITION_EOF":
            ends[event.partition()] = event.offset()
        elif error.name() == "_AUTO_OFFSET_RESET":
            raise ClientFailed(
                f"{topic}: records were deleted during the query; run it again, or start later"
            )
        elif not error.retriable() and error.name() != "GROUP_AUTHORIZATION_FAILED":
            raise from_kafka_error(error, topic)
    return [each for each in messages if not each.error()] if events else messages, ends
