"""Sends Taskiq's messages over one connection for the whole process.

A Taskiq broker is a global that any event loop may use, and a view of Django or Flask makes a loop for each
request. So the connection belongs to no loop, but to a thread of its own. Only that thread uses the `Sender`.
It sleeps in its inbox while nothing is outstanding, and otherwise in librdkafka, which wakes it with the
broker's answer. Messages that arrive meanwhile go together, in the order of their calls.
"""

from __future__ import annotations

import queue
import weakref
from collections.abc import Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from rivven_client.client_thread import in_thread, on_loop
from rivven_client.credentials import Login
from rivven_client.failures import ClientFailed, FailureKind, OutcomeUnknown, Refused
from rivven_client.fork_and_exit import notice_fork, register_after_fork, register_at_exit
from rivven_client.jobs import WorkerOptions
from rivven_client.producer.core import (
    DROP_S,
    EXIT_S,
    ProducerOptions,
    Sender,
    record_options,
    without_linger,
)
from rivven_shared.per_process import ProcessLock

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message

SLICE_S = 0.005
"""How long a new message may wait behind one whose answer is slow."""

_SETTINGS = {
    "allow.auto.create.topics": False,  # Such a topic would be no queue, and drop the jobs that fail.
    "topic.metadata.propagation.max.ms": 5000,
}


class _TaskRecord(NamedTuple):
    topic: str
    value: bytes
    options: Mapping[str, Any]
    stored: Future[None]


class _LastFlush(NamedTuple):
    """Asks the thread to send what it has, because the program ends."""

    done: Future[None]


class _SendingThread:
    """One connection and its thread. None in the inbox ends both, once all records are answered."""

    def __init__(self, options: ProducerOptions) -> None:
        self._sender = Sender(options)
        # The class is looked up now, because gevent may have replaced it since the import.
        self.inbox: queue.SimpleQueue[_TaskRecord | _LastFlush | None] = queue.SimpleQueue()
        self._unanswered: set[Future[None]] = set()
        self.ended = in_thread(self._serve)
        register_at_exit(self, instead_of=self._sender)

    def at_exit(self) -> None:
        """Lets the thread do the sender's last flush, because no other thread may use the sender."""
        flush = _LastFlush(Future())
        self.inbox.put(flush)
        wait([flush.done, self.ended], timeout=EXIT_S + 2 * DROP_S, return_when=FIRST_COMPLETED)

    def _serve(self) -> None:
        is_open = True
        while is_open or self._unanswered:
            records = []
            if not self._unanswered:
                records.append(self.inbox.get())
                self._poll_sender(0)  # Notice an outage first, to know that the record was never sent.
            records += [self.inbox.get() for _ in range(self.inbox.qsize())]
            for record in records:
                if record is None:
                    is_open = False
                elif isinstance(record, _LastFlush):
                    self._sender.at_exit()
                    record.done.set_result(None)
                else:
                    self._begin(record)
            if self._unanswered:
                self._poll_sender(SLICE_S)
        self._sender.close()

    def _begin(self, record: _TaskRecord) -> None:
        if not record.stored.set_running_or_notify_cancel():
            return
        self._unanswered.add(record.stored)
        try:
            answer = partial(self._on_delivery, record)
            self._sender.begin(record.topic, record.value, None, record.options, answer)
        except Exception as error:  # noqa: BLE001 - it is raised where the task was queued
            self._resolve_future(record.stored, error)

    def _poll_sender(self, wait_s: float) -> None:
        try:
            self._sender.poll_and_advance(wait_s)
        except Exception as error:  # noqa: BLE001 - a callback of the program, such as its source of tokens
            for stored in list(self._unanswered):
                self._resolve_future(
                    stored, OutcomeUnknown(f"the wait for the broker's answer has failed: {error!r}")
                )

    def _on_delivery(
        self, record: _TaskRecord, error: KafkaError | ClientFailed | None, message: Message
    ) -> None:
        failure = None if error is None else self._sender.failure(error, record.topic, message)
        self._resolve_future(record.stored, failure)

    def _resolve_future(self, stored: Future[None], failure: Exception | None) -> None:
        if stored not in self._unanswered:
            return
        self._unanswered.remove(stored)
        if failure is None:
            stored.set_result(None)
        else:
            stored.set_exception(failure)


class TaskSender:
    """Sends messages from any thread and event loop. It connects at its first use, and again after a fork."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self._settings = {**_SETTINGS, **settings}
        self._thread: _SendingThread | None = None
        self._lock = ProcessLock()
        """Guards `_thread`, so that no record enters an inbox behind its None."""
        register_after_fork(self)

    def after_fork(self) -> None:
        """Forgets the parent's thread. The parent sends what is in its inbox."""
        self._thread = None

    async def send(self, topic: str, value: bytes, delay: float | None, options: WorkerOptions) -> None:
        """Waits until the broker has stored the record. Raises ClientFailed."""
        record = _TaskRecord(topic, value, record_options(None, None, None, delay), Future())
        notice_fork()
        with self._lock:
            if self._thread is None:
                self._thread = _SendingThread(self._producer_options(options))
                self._end_thread = weakref.finalize(self, self._thread.inbox.put, None)
                self._end_thread.atexit = False  # The program's own exit handlers may still send.
            self._thread.inbox.put(record)
        await on_loop(record.stored)

    def disconnect(self) -> Future[None] | None:
        """Lets the connection end once its records are answered, and returns the future of that, if any."""
        notice_fork()
        with self._lock:
            thread, self._thread = self._thread, None
            if thread is None:
                return None
            self._end_thread.detach()
            thread.inbox.put(None)
        return thread.ended

    def _producer_options(self, options: WorkerOptions) -> ProducerOptions:
        found = cast(ProducerOptions, {**login_of(options), "settings": self._settings})
        if "payloads" in options:
            found["payloads"] = options["payloads"]
        return without_linger(found)


def login_of(options: WorkerOptions) -> Login:
    return cast(Login, {name: value for name, value in options.items() if name in Login.__annotations__})


def with_remedy(refusal: Refused, command: str) -> Refused:
    if refusal.kind is not FailureKind.NOT_FOUND:
        return refusal
    return Refused(f"{refusal.reason}: run `{command}`", refusal.kind)
