"""Finds the partitions of a consumer without a group."""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

from rivven_client.admin.groups import target_offsets
from rivven_client.connection import Connection
from rivven_client.consumer.offset_ledger import Offsets
from rivven_client.consumer.start_offsets import milliseconds
from rivven_client.failures import (
    FailureKind,
    Refused,
)
from rivven_client.types import PartitionByName

if TYPE_CHECKING:
    from concurrent.futures import Future


PARTITIONS_EVERY_S = 5.0
"""How often a consumer without a group looks for new partitions."""


class StandalonePartitions:
    """Asks the administration client for the partitions with these `numbers`, or for all."""

    def __init__(
        self,
        connection: Connection,
        topics: Sequence[str],
        start: str | datetime,
        numbers: Collection[int] | None,
    ) -> None:
        self._connection = connection
        self._topics = topics
        self._start = start
        self._numbers = numbers
        self._answers: dict[str, Future[Any]] = {}
        self._describe_at = 0.0

    def first_offsets(self) -> Offsets:
        """Returns the partitions with their starts."""
        if isinstance(self._start, datetime):
            found = target_offsets(self._connection, self._topics, to="time", value=milliseconds(self._start))
        else:
            found = target_offsets(self._connection, self._topics, to=self._start)
        if self._numbers is None:
            return found
        missing = [number for number in self._numbers if not any(key[1] == number for key in found)]
        if missing:
            raise Refused(f"there is no partition {missing[0]}", FailureKind.NOT_FOUND)
        return {key: offset for key, offset in found.items() if key[1] in self._numbers}

    def poll_new_partitions(self, refresh_s: float) -> set[PartitionByName]:
        """Asks for the topics from time to time, without waiting. Returns the partitions of new answers."""
        from confluent_kafka import TopicCollection

        found: set[PartitionByName] = set()
        if self._numbers is not None:
            return found
        admin = self._connection.admin()
        admin.poll(0)
        if not self._answers and time.monotonic() > self._describe_at:
            self._describe_at = time.monotonic() + (refresh_s if refresh_s > 0 else PARTITIONS_EVERY_S)
            self._answers = dict(admin.describe_topics(TopicCollection(list(set(self._topics)))))
        for topic, answer in list(self._answers.items()):
            if answer.done() and self._answers.pop(topic).exception() is None:
                found |= {(topic, part.id) for part in answer.result().partitions}
        return found

    def forget_requests(self) -> None:
        """Stops waiting for the answers of an administration client that was closed."""
        self._answers = {}
