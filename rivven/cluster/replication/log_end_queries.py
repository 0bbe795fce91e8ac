"""Asks the replicas of partitions without a leader where their logs end, and answers such questions."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Sequence
from uuid import UUID

from msgspec import Struct, msgpack

from rivven.cluster.metadata.partition_state import NO_LEADER, LogEnd
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.peer_interfaces import Buffers, Call, Membership, Peer, PeerCalls, decoded
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.replica import Replica
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError

ANSWER_SECONDS = 2.0


class EndAsked(Struct, frozen=True, array_like=True, gc=False):
    """One partition in a request for replicas' log ends (the call LOG_ENDS).

    Its answer is a `LogEnd`, or None if the replica cannot tell yet.
    """

    topic_id: UUID
    index: int
    leader_epoch: int
    epochs: int = 0
    """How many entries of `LogEnd.epochs` are wanted."""


class LogEnds:
    """Both sides of the call LOG_ENDS. It runs on the event loop."""

    def __init__(
        self, replicas: Replicas, metadata: MetadataService, membership: Membership, links: PeerCalls
    ) -> None:
        self._replicas = replicas
        self._metadata = metadata
        self._membership = membership
        self._links = links

    def start(self) -> None:
        self._links.serve(Call.LOG_ENDS, self._serve_log_ends)

    async def collect(
        self, questions: Sequence[tuple[EndAsked, Collection[int]]], silent: set[int]
    ) -> list[list[LogEnd]]:
        """Puts each question to its nodes, and returns the answers that it has got.

        `silent` has the nodes that are not asked, and gains those that fail to answer.
        """
        ends: list[list[LogEnd]] = [[] for _ in questions]
        by_node: defaultdict[int, list[int]] = defaultdict(list)
        for number, (_, nodes) in enumerate(questions):
            for node in nodes:
                by_node[node].append(number)

        async def ask(node: int) -> None:
            try:
                answers = await self._ask_node(node, [questions[number][0] for number in by_node[node]])
            except RivvenError:
                silent.add(node)
                return
            for number, answer in zip(by_node[node], answers, strict=True):
                if answer is not None:
                    ends[number].append(answer)

        await asyncio.gather(*map(ask, sorted(by_node.keys() - silent)))
        return ends

    async def _ask_node(self, node: int, asked: list[EndAsked]) -> list[LogEnd | None]:
        if node == self._membership.node_id:
            return await self._own_ends(asked)
        answer = await self._links.call(node, Call.LOG_ENDS, [msgpack.encode(asked)], ANSWER_SECONDS)
        return decoded(answer, list[LogEnd | None])

    async def _serve_log_ends(self, _peer: Peer, request: memoryview) -> Buffers:
        return [msgpack.encode(await self._own_ends(decoded(request, list[EndAsked])))]

    async def _own_ends(self, asked: list[EndAsked]) -> list[LogEnd | None]:
        return [self._own_end(each) async for each in iterate_with_pauses(asked)]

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
            epochs=tuple(epochs.between(0, end)[-asked.epochs :]) if asked.epochs else (),
        )
