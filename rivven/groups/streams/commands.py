"""What the members of a streams group send, and what they are told. Declarations only."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from msgspec import Struct

from rivven.groups.commands import ConsumerHeartbeat
from rivven.groups.consumer.group import Owned
from rivven.groups.streams.topology import InternalTopic, StreamsStatus, StreamsTopology


class TaskRole(NamedTuple):
    """The key that replaces the topic id in a streams assignment, where tasks are stored like partitions."""

    subtopology: str
    active: bool


Task = tuple[str, int]
"""A task of a streams application: the id of its subtopology, and a partition number."""


class TaskOffsets(NamedTuple):
    """How far the local state of each task has got, and where its changelogs end."""

    reached: Mapping[Task, int] | None = None
    ends: Mapping[Task, int] | None = None


class StreamsHeartbeat(ConsumerHeartbeat, frozen=True):
    """A StreamsGroupHeartbeat request. A join has a `topology`, and all its topics as `names`."""

    topology: StreamsTopology | None = None
    process_id: str | None = None
    endpoint: tuple[str, int] | None = None
    tags: tuple[tuple[str, str], ...] | None = None
    offsets: TaskOffsets = TaskOffsets()
    shutdown: bool = False


class Host(NamedTuple):
    """An endpoint for interactive queries, with the partitions whose active and standby state it has."""

    endpoint: tuple[str, int]
    active: dict[str, list[int]]
    standby: dict[str, list[int]]


class StreamsReply(Struct, frozen=True):
    """The answer to a StreamsGroupHeartbeat. `assignment` is None if the member need not be told it again."""

    epoch: int
    interval_ms: int = 0
    assignment: Owned | None = None
    statuses: dict[StreamsStatus, str] = {}
    missing: tuple[InternalTopic, ...] = ()
    """The missing internal topics, which the caller creates with the member's permissions."""
    hosts_epoch: int = 0
    """The epoch of the target assignment that `hosts` describes."""
    hosts: tuple[Host, ...] = ()
