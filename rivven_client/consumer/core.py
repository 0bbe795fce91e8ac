"""The core of the blocking and the asyncio consumer: polls librdkafka in batches, and tracks which records
the application has processed.

Every call may block on the broker, and all calls must come from one thread. A record counts as processed when
the application asks for the next record. Its offset is committed some time afterwards, so delivery is at
least once.
"""

from __future__ import annotations

import logging
import math
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from rivven_client.admin.groups import target_offsets
from rivven_client.arguments import checked
from rivven_client.client_thread import in_thread
from rivven_client.connection import UNREACHABLE_AFTER_S, Connection
from rivven_client.consumer.narrow_links import SMALL_FETCHES, has_fetch_sizes, successor_would_skip
from rivven_client.consumer.options import ConsumerOptions, Hook, check_consumer_arguments
from rivven_client.consumer.options import ReadingOptions as ReadingOptions
from rivven_client.consumer.options import check_batch_size as check_batch_size
from rivven_client.consumer.pace import Pace
from rivven_client.consumer.record_reader import NO_GROUP
from rivven_client.credentials import profile_for
from rivven_client.failures import (
    ClientFailed,
    FailureKind,
    NotAllowed,
    OutcomeUnknown,
    Refused,
    Unavailable,
    from_kafka_error,
)
from rivven_client.formats import BYTES, Format
from rivven_client.formats.schema_need import codec_of
from rivven_client.inputs import BlockOutcome, ConsumerInput
from rivven_client.inputs import Place as Place
from rivven_client.outages import ASK_S
from rivven_client.payloads.format import HEADER, PayloadError
from rivven_client.process import inherited, tell_of_fork
from rivven_client.record_values import BadValue, bad_value, content_of, record_of
from rivven_client.record_values import loader as loader
from rivven_client.records import Record, headers_of
from rivven_client.watched import Watched
from rivven_keys.provider import KeyProviderError, ProviderUnavailable

if TYPE_CHECKING:
    from concurrent.futures import Future

    from confluent_kafka import Consumer, KafkaError, Message, TopicPartition


Result = TypeVar("Result")
Value = TypeVar("Value")

BATCH = 1000
"""The most records that one poll takes from librdkafka's prefetch queue."""

POLL_EVERY_S = 0.1
"""The longest time for which records are delivered without a poll. Polls keep the consumer in its group and
store its offsets.
"""

PARTITIONS_EVERY_S = 5.0
"""How often a consumer without a group looks for new partitions."""

LOOK_EVERY_S = 1.0
ANSWER_S_MAX = 15.0
ASK_S_MAX = 3.0
REJOIN_S_MAX = 10.0
"""How long a consumer that closes waits for its group to form, so that it can commit."""

_COMING_BACK = frozenset({"_ALL_BROKERS_DOWN", "_TRANSPORT", "_RESOLVE", "_MAX_POLL_EXCEEDED", "_TIMED_OUT"})
"""Transient errors. librdkafka recovers from them by itself, so the application does not see them."""

_REBALANCING = frozenset(
    {
        "REBALANCE_IN_PROGRESS",
        "ILLEGAL_GENERATION",
        "UNKNOWN_MEMBER_ID",
        "STALE_MEMBER_EPOCH",
        "_ASSIGNMENT_LOST",
    }
)
_NO_COORDINATOR = frozenset(
    {"_WAIT_COORD", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS", "NOT_COORDINATOR"}
)
_NOT_THE_RECORDS = (ProviderUnavailable, ClientFailed)
"""Failures of the key provider or the schema registry. The record itself is not at fault, so it is retried
and never skipped.
"""
_BEGINNING = -2
"""The special offset with which librdkafka means the start of a partition."""

_now = time.monotonic
_log = logging.getLogger("rivven_client")


class BatchReading:
    """Polls records in batches, and manages offsets, seeks and rebalances. Methods raise ClientFailed."""

    def __init__(
        self,
        topics: Sequence[str],
        group: str | None,
        options: ConsumerOptions,
        on_assigned: Hook | None,
        on_revoked: Hook | None,
        values: Format[Any] = BYTES,
    ) -> None:
        check_consumer_arguments(topics, group, options, on_assigned, on_revoked)
        self._start = options.get("start", "earliest")
        self._topics = list(topics)
        self._topic = next((topic for topic in topics if not topic.startswith("^")), None)
        """The topic whose metadata probes whether a broker is reachable. A pattern cannot serve for that."""
        self._group = group
        self._partitions = options.get("partitions")
        self._by_itself = group is not None and options.get("commit", "processed") == "processed"
        self._on_assigned, self._on_revoked = on_assigned, on_revoked
        self._connection = Connection(profile_for(options), ANSWER_S_MAX, "rivven-client")
        self._outage = self._connection.outage
        self._outage.allow(options.get("unreachable_after_s"))
        from confluent_kafka import Message

        self._value_of: Callable[[Message], Any] = Message.value  # With `map`, no Python runs for a record.
        self._error_of = Message.error
        self._acknowledged: dict[Place, int] = {}
        """The offsets whose commit the brokers have confirmed to this consumer."""
        self._carried: dict[Place, int] = {}
        """The positions saved when partitions were lost or the client was replaced, until reassignment."""
        self._settings = _settings(group, options, self._by_itself, self._acknowledged)
        self._files = Watched(self._connection.files())
        self._payloads = options.get("payloads")
        self._codec = codec_of(values, self._connection.profile)
        self._unopened: dict[int, Exception] = {}
        """The errors of values that could not be decrypted or decoded, by the `id` of their messages."""
        self._batch: list[Message] = []
        self._given = 0
        """How many records of the current batch the program has been given."""
        self._last_batch = range(0)
        """The indexes of the records that were last handed out together."""
        self._sought: dict[Place, int] = {}
        """Each seek's target offset, kept until a record arrives from it, as librdkafka's position lags."""
        self._sought_twice: dict[Place, int] = {}
        self._arriving: list[Place] = []
        """New partitions, which are passed to librdkafka once the `on_assigned` hook has returned."""
        self._before_fetch: list[TopicPartition] | None = None
        """The positions before this fetch, for rebalance callbacks, during which librdkafka's are ahead."""
        self._paused: set[Place] = set()
        self._started: dict[Place, int] = {}
        """The start offsets that this consumer chose for partitions that have delivered no record yet."""
        self._problem: ClientFailed | None = None
        self._client: Consumer | None = None
        self._private: Consumer | None = None
        self.input = ConsumerInput()
        self._outcomes = self.input.outcomes
        self._given_before = 0
        """How many records of earlier batches the program has been given."""
        self._poll_at = self._waiting_since = self._reached_at = self._looked = self._describe_at = 0.0
        self._reported: float | None = None
        """When the last outage raised to the application began. `close` does not wait for it again."""
        self._pace = Pace(float(self._setting("max.poll.interval.ms", 300_000)) / 1000)
        self._gone: set[Place] = set()
        """Partitions that were revoked during the last call of librdkafka."""
        self._described: dict[str, Future[Any]] = {}
        self._fetching = threading.RLock()
        """Held during a poll, so that `close` on another thread waits: librdkafka must not close then."""
        self.closed = self.forked = self._ending = False
        tell_of_fork(self)

    def _setting(self, name: str, default: Any) -> Any:
        return {**self._connection.profile.settings, **self._settings}.get(name, default)

    def after_fork(self) -> None:
        """Runs in the child after a fork. Only the parent may use a consumer that has already polled."""
        self.forked |= self._client is not None
        self._poll_at, self._fetching = 0.0, threading.RLock()

    def check_process(self) -> None:
        """Raise Refused in a child that has inherited the consumer."""
        if self.forked:
            raise inherited("consumer")

    @property
    def _count(self) -> int:
        """How many records the program has been given."""
        return self._given_before + self._given

    @property
    def left(self) -> int:
        """How many records of the current batch have not been delivered to the application."""
        return len(self._batch) - self._given

    def take(self) -> Message | None:
        """Returns the next record of the batch, or None if the batch is exhausted or a `fetch` is due."""
        # Deliver at least one record after each fetch, however late; otherwise a busy event loop would only
        # ever poll.
        if self._outcomes or (_now() > self._poll_at and (self._given or not self._poll_at)):
            return None
        try:
            message = self._batch[self._given]
        except IndexError:
            return None
        if self._unopened and (problem := self._unopened.get(id(message))) is not None:
            if isinstance(problem, _NOT_THE_RECORDS):
                return None  # the record itself is good, so `fetch` asks for its key or schema again
            self._given += 1
            raise bad_value(message, problem)
        self._given += 1
        return message

    def batch(
        self, first: Record[Value], size: int, load: Callable[[bytes], Value] | None
    ) -> list[Record[Value]]:
        """Returns `first` and the records after it, up to `size`.

        A value that cannot be decoded ends the batch, and the next call raises BadValue.
        """
        found, size = [first], self._pace.size(size)
        if load is None and not self._unopened:  # No value can be bad, so all are taken at once.
            messages: list[Any] = self._batch[self._given : self._given + max(0, size - 1)]
            found += map(Record, messages, map(self._value_of, messages))
            self._given += len(messages)
        poll_at, self._poll_at = self._poll_at, math.inf  # The time of a poll does not cut a batch short.
        try:
            while len(found) < size and (message := self.take()) is not None:
                found.append(record_of(message, load))
        except BadValue:
            self._given -= 1
        finally:
            self._poll_at = poll_at
        self._pace.handed_out(len(found))
        self._last_batch = range(self._given - len(found), self._given)
        return found

    def give_back(self) -> None:
        """Mark the record or batch that was delivered last as unprocessed, so that its offsets are not
        committed.
        """
        last = self._last_batch
        self._given = last.start if self._given == last.stop else max(0, self._given - 1)

    def fetch(self, wait_s: float) -> None:
        """Poll librdkafka, and refill the batch if it is exhausted. The batch stays empty if no record
        arrives within `wait_s`.
        """
        self.check_process()
        with self._fetching:
            try:
                self._fetch(wait_s)
            except (ClientFailed, RuntimeError):
                if not self.closed:  # Otherwise a signal's handler or another thread is ending the loop.
                    raise

    def _fetch(self, wait_s: float) -> None:
        if self.closed:
            return
        self._poll_at = 0.0
        self._pace.came_back()
        self._waiting_since = min(self._waiting_since, _now())  # After a failure, the next call waits anew.
        if self._client is None:
            self._begin()
        elif _now() - self._looked > LOOK_EVERY_S:
            self._look()
        self._poll(wait_s)
        if self.input.doubtful and not self._resolve_doubt():
            self._check_reachable()
            return
        if not self.left:
            problem, self._problem = self._problem, None
            if problem is not None:
                raise problem
            self._check_reachable()
            return
        self._waiting_since = _now()
        if self._unopened:
            self._open([message for message in self._batch[self._given :] if id(message) in self._unopened])
            outage = self._unopened.get(id(self._batch[self._given]))
            if isinstance(outage, ProviderUnavailable):
                raise Unavailable(
                    f"the key to decrypt the next record is unavailable: {outage}", FailureKind.BUSY
                )
            if isinstance(outage, ClientFailed):
                raise outage
        self._poll_at = _now() + POLL_EVERY_S

    def _poll(self, wait_s: float) -> None:
        """Store the offsets of processed records, let librdkafka call the rebalance hooks, and receive
        records.
        """
        places = self._places()
        self._store(places)
        self._given_before += self._given
        self._batch, self._given, self._last_batch = self._batch[self._given :], 0, range(0)
        if self._count == self.input.committed_count and not self._batch:
            self.input.since = _now()
        self._before_fetch = places
        try:
            # Every poll removes a prefetched record if there is one. The application consumes at least one
            # record per poll, so the batch does not grow.
            if self._batch:
                self._receive(1, 0)
            elif self._problem is None and not self._receive(BATCH, 0) and self._receive(1, wait_s):
                self._receive(BATCH - 1, 0)
        finally:
            self._before_fetch = None
        if self._sought or self._gone:
            self._store(self._places())

    def _receive(self, count: int, wait_s: float) -> bool:
        self._gone = set()
        found = self._called(partial(self.client.consume, count, wait_s))
        if any(map(self._error_of, found)):
            self._note_errors(found)
            found = [message for message in found if message.error() is None]
        if gone := self._gone and self._gone.difference(self.assignment()):
            found = [message for message in found if (message.topic(), message.partition()) not in gone]
        self._batch += found
        self._open(found)
        if self._sought:
            for place, first in _first_of(found).items():
                self._arrived(place, first)
        return bool(found)

    def _arrived(self, place: Place, first: int) -> None:
        """Repeat a seek that librdkafka has lost, which shows as a first record below the target. If that
        happens twice, the target offset does not exist.
        """
        target = self._sought.pop(place, first)
        if self._sought_twice.pop(place, None) != target and first < target:
            self._sought_twice[place] = target
            self._move(place, target)

    def _check_reachable(self) -> None:
        """Raise Unavailable when no broker has been reachable for too long."""
        if self._outage.since is None or self._outage.ask(self.client, self._topic):
            return
        if self._outage.too_long(self._waiting_since):
            self._waiting_since, self._reported = math.inf, self._outage.since
            raise self._connection.refusal() or self._connection.unreachable()

    def _reach(self) -> None:
        """Raise Unavailable if no broker is reachable. This precedes librdkafka calls that would otherwise
        block for most of a minute.
        """
        began = _now()
        if began - self._reached_at < POLL_EVERY_S:
            return
        wait_s = 0.001  # If a connection exists, the probe need not wait for the broker's response.
        while not self._outage.ask(self.client, self._topic, wait_s):
            if self._outage.too_long(began) or (self.closed and self._reported == self._outage.since):
                self._reported = self._outage.since
                raise self._connection.unreachable()
            wait_s = ASK_S
        self._reached_at = _now()

    def _act_on_outcomes(self) -> None:
        """Apply the outcomes of finished transactions: note committed offsets, or seek back after an abort or
        an unknown outcome.
        """
        known = self.input
        while self._outcomes:
            outcome = self._outcomes[0]
            if outcome is BlockOutcome.COMMITTED:
                known.committed(known.offered, known.offered_count)
            elif outcome is BlockOutcome.INTERRUPTED and known.used:
                # The application has read nothing since the abort, and continues with the records that it
                # holds.
                known.since = _now()
            else:
                for place, offset in _offsets(self._positions()).items():
                    if known.begins[place] != offset:
                        self._move(place, known.begins[place])
                known.set_back(outcome, self._count)
                self._poll_at, self._last_batch = 0.0, range(self._given, self._given)
            self._outcomes.popleft()

    def _resolve_doubt(self) -> bool:
        """Resolve a transaction commit that got no response: seek past its offsets if the group has them.

        Returns False while the outcome is unknown. A broker reports a group's offsets only after the
        transactions that contain them have ended.
        """
        from confluent_kafka import KafkaException

        doubtful = self.input.doubtful
        try:
            parts = self._committer.committed(_parts(doubtful), ASK_S_MAX)
        except KafkaException as raised:
            if isinstance(failure := from_kafka_error(raised.args[0]), NotAllowed):
                raise failure from None
            time.sleep(POLL_EVERY_S)  # The error may have come at once.
            return False
        if any(part.error for part in parts):
            return False
        for place, offset in _offsets(parts).items():
            if offset == doubtful[place]:
                self._move(place, offset)
                self.input.begins[place] = offset
        doubtful.clear()
        return True

    def _open(self, messages: list[Message]) -> None:
        """Decrypt and decode the values of the messages in place. May block on the key provider or the schema
        registry.
        """
        if self._payloads is None and self._codec is None:
            return
        if self._unopened:
            waiting = set(map(id, self._batch[self._given :])).difference(map(id, messages))
            self._unopened = {key: why for key, why in self._unopened.items() if key in waiting}
        unknown: set[Any] = set()
        for number, message in enumerate(messages):
            topic = message.topic() or ""
            opened: Any = content_of(message)
            try:
                headers = headers_of(message)
                if self._payloads is not None:
                    opened = self._payloads.open(topic, opened, headers)
                if self._codec is not None and opened is not None:
                    opened = self._codec.decode(topic, opened, headers, unknown)
            except _NOT_THE_RECORDS as outage:
                # This is no fault of the record, and the following ones would meet the same outage.
                self._unopened |= dict.fromkeys(map(id, messages[number:]), outage)
                return
            except (PayloadError, KeyProviderError, ValueError) as problem:
                self._unopened[id(message)] = problem
            else:
                message.set_value(opened)
                if self._payloads is not None:
                    message.set_headers([header for header in headers if header[0] != HEADER])

    @property
    def client(self) -> Consumer:
        """librdkafka's consumer."""
        self.check_process()
        if self._client is None:
            raise Refused("the consumer has not been started, or is closed", FailureKind.SETTINGS)
        return self._client

    @property
    def _committer(self) -> Consumer:
        """Returns the librdkafka consumer whose group receives this consumer's offset commits.

        Consumers without a group all share the placeholder NO_GROUP. One that commits all the same gets a
        group of its own, because otherwise another consumer's offsets would decide the outcome of its
        transaction.
        """
        client = self.client
        if self._group is not None or self._settings["group.id"] != NO_GROUP:
            return client
        if self._private is None:
            own = {"group.id": f"rivven-client-{uuid.uuid4()}"}
            self._private = self._connection.consumer(self._settings | own)
        self._private.poll(0)  # Serves its callbacks, such as the one for a new token.
        return self._private

    def places(self) -> tuple[list[TopicPartition], Any]:
        """Returns the offsets to commit and the group metadata, for `send_offsets_to_transaction`."""
        places = self._to_commit()
        group = self._called(self._committer.consumer_group_metadata)
        if self._group is not None and places and not self.client.memberid():
            # The member was evicted from the group and has not polled since. Brokers do not fence a commit
            # without a member id.
            self.input.lost(set(_keys(places)), self._count)
        self.input.offered, self.input.offered_count = _offsets(places), self._count
        return places, group

    def _to_commit(self) -> list[TopicPartition]:
        places = self._places()
        if any(outcome is not BlockOutcome.COMMITTED for outcome in list(self._outcomes)):
            return []  # A rebalance hook is running, and the consumer seeks back only after the hook.
        return [part for part in places if (part.topic, part.partition) not in self.input.doubtful]

    def assignment(self) -> list[Place]:
        """Returns the assigned partitions."""
        return [] if self._client is None else _keys(self.client.assignment()) + self._arriving

    def commit(self) -> None:
        """Commit the offsets of all records that the application has received."""
        places = self._to_commit()
        if places:
            self._reach()
            self._called(lambda: self._committer.commit(offsets=places, asynchronous=False))
        self._acknowledged |= _offsets(places)
        self.input.committed(_offsets(places), self._count)

    @checked
    def seek(self, topic: str, partition: int, offset: int) -> None:
        """Continue reading a partition at this offset."""
        place = topic, partition
        if place not in self.assignment():
            raise Refused(f"{topic}-{partition} is not read by this consumer", FailureKind.INVALID)
        self._places()
        self._move(place, offset)
        self.input.doubtful.pop(place, None)
        if not self.input.in_block or place not in self.input.begins:
            self.input.begins[place] = offset
            # Negative offsets mean the beginning or the end; the first record will give the real offset.
            if offset < 0:
                del self.input.begins[place]

    def _move(self, place: Place, offset: int) -> None:
        self._forget({place})
        self._sought[place] = offset
        if place not in self._arriving and place not in self._paused:
            self._called(lambda: self.client.seek(_positions({place: offset})[0]))

    @checked
    def seek_time(self, when: datetime) -> None:
        """Seek each assigned partition to its first record with a timestamp at or after `when`."""
        for place, offset in self._offsets_at(self.assignment(), when).items():
            self.seek(*place, offset)

    def _offsets_at(self, places: list[Place], when: datetime) -> dict[Place, int]:
        if not places:
            return {}
        self._reach()
        wanted = _positions(dict.fromkeys(places, _ms(when)))
        found = _offsets(self._called(lambda: self.client.offsets_for_times(wanted, ANSWER_S_MAX)))
        return {place: found[place] if place in found else self._watermarks(place)[1] for place in places}

    @checked
    def pause(self, places: Iterable[Place] | None = None) -> None:
        """Pause these partitions, by default all that are assigned now, until `resume`."""
        self._places()
        chosen = set(self.assignment())
        if places is not None:
            chosen &= set(places)
        self._paused |= chosen
        self._sought |= self._forget(chosen)
        self._called(lambda: self.client.pause(_parts(chosen)))

    @checked
    def resume(self, places: Iterable[Place] | None = None) -> None:
        """Resume these partitions, by default all that are paused."""
        chosen = self._paused.intersection(self._paused if places is None else places)
        self._paused -= chosen
        self._called(lambda: self.client.resume(_parts(chosen)))
        for place in chosen & self._sought.keys():  # librdkafka would skip the records that `pause` dropped.
            self._move(place, self._sought[place])

    def lag(self) -> dict[Place, int]:
        """How many records of each partition the program has not been given."""
        self._reach()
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
        return max(0, high - max(low, reached.get(place, high if self._start == "latest" else low)))

    def _watermarks(self, place: Place) -> tuple[int, int]:
        return self._called(lambda: self.client.get_watermark_offsets(_parts([place])[0], ANSWER_S_MAX))

    def close(self, *, quietly: bool = False) -> None:
        """Commit the offsets of processed records and leave the group. A failed commit is raised, or with
        `quietly` only logged, so that it hides no other exception.
        """
        self.closed = self.input.closed = True
        self._connection.close()
        if self.forked:
            return
        try:
            with self._fetching:
                if self._client is not None:
                    self._leave()
        except ClientFailed as failure:
            if not quietly:
                raise
            _log.warning("the consumer of %s did not end in good order: %s", self._topics, failure)

    def _leave(self) -> None:
        client = self.client
        try:
            if self._by_itself and not self.input.transactional:
                self._commit_at_end()
        finally:
            try:
                if self._outage.ask(client, self._topic, 0.001):
                    # librdkafka may still assign partitions while it closes, but answers no offset query.
                    self._ending = True
                    self._called(client.close)
                    if self._private is not None:
                        self._called(self._private.close)
                else:  # librdkafka would wait for the coordinator until the session has ended.
                    self._leave_alone(client)
            finally:
                self._client, self._private, self._ending = None, None, False
                self._given_before += self._given
                self._batch, self._given, self._sought = [], 0, {}

    def _leave_alone(self, client: Consumer) -> None:
        try:
            if self._group is not None and (places := self.assignment()):
                self._revoked(client, _parts(places))
        finally:
            self._client = None
            in_thread(client.close)
            if self._private is not None:
                in_thread(self._private.close)

    def _commit_at_end(self) -> None:
        """Commits the processed offsets before closing, and waits for a rebalance to end if necessary.

        librdkafka commits on close too, but during a rebalance only after it has left the group.
        """
        self._store(self._places())
        owed = self._carried | _offsets(self._places()) if self._count else {}
        deadline = _now() + REJOIN_S_MAX
        while owed := {key: at for key, at in owed.items() if self._acknowledged.get(key) != at}:
            try:
                if assigned := self.assignment():
                    self.commit()
                    if gone := sorted(owed.keys() - assigned):
                        _log.warning("%s went to another member before their last commit", gone)
                    return
                self._reach()
            except Unavailable as failure:
                if failure.kind is not FailureKind.BUSY or _now() > deadline:
                    raise
            if _now() > deadline or not (assigned or self._carried):
                raise Unavailable(
                    f"the partitions {sorted(owed)} went to another member before their last commit",
                    FailureKind.BUSY,
                )
            # The group is forming. Once this member has its partitions again, it may commit.
            time.sleep(POLL_EVERY_S)
            self._poll(0)

    def _begin(self) -> None:
        self._waiting_since = _now()
        places = self._first_offsets() if self._group is None else {}
        self._use(self._connection.consumer(self._settings), places)

    def _use(self, client: Consumer, places: dict[Place, int]) -> None:
        """Subscribe `client` to the topics, or without a group assign it the partitions in `places`."""
        self._client = client
        if self._group is None:
            self._started = places
            client.assign(_positions(places))
            client.pause(_parts(self._paused))
        else:
            self._carried = places
            client.subscribe(self._topics, on_assign=self._assigned, on_revoke=self._revoked)
        self._looked = _now()

    def _first_offsets(self) -> dict[Place, int]:
        to, value = ("time", _ms(self._start)) if isinstance(self._start, datetime) else (self._start, None)
        found = self._patiently(partial(target_offsets, self._connection, self._topics, to=to, value=value))
        if self._partitions is None:
            return found
        missing = [number for number in self._partitions if not any(key[1] == number for key in found)]
        if missing:
            raise Refused(f"there is no partition {missing[0]}", FailureKind.NOT_FOUND)
        return {key: offset for key, offset in found.items() if key[1] in self._partitions}

    def _patiently(self, ask: Callable[[], Result]) -> Result:
        """Call the administration client with retries, because it waits only briefly for a broker."""
        while True:
            self._connection.refresh()
            try:
                return ask()
            except OutcomeUnknown as failure:  # The call only reads, so it changed nothing.
                raise Unavailable(failure.reason, failure.kind).with_code_of(failure) from None
            except Unavailable:
                if _now() - self._waiting_since + UNREACHABLE_AFTER_S > self._outage.patience_s:
                    raise

    def _look_for_partitions(self) -> None:
        """Assign newly added partitions to a consumer without a group. All their records are new, so they are
        read from the beginning.
        """
        from confluent_kafka import TopicCollection

        admin = self._connection.admin()
        admin.poll(0)
        if not self._described and _now() > self._describe_at:
            every_s = float(self._setting("topic.metadata.refresh.interval.ms", -1)) / 1000
            self._describe_at = _now() + (every_s if every_s > 0 else PARTITIONS_EVERY_S)
            self._described = dict(admin.describe_topics(TopicCollection(list(set(self._topics)))))
        for topic, answer in list(self._described.items()):
            if answer.done() and self._described.pop(topic).exception() is None:
                places = {(topic, part.id) for part in answer.result().partitions}
                if new := dict.fromkeys(places - self._started.keys(), _BEGINNING):
                    if isinstance(self._start, datetime) and _ms(self._start) > 1000 * time.time():
                        new = self._offsets_at(list(new), self._start)
                    self._called(partial(self.client.incremental_assign, _positions(new)))
                    self._started |= new

    def _assigned(self, client: Consumer, parts: list[TopicPartition]) -> None:
        if client is not self._client or self._ending:
            return
        places = _keys(parts)
        carried = {key: at for key, at in self._carried.items() if self._acknowledged.get(key) != at}
        self._carried = {}
        if carried or isinstance(self._start, datetime):
            try:
                committed = self._committed(places)
            except ClientFailed:
                if isinstance(self._start, datetime):
                    raise
                # The group's committed offsets apply, and some records are delivered again.
                committed, carried = {}, {}
            if isinstance(self._start, datetime):
                self._sought |= self._offsets_at([key for key in places if key not in committed], self._start)
            # Another member may have read further while this one was away.
            self._sought |= {
                key: max(carried[key], committed.get(key, 0)) for key in places if key in carried
            }
        self._arriving = places
        try:
            if self._on_assigned is not None:
                self._on_assigned(list(places))
        finally:
            self._arriving = []
        starts = self._new_starts([key for key in places if key not in self._sought]) | self._sought
        for part in parts:
            part.offset = starts.get((part.topic, part.partition), part.offset)
        cooperative = "cooperative" in self._setting("partition.assignment.strategy", "")
        if cooperative or self._setting("group.protocol", "") == "consumer":
            client.incremental_assign(parts)
        else:
            client.assign(parts)
        self._paused &= set(self.assignment())
        client.pause(_parts(self._paused))
        self._seek_again(self._sought.keys() - places)

    def _new_starts(self, places: list[Place]) -> dict[Place, int]:
        """Returns the start offsets of partitions without a committed offset, for a consumer that aborted
        transactions may rewind.

        If librdkafka looks them up itself, and a pause or seek overtakes the response, it asks again half a
        second later. It then jumps to that offset, whatever has been read and committed since.
        """
        from confluent_kafka import OFFSET_BEGINNING, OFFSET_END

        end = {"earliest": OFFSET_BEGINNING, "latest": OFFSET_END}.get(self._setting("auto.offset.reset", ""))
        if end is None or (self._by_itself and not self.input.transactional):
            return {}
        with suppress(ClientFailed):  # librdkafka goes on trying.
            if new := set(places) - self._committed(places).keys():
                wanted = _positions(dict.fromkeys(new, end))
                return _offsets(self._called(lambda: self.client.offsets_for_times(wanted, ANSWER_S_MAX)))
        return {}

    def _seek_again(self, places: set[Place]) -> None:
        """Repeat pending seeks. librdkafka pauses partitions during a rebalance, and forgets a seek that no
        record followed.
        """
        for place in places:
            with suppress(ClientFailed):
                self._move(place, self._sought[place])

    def _revoked(self, client: Consumer, parts: list[TopicPartition]) -> None:
        if client is not self._client:
            return
        try:
            if self._on_revoked is not None:
                self._on_revoked(_keys(parts))
        finally:
            gone = set(_keys(parts))
            client.resume(_parts(gone & self._paused))  # librdkafka would keep them paused if they return
            self._paused -= gone
            if self._by_itself and not self.input.transactional:
                # librdkafka's commit may fail. If the partitions come back, nothing is processed twice.
                self._carried |= {key: at for key, at in _offsets(self._places()).items() if key in gone}
            self._forget(gone)
            self._gone |= gone
            self.input.lost(gone, self._count)
            self._sought = {place: offset for place, offset in self._sought.items() if place not in gone}
            self._seek_again(set(self._sought))
            if self._before_fetch is not None:
                self._before_fetch = [
                    part for part in self._before_fetch if (part.topic, part.partition) not in gone
                ]

    def _look(self) -> None:
        """The periodic check: raises a refused login, and looks for new partitions, changed certificate
        files and fetches that have timed out.
        """
        self._looked = _now()
        refusal = self._connection.refusal()
        if refusal is not None:
            self._ask_again(refusal)
        if self._group is None and self._partitions is None:
            with suppress(ClientFailed):  # The next look tries again.
                self._look_for_partitions()
        if self._connection.fetch_timed_out:
            self._shrink_fetches()
        if self._files.changed():
            self._replace_client(self._settings)

    def _shrink_fetches(self) -> None:
        """Go on with small fetches after one has timed out, or else tell the user which settings help."""
        self._connection.fetch_timed_out = False
        settings = {**self._connection.profile.settings, **self._settings}
        if has_fetch_sizes(settings) or self._successor_would_skip(settings):
            advice = "on a narrow link, lower fetch.max.bytes or raise socket.timeout.ms"
            _log.warning("a fetch of %s has timed out: %s", self._topics, advice)
            return
        _log.warning("a fetch of %s has timed out, so the consumer goes on with smaller ones", self._topics)
        self._replace_client(self._settings | SMALL_FETCHES)

    def _successor_would_skip(self, settings: Mapping[str, Any]) -> bool:
        if self._group is None:
            return False
        return successor_would_skip(self.client, settings, keeps_positions=not self.input.transactional)

    def _replace_client(self, settings: dict[str, Any]) -> None:
        """Let a new librdkafka client continue at the positions of the old one."""
        try:
            successor = self._connection.consumer(settings)
        except ClientFailed:
            return  # The certificate files are still being written, so the old client goes on for now.
        self._settings = settings
        self._files.taken()
        self._connection.close()
        self._described = {}
        places, paused = self._started | self._carried | _offsets(self._places()), set(self._paused)
        if self._group is not None and self.input.transactional:
            places = {}  # Records that no transaction has committed are delivered again.
        try:
            with suppress(Unavailable):  # The new client commits these offsets.
                self._leave()
        finally:
            self._paused = paused
            self._use(successor, places)

    def _ask_again(self, refusal: ClientFailed) -> None:
        """Raise a refused login only if a metadata request fails now too, because a renewal of the
        credentials may have come too early.
        """
        from confluent_kafka import KafkaException

        self._connection.accepted()
        try:
            self.client.list_topics(self._topic, timeout=ASK_S_MAX)
        except KafkaException:
            raise refusal from None

    def _store(self, places: list[TopicPartition]) -> None:
        """Store the offsets of processed records for librdkafka's next automatic commit."""
        from confluent_kafka import KafkaException

        if self._by_itself and places and not self.input.transactional:
            try:
                self.client.store_offsets(offsets=places)
            except KafkaException:
                pass  # The partition was revoked, and its new owner starts at the committed offset.

    def _places(self) -> list[TopicPartition]:
        """Returns the next offset to deliver in each partition whose position is known."""
        if self._before_fetch is not None:
            return self._before_fetch
        self._act_on_outcomes()
        return self._positions()

    def _positions(self) -> list[TopicPartition]:
        found = self.client.position(self.client.assignment())
        behind = self._sought | _first_of(self._batch[self._given :])
        for part in found:
            part.offset = behind.get((part.topic, part.partition), part.offset)
        found = [part for part in found if part.offset >= 0]
        begins = self.input.begins
        if new := {key: offset for key, offset in _offsets(found).items() if key not in begins}:
            first = _first_of(self._batch)
            begins |= {key: first.get(key, offset) for key, offset in new.items()}
        return found

    def _forget(self, places: set[Place]) -> dict[Place, int]:
        """Drop the undelivered records of these partitions. Returns the first dropped offset of each
        partition.
        """
        rest = self._batch[self._given :]
        dropped = {key: offset for key, offset in _first_of(rest).items() if key in places}
        self._batch[self._given :] = [
            message for message in rest if (message.topic(), message.partition()) not in places
        ]
        return dropped

    def _note_errors(self, messages: list[Message]) -> None:
        """Keep the errors that the program must see.

        They are raised after the records that came with them.
        """
        for message in messages:
            error = message.error()
            if error is not None and error.name() == "_MAX_POLL_EXCEEDED":
                _log.warning(
                    "the consumer lost its place in the group %r, and joins again: one record or batch took "
                    "longer than max.poll.interval.ms",
                    self._group,
                )
            if not (
                error is None or error.retriable() or error.name() in _COMING_BACK or self._irrelevant(error)
            ):
                self._problem = from_kafka_error(error, message.topic() or "")

    def _irrelevant(self, error: KafkaError) -> bool:
        """Whether the error can be ignored: even without a group librdkafka looks up a group coordinator,
        which the user's ACLs may deny.
        """
        return self._group is None and error.name() == "GROUP_AUTHORIZATION_FAILED"

    def _called(self, function: Callable[[], Result]) -> Result:
        from confluent_kafka import KafkaException

        try:
            return function()
        except KafkaException as raised:
            failure = from_kafka_error(raised.args[0])
            if raised.args[0].name() in _REBALANCING | _NO_COORDINATOR:
                failure = Unavailable(
                    f"the consumer group is rebalancing or has no coordinator: {failure.reason}",
                    FailureKind.BUSY,
                ).with_code_of(failure)
            raise failure from None


def _settings(
    group: str | None, options: ConsumerOptions, by_itself: bool, acknowledged: dict[Place, int]
) -> dict[str, Any]:
    start = options.get("start", "earliest")
    found = {
        "group.id": group or NO_GROUP,
        "auto.offset.reset": start if isinstance(start, str) else "earliest",
        "enable.auto.commit": by_itself,
        "enable.auto.offset.store": False,
        # With the default of one second, a fast application would idle after every 100,000 records.
        "fetch.queue.backoff.ms": 10,
        "auto.commit.interval.ms": max(1, round(min(1000 * options.get("commit_every_s", 5), 86_400_000))),
    }
    if by_itself:
        found["on_commit"] = partial(_note_commit, acknowledged)
    if "instance_id" in options:
        found["group.instance.id"] = options["instance_id"]
    return found | dict(options.get("settings", {}))


def _note_commit(acknowledged: dict[Place, int], error: object, parts: list[TopicPartition]) -> None:
    if error is None:
        acknowledged |= _offsets(part for part in parts if part.error is None)


def _first_of(messages: Sequence[Message]) -> dict[Place, int]:
    """Returns the first offset of each partition among the messages."""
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
    """Returns the offsets by topic and partition, omitting partitions without a valid offset."""
    return {(part.topic, part.partition): part.offset for part in parts if part.offset >= 0}


def _ms(when: datetime) -> int:
    return round(1000 * when.timestamp())
