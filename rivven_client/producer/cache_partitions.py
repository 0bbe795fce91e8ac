"""Tells a producer whether a cache has one partition, where no partitioner can misplace a key."""

from __future__ import annotations

import time
from concurrent.futures import Future
from contextlib import closing
from functools import partial

from rivven_client.client_thread import in_thread
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.jobs.retries import is_retriable
from rivven_client.profile import Profile

ASK_S = 5.0
KNOWN_S = 5.0
"""How long an answer counts, since a cache may grow or be created anew."""


class CachePartitions:
    """The numbers of partitions of the caches that one producer writes to, each looked up on a thread."""

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._known: dict[str, tuple[bool, float]] = {}
        self._asking: dict[str, Future[bool | None]] = {}

    def has_one(self, topic: str) -> bool | None:
        """Whether the topic exists with one partition. None until that is known. Never blocks."""
        now = time.monotonic()
        if topic in self._asking and self._asking[topic].done():
            self._known = {name: each for name, each in self._known.items() if each[1] > now}
            if (answer := self._asking.pop(topic).result()) is not None:
                self._known[topic] = answer, now + KNOWN_S
        has_one, until = self._known.get(topic, (None, now))
        # It asks early, so that a steady sender never waits.
        if until - now < KNOWN_S / 2 and topic not in self._asking:
            self._asking[topic] = in_thread(partial(_has_one_partition, self._profile, topic))
        return has_one if until > now else None


def _has_one_partition(profile: Profile, topic: str) -> bool | None:
    """Returns None if the brokers do not answer. Raises ClientFailed, as for a refused login."""
    from rivven_client.admin.topics import partition_numbers

    with closing(Connection(profile, ASK_S, program="rivven-client")) as connection:
        try:
            return len(partition_numbers(connection, topic)) == 1
        except ClientFailed as failure:
            if failure.kind is FailureKind.NOT_FOUND:  # The send might create it with several.
                return False
            if is_retriable(failure):
                return None
            raise
