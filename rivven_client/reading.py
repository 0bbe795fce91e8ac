"""What both consumers stand on: batches of a librdkafka consumer, and what of them the program is done with.

Every call may wait for the broker, and all of them belong to one thread. A record counts as processed when
the next one is asked for; its place is committed some time afterwards, so that what a crash interrupts comes
again.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypedDict, TypeVar

from rivven_client.connection import Connection
from rivven_client.credentials import Login, check_options, profile_for
from rivven_client.failures import ClientFailed, FailureKind, Refused, Unavailable, from_kafka_error
from rivven_client.groups import target_offsets
from rivven_client.payload_format import HEADER, PayloadError
from rivven_client.records import LoadedRecord, Record
from rivven_client.watched import Watched
from rivven_keys.provider import KeyProviderError, ProviderUnavailable

if TYPE_CHECKING:
    from collections.abc import Mapping

    from confluent_kafka import Consumer, KafkaError, Message, TopicPartition

    from rivven_client.payloads import Payloads

Place = tuple[str, int]
"""Topic and partition."""

Hook = Callable[[list[Place]], None]
Result = TypeVar("Result")
Value = TypeVar("Value")

BATCH = 1000
"""Records fetched from librdkafka at a time; it has them already."""

LOOK_EVERY_S = 1.0
ANSWER_S_MAX = 15.0
ASK_S_MAX = 3.0
_COMING_BACK = frozenset({"_ALL_BROKERS_DOWN", "_TRANSPORT", "_RESOLVE", "_MAX_POLL_EXCEEDED", "_TIMED_OUT"})
"""Errors that end without the program: librdkafka goes on, and so does the consumer."""


class ReadingOptions(TypedDict, total=False):
    """What every consumer here takes beside topics, group and login."""

    payloads: Payloads
    """Opens values that were sealed before they were sent."""
    partitions: Sequence[int]
    """Without a group: only these."""
    start: Literal["earliest", "latest"] | datetime
    """Where to begin where the group has committed nothing, or without a group; "earliest" by default."""
    commit: Literal["processed", "manual"]
    """Whether places are committed as records are processed, which is the default, or by `commit()` only."""
    commit_every_s: float
    """How often what was processed is committed, 5 by default, and always when partitions go and at the
    end."""
    instance_id: str
    """A name that this member keeps over restarts: for a while its partitions wait for it."""
    settings: Mapping[str, Any]
    """More settings of librdkafka; they win."""


class ConsumerOptions(Login, ReadingOptions, total=False):
    """The same with the login."""


class Reading:
    """Records in batches. Raises ClientFailed."""

    def __init__(
        self,
        topics: Sequence[str],
        group: str | None,
        options: ConsumerOptions,
        on_assigned: Hook | None,
        on_revoked: Hook | None,
    ) -> None:
        check_options(options, ConsumerOptions)
        if options.get("commit", "processed") not in ("processed", "manual"):
            raise Refused('commit is "processed" or "manual"', FailureKind.SETTINGS)
        self._start = options.get("start", "earliest")
        if self._start not in ("earliest", "latest") and not isinstance(self._start, datetime):
            raise Refused('start is "earliest", "latest" or a datetime', FailureKind.SETTINGS)
        if not topics:
            raise Refused("name at least one topic", FailureKind.SETTINGS)
        if group is not None and "partitions" in options:
            raise Refused(
                "a group shares partitions out by itself: leave out partitions", FailureKind.SETTINGS
            )
        self._topics = list(topics)
        self._group = group
        self._partitions = options.get("partitions")
        self._by_itself = group is not None and options.get("commit", "processed") == "processed"
        self._on_assigned, self._on_revoked = on_assigned, on_revoked
        self._connection = Connection(profile_for(options), ANSWER_S_MAX, "rivven-client")
        from confluent_kafka import Message

        self._value_of: Callable[[Message], Any] = Message.value  # With `map`, no Python runs for a record.
        self._error_of = Message.error
        self._settings = _settings(group, options, self._by_itself)
        self._files = Watched(self._connection.files())
        self._payloads = options.get("payloads")
        self._unopened: dict[int, Exception] = {}
        """Why payloads of the batch could not be opened, by the `id` of their messages."""
        self._batch: list[Message] = []
        self._given = 0
        """How many of the batch the program has been given."""
        self._last_batch = range(0)
        """The indexes of the records that were last handed out together."""
        self._sought: dict[Place, int] = {}
        """Targets of seeks until a record arrives from there; librdkafka's position lags until then."""
        self._carried: dict[Place, int] = {}
        """Where the previous client was, until the group gives the new one its partitions."""
        self._arriving: list[Place] = []
        """Partitions that librdkafka takes once the `on_assigned` hook has returned."""
        self._before_fetch: list[TopicPartition] | None = None
        """The places for hooks, which run while librdkafka's position is ahead of the batch."""
        self.closed = False
        self._paused: set[Place] = set()
        self._started: dict[Place, int] = {}
        """Where partitions begin of which nothing has come yet, as far as it was this consumer that
        decided."""
        self._problem: ClientFailed | None = None
        self._looked = 0.0
        self._client: Consumer | None = None

    @property
    def left(self) -> int:
        """Records of the batch that the program has not been given."""
        return len(self._batch) - self._given

    def take(self) -> Message | None:
        """The next record of the batch; None after the last."""
        try:
            message = self._batch[self._given]
        except IndexError:
            return None
        if self._unopened and (problem := self._unopened.get(id(message))) is not None:
            if isinstance(problem, ProviderUnavailable):
                return None  # the record itself is good, so `fetch` asks for its key again
            self._given += 1
            raise _bad_value(message, problem)
        self._given += 1
        return message

    def batch(
        self, first: Record[Value], size: int, load: Callable[[bytes], Value] | None
    ) -> list[Record[Value]]:
        """The record just taken and those after it. A bad value ends the batch; the next call raises it."""
        found = [first]
        if load is None and not self._unopened:  # No value can be bad, so all are taken at once.
            messages: list[Any] = self._batch[self._given : self._given + max(0, size - 1)]
            found += map(Record, messages, map(self._value_of, messages))
            self._given += len(messages)
        try:
            while len(found) < size and (message := self.take()) is not None:
                found.append(record_of(message, load))
        except BadValue:
            self._given -= 1
        self._last_batch = range(self._given - len(found), self._given)
        return found

    def give_back(self) -> None:
        """The record or batch that was handed out last has not been processed."""
        last = self._last_batch
        self._given = last.start if self._given == last.stop else max(0, self._given - 1)

    def fetch(self, wait_s: float) -> None:
        """Get another batch, unless there is one left; empty when nothing came for so long."""
        if self.closed:
            return
        if self.left:
            self._open([message for message in self._batch[self._given :] if id(message) in self._unopened])
            outage = self._unopened.get(id(self._batch[self._given]))
            if isinstance(outage, ProviderUnavailable):
                raise Unavailable(f"no key to open the next record: {outage}", FailureKind.BUSY)
            return
        self._batch, self._given, self._last_batch = [], 0, range(0)
        if self._client is None:
            self._begin()
        elif time.monotonic() - self._looked > LOOK_EVERY_S:
            self._look()
        places = self._places()
        self._store(places)
        problem, self._problem = self._problem, None
        if problem is not None:
            raise problem
        self._before_fetch = places
        try:
            found = self._called(partial(self._consumed, wait_s))
        finally:
            self._before_fetch = None
        if any(map(self._error_of, found)):
            self._note_errors(found)
            found = [message for message in found if message.error() is None]
        self._batch = found
        if self._sought:
            for place in _first_of(self._batch):
                self._sought.pop(place, None)
        self._open(self._batch)
        if self._problem is not None and not self._batch:
            self.fetch(0)

    def _open(self, messages: list[Message]) -> None:
        """Replace sealed values by their content; that may wait for a key."""
        if self._payloads is None:
            return
        self._unopened = {}
        for number, message in enumerate(messages):
            try:
                opened = self._payloads.open(message.topic() or "", _content(message), message.headers())
            except ProviderUnavailable as outage:
                self._unopened |= dict.fromkeys(map(id, messages[number:]), outage)
                return
            except (PayloadError, KeyProviderError) as problem:
                self._unopened[id(message)] = problem
            else:
                message.set_value(opened)
                headers: Any = message.headers() or ()
                message.set_headers([header for header in headers if header[0] != HEADER])

    def _consumed(self, wait_s: float) -> list[Message]:
        """What there is, or else what comes next."""
        found = self.client.consume(BATCH, 0)
        if found:
            return found
        first = self.client.poll(wait_s)
        return [] if first is None else [first, *self.client.consume(BATCH - 1, 0)]

    @property
    def client(self) -> Consumer:
        """librdkafka's consumer."""
        if self._client is None:
            raise Refused("the consumer has not begun, or is closed", FailureKind.SETTINGS)
        return self._client

    def places(self) -> tuple[list[TopicPartition], Any]:
        """Where to go on in each partition after what the program was given, and the group for
        transactions."""
        return self._places(), self._called(self.client.consumer_group_metadata)

    def assignment(self) -> list[Place]:
        """The partitions that are read."""
        return [] if self._client is None else _keys(self._client.assignment()) + self._arriving

    def commit(self) -> None:
        """Commit what the program was given."""
        places = self._places()
        if places:
            self._called(lambda: self.client.commit(offsets=places, asynchronous=False))

    def seek(self, topic: str, partition: int, offset: int) -> None:
        """Go on in a partition from this record on."""
        from confluent_kafka import TopicPartition

        if (topic, partition) not in self.assignment():
            raise Refused(f"{topic}-{partition} is not read by this consumer", FailureKind.INVALID)
        self._forget({(topic, partition)})
        self._sought[topic, partition] = offset
        if (topic, partition) not in self._arriving and (topic, partition) not in self._paused:
            self._called(lambda: self.client.seek(TopicPartition(topic, partition, offset)))

    def seek_time(self, when: datetime) -> None:
        """Go on in every partition from the first record that is not older."""
        for place, offset in self._offsets_at(self.assignment(), when).items():
            self.seek(*place, offset)

    def _offsets_at(self, places: list[Place], when: datetime) -> dict[Place, int]:
        if not places:
            return {}
        wanted = _positions(dict.fromkeys(places, _ms(when)))
        found = _offsets(self._called(lambda: self.client.offsets_for_times(wanted, ANSWER_S_MAX)))
        return {place: found[place] if place in found else self._watermarks(place)[1] for place in places}

    def pause(self, places: Iterable[Place] | None = None) -> None:
        """Read nothing of these partitions, or of all that there are now, until `resume`."""
        chosen = set(self.assignment())
        if places is not None:
            chosen &= set(places)
        self._paused |= chosen
        self._sought |= self._forget(chosen)
        self._called(lambda: self.client.pause(_parts(chosen)))

    def resume(self, places: Iterable[Place] | None = None) -> None:
        """Read them again."""
        chosen = self._paused.intersection(self._paused if places is None else places)
        self._paused -= chosen
        self._called(lambda: self.client.resume(_parts(chosen)))
        for place in chosen & self._sought.keys():  # librdkafka resumes after what it had given to us
            self.seek(*place, self._sought[place])

    def lag(self) -> dict[Place, int]:
        """How many records of each partition the program has not been given."""
        reached = _offsets(self._places())
        new = [place for place in self.assignment() if place not in reached and place not in self._started]
        reached = self._started | self._committed(new) | reached
        return {place: self._ahead(place, reached) for place in self.assignment()}

    def _committed(self, places: list[Place]) -> dict[Place, int]:
        if self._group is None or not places:
            return {}
        return _offsets(self._called(lambda: self.client.committed(_parts(places), ANSWER_S_MAX)))

    def _ahead(self, place: Place, reached: Mapping[Place, int]) -> int:
        low, high = self._watermarks(place)
        return max(0, high - reached.get(place, high if self._start == "latest" else low))

    def _watermarks(self, place: Place) -> tuple[int, int]:
        return self._called(lambda: self.client.get_watermark_offsets(_parts([place])[0], ANSWER_S_MAX))

    def close(self) -> None:
        """Commit what was processed and leave the group."""
        self.closed = True
        self._connection.close()
        if self._client is not None:
            self._leave()

    def _leave(self) -> None:
        try:
            self._store(self._places())
            self._called(self.client.close)
        finally:
            self._client = None
            self._batch, self._given, self._sought = [], 0, {}

    def _begin(self) -> None:
        places = self._first_offsets() if self._group is None else {}
        self._use(self._connection.consumer(self._settings), places)

    def _use(self, client: Consumer, places: dict[Place, int]) -> None:
        """Join the group, or take the partitions that were asked for."""
        self._client = client
        if self._group is None:
            self._started = places
            client.assign(_positions(places))
            client.pause(_parts(self._paused))
        else:
            self._carried = places
            client.subscribe(self._topics, on_assign=self._assigned, on_revoke=self._revoked)
        self._looked = time.monotonic()

    def _first_offsets(self) -> dict[Place, int]:
        to, value = ("time", _ms(self._start)) if isinstance(self._start, datetime) else (self._start, None)
        found = target_offsets(self._connection, self._topics, to=to, value=value)
        if self._partitions is None:
            return found
        missing = [number for number in self._partitions if not any(key[1] == number for key in found)]
        if missing:
            raise Refused(f"there is no partition {missing[0]}", FailureKind.NOT_FOUND)
        return {key: offset for key, offset in found.items() if key[1] in self._partitions}

    def _assigned(self, client: Consumer, parts: list[TopicPartition]) -> None:
        places = _keys(parts)
        carried, self._carried = self._carried, {}
        if carried or isinstance(self._start, datetime):
            committed = self._committed(places)
            if isinstance(self._start, datetime):
                self._sought |= self._offsets_at([key for key in places if key not in committed], self._start)
            # Another member may have read further while this one changed its client.
            self._sought |= {
                key: max(carried[key], committed.get(key, 0)) for key in places if key in carried
            }
        self._arriving = places
        try:
            if self._on_assigned is not None:
                self._on_assigned(list(places))
        finally:
            self._arriving = []
        for part in parts:
            part.offset = self._sought.get((part.topic, part.partition), part.offset)
        settings = {**self._connection.profile.settings, **self._settings}
        cooperative = "cooperative" in settings.get("partition.assignment.strategy", "")
        if cooperative or settings.get("group.protocol") == "consumer":
            client.incremental_assign(parts)
        else:
            client.assign(parts)
        self._paused &= set(self.assignment())
        client.pause(_parts(self._paused))

    def _revoked(self, client: Consumer, parts: list[TopicPartition]) -> None:
        try:
            if self._on_revoked is not None:
                self._on_revoked(_keys(parts))
        finally:
            gone = set(_keys(parts))
            client.resume(_parts(gone & self._paused))  # librdkafka would keep them paused if they return
            self._paused -= gone
            self._sought = {place: offset for place, offset in self._sought.items() if place not in gone}
            if self._before_fetch is not None:
                self._before_fetch = [
                    part for part in self._before_fetch if (part.topic, part.partition) not in gone
                ]

    def _look(self) -> None:
        """Refused logins are raised; changed certificates need another client, which goes on where this one
        is."""
        self._looked = time.monotonic()
        refusal = self._connection.refusal()
        if refusal is not None:
            self._ask_again(refusal)
        if not self._files.changed():
            return
        try:
            successor = self._connection.consumer(self._settings)
        except ClientFailed:
            return  # the files are still being written: the old client goes on until the next look
        self._files.taken()
        places, paused = self._started | self._carried | _offsets(self._places()), set(self._paused)
        try:
            self._leave()
        finally:
            self._paused = paused
            self._use(successor, places)

    def _ask_again(self, refusal: ClientFailed) -> None:
        """A refused login counts when no broker answers now: a renewal may have come too early."""
        from confluent_kafka import KafkaException

        self._connection.accepted()
        try:
            self.client.list_topics(self._topics[0], timeout=ASK_S_MAX)
        except KafkaException:
            raise refusal from None

    def _store(self, places: list[TopicPartition]) -> None:
        """Let what was processed be committed."""
        from confluent_kafka import KafkaException

        if self._by_itself and places:
            try:
                self.client.store_offsets(offsets=places)
            except KafkaException:
                pass  # a partition went to another member, who begins at what was committed

    def _places(self) -> list[TopicPartition]:
        """Where the program goes on in each partition, as far as that is known."""
        if self._before_fetch is not None:
            return self._before_fetch
        found = self.client.position(self.client.assignment())
        behind = self._sought | _first_of(self._batch[self._given :])
        for part in found:
            part.offset = behind.get((part.topic, part.partition), part.offset)
        return [part for part in found if part.offset >= 0]

    def _forget(self, places: set[Place]) -> dict[Place, int]:
        """Drop records of these partitions that wait here; the first offset of each."""
        rest = self._batch[self._given :]
        dropped = {key: offset for key, offset in _first_of(rest).items() if key in places}
        self._batch[self._given :] = [
            message for message in rest if (message.topic(), message.partition()) not in places
        ]
        return dropped

    def _note_errors(self, messages: list[Message]) -> None:
        """What the program has to know of is raised after the records that came with it."""
        for message in messages:
            error = message.error()
            if not (
                error is None or error.retriable() or error.name() in _COMING_BACK or self._irrelevant(error)
            ):
                self._problem = from_kafka_error(error, message.topic() or "")

    def _irrelevant(self, error: KafkaError) -> bool:
        """Without a group librdkafka still asks for its coordinator, which the user need not be allowed
        to."""
        return self._group is None and error.name() == "GROUP_AUTHORIZATION_FAILED"

    def _called(self, function: Callable[[], Result]) -> Result:
        from confluent_kafka import KafkaException

        try:
            return function()
        except KafkaException as raised:
            raise from_kafka_error(raised.args[0]) from None


def _settings(group: str | None, options: ConsumerOptions, by_itself: bool) -> dict[str, Any]:
    start = options.get("start", "earliest")
    found = {
        "group.id": group or f"rivven-client-{uuid.uuid4()}",  # librdkafka demands one; nothing is committed
        "auto.offset.reset": start if isinstance(start, str) else "earliest",
        "enable.auto.commit": by_itself,
        "enable.auto.offset.store": False,
        # A second, by default, in which a program that reads fast has nothing to do after each 100,000
        # records.
        "fetch.queue.backoff.ms": 10,
        "auto.commit.interval.ms": round(1000 * options.get("commit_every_s", 5)),
    }
    if "instance_id" in options:
        found["group.instance.id"] = options["instance_id"]
    return found | dict(options.get("settings", {}))


def _first_of(messages: Sequence[Message]) -> dict[Place, int]:
    """The first offset of each partition."""
    found: dict[Place, int] = {}
    for message in messages:
        found.setdefault((message.topic() or "", message.partition() or 0), message.offset() or 0)
    return found


def _keys(parts: Iterable[TopicPartition]) -> list[Place]:
    return [(part.topic, part.partition) for part in parts]


def _parts(places: Iterable[Place]) -> list[TopicPartition]:
    from confluent_kafka import TopicPartition

    return [TopicPartition(*place) for place in places]


def _positions(offsets: Mapping[Place, int]) -> list[TopicPartition]:
    from confluent_kafka import TopicPartition

    return [TopicPartition(*place, offset) for place, offset in offsets.items()]


def _offsets(parts: Iterable[TopicPartition]) -> dict[Place, int]:
    """The offsets of those partitions that have one."""
    return {(part.topic, part.partition): part.offset for part in parts if part.offset >= 0}


def _ms(when: datetime) -> int:
    return round(1000 * when.timestamp())


class BadValue(Refused):
    """A record whose value cannot be opened or read. `record` has its bytes, for another topic or a log."""

    def __init__(self, reason: str, record: Record[bytes]) -> None:
        super().__init__(reason, FailureKind.INVALID)
        self.record = record


def record_of(message: Message, load: Callable[[bytes], Value] | None) -> Record[Value]:
    """The record of a message; without `load` the value stays bytes. Raises BadValue."""
    content: Any = message.value()
    if load is None or content is None:
        return Record(message, content)
    try:
        return LoadedRecord(message, load(content))
    except ValueError as error:
        raise _bad_value(message, error) from error


def _content(message: Message) -> bytes | None:
    content = message.value()
    return content.encode() if isinstance(content, str) else content


def _bad_value(message: Message, why: Exception) -> BadValue:
    """Says no more of it than its place: the value may be secret."""
    record = Record(message, _content(message))
    return BadValue(f"{record.topic}-{record.partition}@{record.offset}: {type(why).__name__}", record)
