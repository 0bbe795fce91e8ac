"""A group of type `streams`. It adds a topology to the members, targets and assignments of its base."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from rivven.cluster.metadata.group_configs import STANDBYS, GroupConfigs
from rivven.cluster.metadata.image import MetadataImage
from rivven.groups.commands import Partitions, Subscription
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

    def succeeds(self, other: ConsumerMember | None) -> bool:
        return (
            isinstance(other, StreamsMember)
            and self.process_id == other.process_id
            and self.topology_epoch == other.topology_epoch
        )

    def wants_same(self, other: ConsumerMember | None) -> bool:
        return isinstance(other, StreamsMember) and self.succeeds(other) and self.endpoint == other.endpoint


class ApplicationRun(NamedTuple):
    """The state of one run of a streams application, from its first member's join until its last leaves."""

    assign_from_ms: int = 0
    """The date at which the initial rebalance delay ends, or 0 without one. The delay itself is timed by
    `StreamsGroup.delay_ends_ms`, on the monotonic clock."""
    shutdown_by: str = ""


class DelayTimed(Struct, frozen=True):
    """A volatile event: the group's initial delay ends at this time of the monotonic clock."""

    group_id: str
    ends_ms: int


class Description(NamedTuple):
    state: GroupState
    epoch: int
    target_epoch: int
    topology: StreamsTopology
    members: dict[str, tuple[StreamsMember, Assignment, Partitions, TaskOffsets]]


class StreamsGroup(ConsumerGroup):
    kind = "streams"
    event = StreamsStored
    members: dict[str, StreamsMember]  # type: ignore[assignment]

    def __init__(self, group_id: str) -> None:
        super().__init__(group_id)
        self.stored |= {Key.TOPOLOGY: {}, Key.RUN: {}}
        self.topology = StreamsTopology(0, {})
        self.delay_ends_ms: int | None = None
        self._readers: dict[str, str] = {}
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
        return image.of(GroupConfigs).value(self.group_id, STANDBYS, image.broker.static)

    def metadata_version(self, image: MetadataImage) -> object:
        return image.topics_version, self.standbys(image)

    def key_of(self, topic: str, image: MetadataImage) -> object:
        return TaskRole(self._readers[topic], True) if topic in self._readers else None

    def subscription_of(self, member: ConsumerMember) -> Subscription:
        return self._subscription

    def subscribed_topics(self) -> frozenset[str]:
        return frozenset(self._readers if self.members else ())

    def apply(self, event: ConsumerStored) -> None:
        super().apply(event)
        if event.key is Key.TOPOLOGY and event.value is not None:
            self.topology = event.value
            self._readers, self._subscription = self.topology.readers(), Subscription(self.topology.names())
            self.basis, self.revision = None, object()  # Void any running plan: it has the old topology.
