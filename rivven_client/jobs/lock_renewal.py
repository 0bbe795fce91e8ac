"""Renews the locks of a worker's jobs and reports their outcomes to the group coordinator, without a share
consumer (ADR 0033).

Each lock renewal, and each acknowledgement that accepts, releases or rejects a job, is a small JSON object in
the metadata of an offset commit. It names its job's delivery, so sending it twice or late does no harm.

The states of a `JobLock`:

- `member's`: the coordinator has confirmed no renewal yet, so the member that fetched the job must keep it.
- `taken`: the coordinator has confirmed a renewal, and the lock is now the worker's. It is renewed until the
  job has an ending.
- `over`: the acknowledgement was answered, or the lock is lost.
- `left`: renewals cannot be sent, because the group no longer takes them or their thread has failed. Whatever
  the member has not yet acknowledged is its task again.

Each renewal also says whether the lock is *insured*, so that a crash does not end the job's last attempt
(`jobs.crash_suspects`). It is, unless the job runs `alone`.

Members and handlers call `LockRenewer.track`. One thread sends everything, and changes the states. If the
worker dies, the renewals stop, the locks expire, and the jobs are delivered again.
"""

from __future__ import annotations

import json
import logging
import math
import re
import secrets
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol

from rivven_client.connection import POLL_S, Connection
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed, from_kafka_error
from rivven_client.jobs.group import GroupTerms
from rivven_client.profile import Profile
from rivven_client.types import PartitionByName
from rivven_client.watched_files import Watched

if TYPE_CHECKING:
    from confluent_kafka import Consumer, KafkaError, Message, TopicPartition

PREFIX = "rivven-notes/1 "
INSURE = "insure"
"""The text of a renewal that insures its lock."""
BATCH_CHARACTERS = 16_000
CAUSE_CHARACTERS = 1_000
RENEW_SHARE = 2 / 3
"""The fraction of the group's lock duration after which a job's lock is renewed.

A renewed lock lasts four times the lock duration.
"""
ANSWER_S = 5.0
"""The longest wait for the coordinator, before librdkafka looks for the next one."""
RETRY_S = 0.25

_GONE = "INVALID_RECORD_STATE", "GROUP_ID_NOT_FOUND", "UNKNOWN_TOPIC_OR_PART"

_now = time.monotonic
_log = logging.getLogger("rivven_client")


class JobEnding(NamedTuple):
    """How a delivery of a job ends. `error` and `text` are the cause that a dead letter shows."""

    verdict: Literal["accept", "release", "reject"]
    at: float = 0.0
    """The end of the pause before a release, on the monotonic clock."""
    error: str = ""
    text: str = ""


STOPPED = JobEnding("release", math.inf, "WorkerStopped")
"""The outcome of a job that is abandoned because its worker stops.

The job is released only when none of that worker's share consumers could fetch it again.
"""


def failure_outcome(verdict: Literal["release", "reject"], at: float, error: type, text: str) -> JobEnding:
    """Builds the outcome (`JobEnding`) of a failed job, with the error's name and text truncated to the
    broker's limits."""
    name = re.sub(r"\W", "_", error.__name__, flags=re.ASCII)[:100]
    return JobEnding(verdict, at, name, text[:CAUSE_CHARACTERS].encode(errors="replace").decode())


@dataclass(eq=False, slots=True)
class JobLock:
    """The lock on one delivery of a job.

    The worker sets `ending`, `alone` and `on_loss`, and `LockRenewer` sets `state`.
    """

    topic: str
    partition: int
    offset: int
    delivery: int
    ending: JobEnding | None = None
    on_loss: Callable[[], None] | None = None
    state: Literal["member's", "taken", "over", "left"] = "member's"
    """Who is responsible for the lock: `member's` (the share consumer), `taken` (`LockRenewer` renews it),
    `over` (ended or lost), or `left` (`LockRenewer` can no longer send).
    """
    repeated: bool = False
    """Whether the job's outcome may have reached the coordinator before, so that a refusal of it is
    ignored.
    """
    alone: bool = False
    """Whether the job has the process to itself, so that a crash is to count against it."""
    sent_alone: bool = False
    """What the latest renewal has said about `alone`."""
    confirmed: bool = False
    """Whether the coordinator has confirmed a renewal since `sent_alone` last changed."""

    @property
    def is_up_to_date(self) -> bool:
        """Whether the coordinator knows the present value of `alone`."""
        return (
            self.sent_alone == self.alone and self.confirmed
        )  # `_due_batches` writes them in the other order.

    @property
    def key(self) -> tuple[str, int, int, int]:
        return self.topic, self.partition, self.offset, self.delivery

    @classmethod
    def of(cls, message: Message) -> JobLock:
        position = message.topic() or "", message.partition() or 0, message.offset() or 0
        return cls(*position, message.delivery_count() or 1)


class _LockBatch(NamedTuple):
    """Lock renewals or job outcomes that are sent together.

    They are of one kind and one partition, because the broker answers them all with one error code.
    """

    locks: list[JobLock]
    texts: list[str]
    final: bool

    @property
    def partition(self) -> PartitionByName:
        return self.locks[0].topic, self.locks[0].partition

    def halves(self) -> list[_LockBatch]:
        half = len(self.locks) // 2
        parts = slice(half), slice(half, None)
        return [_LockBatch(self.locks[part], self.texts[part], self.final) for part in parts]


class LockOwner(Protocol):
    """The part of a worker's state that `LockRenewer` needs to renew locks and report outcomes."""

    terms: GroupTerms
    stopping: bool
    abandoned: bool

    def fail(self, error: BaseException) -> None: ...

    def warn(self, text: str, detail: object) -> None: ...


class CoordinatorLink:
    """Sends a worker's lock renewals and job outcomes to the coordinator, in the metadata of offset commits.

    It commits with a consumer that never joins the group, because librdkafka's admin client can abort the
    process when a coordinator restarts (librdkafka#4605). Only one thread may use it.
    """

    def __init__(self, profile: Profile, group: str, lock_s: float) -> None:
        self._connection = Connection(profile, program="rivven-client")
        self._files = Watched(self._connection.files())
        self._timeout_s = min(ANSWER_S, max(2.0, lock_s))
        self._settings = {
            "group.id": group,
            "group.protocol": "classic",
            "enable.auto.commit": False,
            "session.timeout.ms": round(1000 * self._timeout_s),
            "socket.timeout.ms": round(1000 * self._timeout_s),
            "on_commit": self._on_commit,
        }
        self._consumer: Consumer | None = None
        self._serial = 0
        """The request's number. It is sent as the offset, which the broker ignores, to recognise late
        answers.
        """
        self._errors: dict[PartitionByName, KafkaError | None] = {}

    def ensure_connected(self) -> None:
        """Connects to the broker if necessary, and reloads changed certificates and tokens.

        Raises ClientFailed.
        """
        if self._files.changed() or self._consumer is None:
            former, self._consumer = self._consumer, self._connection.consumer(self._settings)
            self._files.mark_as_read()
            self._connection.accepted()
            if former is not None:
                former.close()
        self._consumer.poll(0)

    def ask(self, texts: dict[PartitionByName, str]) -> dict[PartitionByName, KafkaError | None]:
        """Sends lock renewals or job outcomes to the coordinator, as one text for each partition.

        Returns each partition's error or None. Call `ensure_connected` first. Raises ClientFailed.
        """
        from confluent_kafka import TopicPartition

        assert self._consumer is not None
        self._serial, self._errors, deadline = self._serial + 1, {}, _now() + 3 * self._timeout_s
        parts = [TopicPartition(*partition, self._serial, text) for partition, text in texts.items()]
        self._consumer.commit(offsets=parts, asynchronous=True)
        slice_s = 0.002  # `poll` does not return early for a callback.
        while not self._errors and _now() < deadline:
            self._consumer.poll(slice_s := min(1.25 * slice_s, POLL_S))
        refusal = self._connection.refusal()
        self._connection.accepted()
        if all(error is not None and error.code() < 0 for error in self._errors.values()):  # Not a broker's.
            raise refusal or ClientFailed(
                "the share group's coordinator does not answer", FailureKind.TIMEOUT
            )
        return self._errors

    def _on_commit(self, error: KafkaError | None, parts: list[TopicPartition]) -> None:
        if parts and parts[0].offset == self._serial:
            self._errors = {(part.topic, part.partition): part.error or error for part in parts}

    def close(self) -> None:
        if (consumer := self._consumer) is not None:
            self._consumer = None
            consumer.close()


class LockRenewer:
    """Renews the locks of running jobs and reports their outcomes to the group coordinator, on a thread of
    its own.

    Any thread may call it.
    """

    def __init__(self, state: LockOwner, link: CoordinatorLink, may_release: Callable[[], bool]) -> None:
        self._state, self._link, self._may_release = state, link, may_release
        self._worker = secrets.token_hex(32)
        self._locks: dict[tuple[str, int, int, int], JobLock] = {}
        self._changing = threading.Lock()
        self._news = threading.Event()
        self._closed = False
        self._thread = threading.Thread(target=self._run, name="rivven-worker", daemon=True)
        self._thread.start()

    @property
    def busy(self) -> bool:
        return bool(self._locks)

    def track(self, lock: JobLock) -> None:
        """Starts renewing a job's lock, or sends the job's outcome if `lock.ending` is set.

        Call it again after setting `lock.ending` or `lock.alone`.
        """
        former = lock
        with self._changing:
            if lock.state == "member's":
                former, self._locks[lock.key] = self._locks.get(lock.key, lock), lock
        if former is not lock:  # A new topic, or an unclean election, has reused its offset.
            self._report_lost_lock(former)
        self._news.set()

    def close(self) -> None:
        self._closed = True
        self._news.set()
        self._thread.join(ANSWER_S)

    def _run(self) -> None:
        state, renew_at = self._state, 0.0
        try:
            while not self._closed:
                self._news.wait(POLL_S)
                self._news.clear()
                began = _now()
                try:
                    self._link.ensure_connected()
                    self._send(self._due_batches(renewing=began >= renew_at))
                except NotAllowed:
                    raise
                except ClientFailed as failure:
                    if self._locks:
                        state.warn("locks cannot be renewed or ended, so jobs may run again", failure)
                    time.sleep(RETRY_S)
                else:
                    renew_at = began + RENEW_SHARE * state.terms.lock_s if began >= renew_at else renew_at
        except BaseException as error:  # noqa: BLE001 - the worker's `run` raises it
            state.fail(error)
            while not self._closed:
                for lock in self._locks.copy().values():
                    self._drop(lock, "left")
                time.sleep(POLL_S)
        finally:
            self._link.close()

    def _due_batches(self, *, renewing: bool) -> list[_LockBatch]:
        """Returns the messages to send to the coordinator now: job outcomes, the renewals of new and changed
        locks and, if `renewing`, the periodic renewals."""
        now, state = _now(), self._state
        releasing = state.stopping and self._may_release()
        batches, filling = [], dict[tuple[object, ...], tuple[_LockBatch, int]]()
        for _, lock in sorted(self._locks.copy().items()):
            ending, taken = lock.ending, lock.state == "taken"
            if ending is None and releasing and state.abandoned:
                ending = lock.ending = STOPPED
            entry: dict[str, Any] = {"offset": lock.offset, "delivery": lock.delivery, "verdict": "renew"}
            # An ending at infinity is `STOPPED`. Until it may be released, its lock is renewed.
            if final := ending is not None and (releasing or ending.at < math.inf):
                assert ending is not None
                entry |= {"verdict": ending.verdict, "error": ending.error, "text": ending.text}
                if now < ending.at < math.inf:
                    entry["pause_ms"] = math.ceil(1000 * (ending.at - now))
            elif lock.is_up_to_date and not renewing:
                continue
            else:
                if (alone := lock.alone) != lock.sent_alone:
                    lock.confirmed = False
                    lock.sent_alone = alone
                entry["text"] = "" if alone else INSURE
            text = json.dumps(entry | {"taken": taken}, separators=(",", ":"))
            batch, size = filling.get(key := (lock.topic, lock.partition, taken, final), (None, 0))
            # A batch has a limit of size, and names no offset twice, as two deliveries of a job would.
            if batch is None or size + len(text) > BATCH_CHARACTERS or batch.locks[-1].offset == lock.offset:
                batches.append(batch := _LockBatch([], [], final))
                size = 0
            batch.locks.append(lock)
            batch.texts.append(text)
            filling[key] = batch, size + len(text) + 1
        return batches

    def _send(self, batches: list[_LockBatch]) -> None:
        """Sends batches of lock renewals and job outcomes to the coordinator, at most one for each partition
        in a request.

        Raises ClientFailed if some must be resent.
        """
        failure = None
        while batches and not self._closed:
            asked, later = dict[PartitionByName, _LockBatch](), []
            for batch in batches:
                if asked.setdefault(batch.partition, batch) is not batch:
                    later.append(batch)
            try:
                form = PREFIX + '{"worker":"%s","notes":[%s]}'
                errors = self._link.ask(
                    {
                        partition: form % (self._worker, ",".join(batch.texts))
                        for partition, batch in asked.items()
                    }
                )
                for partition, batch in asked.items():
                    if (error := errors[partition]) is None or error.name() in _GONE:
                        later += self._apply_response(batch, error)
                    else:
                        failure = from_kafka_error(error, f"{partition[0]}-{partition[1]}")
            finally:
                # An ending may have arrived even if its answer has not.
                for batch in asked.values():
                    if batch.final:
                        for lock in batch.locks:
                            lock.repeated = True
            batches = later
        if failure is not None:
            raise failure

    def _apply_response(self, batch: _LockBatch, error: KafkaError | None) -> list[_LockBatch]:
        """Applies the coordinator's answer to a batch's locks, and returns the batches to send next.

        One code answers a whole batch, so refused renewals are halved until the lost lock is found.
        """
        locks = batch.locks
        if error is not None and error.name() == "GROUP_ID_NOT_FOUND" and locks[0].state == "member's":
            self._state.warn("locks are not renewed", "the group no longer has share.jobs.enable=true")
            for lock in locks:
                self._drop(lock, "left")
        elif batch.final:
            if error is not None and not any(lock.repeated for lock in locks):
                self._state.warn("a job has ended after its lock, so it may run again", error.name())
            for lock in locks:
                self._drop(lock, "over")
        elif error is None:
            with self._changing:
                for lock in locks:
                    lock.state = "taken" if lock.state == "member's" else lock.state
                    lock.confirmed = True
        elif len(locks) > 1:
            return batch.halves()
        else:
            self._report_lost_lock(locks[0])
        return []

    def _report_lost_lock(self, lock: JobLock) -> None:
        on_loss = lock.on_loss
        self._drop(lock, "over")
        if lock.ending is None:
            _log.warning("job %s-%d@%d has lost its lock, so another worker may run it", *lock.key[:3])
            if on_loss is not None:
                on_loss()

    def _drop(self, lock: JobLock, state: Literal["over", "left"]) -> None:
        with self._changing:
            lock.state, lock.on_loss = state, None
            if self._locks.get(lock.key) is lock:
                del self._locks[lock.key]
