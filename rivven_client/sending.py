"""What every producer here stands on: a librdkafka producer that is made anew when its certificate changes.

It waits for nothing: records are handed over, and `turn` serves the answers. Records for which there is no
room yet, or that come while the client changes, wait here in their order. One thread at a time may use it.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from rivven_client.connection import Connection
from rivven_client.credentials import Login, check_options, profile_for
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
from rivven_client.payload_format import PayloadError
from rivven_client.records import Record
from rivven_client.watched import Watched
from rivven_client.worker import in_thread
from rivven_keys.provider import KeyProviderError

if TYPE_CHECKING:
    from concurrent.futures import Future

    from confluent_kafka import KafkaError, Message, Producer

    from rivven_client.payloads import Payloads

Answer = Callable[[Any, Any], None]
"""Called once for each record, with the message, and before it None or the error that `failure` explains."""

ANY_PARTITION = -1

LOOK_EVERY_S = 1.0
"""How often refused logins and changed certificates are looked for."""

TURN_EVERY = 256
"""A pipeline looks for answers after so many records: until it is full it waits for none."""

REFUSED_LOOKS = 3
"""Looks in a row at a refused login and no answer, after which records are given up."""

CHANGE_S_MAX = 30.0
"""How long an old client may take to send what it has, when its certificate has been replaced."""

Headers = Sequence[tuple[str, bytes | None]] | Mapping[str, bytes | None]

# _PURGE_QUEUE is not among them: a record whose answer was lost waits in the queue to be sent again.
_NEVER_WRITTEN = frozenset({"NOT_ENOUGH_REPLICAS", "LEADER_NOT_AVAILABLE", "NOT_LEADER_FOR_PARTITION"})
_MAYBE_WRITTEN = frozenset(
    {"NOT_ENOUGH_REPLICAS_AFTER_APPEND", "KAFKA_STORAGE_ERROR", "UNKNOWN", "NETWORK_EXCEPTION"}
)


class ProducerOptions(Login, total=False):
    """What every producer here takes: how to connect, and how to send."""

    values: Format[Any]
    """What values are: bytes if nothing is said, `TEXT`, `JSON`, `Model(...)`, or a format of your own."""
    payloads: Payloads
    """Seals values before they are sent."""
    linger_ms: float
    """How long a record may wait for others to go with, 1 by default: more of it is more throughput."""
    compression: str
    """none, gzip, snappy, lz4 or zstd."""
    delivery_timeout_s: float
    """After so long without an answer a record has failed; 120 by default."""
    settings: Mapping[str, Any]
    """More settings of librdkafka; they win."""


def producer_settings(options: ProducerOptions, transactional_id: str | None) -> dict[str, Any]:
    """The same as settings of librdkafka."""
    timeout_ms = round(1000 * options.get("delivery_timeout_s", 120))
    found = {
        "linger.ms": options.get("linger_ms", 1),
        "compression.type": options.get("compression", "none"),
        "message.timeout.ms": timeout_ms,
    }
    if transactional_id is not None:  # a transaction may not end before its records
        found |= {"transactional.id": transactional_id, "transaction.timeout.ms": timeout_ms}
    return found | dict(options.get("settings", {}))


class Sender:
    """Hands records to librdkafka and serves its answers."""

    def __init__(self, options: ProducerOptions, transactional_id: str | None = None) -> None:
        check_options(options, ProducerOptions)
        self._connection = Connection(profile_for(options), program="rivven-client")
        from confluent_kafka import KafkaException

        self._broken = KafkaException
        self._settings = producer_settings(options, transactional_id)
        values = options.get("values", BYTES)
        self._dump = None if values is BYTES else values.dump
        self._payloads = options.get("payloads")
        self._asked: tuple[str, Future[None]] | None = None
        """The topic for which a thread gets a data key."""
        self._files = Watched(self._connection.files())
        self._handed_over = self._answered = 0
        self._use(self._connection.producer(self._settings))
        self._ended = False
        self._next: Producer | None = None
        self._next_since = 0.0
        self._waiting: deque[tuple[str, bytes | None, bytes | str | None, Mapping[str, Any], Answer]] = (
            deque()
        )
        self._refusal: ClientFailed | None = None
        self._refused = 0
        self._looked = time.monotonic()
        self._free = self._payloads is None
        """Whether records may go straight to librdkafka."""

    def _use(self, client: Producer) -> None:
        self._client = client
        self._produce = client.produce
        self._handed_over = self._answered = 0

    @property
    def client(self) -> Producer:
        """librdkafka's producer, for transactions."""
        return self._client

    @property
    def refusal(self) -> ClientFailed | None:
        """The login or certificate that a broker has refused since the last answer."""
        return self._connection.refusal()

    def __len__(self) -> int:
        """How many records have no answer yet."""
        return len(self._client) + len(self._waiting)

    def begin(
        self, topic: str, value: Any, key: bytes | str | None, options: Mapping[str, Any], answer: Answer
    ) -> None:
        """Send a record; `options` are those of `record_options`. Raises what the format raises."""
        content = value if self._dump is None or value is None else self._dump(value)
        if self._free:  # the way of nearly all records, in as few steps as there can be
            try:
                if options:
                    self._produce(topic, content, key, on_delivery=answer, **options)
                else:
                    self._produce(topic, content, key, ANY_PARTITION, answer)  # by place: half the time
            except (BufferError, self._broken, TypeError, ValueError):
                pass  # it is looked at more closely below
            else:
                self._handed_over += 1
                return
        if (
            self._waiting
            or self._next is not None
            or not self._hand_over(topic, content, key, options, answer)
        ):
            self._waiting.append((topic, content, key, options, answer))
            self._free = False

    def turn(self, wait_s: float = 0.0) -> int:
        """Serve answers, waiting for one at most so long, and let go on what waited. How many records have
        no answer yet."""
        self._poll(wait_s)
        now = time.monotonic()
        if now - self._looked > LOOK_EVERY_S:
            self._looked = now
            self._look(now)
        if self._next is not None and not len(self._client):
            self._use(self._next)
            self._next = None
        while self._waiting and self._next is None and self._hand_over(*self._waiting[0]):
            self._waiting.popleft()
        self._free = not self._waiting and self._next is None and self._payloads is None
        return len(self._client) + len(self._waiting)

    def _poll(self, wait_s: float) -> None:
        try:
            self._client.poll(wait_s)
        except self._broken:  # an error after which librdkafka's producer does nothing more
            self._ended = True

    def drop(self) -> None:
        """Give up what has no answer yet; each record is answered by the next turn."""
        self._client.purge()
        waiting, self._waiting = self._waiting, deque()
        for topic, value, key, _, answer in waiting:
            failure = self._refusal or Unavailable("not sent: the producer was closed")
            answer(failure, _message(topic, value, key))

    def close(self) -> None:
        """End librdkafka's threads, which can take a moment. Nothing may be used afterwards."""
        del self._client, self._produce
        self._next = None

    def renew(self) -> bool:
        """Make a new client when certificate files have changed; nothing may be unanswered. Whether it
        did."""
        if not self._files.changed() and not self._ended:
            return False
        self._use(self._connection.producer(self._settings))
        self._files.taken()
        self._ended = False
        return True

    def failure(self, error: KafkaError | ClientFailed, topic: str) -> ClientFailed:
        """The exception for what an answer was called with."""
        if isinstance(error, ClientFailed):
            return error
        name = error.name()
        if name == "_PURGE_QUEUE" and self._refusal is not None:
            return self._refusal
        failure = from_kafka_error(error, topic)
        if name in _NEVER_WRITTEN:
            return Unavailable(failure.reason, FailureKind.BUSY)
        if name in _MAYBE_WRITTEN or not isinstance(failure, (Unavailable, NotAllowed, Refused)):
            return OutcomeUnknown(failure.reason, failure.kind)
        return failure

    def _hand_over(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | str | None,
        options: Mapping[str, Any],
        answer: Answer,
    ) -> bool:
        """False when there is no room, or no key yet."""
        try:
            if self._payloads is not None:
                if not self._has_key(self._payloads, topic):
                    return False
                sealed, headers = self._payloads.seal(topic, value, options.get("headers"))
                self._client.produce(
                    topic, sealed, key, on_delivery=answer, **{**options, "headers": headers}
                )
            else:
                self._client.produce(topic, value, key, on_delivery=answer, **options)
        except BufferError:
            return False
        except (self._broken, KeyProviderError, PayloadError, TypeError, ValueError) as error:
            answer(_refused(error, topic), _message(topic, value, key))
            return True
        self._handed_over += 1
        return True

    def _has_key(self, payloads: Payloads, topic: str) -> bool:
        """Whether a value can be sealed without waiting; a thread asks for what is missing. Raises what it
        met with, for one record; the next one has it ask again."""
        if payloads.can_seal(topic):
            return True
        if self._asked is None or self._asked[0] != topic:
            self._asked = topic, in_thread(partial(payloads.prepare, topic))
        asked = self._asked[1]
        if not asked.done():
            return False
        self._asked = None
        asked.result()
        return True

    def _look(self, now: float) -> None:
        """A login that every broker refuses is an answer, and changed certificates need another client."""
        answered = self._handed_over - len(self._client)
        refusal = self._connection.refusal()
        if answered > self._answered:
            self._connection.accepted()
            self._refusal, self._refused = None, 0
        elif refusal is not None and len(self):
            self._refused += 1
            # Sooner, another try may do: a renewal that came too early, for example.
            if self._refused >= REFUSED_LOOKS:
                self._refusal, self._refused = refusal, 0
                self.drop()
                self._poll(0)
                answered = self._handed_over - len(self._client)
        self._answered = answered
        if self._next is not None:
            if now - self._next_since > CHANGE_S_MAX:
                self._client.purge()
        elif "transactional.id" not in self._settings and (self._files.changed() or self._ended):
            try:
                self._next, self._free = self._connection.producer(self._settings), False
            except ClientFailed:
                return  # half of the files are new: look again
            self._next_since = now
            self._files.taken()
            self._ended = False


def record_options(
    headers: Headers | None, partition: int | None, timestamp_ms: int | None
) -> Mapping[str, Any]:
    """What confluent-kafka's `produce` takes beside topic, value and key."""
    if headers is None and partition is None and timestamp_ms is None:
        return NO_OPTIONS
    found: dict[str, Any] = {}
    if headers is not None:
        found["headers"] = list(headers.items() if isinstance(headers, Mapping) else headers)
    if partition is not None:
        found["partition"] = partition
    if timestamp_ms is not None:
        found["timestamp"] = timestamp_ms
    return found


NO_OPTIONS: dict[str, Any] = {}


class Pipeline:
    """Answers to records for which nobody waits one by one: how many there are to come, and what failed.

    It is itself the `Answer` of each.
    """

    def __init__(
        self, sender: Sender, on_failure: Callable[[ClientFailed, Record[bytes]], None] | None
    ) -> None:
        self._sender = sender
        self._on_failure = on_failure
        self._failure: Exception | None = None
        self._until_turn = TURN_EVERY
        self.unanswered = 0

    def begin(self, topic: str, value: Any, key: bytes | str | None, options: Mapping[str, Any]) -> None:
        """Send a record."""
        self.unanswered += 1
        try:
            self._sender.begin(topic, value, key, options, self)
        except BaseException:  # the format's: there is no record
            self.unanswered -= 1
            raise

    def due(self) -> bool:
        """Whether to look for answers though nobody waits for them."""
        self._until_turn -= 1
        if self._until_turn:
            return False
        self._until_turn = TURN_EVERY
        return True

    def __call__(self, error: KafkaError | ClientFailed | None, message: Message) -> None:
        self.unanswered -= 1
        if error is None:
            return
        failure = self._sender.failure(error, message.topic() or "")
        self._failure = self._failure or failure
        if self._on_failure is not None:
            try:
                self._on_failure(failure, Record(message, _bytes(message.value())))
            except Exception as raised:  # noqa: BLE001 - `check` raises it in the program
                self._failure = raised

    def check(self) -> None:
        """Raise the first failure that nobody has been told of."""
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure


def _bytes(value: bytes | str | None) -> bytes | None:
    return value.encode() if isinstance(value, str) else value


def _message(topic: str, value: bytes | None, key: bytes | str | None) -> Message:
    from confluent_kafka import Message

    return Message(topic=topic, value=value, key=_bytes(key))


def _refused(error: Exception, topic: str) -> ClientFailed:
    from confluent_kafka import KafkaException

    if isinstance(error, KafkaException):
        return from_kafka_error(error.args[0], topic)
    if isinstance(error, KeyProviderError):
        return Unavailable(f"{topic}: not sent, no key: {error}", FailureKind.BUSY)
    return Refused(f"{topic}: {error}", FailureKind.INVALID)
