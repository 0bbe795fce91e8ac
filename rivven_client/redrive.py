"""Sends a share group's dead letters back to their topic, as an ordinary client.

The caller names both topics, because anybody who may write to the dead-letter topic can forge headers.
The position is stored as the start offsets of a share group: unlike committed offsets, they never expire.
"""

from __future__ import annotations

import time
from collections.abc import Generator, Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import islice
from typing import Any, Literal

import rivven_client.rest as rest
from rivven_client.connection import POLL_S, Connection
from rivven_client.failures import ClientFailed, FailureKind, Refused, from_kafka_error
from rivven_client.groups import admin_api, group_from_api, set_start_offsets
from rivven_client.records import UNREADABLE, raw_headers
from rivven_client.topics import partition_numbers

HEADER_PREFIX = "__dlq.errors."
_OF_THE_BROKER = HEADER_PREFIX, "rivven.dlq."
LETTERS_AT_ONCE = 200
"""The position is stored after this many letters, so a killed run repeats at most these."""
GAP_MAX = 1_000
"""Reading this many records between two originals is cheaper than a new fetch."""
REMEMBERED_MAX = 100_000
CLOCK_SKEW_MS = 1_000

_READER = {
    "client.id": "rivven-unmasked",  # The broker refuses this reader instead of masking its records.
    "isolation.level": "read_committed",
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "enable.partition.eof": True,
    "fetch.wait.max.ms": 10,
    "fetch.queue.backoff.ms": 10,
    "queued.max.messages.kbytes": 4096,
}
_WRITER = {"linger.ms": 0, "message.max.bytes": 100_000_000, "compression.type": "lz4"}

Result = Literal["sent", "duplicate", "other", "gone", "invalid", "skipped"]
_Place = tuple[int, int]
"""A partition and an offset."""


class Stuck(Refused):
    """A letter is doubtful or cannot be sent back. The next run begins with it."""


@dataclass(frozen=True, slots=True)
class LetterOutcome:
    """What became of the letter at this partition and offset of the dead-letter topic."""

    partition: int
    offset: int
    result: Result
    reason: str = ""


class Redrive:
    """One pass over the letters in `source` that exist now. The constructor checks rights and masks.

    `force` sends doubtful letters, and `skip` passes over those that would raise Stuck.
    """

    def __init__(
        self,
        connection: Connection,
        group: str,
        topic: str,
        source: str,
        *,
        force: bool = False,
        skip: bool = False,
    ) -> None:
        self._connection, self._group, self._topic, self._source = connection, group, topic, source
        self._force, self._skip = force, skip
        self._bookmark = f"{group}.redrive.{topic}"
        self._sent: set[_Place] = set()
        self._facts: dict[str, Any] = {}
        self._tombstones: dict[tuple[int, bytes], int] = {}
        """The offset of the last tombstone, by partition and key, up to the offsets in `_searched`."""
        self._searched: dict[int, int] = {}
        if source == topic:
            raise ClientFailed(f"{topic} cannot be its own dead-letter topic", FailureKind.INVALID)
        self._check_rights()
        if self._masks(topic)["on_write"] and not force:
            reason = f"{topic} is masked on write; only --force sends its records through the mask again"
            raise ClientFailed(reason, FailureKind.INVALID)
        self._masked_copies = any(map(self._masks(source).get, ("on_write", "on_detection")))
        # The letters come first, so that the ranges of the topic include each letter's record.
        letters, self._positions = self._ranges(source), self._stored_positions()
        self._held, self._stable = self._ranges(topic, committed=False), self._ranges(topic)
        self._todo = {
            partition: range(max(held.start, self._positions.get(partition, 0)), held.stop)
            for partition, held in letters.items()
        }
        self.waiting = sum(map(len, self._todo.values()))
        """An upper bound of the number of letters."""

    def run(self, *, dry_run: bool = False) -> Generator[LetterOutcome]:
        """Handles each letter. Close the generator, which stores the position. Raises ClientFailed."""
        connection = self._connection
        patience = {"message.timeout.ms": round(connection.timeout_s * 1000)}
        producer = None if dry_run else connection.producer(_WRITER | patience)
        with closing(connection.consumer(_READER | {"group.id": self._bookmark})) as consumer:
            for partition, todo in self._todo.items():
                position = todo.start
                while letters := list(
                    islice(
                        self._read(consumer, self._source, partition, position, todo.stop), LETTERS_AT_ONCE
                    )
                ):
                    originals = self._originals(consumer, letters)
                    self._look_for_erasures({partition for partition, _ in originals})
                    if not dry_run:  # Nothing is sent unless a position can be stored.
                        self._store(partition, position)
                    try:
                        for letter in letters:
                            outcome = self._handle(producer, letter, originals)
                            if outcome.result in ("gone", "invalid") and not self._skip:
                                yield outcome
                                raise self._stop(letter, "the letter cannot be sent back")
                            position = letter.offset() + 1
                            yield outcome
                    finally:
                        if not dry_run:
                            self._store(partition, position)

    def _handle(self, producer: Any, letter: Any, originals: dict[_Place, Any]) -> LetterOutcome:
        at, place = (letter.partition(), letter.offset()), self._place(letter)
        if isinstance(place, LetterOutcome):
            return place
        if place in self._sent:  # The broker writes a letter at least once.
            return LetterOutcome(*at, "duplicate")
        try:
            record, doubt = self._choose(letter, place, originals.get(place))
            if record is None:
                return LetterOutcome(
                    *at, "gone", f"{self._topic}-{place[0]} has no record at offset {place[1]}"
                )
            if doubt and not self._force:
                raise Stuck(doubt)
            if (headers := _headers(record)) is None:
                raise Stuck("the name of one of its record's headers is not UTF-8")
            if record is letter:
                headers = [header for header in headers if not header[0].startswith(_OF_THE_BROKER)]
            if producer is not None:
                self._send(producer, record, headers, place[0] if place[0] in self._held else -1)
        except Stuck as stuck:
            if self._skip:
                return LetterOutcome(*at, "skipped", stuck.reason)
            raise self._stop(letter, stuck.reason) from None
        if len(self._sent) == REMEMBERED_MAX:
            self._sent.clear()
        self._sent.add(place)
        return LetterOutcome(*at, "sent")

    def _stop(self, letter: Any, reason: str) -> Stuck:
        at = f"offset {letter.offset()} of {self._source}-{letter.partition()}"
        return Stuck(f"stopped at {at}: {reason}", FailureKind.INVALID)

    def _place(self, letter: Any) -> _Place | LetterOutcome:
        """Returns where the letter's record is in the topic, or why the letter is left alone."""
        headers, at = dict(_headers(letter) or ()), (letter.partition(), letter.offset())
        group, topic, *numbers = (
            headers.get(HEADER_PREFIX + name) or b"" for name in ("group", "topic", "partition", "offset")
        )
        if not (group and topic and all(number.isdigit() and len(number) < 20 for number in numbers)):
            return LetterOutcome(*at, "invalid", "it lacks the headers of a dead letter")
        if (group, topic) != (self._group.encode(), self._topic.encode()):
            return LetterOutcome(*at, "other")
        return int(numbers[0]), int(numbers[1])

    def _choose(self, letter: Any, place: _Place, original: Any) -> tuple[Any, str]:
        """Returns the record to send, if any, and a doubt. A recreated topic uses its offsets again."""
        (partition, offset), copy = place, (letter.key(), letter.value())
        held, copied = self._held.get(partition, range(0)), copy != (None, None)
        if original is not None:
            same = copy == (original.key(), original.value())
            if copied and not same and not self._masked_copies:
                return letter, "its copy differs from the record in the topic"
            if (
                original.value() is not None
                and self._tombstones.get((partition, original.key()), -1) > offset
            ):
                return original, "a later tombstone has erased its key"
            if same:
                return original, ""
            newer = original.timestamp()[1] > letter.timestamp()[1] + CLOCK_SKEW_MS
            return original, "the record in the topic is newer than the letter" if newer else ""
        if offset in held and offset >= self._stable[partition].stop:
            raise ClientFailed(f"{self._topic}-{partition} has an open transaction", FailureKind.BUSY)
        if not copied:
            return None, ""
        if offset >= held.start:
            return letter, "its record was aborted, replaced by compaction, or never in this topic"
        if self._facts.get("compacted") and letter.key() is not None:
            return letter, "its record is gone, and a tombstone may have erased it"
        if (since := self._facts.get("untrimmed_since_ms")) is None or letter.timestamp()[1] < since:
            return letter, "its record is gone, and a trim or shredding may have erased it"
        return letter, "its copy may have been masked on write" if self._masked_copies else ""

    def _look_for_erasures(self, partitions: set[int]) -> None:
        """Runs before each batch of letters, because an erasure may come during a run."""
        self._facts = self._masks(self._topic)
        if not (partitions and self._facts.get("compacted", True)):  # An older broker does not say.
            return
        held = self._ranges(self._topic, committed=False)
        # An open transaction would hide all later tombstones.
        settings = _READER | {"group.id": self._bookmark, "isolation.level": "read_uncommitted"}
        with closing(self._connection.consumer(settings)) as consumer:
            for partition in partitions:
                start, end = self._searched.get(partition, held[partition].start), held[partition].stop
                for record in self._read(consumer, self._topic, partition, start, end):
                    if record.value() is None and record.key() is not None:
                        self._tombstones[partition, record.key()] = record.offset()
                self._searched[partition] = end

    def _originals(self, consumer: Any, letters: list[Any]) -> dict[_Place, Any]:
        places = (place for place in map(self._place, letters) if isinstance(place, tuple))
        wanted = {place for place in places if place[1] in self._stable.get(place[0], ())}
        runs: list[list[int]] = []
        for partition, offset in sorted(wanted):
            if not runs or runs[-1][0] != partition or offset > runs[-1][2] + GAP_MAX:
                runs.append([partition, offset, offset])
            runs[-1][2] = offset + 1
        records = (record for run in runs for record in self._read(consumer, self._topic, *run))
        return {at: record for record in records if (at := (record.partition(), record.offset())) in wanted}

    def _read(self, consumer: Any, topic: str, partition: int, start: int, end: int) -> Iterator[Any]:
        from confluent_kafka import KafkaError, TopicPartition

        if start < end:
            consumer.assign([TopicPartition(topic, partition, start)])
        heard = time.monotonic()
        while start < end:
            if (record := consumer.poll(POLL_S)) is None:
                if time.monotonic() > heard + self._connection.timeout_s:
                    silence = ClientFailed(f"{topic}-{partition} does not answer", FailureKind.TIMEOUT)
                    raise self._connection.refusal() or silence
            elif (error := record.error()) is None:
                self._connection.connected()
                if start <= record.offset() < end:
                    yield record
                start, heard = max(start, record.offset() + 1), time.monotonic()
            elif error.code() == KafkaError._PARTITION_EOF:
                start = max(start, record.offset())
            else:
                raise from_kafka_error(error, f"reading {topic} without masks")

    def _send(self, producer: Any, record: Any, headers: list[Any], partition: int) -> None:
        """Waits for each record: otherwise one that is refused would leave a hole behind the position."""
        from confluent_kafka import KafkaError, KafkaException

        errors = []
        try:
            producer.produce(
                self._topic,
                record.value(),
                record.key(),
                partition,
                headers=headers,
                on_delivery=lambda error, _: errors.append(error),
            )
            while not errors:
                producer.poll(POLL_S)
        except KafkaException as failure:
            errors.append(failure.args[0])
        if (error := errors[0]) is None:
            return
        if error.code() in (KafkaError.INVALID_RECORD, KafkaError.MSG_SIZE_TOO_LARGE):
            raise Stuck(from_kafka_error(error, f"{self._topic} refuses its record").reason)
        raise from_kafka_error(error, self._topic)

    def _store(self, partition: int, position: int) -> None:
        if self._stored_positions().get(partition, 0) != self._positions.get(partition, 0):
            raise ClientFailed("another run is sending these letters", FailureKind.BUSY)
        if self._positions.get(partition) != position:
            set_start_offsets(self._connection, self._bookmark, {(self._source, partition): position})
            self._positions[partition] = position

    def _stored_positions(self) -> dict[int, int]:
        found = group_from_api(self._connection, self._bookmark)
        if found is None or found.kind != "share":
            return {}
        return {each.partition: each.committed for each in found.offsets if each.topic == self._source}

    def _masks(self, topic: str) -> dict[str, Any]:
        found: dict[str, Any] = rest.topic_masks(admin_api(self._connection), topic)
        if found["on_read"]:
            reason = f"you read {topic} masked, and would send masked records; you need unmask on its rules"
            raise ClientFailed(reason, FailureKind.DENIED)
        return found

    def _check_rights(self) -> None:
        from confluent_kafka import TopicCollection

        connection, names, group = self._connection, [self._source, self._topic], self._bookmark
        topics = connection.read_each(
            lambda admin: admin.describe_topics(TopicCollection(names), include_authorized_operations=True)
        )
        groups = connection.read_each(
            lambda admin: admin.describe_consumer_groups([group], include_authorized_operations=True)
        )
        for what, future, needed in (
            (f"topic {self._source}", topics[self._source], {"READ"}),
            (f"topic {self._topic}", topics[self._topic], {"READ", "WRITE"}),
            (f"group {group}", groups[group], {"READ"}),
        ):
            held = connection.result(future, what).authorized_operations or ()
            if missing := needed - {operation.name for operation in held}:
                raise ClientFailed(f"{what}: not authorised to {min(missing).lower()} it", FailureKind.DENIED)

    def _ranges(self, topic: str, *, committed: bool = True) -> dict[int, range]:
        """The offsets of each partition, up to the last stable offset if `committed`."""
        from confluent_kafka import IsolationLevel, TopicPartition
        from confluent_kafka.admin import OffsetSpec

        connection, numbers = self._connection, partition_numbers(self._connection, topic)
        level = IsolationLevel.READ_COMMITTED if committed else IsolationLevel.READ_UNCOMMITTED

        def offsets(spec: Any) -> dict[int, int]:
            wanted = {TopicPartition(topic, number): spec for number in numbers}
            found = connection.read_each(lambda admin: admin.list_offsets(wanted, isolation_level=level))
            return {part.partition: connection.result(found[part], topic).offset for part in found}

        starts, ends = offsets(OffsetSpec.earliest()), offsets(OffsetSpec.latest())
        return {number: range(starts[number], ends[number]) for number in numbers}


def _headers(record: Any) -> list[tuple[str, bytes | None]] | None:
    """Returns None if a name is not UTF-8, which confluent-kafka cannot handle."""
    headers = raw_headers(record)
    return None if headers is UNREADABLE else headers or []
