"""Keeps a transform's position in its input: where it begins, and what was deleted before it was read.

| the group's offsets in the input | the cluster knows of earlier ones | the transform                       |
|----------------------------------|-----------------------------------|-------------------------------------|
| none                             | no                                | commits its start, and begins there |
| none                             | in a former topic of that name    | reads from the beginning            |
| all that it had                  | either                            | goes on                             |
| fewer than it had                | yes                               | waits until somebody sets them      |

The cluster hears of offsets only after they are committed, so a crash cannot fake a loss.

A *gap* is a range of offsets that was deleted before it was read. The transform commits an offset beyond a
gap only after the cluster has heard of it. A crash therefore repeats a report, which the cluster counts once.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable
from typing import Final

from rivven_client.admin.groups import commit_offsets, committed_offsets, target_offsets
from rivven_client.connection import Connection
from rivven_client.consumer.offset_ledger import OffsetLedger
from rivven_client.failures import ClientFailed, from_kafka_error
from rivven_client.types import PartitionByName
from rivven_connect.child_handle import Message
from rivven_connect.pinned_keys import SignedDeployment
from rivven_shared.effects.offsets import HAS_MEMBERS
from rivven_shared.transform_positions import KnownPosition, has_lost_offsets

GAPS_AT_ONCE: Final = 100
"""How many gaps are reported before the runner must confirm them. Its queue of reports has room for them."""
LOOK_AGAIN_S: Final = 1.0
CONFIRMATION_POLL_S: Final = 0.05


class OffsetsLost(Exception):
    """The transform's group lacks offsets that it once had. The argument says what to do."""


class TransformPosition:
    """The position of one deployment. Its methods raise ClientFailed."""

    def __init__(
        self, job: SignedDeployment, order: Message, stop: threading.Event, say: Callable[[Message], None]
    ) -> None:
        self._job, self._order, self._stop, self._say = job, order, stop, say
        self._known = job.position
        self._input_id = ""
        self._gaps: dict[tuple[int, int], int] = {}
        """The end of each gap that is not reported yet, by its partition and first offset."""
        self._confirmations = 0
        self._looked_at = 0.0

    def begin(self, connection: Connection, input_id: str) -> None:
        """Prepares the group's offsets, before the transform joins it. Raises OffsetsLost."""
        self._connection, self._input_id = connection, input_id
        self._gaps.clear()  # Their offsets are not committed, so the new consumer finds them again.
        committed = self._committed_partitions()
        is_deployed_input = self._job.input_id in ("", input_id)
        while self._known is None and is_deployed_input and not committed and not self._stop.is_set():
            self._commit_start()
            committed = self._committed_partitions()
        if has_lost_offsets(self._known, input_id, committed):
            raise OffsetsLost(
                f"the group {self._job.group} has lost offsets in {self._job.input}; set them with"
                " `rivven group reset-offsets`, or delete the transform and create it again"
            )
        if not committed and not self._stop.is_set():
            self._say({"logs": [f"the input {self._job.input} is a new topic, and is read from its start"]})
            self._known = KnownPosition(input_id, 0)
        self._report_position(committed)

    def _commit_start(self) -> None:
        """Commits the offsets of a first start. Deployments from before level 7 lack `start_offsets`."""
        job = self._job
        starts = {(job.input, index): offset for index, offset in enumerate(job.start_offsets)}
        starts = starts or target_offsets(self._connection, [job.input], to=job.start.removesuffix("-v2"))
        try:
            commit_offsets(self._connection, job.group, starts)
        except ClientFailed as failure:
            if not failure.reason.endswith(HAS_MEMBERS):
                raise
            # Another runner was first, or a member that read the former input has yet to time out.
            self._stop.wait(LOOK_AGAIN_S)

    def _committed_partitions(self) -> set[int]:
        self._looked_at = time.monotonic()
        found = set()
        for part in committed_offsets(self._connection, self._job.group):
            if part.topic != self._job.input:
                continue
            if part.error is not None:
                raise from_kafka_error(part.error, self._job.group)
            if part.offset >= 0:
                found.add(part.partition)
        return found

    def follow(self, partitions: int) -> None:
        """Tells the cluster once more of the input's `partitions` have offsets than it knows."""
        is_complete = self._known == KnownPosition(self._input_id, partitions)
        if not is_complete and time.monotonic() - self._looked_at > LOOK_AGAIN_S:
            self._report_position(self._committed_partitions())

    def _report_position(self, committed: set[int]) -> None:
        count = next(index for index in range(len(committed) + 1) if index not in committed)
        if count and self._known != (position := KnownPosition(self._input_id, count)):
            self._known = position
            self._say({"event": "positioned", "input_id": self._input_id, "partitions": count})

    def note_assigned(self, partitions: Iterable[PartitionByName], ledger: OffsetLedger) -> None:
        """Notes the gaps at the start of new partitions, all of whose records the transform should read."""
        if self._known is None or self._known.partitions is None:
            return  # An earlier version committed no start, so these partitions need not be new.
        for partition in partitions:
            if partition not in ledger.confirmed and (start := ledger.received.get(partition, 0)):
                self.note_gap(partition, 0, start)

    def note_gap(self, partition: PartitionByName, first: int, end: int) -> None:
        self._gaps[partition[1], first] = end

    def report_gaps(self) -> bool:
        """Waits until the cluster has heard of every noted gap. Returns False if the transform must stop."""
        while self._gaps:
            for partition, first in sorted(self._gaps)[:GAPS_AT_ONCE]:
                end = self._gaps.pop((partition, first))
                text = f"{self._job.input}-{partition}: offsets {first} to {end - 1} were deleted unread"
                gap = {"input_id": self._input_id, "partition": partition, "offset": first, "end_offset": end}
                self._say({"event": "skipped", "text": text, **gap})
            self._confirmations += 1
            self._say({"confirm": self._confirmations})
            while self._order.get("confirmed") != self._confirmations:
                if self._stop.wait(CONFIRMATION_POLL_S):
                    return False
        return True
