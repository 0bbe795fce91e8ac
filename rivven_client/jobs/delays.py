"""Delays jobs in a work queue, by adding a record header that tells the share group when to deliver the
job."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from datetime import timedelta
from functools import partial
from numbers import Real
from typing import Any, NamedTuple

from rivven_client.client_thread import in_thread
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind, Refused, WrongArgument
from rivven_client.gevent_support import call_blocking
from rivven_client.jobs.retries import is_retriable, retry_for
from rivven_client.profile import Profile
from rivven_shared.job_delays import NOT_BEFORE_HEADER, outlasts_retention, retention_ms_of, word_refusal

ASK_S = 5.0
"""The timeout for looking up a topic's retention, and the greatest age of a cached retention by which a
delayed job may be refused.
"""
KNOWN_S = 60.0
"""The greatest age of a cached retention by which a delayed job is accepted."""
TOPICS_MAX = 1_000

MISSING_MS = 30_000
"""librdkafka's default for how long a record waits for a missing topic."""
MISSING_PAUSE_S = 0.25


class Delayed(dict[str, Any]):
    """The produce options of a record that is a delayed job, including the header with its due time."""

    due_ms: int
    sent_ms: int
    timestamp_ms: int
    """The record's timestamp, but at most `sent_ms`."""


def with_delay_header(options: dict[str, Any], delay: float | timedelta) -> dict[str, Any]:
    """Returns a record's options with the header that delays its job.

    A delay that is already over adds none.
    """
    seconds: object = delay.total_seconds() if isinstance(delay, timedelta) else delay
    if isinstance(seconds, bool) or not isinstance(seconds, Real) or math.isnan(seconds):
        raise WrongArgument("delay must be a number of seconds, or a timedelta")
    if float(seconds) <= 0:
        return options
    # Both are rounded up, so the job is never early, and its age is the same in every millisecond.
    sent_ms = math.ceil(1000 * time.time())
    delay_ms = round(1000 * float(seconds), 3)  # Without the error of a decimal fraction.
    if not 10**12 <= sent_ms + delay_ms < 10**13 - 1:
        raise WrongArgument("delay must end between the years 2001 and 2286, by this machine's clock")
    due_ms = sent_ms + math.ceil(delay_ms)
    header = NOT_BEFORE_HEADER, b"%d" % due_ms
    found = Delayed(options, headers=[*options.get("headers", ()), header])
    # The broker must judge the same numbers. librdkafka takes 0 for its own clock.
    if found.get("timestamp", 0) == 0:
        found["timestamp"] = sent_ms
    stated = found["timestamp"]
    found.due_ms = due_ms
    found.sent_ms = sent_ms
    found.timestamp_ms = stated if isinstance(stated, int) and 0 < stated < sent_ms else sent_ms
    return found


def retention_ms(connection: Connection, topic: str) -> int:
    """Returns the age at which a topic deletes records, or -1 if the caller cannot read that setting."""
    from rivven_client.admin.own_rights import visible_settings

    try:
        return retention_ms_of(visible_settings(connection, topic))
    except ClientFailed:
        return -1


class Retention(NamedTuple):
    """What a sender has read of a topic's settings, and when."""

    retention_ms: int
    log_append_time: bool
    known_at: float
    last_sent_ms: float = math.inf
    """A look-up that has failed judges no job that is sent later: the topic may have been created since."""
    missing: ClientFailed | None = None
    """The failure if there was no such topic. librdkafka would hold the job, and send it unchecked later."""

    def fits(self, job: Delayed) -> bool:
        timestamp_ms = job.sent_ms if self.log_append_time else job.timestamp_ms
        return not outlasts_retention(job.due_ms, timestamp_ms, self.retention_ms)


class Retentions:
    """A producer's cache of the retention times of the topics to which it sends delayed jobs.

    Each is looked up on a background thread.
    """

    def __init__(self, profile: Profile, producer_settings: Mapping[str, Any]) -> None:
        self._profile = profile
        settings = {**profile.settings, **producer_settings}
        self._missing_ms = settings.get("topic.metadata.propagation.max.ms", MISSING_MS)
        self._auto_create = settings.get("allow.auto.create.topics", True)
        self._known: dict[str, Retention] = {}
        self._asking: dict[str, Future[Retention | None]] = {}

    def admit(self, topic: str, options: Delayed) -> bool:
        """Returns whether a delayed job may be sent now, or False while its topic's retention is being looked
        up.

        Raises Refused if retention would delete the job before its delay ends, or if the topic is missing.
        Never blocks.
        """
        known = self._last_answer(topic)
        if known is None or options.sent_ms > known.last_sent_ms:
            self._ask(topic)
            return False
        if known.missing is not None:
            raise known.missing
        age_s = time.monotonic() - known.known_at
        if known.fits(options):
            if age_s > KNOWN_S / 2:  # Early, so that a steady sender never waits.
                self._ask(topic)
            return age_s <= KNOWN_S
        if age_s <= ASK_S:
            raise Refused(f"{topic}: not sent: {word_refusal(known.retention_ms)}", FailureKind.INVALID)
        self._ask(topic)  # The retention may have been raised.
        return False

    def _last_answer(self, topic: str) -> Retention | None:
        if topic in self._asking and self._asking[topic].done():
            if len(self._known) >= TOPICS_MAX:
                self._known.clear()
            if (answer := self._asking.pop(topic).result()) is not None:
                self._known[topic] = answer
        return self._known.get(topic)

    def _ask(self, topic: str) -> None:
        if topic in self._asking:
            return
        # Like librdkafka, wait for a missing topic only once. Later records wait behind the job meanwhile.
        wait_s = 0.0 if topic in self._known else float(self._missing_ms) / 1000
        fetch = partial(_fetch_retention, self._profile, topic, wait_s, self._auto_create)
        self._asking[topic] = in_thread(fetch)


def _fetch_retention(profile: Profile, topic: str, wait_s: float, auto_create: object) -> Retention | None:
    """Returns None if the brokers do not answer, because an outage must not let every delay pass."""
    connection = Connection(profile, ASK_S, program="rivven-client")
    connection.admin_settings = {"allow.auto.create.topics": auto_create}
    try:
        settings = _await_settings(connection, topic, wait_s)
    except ClientFailed as failure:
        if is_retriable(failure):
            return None
        # The send itself reports any other failure, such as a refused login.
        missing = failure if failure.kind is FailureKind.NOT_FOUND else None
        return Retention(-1, False, time.monotonic(), math.ceil(1000 * time.time()), missing)
    finally:
        connection.close()
    log_append_time = settings.get("message.timestamp.type") == "LogAppendTime"
    return Retention(retention_ms_of(settings), log_append_time, time.monotonic())


def _await_settings(connection: Connection, topic: str, wait_s: float) -> dict[str, str]:
    """Returns a topic's visible settings. A missing topic has `wait_s` to appear. Raises ClientFailed."""
    from confluent_kafka import KafkaException

    from rivven_client.admin.own_rights import visible_settings

    look_up = partial(retry_for, ASK_S, partial(visible_settings, connection, topic))
    deadline = time.monotonic() + wait_s
    while True:
        try:
            return look_up()
        except ClientFailed as failure:
            if failure.kind is not FailureKind.NOT_FOUND:
                raise
        with suppress(KafkaException):  # This request creates the topic wherever the send would.
            call_blocking(connection.admin().list_topics, topic, timeout=ASK_S)
        if time.monotonic() >= deadline:
            return look_up()
        time.sleep(MISSING_PAUSE_S)
