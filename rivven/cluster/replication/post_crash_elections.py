"""Elects a leader for partitions whose live ISR members are all in doubt, as after a common power failure.

A start cannot tell damage to the last second's records from a torn write, so a node that has crashed may
lack committed records without knowing it. The controller marks its replicas as doubted (`partition_state`).
While a member without doubt lives, that one leads, and the others are trusted again once they have caught up.

Otherwise the partition has no leader, and its logs stand still. Each member in doubt then asks the other
replicas where their logs end, and passes the answers to the controller, which lets the longest log lead. It
does not matter who is first: the controller ignores answers from before an election or a restart.

A live member of the ISR is waited for however long it takes, so that no election makes it cut off a record.
Any other replica is waited for only for ABSENT_SECONDS: machines boot at different speeds, or not at all.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import NamedTuple

from rivven.clock import Clock
from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow, exclude_nodes
from rivven.cluster.metadata.placement import ComparedLogs, ElectLongestLogs
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.peer_interfaces import Membership
from rivven.cluster.replication.log_end_queries import EndAsked, LogEnds
from rivven.cluster.replication.partition_work_queue import ITEMS_PER_STEP
from rivven.cluster.replication.replica import Replica
from rivven.core.tasks import Tasks
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven_shared.listing import first_few

ABSENT_SECONDS = 10.0
"""How long a partition stays without a leader for the sake of a replica that may never return."""
ROUND_SECONDS = 0.1

_log = logging.getLogger("rivven.replication")


class _Leaderless(NamedTuple):
    replica: Replica
    row: PartitionRow
    patient: bool
    """Whether the election for this leaderless partition still waits for replicas whose nodes are down."""

    @property
    def question(self) -> EndAsked:
        return EndAsked(self.replica.topic_id, self.replica.index, self.row.leader_epoch)


class Doubts:
    """Elects leaders for partitions whose live ISR members have all crashed and may lack records, by
    comparing the replicas' log ends.

    It runs on the event loop.
    """

    def __init__(
        self,
        metadata: MetadataService,
        membership: Membership,
        log_ends: LogEnds,
        clock: Clock,
    ) -> None:
        self._metadata = metadata
        self._membership = membership
        self._log_ends = log_ends
        self._clock = clock
        self._since: dict[Replica, float] = {}
        """Since when each local replica has been without a leader, for the replicas that may lack records
        after a crash.
        """
        self._some_wait = asyncio.Event()

    def start(self, tasks: Tasks) -> None:
        tasks.spawn(self._run(), "compare logs after a crash")

    def check_replica(self, replica: Replica) -> None:
        """Starts or stops tracking a replica as one that needs an election by log comparison.

        Call it whenever the replica has received a new partition state.
        """
        row = replica.row
        if row is not None and row.leader == NO_LEADER and self._membership.node_id in row.doubted:
            self._since.setdefault(replica, self._clock.monotonic())
            self._some_wait.set()
        elif self._since:
            self._since.pop(replica, None)

    async def _run(self) -> None:
        while True:
            if not self._since:
                self._some_wait.clear()
                await self._some_wait.wait()
            await asyncio.sleep(ROUND_SECONDS)
            await self._elect_all_ready()

    async def _elect_all_ready(self) -> None:
        """This is no part of `_run`, whose variables would keep deleted replicas alive."""
        ready = [
            each
            async for replica in iterate_with_pauses(list(self._since))
            if (each := self._election_if_ready(replica))
        ]
        silent: set[int] = set()
        for first in range(0, len(ready), ITEMS_PER_STEP):
            with suppress(RivvenError):  # The next round tries again.
                await self._elect(ready[first : first + ITEMS_PER_STEP], silent)

    def _election_if_ready(self, replica: Replica) -> _Leaderless | None:
        """Returns a leaderless replica's election state if the logs can be compared now.

        Returns None if the replica is not tracked or is offline, or while the election waits for a replica
        whose node is down.
        """
        row = replica.row
        if replica.deleted:
            self._since.pop(replica, None)
        if row is None or replica not in self._since or not replica.online:
            return None
        patient = self._clock.monotonic() - self._since[replica] < ABSENT_SECONDS
        if patient and exclude_nodes(row.election_candidates, self._metadata.image.nodes.alive):
            return None
        return _Leaderless(replica, row, patient)

    async def _elect(self, partitions: list[_Leaderless], silent: set[int]) -> None:
        """Collects the replicas' log ends, and submits them for an election in each partition whose awaited
        replicas have all answered.

        `silent` has the nodes that have failed to answer in this round, and are not asked again in it.
        """
        alive = self._metadata.image.nodes.alive
        questions = [(each.question, alive.intersection(each.row.election_candidates)) for each in partitions]
        answers = await self._log_ends.collect(questions, silent)
        complete: list[ComparedLogs] = []
        without_all: list[Replica] = []
        for (replica, row, patient), ends in zip(partitions, answers, strict=True):
            heard = [each.node_id for each in ends]
            # At first every replica must have answered. Later, the live members of the ISR are enough.
            if exclude_nodes(
                row.election_candidates if patient else row.crashed_isr_candidates(alive), heard
            ):
                continue
            complete.append(ComparedLogs(replica.log.key, row.leader_epoch, tuple(ends)))
            # A log that was compared with no other may lack records, which the operator should know.
            if len(heard) == 1 and exclude_nodes(row.election_candidates, heard):
                without_all.append(replica)
        if complete:
            await self._metadata.submit(ElectLongestLogs(tuple(complete)))
        if without_all:
            _log.warning(
                "%s: after its crash this node leads without a comparison, because no other replica answers."
                " If its disk has damaged the records of the last second, they are lost",
                first_few(without_all, 3),
            )
