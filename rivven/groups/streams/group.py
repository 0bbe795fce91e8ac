"""The state of a streams group: a `ConsumerGroup` whose members are assigned tasks instead of partitions.

It stores two more records: the topology and the run. The *run* (`ApplicationRun`) lasts from the first
member's join until the last member leaves.

The inherited `basis` holds the inputs of the current targets, and `revision` is a token that a running
computation of targets must still match.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from rivven.cluster.metadata.group_configs import STANDBYS, GroupConfigs
from rivven.cluster.metadata.image import MetadataImage
from rivven.groups.commands import GroupCommand, Partitions, Subscription
from rivven.groups.consumer.group import Assignment, ConsumerGroup, ConsumerMember
from rivven.groups.events import ConsumerStored, Key, StreamsStored
from rivven.groups.group import GroupState
from rivven.groups.streams.commands import TaskOffsets, TaskRole
from rivven.groups.streams.topology import StreamsTopology


class StreamsMember(ConsumerMember, frozen=True, omit_defaults=True):
    """One thread of an application. The threads of a process share their local state."""

    process_id: str = ""
    topology_epoch: int = 0
    endpoint: tuple[str, int] | None = None
    tags: tuple[tuple[str, str], ...] = ()

    def may_take_over_from(self, other: ConsumerMember | None) -> bool:
        """Whether this member may take over the tasks of `other`: both have the same process and topology
        epoch.
        """
        return (
            isinstance(other, StreamsMember)
            and self.process_id == other.process_id
            and self.topology_epoch == other.topology_epoch
        )

    def needs_same_target(self, other: ConsumerMember | None) -> bool:
        """Whether replacing `other` by this member needs no new target assignment."""
        return (
            isinstance(other, StreamsMember)
            and self.may_take_over_from(other)
            and self.endpoint == other.endpoint
        )


class ApplicationRun(NamedTuple):
    """The state of one run of a streams application, from its first member's join until its last leaves."""

    assign_from_ms: int = 0
    """The date at which the initial rebalance delay ends, or 0 without one. The delay itself is timed by
    `StreamsGroup.delay_ends_ms`, on the monotonic clock."""
    shutdown_by: str = ""
    """The id of the member that has asked the whole application to shut down, or empty."""


class DelayTimed(Struct, frozen=True):
    """A volatile event: the group's initial delay ends at this time of the monotonic clock."""

    group_id: str
    ends_ms: int


class Description(NamedTuple):
    """A streams group as StreamsGroupDescribe reports it."""

    state: GroupState
    epoch: int
    target_epoch: int
    topology: StreamsTopology
    members: dict[str, tuple[StreamsMember, Assignment, Partitions, TaskOffsets]]
    """By member id: the member, its current assignment, its target assignment and its task offsets."""


class StreamsGroup(ConsumerGroup):
    """A group of a Kafka Streams application's threads, with their topology and their tasks."""

    kind = "streams"
    event = StreamsStored
    members: dict[str, StreamsMember]  # type: ignore[assignment]

    def __init__(self, group_id: str) -> None:
        super().__init__(group_id)
        self.stored |= {Key.TOPOLOGY: {}, Key.RUN: {}}
        self.topology = StreamsTopology(0, {})
        self.delay_ends_ms: int | None = None
        """When the initial rebalance delay ends, on the monotonic clock. None until a heartbeat has set
        it."""
        self._readers: dict[str, str] = {}
        """By input topic: the id of the subtopology that reads it."""
        self._subscription = Subscription()

    @property
    def run(self) -> ApplicationRun:
        run: ApplicationRun = self.stored[Key.RUN].get("", ApplicationRun())
        return run

    @property
    def state(self) -> GroupState:
        return GroupState.NOT_READY if self.members and not any(self.targets.values()) else super().state

    def describe(self) -> Description:
        members = {
            key: (
                member,
                self.assignments[key],
                self.targets.get(key, {}),
                self.reports.get(key, TaskOffsets()),
            )
            for key, member in self.members.items()
        }
        return Description(self.state, self.epoch, self.target.epoch, self.topology, members)

    def standbys(self, image: MetadataImage) -> int:
        """The configured number of standby tasks for each stateful task."""
        return image.of(GroupConfigs).value(self.group_id, STANDBYS, image.broker.static)

    def metadata_version(self, image: MetadataImage) -> object:
        return image.topics_version, self.standbys(image)

    def key_of(self, topic: str, image: MetadataImage) -> object:
        """The key, in an assignment, of the active tasks that read this topic. None if no task reads it."""
        return TaskRole(self._readers[topic], True) if topic in self._readers else None

    def subscription_of(self, member: ConsumerMember) -> Subscription:
        return self._subscription

    def subscribed_topics(self) -> frozenset[str]:
        return frozenset(self._readers if self.members else ())

    def apply(self, event: ConsumerStored) -> None:
        super().apply(event)
        if event.key is Key.TOPOLOGY and event.value is not None:
            self.topology = event.value
            self._readers = self.topology.readers()
            self._subscription = Subscription(self.topology.names())
            # Void the targets, and any running computation of them, because both have the old topology.
            self.basis = None
            self.revision = object()


class DescribeStreams(GroupCommand[Description | None], frozen=True):
    """Describes a streams group. Answered with a `Description`, or None if there is none."""
