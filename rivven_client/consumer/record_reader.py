"""Reads the records of topics, as a group member or from chosen offsets without a group."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from rivven_client.admin.groups import committed_offsets, target_offsets
from rivven_client.admin.topics import partition_numbers
from rivven_client.arguments import check
from rivven_client.callback_errors import serve_callbacks
from rivven_client.connection import Connection
from rivven_client.consumer.librdkafka_calls import from_topic_partitions, partition_of, topic_partitions_at
from rivven_client.consumer.partitions import AssignedPartitions, is_incremental
from rivven_client.consumer.recreated_topics import TopicWatch
from rivven_client.consumer.small_fetches import SMALL_FETCHES, has_fetch_sizes
from rivven_client.failures import ClientFailed, FailureKind, from_kafka_error
from rivven_client.records import UNREADABLE, raw_headers
from rivven_client.types import PartitionByName

if TYPE_CHECKING:
    from confluent_kafka import Consumer, KafkaError, Message, TopicPartition

NO_GROUP = "rivven-cli-no-group"
"""The placeholder `group.id` of a consumer that reads without a group.

librdkafka demands a group, and looks up its coordinator, even where it neither joins nor commits. The broker
answers the lookup of this name for every user, so that no denial is audited.
"""

QUIET_POLL_S = 0.2
LOOK_UP_EVERY_S = 1.0
COMMIT_EVERY_MS = 2000
END_TIMEOUT_S = 30.0  # without a record for this long, reading to the end is given up
END_FETCH_WAIT_MS = 20
"""How long the broker may hold a fetch at the log's end.

A reader that stops there waits for no new record.
"""

_log = logging.getLogger("rivven_client")


@dataclass(frozen=True, slots=True)
class Received:
    """One record. `timestamp_ms` is -1 when the record has none."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]
    headers_lost: bool = False
    """Whether `headers` is empty because a name is not UTF-8, which confluent-kafka cannot read."""


@dataclass(frozen=True, slots=True)
class Start:
    """The position at which a reader without a group starts.

    `at` is "earliest" or "latest", or else "offset", "before_end" or "time", which need a `value`.
    """

    at: str = "latest"
    value: int | None = None


class RecordReader:
    """Iterates over records for ever, or up to the offsets that were the ends of the partitions at the start
    (`to_the_end`). A partition ends at its last stable offset: where its first open transaction begins.
    Raises ClientFailed.

    A group commits a record once the next is asked for, or `mark_processed` is called.
    """

    def __init__(
        self,
        connection: Connection,
        topics: Sequence[str],
        *,
        start: Start | None,
        group: str | None = None,
        partition: int | None = None,
        to_the_end: bool = False,
        warn: Callable[[str], None] = _log.warning,
    ) -> None:
        check("topics", topics, Sequence[str])
        self._connection = connection
        self._topics = topics
        self._group = group
        self._ends: dict[PartitionByName, int] | None = None
        self._done: set[PartitionByName] = set()
        self._partitions = AssignedPartitions(topics, (start or Start()).at, warn)
        self._ledger = self._partitions.ledger
        self._in_hand: PartitionByName | None = None
        self._look_up_at = 0.0
        self._stopped = False
        self._only_partition = partition
        self._watch = TopicWatch(connection, lambda: set(topics), warn)
        self._partitions.topic_ids = self._watch.ids
        no_wait = {"fetch.wait.max.ms": END_FETCH_WAIT_MS} if to_the_end else {}
        self._settings: dict[str, Any] = {
            **no_wait,
            "group.id": group or NO_GROUP,
            **self._partitions.settings(automatic=group is not None),
            "auto.commit.interval.ms": COMMIT_EVERY_MS,
            # EOF is the only sign of the end if compaction removed the last records.
            "enable.partition.eof": True,
        }
        self._consumer = connection.consumer(self._settings)
        self._starts: dict[PartitionByName, int] = {}
        """The offsets at which a reader without a group has begun."""
        if group is None:
            starts = self._starts = self._assign(start or Start(), partition)
            self._watch.check()
        else:
            for topic in topics:
                partition_numbers(connection, topic)  # a missing topic is an error, not silence
            self._subscribe()
            starts = self._committed_offsets(group) if to_the_end else {}
        if to_the_end:
            ends = self._ends = self._readable_ends()
            # A position inside an open transaction gets neither a record nor an EOF event.
            self._done = {key for key, offset in starts.items() if offset > ends.get(key, offset)}

    def __iter__(self) -> Iterator[Received]:
        quiet_since = time.monotonic()
        while not (self._stopped or self._is_finished()):
            message = self._poll() if self._group is None else self._poll_as_member()
            if message is None:
                self._connection.check(awaits_failover=True)
                quiet_s = time.monotonic() - quiet_since
                if self._is_starved(quiet_s) and self._shrink_fetches():
                    quiet_since = time.monotonic()
                elif self._ends is not None and quiet_s > max(END_TIMEOUT_S, self._connection.timeout_s):
                    raise self._timeout_error()
                continue
            topic, partition = message.topic() or "", message.partition() or 0
            offset = message.offset() or 0
            error = message.error()
            if error is not None:
                if error.name() == "_PARTITION_EOF":
                    self._connection.connected()
                    self._note_position(topic, partition, offset)
                elif not (error.retriable() or self._is_ignorable(error)):
                    raise from_kafka_error(error, topic)
                continue
            quiet_since = time.monotonic()
            self._connection.connected()
            self._note_position(topic, partition, offset + 1)
            if self._ends is not None and self._group is None and offset >= self._ends[topic, partition]:
                continue  # Written after the start. A group would commit it, so groups deliver it.
            headers = raw_headers(message) or ()
            lost = headers is UNREADABLE
            yield Received(
                topic,
                partition,
                offset,
                message.timestamp()[1],
                _to_bytes(message.key()),
                _to_bytes(message.value()),
                () if lost else tuple((name, _to_bytes(value)) for name, value in headers),
                lost,
            )
            self.mark_processed()

    def mark_processed(self) -> None:
        """Notes that the last record is processed, so that a group may commit it."""
        if self._in_hand is not None:
            self._ledger.mark_processed()
            self._partitions.store(self._consumer, [self._in_hand])
            self._in_hand = None

    def stop(self) -> None:
        """Ends the iteration before the next record. A signal's handler may call it."""
        self._stopped = True

    def _poll(self) -> Message | None:
        # Only a poll that does not wait shows whether the records were interrupted.
        message = self._poll_once(0)
        return self._poll_once(QUIET_POLL_S) if message is None else message

    def _poll_once(self, wait_s: float) -> Message | None:
        self._partitions.align(self._consumer)
        message: Message | None = serve_callbacks(self._consumer.poll, wait_s)
        self._watch.after_poll(has_records=message is not None and message.error() is None)
        if self._watch.recreated:
            if message is not None and message.topic() in self._watch.recreated:
                message = None
            self._restart_recreated()
        return message

    def _check_topics(self) -> None:
        """Makes sure that a member's offsets are those of today's topics, as far as a broker tells."""
        self._watch.check()
        self._restart_recreated()

    def _restart_recreated(self) -> None:
        """Repositions in the topics that have another id."""
        for topic in list(self._watch.recreated):
            resumes = topic in self._watch.restored and self._group is not None
            offsets = self._partitions.restored_offsets(self._consumer, topic) if resumes else None
            self._partitions.start_over(topic, self._watch.sizes[topic], offsets)
            if self._group is None:
                self._assign_again(topic)
            else:
                partitions = self._partitions.positioned_in(topic)
                self._partitions.store(self._consumer, partitions)
                self._partitions.commit_lowered(self._consumer, partitions)
            self._watch.recreated.discard(topic)
            if self._ends is not None and not self._stopped:
                self._done = {partition for partition in self._done if partition[0] != topic}
                self._ends |= {key: end for key, end in self._readable_ends().items() if key[0] == topic}

    def _assign_again(self, topic: str) -> None:
        """Replaces the partitions of the old topic by those of the new one, from their starts."""
        old = {
            partition: self._starts.pop(partition)
            for partition in list(self._starts)
            if partition[0] == topic
        }
        numbers = range(self._watch.sizes[topic]) if self._only_partition is None else [self._only_partition]
        new = {(topic, number): 0 for number in numbers}
        self._starts |= new
        self._consumer.incremental_unassign(topic_partitions_at(old))
        self._consumer.incremental_assign(topic_partitions_at(new))

    def _poll_as_member(self) -> Message | None:
        partitions, client = self._partitions, self._consumer
        if partitions.survey_is_due or (partitions.unpositioned and time.monotonic() > self._look_up_at):
            partitions.refresh_metadata(client)
            self._find_positions()
        message = self._poll()
        if message is None:
            return None
        partition, offset = partition_of(message), message.offset() or 0
        if (error := message.error()) is None:
            if not partitions.admit(client, [message]):
                return None
            self._ledger.deliver({partition: offset + 1})
            self._in_hand = partition
        elif error.name() == "_PARTITION_EOF":
            if not partitions.is_in_step(partition):
                return None
            partitions.pass_deleted(client, [partition])
            partitions.pass_markers(client, [partition])
            partitions.store(client, [partition])
        return message

    def _subscribe(self) -> None:
        self._consumer.subscribe(list(self._topics), on_assign=self._on_assign, on_revoke=self._on_revoke)

    def _on_assign(self, client: Consumer, parts: list[TopicPartition]) -> None:
        if client is not self._consumer or self._stopped:
            return  # A client that closes answers no offset query.
        partitions = from_topic_partitions(parts)
        self._partitions.add(partitions)
        self._check_topics()
        self._find_positions()
        incremental = is_incremental(self._connection.profile.settings)
        self._partitions.assign(client, partitions, incremental=incremental)
        self._partitions.store(client, partitions)

    def _find_positions(self) -> None:
        starts = self._partitions.look_up(self._consumer, self._partitions.unpositioned)
        self._partitions.set_positions(starts)
        self._partitions.commit_starts(self._consumer, starts)
        self._look_up_at = time.monotonic() + LOOK_UP_EVERY_S

    def _on_revoke(self, client: Consumer, parts: list[TopicPartition]) -> None:
        if not self._stopped:  # A close has checked them.
            self._check_topics()
        self._partitions.revoke(client, set(from_topic_partitions(parts)), carry=True)

    def _is_starved(self, quiet_s: float) -> bool:
        """Whether the fetches seem too large for the link."""
        if self._connection.fetch_timed_out:
            return True
        # A reader that has an end knows that records are due, and would give up before a fetch times out.
        return self._ends is not None and quiet_s > END_TIMEOUT_S / 2 and bool(self._consumer.assignment())

    def _shrink_fetches(self) -> bool:
        """Goes on with a consumer that makes small fetches, if that is allowed. Returns whether it did."""
        from confluent_kafka import TopicPartition

        settings = {**self._connection.profile.settings, **self._settings}
        self._connection.fetch_timed_out = False
        if has_fetch_sizes(settings):
            return False
        read = self._consumer.position(self._consumer.assignment())
        starts = self._starts | {
            (part.topic, part.partition): part.offset for part in read if part.offset >= 0
        }
        try:
            self._commit()
        except ClientFailed:
            return False  # As during a rebalance. The next fetch that times out tries again.
        self._settings |= SMALL_FETCHES
        former, self._consumer = self._consumer, self._connection.consumer(self._settings)
        former.close()
        if self._group is None:
            self._consumer.assign(
                [TopicPartition(*partition, offset) for partition, offset in starts.items()]
            )
        else:
            self._subscribe()
        return True

    def _timeout_error(self) -> ClientFailed:
        reason = "timed out: no record came, though the consumer has not reached the partition's end"
        advice = "on a narrow link, lower fetch.max.bytes or raise --timeout"
        return self._connection.explained(ClientFailed(f"{reason}; {advice}", FailureKind.TIMEOUT))

    def close(self) -> None:
        """Closes the consumer. With a group, first commits the offsets of the processed records."""
        self.stop()
        try:
            self._commit()
        finally:
            self._consumer.close()

    def _commit(self) -> None:
        if self._ledger.processed:
            self._check_topics()
        self._partitions.commit(self._consumer, self._ledger.offsets_to_commit())

    def _assign(self, start: Start, partition: int | None) -> dict[PartitionByName, int]:
        from confluent_kafka import TopicPartition

        if start.at == "latest":
            starts = self._readable_ends()
        elif start.at == "before_end":
            firsts = target_offsets(self._connection, self._topics, to="earliest")
            back = start.value or 0
            starts = {key: max(firsts.get(key, 0), end - back) for key, end in self._readable_ends().items()}
        else:
            starts = target_offsets(self._connection, self._topics, to=start.at, value=start.value)
        if partition is not None:
            starts = {key: offset for key, offset in starts.items() if key[1] == partition}
            if not starts:
                raise ClientFailed(f"there is no partition {partition}", FailureKind.NOT_FOUND)
        self._consumer.assign(
            [TopicPartition(topic, number, offset) for (topic, number), offset in starts.items()]
        )
        return starts

    def _committed_offsets(self, group: str) -> dict[PartitionByName, int]:
        try:
            parts = committed_offsets(self._connection, group)
        except ClientFailed as failure:
            if failure.kind is not FailureKind.DENIED:
                raise
            return {}  # The consumer meets the same refusal, and words it better.
        return {(part.topic, part.partition): part.offset for part in parts}

    def _readable_ends(self) -> dict[PartitionByName, int]:
        """Returns the offsets up to which the partitions can be read: the last stable offsets, or the high
        watermarks if the profile reads uncommitted records."""
        level = self._connection.profile.settings.get("isolation.level", "").lower()
        return readable_ends(self._connection, self._topics, uncommitted=level == "read_uncommitted")

    def _is_ignorable(self, error: KafkaError) -> bool:
        """Whether the error can be ignored: even without a group librdkafka looks up a group coordinator,
        which the user's ACLs may deny."""
        return self._group is None and error.name() == "GROUP_AUTHORIZATION_FAILED"

    def _is_finished(self) -> bool:
        if self._ends is None:
            return False
        assigned = {(partition.topic, partition.partition) for partition in self._consumer.assignment()}
        return bool(assigned) and assigned <= self._done  # No assignment yet: the group is rebalancing.

    def _note_position(self, topic: str, partition: int, position: int) -> None:
        if self._ends is not None and position >= self._ends.get((topic, partition), 0):
            self._done.add((topic, partition))


def readable_ends(
    connection: Connection, topics: Sequence[str], *, uncommitted: bool = False
) -> dict[PartitionByName, int]:
    """The last stable offset of each partition, or with `uncommitted` its high watermark."""
    from confluent_kafka import IsolationLevel, TopicPartition
    from confluent_kafka.admin import OffsetSpec

    wanted = {
        TopicPartition(topic, number): OffsetSpec.latest()
        for topic in topics
        for number in partition_numbers(connection, topic)
    }
    level = IsolationLevel.READ_UNCOMMITTED if uncommitted else IsolationLevel.READ_COMMITTED
    futures = connection.read_each(lambda admin: admin.list_offsets(wanted, isolation_level=level))
    return {
        (part.topic, part.partition): connection.result(future, part.topic).offset
        for part, future in futures.items()
    }


def _to_bytes(value: bytes | str | None) -> bytes | None:
    return value.encode() if isinstance(value, str) else value
