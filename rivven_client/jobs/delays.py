"""Delays jobs in a work queue, by adding a record header that tells the share group when to deliver the
job."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from concurrent.futures import Future
from datetime import timedelta
from functools import partial
from numbers import Real
from typing import Any, NamedTuple

from rivven_client.client_thread import in_thread
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind, Refused, WrongArgument
from rivven_client.profile import Profile

NOT_BEFORE_HEADER = "rivven-not-before-ms"

ASK_S = 5.0
"""The timeout for looking up a topic's retention, and the greatest age of a cached retention by which a
delayed job may be refused.
"""
KNOWN_S = 60.0
TOPICS_MAX = 1_000


class Delayed(dict[str, Any]):
    """The produce options of a record that is a delayed job, including the header with its due time."""

    age_ms: float
    """How old the record is when its job is due."""


def with_delay_header(options: dict[str, Any], delay: float | timedelta) -> dict[str, Any]:
    """Returns a record's options with the header that delays its job.

    A delay that is already over adds none.
    """
    seconds: object = delay.total_seconds() if isinstance(delay, timedelta) else delay
    if isinstance(seconds, bool) or not isinstance(seconds, Real) or math.isnan(seconds):
        raise WrongArgument("delay must be a number of seconds, or a timedelta")
    now_ms = 1000 * time.time()
    if (due_ms := now_ms + 1000 * float(seconds)) <= now_ms:
        return options
    if not 10**12 <= due_ms < 10**13 - 1:
        raise WrongArgument("delay must end between the years 2001 and 2286, by this machine's clock")
    header = NOT_BEFORE_HEADER, b"%d" % math.ceil(due_ms)
    found = Delayed(options, headers=[*options.get("headers", ()), header])
    stated = options.get("timestamp")
    found.age_ms = due_ms - (stated if isinstance(stated, int) and 0 < stated < now_ms else now_ms)
    return found


def retention_ms(connection: Connection, topic: str) -> float:
    """Returns the age at which a topic deletes records (`retention.ms`).

    It is infinite if the caller cannot read that setting.
    """
    from rivven_client.admin.own_rights import visible_settings

    try:
        found = visible_settings(connection, topic)
    except ClientFailed:
        return math.inf
    return retention_ms_of(found)


def retention_ms_of(settings: Mapping[str, str]) -> float:
    """Returns the age at which a topic with these settings deletes records."""
    age_ms = int(settings.get("retention.ms", -1))
    return age_ms if age_ms >= 0 and "delete" in settings.get("cleanup.policy", "") else math.inf


class _Retention(NamedTuple):
    age_ms: float
    known_at: float


class Retentions:
    """A producer's cache of the retention times of the topics to which it sends delayed jobs.

    Each is looked up on a background thread.
    """

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._known: dict[str, _Retention] = {}
        self._asking: dict[str, Future[_Retention]] = {}

    def admit(self, topic: str, options: Delayed) -> bool:
        """Returns whether a delayed job may be sent now, or False while its topic's retention is being looked
        up.

        Raises Refused if retention would delete the job before its delay ends. Never blocks.
        """
        if topic in self._asking and self._asking[topic].done():
            if len(self._known) >= TOPICS_MAX:
                self._known.clear()
            self._known[topic] = self._asking.pop(topic).result()
        age_ms, known_at = self._known.get(topic, (-math.inf, -math.inf))
        fits = options.age_ms <= age_ms
        if time.monotonic() - known_at > (KNOWN_S if fits else ASK_S):
            if topic not in self._asking:
                self._asking[topic] = in_thread(partial(_fetch_retention, self._profile, topic))
        elif not fits:
            raise Refused(
                f"{topic}: not sent: retention.ms={age_ms} would remove the job before its delay ends",
                FailureKind.INVALID,
            )
        return fits


def _fetch_retention(profile: Profile, topic: str) -> _Retention:
    connection = Connection(profile, ASK_S, program="rivven-client")
    try:
        return _Retention(retention_ms(connection, topic), time.monotonic())
    finally:
        connection.close()
