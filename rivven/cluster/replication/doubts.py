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
from uuid import UUID

from msgspec import Struct, msgpack

from rivven.clock import Clock
from rivven.cluster.links import Buffers, Call, Links, Membership, Peer, decoded
from rivven.cluster.metadata.partition_state import NO_LEADER, LogEnd, PartitionRow, without
from rivven.cluster.metadata.placement import ComparedLogs, ElectLongestLogs
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.backlog import ITEMS_PER_STEP, named
from rivven.cluster.replication.replica import Replica
from rivven.core.tasks import Tasks
from rivven.core.turns import pausing
from rivven.errors import RivvenError

ABSENT_SECONDS = 10.0
"""How long a partition stays without a leader for the sake of a replica that may never return."""
ROUND_SECONDS = 0.1
ANSWER_SECONDS = 2.0

_log = logging.getLogger("rivven.replication")


class EndAsked(Struct, frozen=True, array_like=True, gc=False):
    """One partition in a request for replicas' log ends (the call LOG_ENDS).

    Its answer is a `LogEnd`, or None if the replica cannot tell yet.
    """

    topic_id: UUID
    index: int
    leader_epoch: int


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

    It also answers other nodes' requests for those ends. It runs on the event loop.
    """

    def __init__(
        self,
        replicas: Replicas,
        metadata: MetadataService,
        membership: Membership,
        links: Links,
        clock: Clock,
    ) -> None:
        self._replicas = replicas
        self._metadata = metadata
        self._membership = membership
        self._links = links
        self._clock = clock
        self._since: dict[Replica, float] = {}
        """Since when each local replica has been without a leader, for the replicas that may lack records
        after a crash.
        """
        self._some_wait = asyncio.Event()

    def start(self, tasks: Tasks) -> None:
        self._links.serve(Call.LOG_ENDS, self._answer)
        tasks.spawn(self._run(), "compare logs after a crash")

    def look_at(self, replica: Replica) -> None:
        """Starts or stops tracking a replica as one that needs an election by log comparison.

        Call it whenever the replica has received a new partition state.
        """
        row = replica.row
        if row is not None and row.leader == NO_LEADER and self._membership.node_id in row.doubted:
            self._since.setdefault(replica, self._clock.monotonic())
            self._some_wait.set()
        elif self._since:
            self._since.pop(replica, None)

    # -- asking ----------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        while True:
            if not self._since:
                self._some_wait.clear()
                await self._some_wait.wait()
            await asyncio.sleep(ROUND_SECONDS)
            ready = [
                each async for replica in pausing(list(self._since)) if (each := self._if_ready(replica))
            ]
            silent: set[int] = set()
            for first in range(0, len(ready), ITEMS_PER_STEP):
                with suppress(RivvenError):  # The next round tries again.
                    await self._elect(ready[first : first + ITEMS_PER_STEP], silent)

    def _if_ready(self, replica: Replica) -> _Leaderless | None:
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
        if patient and without(row.comparable, self._metadata.image.nodes.alive):
            return None
        return _Leaderless(replica, row, patient)

    async def _elect(self, partitions: list[_Leaderless], silent: set[int]) -> None:
        """Collects the replicas' log ends, and submits them for an election in each partition whose awaited
        replicas have all answered.

        `silent` has the nodes that have failed to answer in this round, and are not asked again in it.
        """
        alive = self._metadata.image.nodes.alive
        ends: dict[Replica, list[LogEnd]] = {each.replica: [] for each in partitions}

        async def ask(node: int) -> None:
            asked = [each for each in partitions if node in each.row.comparable]
            try:
                answers = await self._ends_at(node, [each.question for each in asked])
            except RivvenError:
                silent.add(node)
                return
            for each, answer in zip(asked, answers, strict=True):
                if answer is not None:
                    ends[each.replica].append(answer)

        nodes = {node for each in partitions for node in each.row.comparable}
        await asyncio.gather(*map(ask, sorted(nodes & alive - silent)))
        complete: list[ComparedLogs] = []
        without_all: list[Replica] = []
        for replica, row, patient in partitions:
            heard = [each.node_id for each in ends[replica]]
            # At first every replica must have answered. Later, the live members of the ISR are enough.
            if without(row.comparable if patient else row.in_doubt(alive), heard):
                continue
            complete.append(ComparedLogs(replica.log.key, row.leader_epoch, tuple(ends[replica])))
            # A log that was compared with no other may lack records, which the operator should know.
            if len(heard) == 1 and without(row.comparable, heard):
                without_all.append(replica)
        if complete:
            await self._metadata.submit(ElectLongestLogs(tuple(complete)))
        if without_all:
            _log.warning(
                "%s: after its crash this node leads without a comparison, because no other replica answers."
                " If its disk has damaged the records of the last second, they are lost",
                named(without_all),
            )

    async def _ends_at(self, node: int, asked: list[EndAsked]) -> list[LogEnd | None]:
        if node == self._membership.node_id:
            return [self._own_end(each) for each in asked]
        answer = await self._links.call(node, Call.LOG_ENDS, [msgpack.encode(asked)], ANSWER_SECONDS)
        return decoded(answer, list[LogEnd | None])

    # -- answering -------------------------------------------------------------------------------------------

    async def _answer(self, _peer: Peer, request: memoryview) -> Buffers:
        asked = decoded(request, list[EndAsked])
        return [msgpack.encode([self._own_end(each) async for each in pausing(asked)])]

    def _own_end(self, asked: EndAsked) -> LogEnd | None:
        """Returns the end of this node's replica for an election by log comparison, or None if the log could
        still change.

        It cannot change once this node knows that there is no leader, and is neither writing nor truncating
        it.
        """
        topic = self._metadata.image.topics_by_id.get(asked.topic_id)
        replica = None if topic is None else self._replicas.partition(topic.name, asked.index)
        if not isinstance(replica, Replica) or replica.row is None or replica.busy:
            return None
        if (replica.row.leader, replica.row.leader_epoch) != (NO_LEADER, asked.leader_epoch):
            return None
        log = replica.log
        if log.acknowledgeable_end < log.log_end_offset:
            return None  # A write is under way, and may fail.
        try:
            epochs = log.usable().epochs
        except RivvenError:
            return None  # It is offline. Once that is reported, nobody waits for it.
        end = log.log_end_offset
        last_epoch = epochs.epoch_for(end - 1)
        start = dict(epochs.entries)[last_epoch]
        return LogEnd(
            node_id=self._membership.node_id,
            node_epoch=replica.node_epoch,
            last_epoch=last_epoch,
            end=end,
            epoch_start=start,
            epoch_before=epochs.epoch_for(start - 1),
            log_start=log.log_start_offset,
        )
