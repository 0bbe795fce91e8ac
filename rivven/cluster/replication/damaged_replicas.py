"""Reports this node's offline replicas to the controller, and rebuilds damaged ones from their leaders."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow, exclude_nodes
from rivven.cluster.metadata.placement import FailReplicas
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.peer_interfaces import Membership
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication import follower_state
from rivven.cluster.replication.partition_work_queue import Backlog
from rivven.cluster.replication.replica import Replica
from rivven.core.tasks import Tasks
from rivven.errors import RivvenError
from rivven.log.epochs import LeaderEpochs
from rivven.telemetry import Metrics
from rivven_shared.listing import first_few

RETRY_SECONDS = 2.0
"""The backoff before retrying a replica directory that could not be created or replaced."""

_log = logging.getLogger("rivven.replication")


class Damage:
    """Handles damaged replicas on the event loop. `review` refreshes a replica's partition state and role."""

    def __init__(
        self,
        replicas: Replicas,
        metadata: MetadataService,
        membership: Membership,
        review: Callable[[Replica], None],
        metrics: Metrics,
    ) -> None:
        self._replicas = replicas
        self._metadata = metadata
        self._membership = membership
        self._review = review
        self._metrics = metrics
        self._reported: dict[Replica, int] = {}
        """The node epoch in which each damaged replica was reported to the controller.

        The controller forgets such reports when the node registers again.
        """
        self._reports = Backlog(self._report)
        self._repairs = Backlog(self._repair)

    def start(self, tasks: Tasks) -> None:
        tasks.spawn(self._reports.run(), "report damaged replicas")
        tasks.spawn(self._repairs.run(), "make damaged replicas anew")
        tasks.spawn(self._retry_creation(), "create refused replicas")

    def check_replica(self, replica: Replica) -> None:
        if replica.deleted:
            self._reported.pop(replica, None)
        elif self._needs_report(replica):
            self._reports.add(replica)
        elif self._may_replace_log(replica) or self._has_healed(replica):
            self._repairs.add(replica)

    def _needs_report(self, replica: Replica) -> bool:
        if replica.log.online:
            return False
        row, node_id = replica.row, self._membership.node_id
        forgotten = row is not None and not replica.busy and follower_state.failure_is_forgotten(row, node_id)
        return forgotten or self._reported.get(replica, 0) < replica.node_epoch

    def _may_replace_log(self, replica: Replica) -> bool:
        if replica.log.online or replica.busy or replica.disputed or replica.row is None:
            return False
        reported = self._reported.get(replica) == replica.node_epoch
        renews = follower_state.may_renew(replica.row, self._membership.node_id, reported=reported)
        return renews and self._replicas.directory.online

    def _has_healed(self, replica: Replica) -> bool:
        row, damaged = replica.row, self._replicas.directory.damaged
        if not damaged or row is None or replica.log.key not in damaged:
            return False
        # An ISR of one is no proof: an unclean election makes a replica its only member, whatever it holds.
        return replica.online and self._membership.node_id in row.synced and len(row.synced) > 1

    async def _report(self, replicas: list[Replica]) -> None:
        node_id, epoch = self._membership.node_id, self._membership.epoch
        if failed := [replica for replica in replicas if not replica.deleted and self._needs_report(replica)]:
            await self._metadata.submit(FailReplicas(node_id, epoch, tuple(each.log.key for each in failed)))
            for replica in failed:
                self._reported[replica] = epoch
                self._review(replica)
            self._log_unrepairable(failed)

    def _log_unrepairable(self, failed: list[Replica]) -> None:
        """Logs the offline replicas that cannot be rebuilt automatically, and so need the operator's
        decision.
        """
        node_id = self._membership.node_id
        last = {each: row for each in failed if (row := each.row) is not None and node_id in row.synced}
        if not last:
            return
        advice = "Stop this node and use `rivven log repair`, which gives up what this replica lacks"
        # After a common power failure, a node that has merely started late is such a replica.
        if others := sorted(
            {node for row in last.values() for node in exclude_nodes(row.election_candidates, (node_id,))}
        ):
            advice = (
                f"The replicas on node {', '.join(map(str, others))} are outside the ISR, but may have more:"
                " start those nodes and run `rivven cluster elect --unclean`. A `rivven log repair` here"
                " gives up what this replica lacks, and may make them cut it off too"
            )
        _log.error("%s: the only in-sync replica is offline. %s", first_few(list(last), 3), advice)

    async def _repair(self, replicas: list[Replica]) -> None:
        for replica in replicas:
            try:
                if self._may_replace_log(replica):
                    await self._replace_log(replica)
                elif self._has_healed(replica):
                    await self._replicas.delete_damaged(replica)
                    _log.info("%s is in sync again, and its damaged replica is removed", replica)
            except RivvenError as error:
                _log.error("the damaged replica of %s cannot be replaced yet: %s", replica, error)
                await asyncio.sleep(RETRY_SECONDS)
            self._review(replica)

    async def _replace_log(self, replica: Replica) -> None:
        assert replica.row is not None
        # The disk that `cluster replace` has given up may have no room for two copies.
        is_old = replica.log.key in self._replicas.old
        is_spare = is_old and not follower_state.predates_unclean_election(replica.log, replica.row)
        replica.busy = True
        try:
            await self._replicas.renew(
                replica, 0, LeaderEpochs(), keep="nothing" if is_spare else "all if offline"
            )
        finally:
            replica.busy = False
        self._reported.pop(replica, None)
        self._metrics.replica_renewals.value += 1
        if not is_spare:
            _log.warning(
                "%s is copied anew; %s.damaged is kept until it is in sync", replica, replica.log.path
            )

    async def _retry_creation(self) -> None:
        """Retries replicas that the disk failed to create, and reports them so that they leave the ISR."""
        replicas, node_id = self._replicas, self._membership.node_id
        while True:
            await asyncio.sleep(RETRY_SECONDS)
            if not replicas.unhosted:
                continue
            if replicas.directory.online:
                await replicas.sync_with(self._metadata.image, replicas.unhosted)
            image = self._metadata.image
            alive = image.nodes.alive
            missing = tuple(
                (topic_id, index)
                for topic_id in replicas.unhosted
                if (topic := image.topics_by_id.get(topic_id))
                for index, row in enumerate(topic.rows)
                if _blocks_others(row, node_id, alive) and replicas.partition(topic.name, index) is None
            )
            if missing:
                with suppress(RivvenError):
                    await self._metadata.submit(FailReplicas(node_id, self._membership.epoch, missing))


def _blocks_others(row: PartitionRow, node_id: int, alive: frozenset[int]) -> bool:
    """Whether other replicas wait for this one: to commit, or to compare their logs with it."""
    if node_id in row.synced:
        return bool(exclude_nodes(row.in_sync(alive) + row.crashed_isr_candidates(alive), (node_id,)))
    running = alive.intersection(exclude_nodes(row.hosts, row.failed))
    return row.leader == NO_LEADER and node_id in running and len(running) > 1
