"""What clients are told about brokers and about the replicas of partitions.

In a cluster this comes from the committed metadata, so all nodes say the same. A single node has neither
nodes nor partition states there, and describes itself.

A node that is cut off does not name itself as leader of partitions that it gave up, and cannot know the new
leader. Clients keep asking the node that they are connected to, so it disconnects those that persist.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, NamedTuple

from rivven.api.connection_session import ListenerFacts
from rivven.api.request_context import RequestContext
from rivven.clock import SystemClock
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow, exclude_nodes
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.errors import ErrorCode
from rivven.protocol import messages as m

if TYPE_CHECKING:
    from rivven.cluster.peer_interfaces import Membership

LEADER_MOVED = frozenset({ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH})
"""The error codes for which a response also names the partition's current leader (KIP-951)."""

NO_QUORUM = frozenset({ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT})
"""The errors of a metadata change while there is no controller. Only admin clients expect these."""

STAY_MS, STAY_REQUESTS = 2_000, 3
"""A client that has asked a cut-off node for leaders this long and this often is disconnected."""
FORGET_MS = 30_000
"""After this time, the count of a client's leader lookups at a cut-off node restarts.

Periodic metadata refreshes therefore do not add up to a disconnect.
"""
AWAY_MS = 2_000
"""The throttle time sent when a cut-off node disconnects a client. Java avoids a throttled node."""

_Redirecting = m.ProduceResponse | m.FetchResponse | m.ShareFetchResponse | m.ShareAcknowledgeResponse
_Redirected = (
    m.ProduceResponse.PartitionProduceResponse
    | m.FetchResponse.PartitionData
    | m.ShareFetchResponse.Partition
    | m.ShareAcknowledgeResponse.Partition
)


class Endpoint(NamedTuple):
    """A broker's address on one listener. The fields have the names that the messages use."""

    node_id: int
    host: str
    port: int
    rack: str | None


class Brokers(NamedTuple):
    """The brokers at one moment, as the clients of one listener see them."""

    node_id: int
    controller: int
    endpoints: dict[int, Endpoint]
    alive: frozenset[int]
    unlisted: frozenset[int]
    """Live nodes that have no listener of this name."""
    cut_off: frozenset[int] = frozenset()
    """The nodes on this machine, while this node is cut off from the cluster."""

    def describe[
        Entry: (
            m.MetadataResponse.MetadataResponsePartition,
            m.DescribeTopicPartitionsResponse.DescribeTopicPartitionsResponsePartition,
        )
    ](self, entry: Entry, topic: Topic, replicas: Replicas) -> Entry:
        """Fill in and return a partition's entry of Metadata or DescribeTopicPartitions."""
        entry.leader_id = NO_LEADER
        if topic.rows:
            row = topic.rows[entry.partition_index]
            gone = row.leader in self.cut_off and _should_report_leaderless(
                row, self.node_id, replicas.partition(topic.name, entry.partition_index)
            )
            if row.leader in self.endpoints and not gone:
                entry.leader_id = row.leader
            entry.leader_epoch = row.leader_epoch
            entry.replica_nodes = list(row.replicas)
            entry.isr_nodes = list(row.in_sync(self.alive))
            entry.offline_replicas = [
                node for node in row.replicas if node not in self.alive or node in row.failed
            ]
        else:
            partition = replicas.partition(topic.name, entry.partition_index)
            entry.replica_nodes = [self.node_id]
            if partition is not None and partition.online:
                entry.leader_id, entry.leader_epoch = self.node_id, partition.leader_epoch
                entry.isr_nodes = [self.node_id]
            elif partition is not None:
                entry.offline_replicas = [self.node_id]
        if entry.leader_id == NO_LEADER:
            entry.error_code = ErrorCode.LEADER_NOT_AVAILABLE
        return entry


class Topology:
    """Describes brokers and leaders from the current `image`. A single node has no `membership`."""

    def __init__(
        self,
        node_id: int,
        image: Callable[[], MetadataImage],
        membership: Membership | None = None,
        replicas: Replicas | None = None,
        monotonic: Callable[[], float] = SystemClock.monotonic,
    ) -> None:
        self._monotonic = monotonic
        self.node_id = node_id
        self.membership = membership
        self._image = image
        self._replicas = replicas

    def brokers(self, listener: ListenerFacts) -> Brokers:
        """Returns the live brokers.

        If the controller is not among them, this node is reported as the controller, because any node accepts
        changes.
        """
        nodes = self._image().nodes
        endpoints = {node: found for node in sorted(nodes.alive) if (found := self.endpoint(node, listener))}
        controller = NO_LEADER if self.membership is None else self.membership.controller
        if controller not in endpoints:
            controller = self.node_id
            endpoints[controller] = self.own_endpoint(listener)
        unlisted = nodes.alive.difference(endpoints)
        cut_off = frozenset(filter(self._shares_machine, endpoints) if self.cut_off else ())
        return Brokers(self.node_id, controller, endpoints, nodes.alive, unlisted, cut_off)

    def fenced(self, listener: ListenerFacts) -> list[Endpoint]:
        """The last addresses of the registered nodes that are not alive."""
        return [
            _endpoint(node_id, *node.endpoints[listener.name], node.rack, listener)
            for node_id, node in sorted(self._image().nodes.by_id.items())
            if not node.alive and listener.name in node.endpoints
        ]

    @property
    def draining(self) -> bool:
        """Whether this node takes no new replicas."""
        node = self._image().nodes.by_id.get(self.node_id)
        return node is not None and node.draining

    def own_endpoint(self, listener: ListenerFacts) -> Endpoint:
        node = self._image().nodes.by_id.get(self.node_id)
        rack = None if node is None else node.rack
        return _endpoint(self.node_id, listener.advertised_host, listener.advertised_port, rack, listener)

    def endpoint(self, node_id: int, listener: ListenerFacts) -> Endpoint | None:
        """Where a client of this listener reaches a node, if it is alive and has a listener of that name."""
        if node_id == self.node_id:
            return self.own_endpoint(listener)
        node = self._image().nodes.by_id.get(node_id)
        if node is None or not node.alive or listener.name not in node.endpoints:
            return None
        return _endpoint(node_id, *node.endpoints[listener.name], node.rack, listener)

    def rows(self, name: str) -> tuple[PartitionRow, ...]:
        topic = self._image().topics.get(name)
        return () if topic is None else topic.rows

    def leader(self, topic: str, index: int) -> int:
        """Returns the leader to report for a replicated partition, or NO_LEADER if it has stepped down."""
        row = self.rows(topic)[index]
        gone = self.cut_off and self._shares_machine(row.leader)
        return (
            NO_LEADER
            if gone and _should_report_leaderless(row, self.node_id, self._local_replica(topic, index))
            else row.leader
        )

    def add_current_leader(
        self, response: _Redirecting, entry: _Redirected, topic: str, index: int, listener: ListenerFacts
    ) -> None:
        """Add the leader to an entry of Produce or Fetch, which saves the client a Metadata request."""
        rows = self.rows(topic)
        endpoint = self.endpoint(self.leader(topic, index), listener) if 0 <= index < len(rows) else None
        if endpoint is None:
            return
        # Each response has its own classes, and mypy cannot know that the entry belongs to this one.
        leader = response.LeaderIdAndEpoch(leader_id=endpoint.node_id, leader_epoch=rows[index].leader_epoch)
        entry.current_leader = leader
        if all(named.node_id != endpoint.node_id for named in response.node_endpoints):
            response.node_endpoints.append(response.NodeEndpoint(**endpoint._asdict()))  # type: ignore[arg-type]

    # -- being cut off ---------------------------------------------------------------------------------------

    @property
    def cut_off(self) -> bool:
        return self._replicas is not None and self._replicas.cut_off

    def may_have_stale_leader(self, topic: str, index: int | None = None) -> bool:
        """Whether a partition's leader may have changed without this node's knowledge, so that the client
        should ask another node.

        Without an `index`, any partition of the topic counts.
        """
        rows = self.rows(topic)
        return not rows or any(
            len(rows[each].replicas) > 1 and not ((copy := self._local_replica(topic, each)) and copy.leads)
            for each in (range(len(rows)) if index is None else (index,))
        )

    def disconnect_if_stuck(
        self,
        context: RequestContext,
        response: m.MetadataResponse | m.FindCoordinatorResponse,
        *,
        close: bool = True,
    ) -> None:
        """Counts a client's leader lookup while this node is cut off from the cluster.

        A client that keeps asking is throttled and disconnected, so that it tries another node.
        """
        session, steady_ms = context.session, round(1000 * self._monotonic())
        since_ms, count = session.asked_in_vain
        if not count or steady_ms - since_ms >= FORGET_MS:
            since_ms, count = steady_ms, 0
        session.asked_in_vain = since_ms, count + 1
        if count + 1 >= STAY_REQUESTS and steady_ms - since_ms >= STAY_MS:
            session.asked_in_vain, response.throttle_time_ms = (0, 0), AWAY_MS
            if close:
                session.closing = session.closing or "this node is cut off, and others may know the leaders"

    def _local_replica(self, topic: str, index: int) -> Partition | None:
        return None if self._replicas is None else self._replicas.partition(topic, index)

    def _shares_machine(self, node_id: int) -> bool:
        nodes = self._image().nodes.by_id
        return {node_id, self.node_id} <= nodes.keys() and nodes[node_id].machine == nodes[
            self.node_id
        ].machine

    # -- reading from followers (KIP-392) --------------------------------------------------------------------

    def nodes_in_client_rack(self, rack: str, listener: ListenerFacts) -> list[int]:
        """The nodes in a client's rack, unless this node is in that rack too."""
        if not self.has_controller_lease or self.own_endpoint(listener).rack == rack:
            return []
        return [node.node_id for node in self.brokers(listener).endpoints.values() if node.rack == rack]

    def is_follower_current(self, partition: Partition) -> bool:
        """Whether a synced follower still gets new records, so that its consumers are not left behind."""
        row = partition.row
        return row is not None and self.has_controller_lease and row.leader not in (NO_LEADER, self.node_id)

    @property
    def has_controller_lease(self) -> bool:
        """Whether this node holds its lease from the controller.

        Without it, it cannot know the in-sync replicas.
        """
        return self.membership is not None and self.membership.leased


def _endpoint(node_id: int, host: str, port: int, rack: str | None, listener: ListenerFacts) -> Endpoint:
    """Build an endpoint. Nodes register the root's host, so the client's namespace label is added here."""
    return Endpoint(node_id, listener.label + host, port, rack)


def _should_report_leaderless(row: PartitionRow, node_id: int, copy: Partition | None) -> bool:
    """Whether this node, while cut off from the cluster, reports a partition as having no leader although the
    metadata names one on this machine.

    For another process of the machine it does so if there are other in-sync replicas, or clients would cycle
    among the machine's processes.
    """
    if row.leader != node_id:
        return len(row.synced) > 1
    return copy is None or not copy.leads


def read_replica(partition: Partition, offset: int, near: Collection[int]) -> int:
    """Returns an in-sync follower among `near` that has the log up to `offset`, or -1."""
    row = partition.row
    assert row is not None
    remote = partition.remote
    if remote is not None and remote.is_tiered and (remote.log is None or offset < remote.end):
        return -1  # Followers may have deleted the offset, and only the leader reads the bucket.
    for node in exclude_nodes(row.in_sync(near), row.removing):
        if partition.follower_end(node) >= offset:
            return node
    return -1
