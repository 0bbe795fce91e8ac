"""One deployment at work: input, output and offsets are one transaction.

After any failure of a client both are made anew, so the committed offsets alone say where to go on.
"""

from __future__ import annotations

import os
import signal
import threading
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final
from uuid import UUID

import msgspec
from confluent_kafka import KafkaException, TopicCollection, TopicPartition

from rivven.rules.outcomes import MARKED_READER, WITHHELD_HEADER
from rivven_client.connection import Connection
from rivven_client.failures import (
    ClientFailed,
    FailureKind,
    NotAllowed,
    Refused,
    Unavailable,
    from_kafka_error,
)
from rivven_client.groups import target_offsets
from rivven_client.inputs import BlockOutcome
from rivven_client.profile import Profile
from rivven_client.reading import BATCH, BatchReading
from rivven_client.records import Record
from rivven_client.sending import Sender
from rivven_client.transactions import ProducerTransactions
from rivven_connect.children import Message, RestartPauses
from rivven_connect.guest import RUNS_MAX, Budgets, Guest, GuestError, GuestFailed, Input, Output
from rivven_connect.pins import GuestClaims, SignedDeployment

WATCHDOG_MARGIN_S: Final = 10
"""The guest's own budget of time comes first, because it can name the record."""
RETRY_S_MAX: Final = 5.0
RECORDS_MAX: Final = 2 * BATCH
QUICK_S: Final = 5.0
"""After a transaction that took less, the next may have twice as many records."""
SETTLED_S: Final = 3.0
"""After trouble, a transform without records counts as running once it has been in its group for so long."""
INPUT_CHECK_S: Final = 2.0
"""How often a transform without records asks whether its input was created anew."""

_PARTITIONERS: Final = {"crc32": "consistent_random", "murmur2": "murmur2_random"}
_READING: Final = {
    "isolation.level": "read_committed",
    "session.timeout.ms": 10_000,
    "heartbeat.interval.ms": 1_000,
    "topic.metadata.refresh.interval.ms": 10_000,
}
_SENDING: Final = {
    "client.id": "rivven-transform",
    "message.max.bytes": 64 << 20,  # The topic's own limit decides.
    "topic.metadata.propagation.max.ms": 10_000,
}

Records = list[Record[bytes]]


class _Fault(Exception):
    """`word` is the reason as the broker lists it. `index` is that of the record in hand, if it is known."""

    def __init__(self, word: str, text: str, index: int | None = None) -> None:
        super().__init__(text)
        self.word, self.index = word, index


class _OutputRefused(_Fault):
    def __init__(self, reason: str, outputs: list[Output]) -> None:
        super().__init__("record", f"its output is refused: {reason}")
        self.outputs = outputs


class _Final(Exception):
    """The same deployment would fail again. The argument is the report."""


class _ReadAgain(Exception):
    """The clients must be made anew at once, because the mark has changed."""


@contextmanager
def _watchdog(seconds: float) -> Iterator[None]:
    """SIGALRM has no handler, so the kernel ends the process whatever it is stuck in."""
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def _compiled(claims: GuestClaims, code: str, seconds: float) -> Guest:
    budgets = Budgets(claims.fuel, claims.memory_bytes, claims.output_bytes, seconds=claims.timeout_ms / 1000)
    with _watchdog(seconds):
        return Guest(b64decode(code), budgets, claims.input, claims.outputs)


def _guarded(guest: Guest, claims: GuestClaims, inputs: list[Input]) -> list[Output]:
    with _watchdog(RUNS_MAX * claims.timeout_ms / 1000 + WATCHDOG_MARGIN_S):
        return guest.transform(inputs)


def run_transform(order: Message, stop: threading.Event, say: Callable[[Message], None]) -> None:
    """Says `logs`, and reports: an `event` with a `word` and a `text`."""
    job = msgspec.convert(order["deployment"], SignedDeployment)
    try:
        guest = _compiled(job, order.pop("code"), order["compile_s"])
        say({"logs": guest.logs()})
        TransformLoop(job, guest, order, stop, say).run()
    except GuestError as error:
        say({"event": "failed", "word": "start", "text": str(error)})
    except _Final as final:
        say({**final.args[0], "event": "failed"})


class TransformLoop:
    def __init__(
        self,
        job: SignedDeployment,
        guest: Guest,
        order: Message,
        stop: threading.Event,
        say: Callable[[Message], None],
    ) -> None:
        self._job, self._guest, self._order, self._stop, self._say = job, guest, order, stop, say
        self._state = ""
        self._worked = False
        """Whether a record has succeeded. A dead letter is no success."""
        self._previous: Guest | None = None
        self._first_input_id = job.input_id
        self._size = RECORDS_MAX
        """The records of one transaction. Under a quota, too many would outlast its timeout at every try."""
        self._joined_at: float | None = None
        self._mark = os.urandom(8).hex()
        """What the broker puts in the place of a withheld record. Whoever describes the group sees it."""
        self._doubted: dict[int, int] = {}
        """For each partition, the offset of the last record that had the mark."""
        self._group: Any = None
        self._offsets: dict[int, int] = {}
        self._refusal: ClientFailed | None = None

    def run(self) -> None:
        pauses = RestartPauses()
        while not self._stop.is_set():
            try:
                self._serve(self._order["profile"])
            except _ReadAgain:
                continue
            except ClientFailed as failure:
                if failure.kind is FailureKind.AUTHENTICATION:
                    self._say({"login_refused": True})
                word = "rights" if isinstance(failure, NotAllowed) else "transaction"
                self._be("waiting", word=word, text=failure.reason)
                self._stop.wait(min(pauses.next(), RETRY_S_MAX))

    def _be(self, event: str, **why: str) -> None:
        if (state := event + why.get("word", "")) != self._state:
            self._state = state
            self._say({"event": event, **why})

    def _serve(self, login: Message) -> None:
        """Work until the stop, or until the runner has sent another credential."""
        job, profile = self._job, Profile(**login)
        self._joined_at = None
        self._connection = Connection(profile, program="rivven-transform")
        sending = _SENDING | {"partitioner": _PARTITIONERS[job.partitioner]}
        with ExitStack() as clients:
            self._sender = Sender(
                {"given": profile, "delivery_timeout_s": 30, "unreachable_after_s": 10, "settings": sending},
                job.transactional_id_prefix + self._order["runner"],
            )
            clients.callback(self._sender.close)
            self._steps = ProducerTransactions(self._sender, self._sender.turn)
            clients.callback(self._steps.finish)
            self._commit([], [])  # This fences an earlier process, and ends the transaction that it has left.
            self._input_id = self._ask_input_id()
            self._first_input_id = self._first_input_id or self._input_id
            if job.start.startswith("latest") and self._input_id == self._first_input_id:
                _commit_start(job, self._connection)
            # A process whose token has ended cannot leave the group. Its successor takes its place at once.
            member = {"client.id": MARKED_READER + self._mark, "group.instance.id": self._order["runner"]}
            settings = _READING | member
            reading = BatchReading(
                [job.input],
                job.group,
                {"given": profile, "commit": "manual", "settings": settings},
                self._joined,
                None,
            )
            clients.callback(reading.close, quietly=True)
            if not self._state:
                self._be("started")
            while not self._stop.is_set() and self._order["profile"] is login:
                reading.fetch(0.1)
                if (first := reading.take()) is not None:
                    value: Any = first.value()
                    records = reading.batch(Record(first, value), self._size, None)
                    # Nothing polls until these are committed, so the broker refuses them after a rebalance.
                    self._group = reading.client.consumer_group_metadata()
                    if not reading.client.memberid():  # Brokers do not check a commit without a member.
                        raise Unavailable("the runner has lost its place in the group", FailureKind.BUSY)
                    self._work(records)
                elif time.monotonic() - self._asked_at > INPUT_CHECK_S:
                    self._check_input()
                elif self._joined_at and time.monotonic() - self._joined_at > SETTLED_S:
                    self._be_running()

    def _be_running(self) -> None:
        self._be("committed" if self._worked else "started")

    def _ask_input_id(self) -> str:
        name, self._asked_at = self._job.input, time.monotonic()
        wanted = TopicCollection([name])
        try:
            topic = self._connection.read(lambda admin: admin.describe_topics(wanted)[name], name)
        except ClientFailed as failure:
            if failure.kind is FailureKind.NOT_FOUND:
                raise Unavailable(f"its input {name} does not exist", FailureKind.BUSY) from None
            raise
        high, low = topic.topic_id.get_most_significant_bits(), topic.topic_id.get_least_significant_bits()
        return UUID(int=(high % 2**64) << 64 | low % 2**64).hex

    def _check_input(self) -> None:
        """librdkafka would keep its position in a new topic of the same name. A new consumer does not."""
        if self._ask_input_id() != self._input_id:
            text = f"its input {self._job.input} was created anew, and will be read from its beginning"
            raise Unavailable(text, FailureKind.BUSY)

    def _joined(self, _: object) -> None:
        self._joined_at = time.monotonic()

    def _work(self, records: Records) -> None:
        """Records that fail together are tried in smaller parts, in order, until the bad one stands alone."""
        parts, reported = [records], False
        while parts and not self._stop.is_set():
            if not (part := parts.pop()):
                continue
            try:
                self._commit(part, self._transform(part))
                self._succeeded()
            except _Fault as fault:
                if len(part) == 1:
                    report = self._give_up(part[0], fault)
                    self._say({"logs": [report["text"]]} if reported else {**report, "event": "dead_letter"})
                    reported = True
                elif fault.index is None or fault.index >= len(part) - 1:  # A guest may read all at first.
                    parts += part[len(part) // 2 :], part[: len(part) // 2]
                else:
                    parts += part[fault.index + 1 :], [part[fault.index]], part[: fault.index]

    def _succeeded(self) -> None:
        self._worked = True
        self._be_running()
        self._order.pop("previous_code", None)
        if self._previous is not None:
            self._previous.close()
            self._previous = None

    def _inputs(self, records: Records) -> list[Input]:
        inputs, mark = [], [(WITHHELD_HEADER, self._mark.encode())]
        for index, record in enumerate(records):
            if (headers := _headers(record)) is None:
                raise _Fault("record", "the name of a header is not UTF-8", index)
            if headers == mark:
                raise _Fault("withheld", "it is withheld, because a mask cannot read it", index)
            inputs.append(Input(record.key, record.value, headers, record.timestamp_ms, record.offset))
        return inputs

    def _transform(self, records: Records) -> list[Output]:
        try:
            return _guarded(self._guest, self._job, self._inputs(records))
        except GuestFailed as failed:
            raise _Fault(failed.reason, str(failed), failed.index) from None
        finally:
            if logs := self._guest.logs():
                self._say({"logs": logs})

    def _give_up(self, record: Record[bytes], fault: _Fault) -> Message:
        """Write a dead letter and return the report, or raise _Final or _ReadAgain."""
        if fault.word == "withheld" and self._doubted.get(record.partition) != record.offset:
            # A producer may have copied the mark, but no record holds one that was made after it.
            self._doubted[record.partition], self._mark = record.offset, os.urandom(8).hex()
            raise _ReadAgain
        job, place = self._job, {"partition": record.partition, "offset": record.offset}
        text = f"{record.topic}-{record.partition}@{record.offset}: {fault}"
        report = {"word": fault.word, "text": text, **place}
        if job.on_error == "stop" or job.dead_letter is None or fault.word == "withheld":
            raise _Final(report)
        if self._is_regression(record, fault):
            text += "; the previous deployment handles this record"
            raise _Final(report | {"text": text, "regression": True})
        origin = {"transform": job.name, "topic": record.topic, **place, "reason": fault.word, "error": fault}
        headers = _headers(record) or []
        headers += [(f"rivven.{key}", str(value).encode()) for key, value in origin.items()]
        try:
            self._commit([record], [Output(job.dead_letter, record.key, record.value, headers, 0, 0)])
        except _Fault as worse:
            raise _Final(report | {"text": f"{text}; its dead letter fails too: {worse}"}) from None
        self._be_running()
        return report

    def _is_regression(self, record: Record[bytes], fault: _Fault) -> bool:
        """Whether no record has succeeded yet, and the previous deployment handles this one. What that
        deployment writes and prints is dropped."""
        job, previous = self._job, self._job.previous
        if previous is None or not self._order.get("previous_code"):
            return False
        try:
            if self._previous is None:
                self._previous = _compiled(previous, self._order["previous_code"], self._order["compile_s"])
        except GuestError:
            del self._order["previous_code"]
            return False
        try:
            outputs = _guarded(self._previous, previous, self._inputs([record]))
        except (GuestError, _Fault):
            return False
        finally:
            self._previous.logs()
        if isinstance(fault, _OutputRefused):  # The broker would refuse the same output again.
            is_same = (previous.sha256, previous.outputs) == (job.sha256, job.outputs)
            return not is_same and outputs != fault.outputs
        return True

    def _commit(self, records: Records, outputs: list[Output]) -> None:
        sender, steps = self._sender, self._steps
        self._offsets, self._refusal = {record.partition: record.offset + 1 for record in records}, None
        transaction, began = steps.enter(), time.monotonic()
        try:
            steps.begin(transaction)
            steps.open()
            transaction.consumed(self)
            begin, answered = sender.begin, self._answered
            for topic, key, value, headers, timestamp_ms, _ in outputs:
                options: dict[str, Any] = {"timestamp": max(timestamp_ms, 0)}
                if headers:
                    options["headers"] = list(headers)
                begin(topic, value, key, options, answered)
            while len(sender):
                sender.turn(0.1)
            steps.seal(transaction)
            steps.prepare(transaction)
            if records:  # Only now that the offsets are staged does this prove whose offsets they are.
                self._check_input()
            steps.commit()
        except ClientFailed as failure:
            if records and time.monotonic() - began > QUICK_S:
                self._size = max(1, len(records) // 8)
            sender.close_block()
            steps.abort()
            if self._refusal is not None:
                raise _OutputRefused(self._refusal.reason, outputs) from None
            if failure.kind is FailureKind.NOT_FOUND and records and not self._worked:
                self._check_input()  # A missing input is no fault of the deployment.
                raise _Final({"word": "transaction", "text": failure.reason}) from None
            raise
        finally:
            steps.leave(transaction, BlockOutcome.UNKNOWN)  # No consumer goes by it.
        if len(records) == self._size and time.monotonic() - began < QUICK_S:
            self._size = min(2 * self._size, RECORDS_MAX)

    def places(self) -> tuple[list[TopicPartition], Any]:
        return [TopicPartition(self._job.input, *place) for place in self._offsets.items()], self._group

    def _answered(self, error: Any, message: Any) -> None:
        """Only a refusal of the record itself counts against the input. A full quota or a fence does not."""
        if error is not None:
            failure = self._sender.failure(error, message.topic() or "", message)
            unsendable = isinstance(error, Refused) and error.kind is not FailureKind.NOT_FOUND
            if self._refusal is None and (self._sender.gap or unsendable):
                self._refusal = failure


def _headers(record: Record[bytes]) -> list[tuple[str, bytes | None]] | None:
    try:
        return record.headers
    except (UnicodeDecodeError, SystemError):
        return None


def _commit_start(job: SignedDeployment, connection: Connection) -> None:
    """Commit where a new group begins. A deployment from before cluster level 7 has no `start_offsets`."""
    consumer = connection.consumer({"group.id": job.group, "enable.auto.commit": False})
    try:
        ends = {(job.input, index): offset for index, offset in enumerate(job.start_offsets)}
        ends = ends or target_offsets(connection, [job.input], to="latest", value=None)
        parts = [TopicPartition(*place, offset) for place, offset in ends.items()]
        if all(
            part.offset < 0 and not part.error for part in consumer.committed(parts, connection.timeout_s)
        ):
            consumer.commit(offsets=parts, asynchronous=False)  # A group with a member refuses it.
    except KafkaException as error:
        raise from_kafka_error(error.args[0], job.group) from None
    finally:
        consumer.close()
