"""A source's producer. It writes records and the source's new position in the same Kafka transaction.

The position is the newest committed record with the key `position` in the compacted topic
`connect.NAME.position`. A crash therefore leaves both the records and their position, or neither. All runs of
a source share one transactional id, so `take_over` fences the previous run before it reads the position.

Only the run's thread uses an `Outbox`. librdkafka reports a refused record later, in a callback, and `_check`
raises that failure before anything is committed.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from threading import Event
from time import monotonic
from typing import NamedTuple

import msgspec
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, TopicPartition
from confluent_kafka.admin import AclOperation, AdminClient, OffsetSpec, TopicDescription

from rivven.rules.outcomes import MARKED_READER, WITHHELD_HEADER
from rivven_client.admin.topics import (
    create_topic,
    offsets_at,
    partition_numbers,
    select_topic,
    topic_settings,
)
from rivven_client.connection import Connection
from rivven_client.consumer.record_reader import UNMASKED_READER
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind, Unavailable, from_kafka_error
from rivven_connect.postgres.database import START_OVER
from rivven_connect.postgres.doubts import UNMASK
from rivven_connect.postgres.envelope import Change
from rivven_connect.postgres.fingerprint import Fingerprint
from rivven_connect.postgres.settings import SourceStopped
from rivven_connect.postgres.topic_states import TopicStates

PATIENCE_S = 30
"""If the broker does not answer for this long, the source restarts from its stored position."""

UNSENT_BYTES_MAX = 16 << 20
RECORD_OVERHEAD = 256
"""librdkafka's approximate memory overhead per record. Counting it also keeps its queue from filling up."""

_BATCH_BYTES = 256 << 10
_FRAME_BYTES = 90
"""The most bytes that a batch of one record needs in addition to the key, value and headers."""

_SUSPECTS_MAX = 2000

_POSITION_TOPIC = {"cleanup.policy": "compact", "segment.bytes": str(16 << 20)}
_TOO_LARGE = ("MSG_SIZE_TOO_LARGE", "RECORD_LIST_TOO_LARGE")
_REFUSED = ("INVALID_RECORD", "TOPIC_EXCEPTION", "POLICY_VIOLATION")


class FollowedTable(msgspec.Struct):
    """A captured table's stored state. Changes from `lsn` on are streamed; earlier ones are in a snapshot."""

    oid: int
    lsn: int
    complete: bool
    key: list[str]
    masked: dict[int, str] = {}
    """The names of the columns that `MaskField` selects, by their `attnum`."""
    known: set[str] = set()
    """All column names that the table has had since a mask first applied to one of its columns, or since a
    source with masks first read it on PostgreSQL 18. Generated columns that are left out do not count."""
    topic: str = ""
    membership: str = ""
    """The fingerprint of the table's place in the publication, from `Database.membership`."""
    constraint: int = 0
    """The OID of the primary key. It is compared only if there is no `fingerprint`."""
    leaves: dict[int, tuple[int, list[int]]] | None = None
    """The table's partitions, or the table itself, by OID: each with its data file and the transactions that
    attached it.

    The file is 0 for a partition that is known only from the replication stream.
    """
    horizon: int = 0
    """A PostgreSQL transaction id below which all transactions had ended when the table's partitions
    (`leaves`) were read from the catalog."""
    truncated: list[int] = []
    """The ids of the most recent transactions whose TRUNCATE of this table was seen in the stream.

    A transaction that has written to a partitioned table afterwards is left out.
    """
    stale: str = ""
    """Why the table needs a new snapshot. Empty if it needs none."""
    requests: list[str] = []
    """The most recent `resnapshot` labels that were already acted on for this table."""
    attributes: str = ""
    """The fingerprint of the table's columns (`SourceTable.attributes`) at the time when `leaves` was
    read.
    """
    unused: set[int] = set()
    """The partitions that were seen empty, and of which the stream has had no change since."""
    types: dict[int, tuple[int, str]] = {}
    """A fingerprint of each enum or composite type that the table uses: the highest OID of its labels, and
    a hash of the labels up to that OID."""
    fingerprint: Fingerprint | None = None
    """What has shaped the topic's records since the last snapshot. Positions of 0.7.0 have none."""
    snapshot_offsets: dict[int, int] = {}
    """For each partition, an offset from which on the topic has the last snapshot. 0 is left out."""
    flaws: dict[str, str] = {}
    """Why the topic may differ from the table: each `Flaw`, with the detail for its line."""


class SourcePosition(msgspec.Struct):
    """A source's progress. All transactions that commit before `lsn` are in the topics, and so are the first
    `changes` changes of the transaction at `lsn`.
    """

    origin: dict[str, str]
    """The server, timeline, database, slot and publication for which this position is valid."""
    lsn: int = 0
    """The log sequence number (LSN) up to which changes are written. 0 until the slot is created."""
    changes: int = 0
    last: tuple[int, int, int] | None = None
    """The commit LSN, commit time and id of the last database transaction that was read."""
    outlasted: dict[str, int] = {}
    """For each table whose snapshot did not fit into one Kafka transaction, the transaction timeout that it
    exceeded.

    The snapshot is not retried with that timeout, which would only fill the topic with aborted records.
    """
    tables: dict[str, FollowedTable] = {}
    masked: list[str] = []
    """The fields of `MaskField`, including those whose columns have since been renamed or dropped."""
    suspects: dict[str, list[str]] = {}
    """The ids of the rows that the broker refused, which the next run tries first.

    They are keyed by table for a snapshot, and by "" for streamed changes.
    """
    history: list[tuple[int, int]] = []
    """The ancestors of the timeline in `origin`, each with the LSN at which the next one forked from it."""
    snapshot_lsn: int | None = None
    """The highest LSN as of which any snapshot was written to the topics.

    None in positions that older versions stored.
    """
    passed_oid: int = 0
    """The highest OID of a table whose changes were passed over, or went to a topic that it no longer has."""


class TableTopics(NamedTuple):
    rows: str
    skipped: str | None
    """The topic that lists skipped bad rows. If None, a bad row stops the source."""


class RowsRefused(SourceStopped):
    """A row cannot be written to its topic. `marks` has the ids of the rows that may be the cause."""

    def __init__(self, line: str, marks: list[str], topic: str) -> None:
        super().__init__(line)
        self.topic = topic
        self.marks = [mark for mark in dict.fromkeys(marks) if mark][:_SUSPECTS_MAX]


class ReadsMasked(SourceStopped):
    """A mask of the broker hides from the source what it has written itself."""


class StopRequested(Exception):
    """The runner is shutting down, so the source must stop."""


class Outbox:
    """The transactional producer of one run of a source. Unusable after any exception but RowsRefused."""

    def __init__(self, name: str, connection: Connection, timeout_s: int, stop: Event) -> None:
        self._connection, self._stop = connection, stop
        self._id, self.topic = f"connect.{name}", f"connect.{name}.position"
        self.topic_states = TopicStates(connection)
        self._failure: tuple[KafkaError, str] | None = None
        self._refused: list[str] = []
        self._limits: dict[str, int] = {}
        self._committed = b""
        self._unsent = 0
        self._began: float | None = None
        self._producer = connection.producer(
            {
                "transactional.id": self._id,
                "transaction.timeout.ms": 1000 * timeout_s,
                "message.timeout.ms": 1000 * timeout_s,
                "metadata.recovery.strategy": "none",
                "partitioner": "murmur2_random",  # Debezium's partitioner
                "linger.ms": 10,
                "batch.size": _BATCH_BYTES,
                "message.max.bytes": 1_000_000_000,  # The topic's limit decides.
            }
        )

    def close(self) -> None:
        """Aborts any open transaction, which would block read_committed consumers, and drops the producer."""
        if self._began is not None:
            with suppress(KafkaException):
                self._producer.abort_transaction(3)
        self._producer.purge()
        with suppress(KafkaException):
            self._producer.poll(0)
        del self._producer

    @property
    def open_s(self) -> float:
        """The age of the open Kafka transaction in seconds, or 0 if none is open."""
        return 0 if self._began is None else monotonic() - self._began

    def make_topic(self, name: str, partitions: int | None = None, settings: Mapping[str, str] = {}) -> None:
        """Create the topic unless it exists."""
        try:
            try:
                partition_numbers(self._connection, name)
            except ClientFailed as failure:
                if failure.kind is not FailureKind.NOT_FOUND:
                    raise
                create_topic(self._connection, name, partitions, settings, validate_only=False)
        except ClientFailed as failure:
            if failure.code == FailureCode.TOPIC_NAME_COLLIDES and name != self.topic:
                raise SourceStopped(f"{failure.reason}; give the table another topic in `topics`") from None
            if failure.kind in (FailureKind.DENIED, FailureKind.INVALID):
                raise SourceStopped(
                    f"{failure.reason}; create the topic {name} and let the runner write to it, "
                    "or let the runner create it"
                ) from None
            if failure.kind is not FailureKind.EXISTS:
                raise

    def may_write(self, topic: str) -> bool:
        """Asks the broker, because a denied write fails the whole transaction without naming its topic."""
        try:
            allowed = _allowed_operations(self._connection, topic)
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
                raise
            return failure.kind is FailureKind.NOT_FOUND  # A new topic may be unknown for a moment.
        return allowed is None or AclOperation.WRITE in allowed

    def fetch_size_limit(self, topic: str) -> bool:
        """Fetches the topic's `max.message.bytes`. Returns False if the runner may not describe it."""
        try:
            self._limits[topic] = int(topic_settings(self._connection, topic)[1]["max.message.bytes"])
        except ClientFailed as failure:
            if failure.kind is not FailureKind.DENIED:
                raise
        return topic in self._limits

    def fits(self, topic: str, records: list[Change]) -> bool:
        return topic not in self._limits or max(map(_size, records)) <= self._limits[topic]

    def take_over(self) -> SourcePosition | None:
        """Fences the previous run's producer, and returns the position that it stored, if any.

        A marker record is committed first and read up to, so even a lagging replica shows no older position.
        """
        self.make_topic(self.topic, 1, _POSITION_TOPIC)
        self._wait(self._producer.init_transactions)
        marks: list[Message] = []
        self._begin()
        self._producer.produce(self.topic, b"{}", b"start", 0, lambda _, message: marks.append(message))
        self._commit()
        end = marks[0].offset() or 0
        stored = self._last_position(max(0, end - 1000), end) or self._last_position(0, end)
        try:
            return None if stored is None else msgspec.json.decode(stored, type=SourcePosition)
        except msgspec.DecodeError:
            raise SourceStopped(
                f"the topic {self.topic} holds no position that can be read for this source; {START_OVER}"
            ) from None

    def _consumer(self, client_id: str, *, ends: bool = False) -> Consumer:
        settings = {
            "group.id": self._id,  # librdkafka demands one; nothing is committed.
            "client.id": client_id,
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
            "auto.offset.reset": "earliest",
            "fetch.wait.max.ms": 50,
            "enable.partition.eof": ends,
            "queued.max.messages.kbytes": 8192,
        }
        return self._connection.consumer(settings)

    def _last_position(self, start: int, end: int) -> bytes | None:
        stored, heard = None, monotonic()
        with closing(self._consumer(UNMASKED_READER)) as consumer:
            consumer.assign([TopicPartition(self.topic, 0, start)])
            while True:
                self._check(heard)
                if (message := consumer.poll(0.1)) is None:
                    continue
                if (error := message.error()) is not None:
                    if error.name() == "TOPIC_AUTHORIZATION_FAILED":
                        raise denied_read(self._connection, self.topic, error)
                elif message.offset() == end and message.key() != b"start":
                    raise SourceStopped(
                        f"a mask on write changes the records of {self.topic}, so the source cannot store "
                        "its position; take the topic out of that rule, after deleting it if that is refused"
                    )
                elif (message.offset() or 0) >= end:
                    return stored
                else:
                    heard = monotonic()
                    stored = message.value() if message.key() == b"position" else stored

    def read(self, topic: str) -> Iterator[tuple[bytes | None, bytes | None, int]]:
        """Yields each committed record's key, value and partition. Call it outside a transaction.

        Values may be masked. Raises ReadsMasked if a key may be, or a record is withheld.
        """
        if not self._masks_only_values(topic):
            for message in self._messages(topic, UNMASKED_READER):
                yield message.key(), message.value(), message.partition() or 0
            return
        mark = secrets.token_hex(8)
        for message in self._messages(topic, MARKED_READER + mark):
            if message.key() is None and message.headers() == [(WITHHELD_HEADER, mark.encode())]:
                raise _reads_masked(topic)
            yield message.key(), message.value(), message.partition() or 0
        if not self._masks_only_values(topic):  # The rules may have changed meanwhile.
            raise _reads_masked(topic)

    def _masks_only_values(self, topic: str) -> bool:
        masks = self.topic_states.masks(topic)
        return masks.on_read and not masks.keys_on_read

    def _messages(self, topic: str, client_id: str) -> Iterator[Message]:
        numbers = partition_numbers(self._connection, topic)
        ends = offsets_at(self._connection, topic, numbers, OffsetSpec.latest())
        if not (ends := {number: end for number, end in ends.items() if end}):
            return
        heard = monotonic()
        with closing(self._consumer(client_id, ends=True)) as consumer:
            consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in ends])
            while ends:
                self._check(heard)
                for message in consumer.consume(1000, 0.05):
                    number = message.partition() or 0
                    if (error := message.error()) is None:
                        yield message
                        heard = monotonic()
                    elif error.name() == "TOPIC_AUTHORIZATION_FAILED":
                        raise denied_read(self._connection, topic, error)
                    elif error.name() == "_PARTITION_EOF" and (message.offset() or 0) >= ends.get(number, 0):
                        ends.pop(number, None)

    def send(self, topic: str, records: list[Change], mark: str = "", partition: int = -1) -> None:
        """Adds records to the Kafka transaction, beginning one if none is open."""
        if self._began is None:
            self._begin()
        # The topic's limit applies to batches, so a low limit could refuse a batch of rows that each fit.
        limit = self._limits.get(topic, _BATCH_BYTES)
        room, answered = limit if limit < _BATCH_BYTES else UNSENT_BYTES_MAX, partial(self._on_delivery, mark)
        for record in records:
            key, value, headers = record
            if self._unsent + (size := _size(record) + RECORD_OVERHEAD) > room:
                self.flush()
            try:
                self._producer.produce(topic, value, key, partition, answered, headers=list(headers) or None)
            except KafkaException as error:
                self._producer.poll(0)
                self._failure = self._failure or (error.args[0], topic)
                self._check(monotonic())
            self._unsent += size

    def commit(self, position: SourcePosition) -> None:
        """Make the records and the position visible together."""
        if self._began is None:
            self._begin()
        self.flush()  # Flush first, to report a refused record and not the errors that follow from it.
        encoded = msgspec.json.encode(position)
        self._producer.produce(self.topic, encoded, b"position", 0, partial(self._on_delivery, ""))
        self._commit()
        self._committed = encoded

    def abort(self) -> SourcePosition:
        """Aborts the open transaction, if any. Returns the position that was committed last."""
        if self._began is not None:
            self._wait(self._abort)
        self._began, self._unsent = None, 0
        return msgspec.json.decode(self._committed, type=SourcePosition)

    def _abort(self, wait_s: float) -> None:
        try:
            self._producer.abort_transaction(wait_s)
        finally:
            self._producer.poll(0)
            self._failure, self._refused = None, []

    def _begin(self) -> None:
        self._producer.begin_transaction()
        self._began = monotonic()

    def _commit(self) -> None:
        self.flush()
        self._wait(self._producer.commit_transaction)
        self._began = None

    def _on_delivery(self, mark: str, error: KafkaError | None, message: Message) -> None:
        if error is None:
            return
        if refused := error.name() in (*_TOO_LARGE, *_REFUSED):
            self._refused.append(mark)
        if refused or self._failure is None:
            self._failure = error, message.topic() or ""

    def flush(self) -> None:
        """Waits until the broker has acknowledged or refused every record sent."""
        heard, before = monotonic(), len(self._producer)
        while left := self._producer.flush(0.1):
            if left < before:  # Progress resets the timeout, as a quota may throttle the producer.
                heard, before = monotonic(), left
            self._check(heard)
        self._unsent = 0
        self._connection.accepted()
        self._check(monotonic())

    def _wait(self, step: Callable[[float], object]) -> None:
        began = monotonic()
        while True:
            try:
                step(1)
                return
            except KafkaException as error:
                if not error.args[0].retriable():
                    raise
            self._producer.poll(0)
            self._check(began)

    def _check(self, heard: float) -> None:
        """Raises if the source cannot go on: a record has failed, a stop was requested, or the login was
        refused.

        Also raises Unavailable if the broker's last answer, at the time `heard`, is over `PATIENCE_S` old.
        """
        if self._failure is not None:
            error, topic = self._failure
            if error.name() in _TOO_LARGE:
                raise RowsRefused(
                    f"a row is too large for {topic}; raise the topic's max.message.bytes, or add its table "
                    "to `skip_bad_rows`",
                    self._refused,
                    topic,
                )
            if error.name() in _REFUSED:
                line = f"{topic} refuses a record: {error.str()}; see its rules and settings"
                raise RowsRefused(line, self._refused, topic)
            raise from_kafka_error(error, topic)
        if self._stop.is_set():
            raise StopRequested
        if (refusal := self._connection.refusal()) is not None:
            raise refusal
        if monotonic() - heard > PATIENCE_S:
            raise Unavailable(f"the broker gave no answer in {PATIENCE_S} s", FailureKind.UNREACHABLE)


def denied_read(connection: Connection, topic: str, error: KafkaError) -> Exception:
    """Returns why an unmasked read was denied. The error is the same for a mask and a missing right."""
    allowed = _allowed_operations(connection, topic)
    if allowed is not None and AclOperation.READ in allowed:
        return _reads_masked(topic)
    return from_kafka_error(error, f"reading {topic}")


def _reads_masked(topic: str) -> ReadsMasked:
    return ReadsMasked(f"the runner reads {topic} masked, and so not as the source wrote it; {UNMASK}")


def _allowed_operations(connection: Connection, topic: str) -> Sequence[object] | None:
    def ask(admin: AdminClient) -> Future[TopicDescription]:
        return admin.describe_topics(select_topic(topic), include_authorized_operations=True)[topic]

    return connection.read(ask, topic).authorized_operations


def _size(record: Change) -> int:
    key, value, headers = record
    size = _FRAME_BYTES + len(key or b"") + len(value or b"")
    return size + sum(len(name) + len(text or b"") + 8 for name, text in headers) if headers else size
