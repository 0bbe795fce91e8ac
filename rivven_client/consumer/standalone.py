"""Finds the partitions of a consumer without a group."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime

from rivven_client.admin.groups import target_offsets
from rivven_client.connection import Connection
from rivven_client.consumer.offset_ledger import Offsets
from rivven_client.consumer.start_offsets import milliseconds
from rivven_client.failures import (
    FailureKind,
    Refused,
)
from rivven_client.types import PartitionByName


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
        self._found: set[PartitionByName] = set()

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
        self._found = set(found)
        return {key: offset for key, offset in found.items() if key[1] in self._numbers}

    def wanted(self, sizes: Mapping[str, int]) -> set[PartitionByName]:
        """Returns the partitions to read in topics of these sizes."""
        if self._numbers is not None:
            return {(topic, number) for topic, number in self._found if number in self._numbers}
        return {(topic, number) for topic, size in sizes.items() for number in range(size)}
