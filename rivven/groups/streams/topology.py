"""The topology of a Kafka Streams application, and the tasks and internal topics that it needs. Pure.

Each of the subtopologies (`parts`) reads *source* topics of the user or *repartition* topics that a
subtopology writes. A *changelog* topic backs up a task's state. Repartition and changelog topics are
*internal*: they are created for the application. *Copartitioned* topics are joined, so they need equal
partition counts. A topic's *size* is its partition count.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import NamedTuple

from msgspec import Struct

from rivven.cluster.metadata.topic_names import RESERVED_TOPICS, name_problem
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.consumer.assignors import Steps
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven_shared.listing import first_few

TASKS_MAX = 10_000
"""Limit (Streams groups): tasks of a topology. Refusal: the status `INCORRECTLY_PARTITIONED_TOPICS`."""

NAMES_SHOWN = 5
"""The most topic names that one error or status message lists."""


class StreamsStatus(IntEnum):
    """What a member is told about its group, with Kafka's codes."""

    STALE_TOPOLOGY = 0
    MISSING_SOURCE_TOPICS = 1
    INCORRECTLY_PARTITIONED_TOPICS = 2
    MISSING_INTERNAL_TOPICS = 3
    SHUTDOWN_APPLICATION = 4
    ASSIGNMENT_DELAYED = 5


class InternalTopic(NamedTuple):
    """A repartition or changelog topic. The broker chooses `partitions` and `replication_factor` if 0."""

    name: str
    partitions: int = 0
    replication_factor: int = 0
    configs: tuple[tuple[str, str], ...] = ()


class Subtopology(NamedTuple):
    """A part of a streams topology. It has one task for each partition of its largest input topic."""

    sources: tuple[str, ...] = ()
    repartition_sources: tuple[InternalTopic, ...] = ()
    repartition_sinks: tuple[str, ...] = ()
    changelogs: tuple[InternalTopic, ...] = ()
    copartitioned: tuple[tuple[str, ...], ...] = ()

    @property
    def inputs(self) -> list[str]:
        return [*self.sources, *(topic.name for topic in self.repartition_sources)]

    @property
    def names(self) -> list[str]:
        return [*self.inputs, *self.repartition_sinks, *(topic.name for topic in self.changelogs)]


class StreamsTopology(NamedTuple):
    """An application's subtopologies by id, with the epoch that the application has given this version."""

    epoch: int
    parts: dict[str, Subtopology]

    def names(self) -> frozenset[str]:
        return frozenset(name for part in self.parts.values() for name in part.names)

    def readers(self) -> dict[str, str]:
        """Topic -> the id of the subtopology that reads it."""
        return {name: key for key, part in self.parts.items() for name in part.inputs}


class TaskLayout(Struct, frozen=True):
    """The partition and task counts of a streams topology, given the topics that exist. If `problem` has an
    entry, the topology cannot run yet and has no tasks.
    """

    sizes: dict[str, int] = {}
    """The partition count of each input and changelog topic."""
    tasks: dict[str, int] = {}
    """The number of tasks of each subtopology."""
    problem: dict[StreamsStatus, str] = {}
    missing: tuple[InternalTopic, ...] = ()
    """The internal topics that have yet to be created."""


def invalid_topology(reason: str) -> RivvenError:
    return RivvenError(f"the topology is not valid: {reason}", ErrorCode.STREAMS_INVALID_TOPOLOGY)


def check(topology: StreamsTopology) -> Steps[None]:
    """Refuse a topology that could not run, whichever topics exist."""
    parts = topology.parts.values()
    readers = topology.readers()
    if not parts or not all(part.inputs for part in parts):
        raise invalid_topology("the topology is empty, or a subtopology reads nothing")
    # `readers` has each topic once, so it is shorter than all inputs if one is repeated.
    if len(readers) < sum(len(part.inputs) for part in parts):
        raise invalid_topology("a topic is read twice, but may be the input of only one subtopology")
    for part in parts:
        for name in part.names:
            if problem := name_problem(name):
                raise invalid_topology(problem)
            if (
                strip_namespace_prefix(name) in RESERVED_TOPICS
            ):  # `local` strips the prefix of the tenant's namespace.
                raise invalid_topology(f"{strip_namespace_prefix(name)} belongs to the broker")
            yield
        # A changelog needs one partition for each task, so only the broker can size it.
        if any(topic.partitions for topic in part.changelogs):
            raise invalid_topology(
                "a changelog topic states its number of partitions, which only the broker may choose"
            )
        if any(topic.partitions < 0 for topic in part.repartition_sources):
            raise invalid_topology("a repartition topic's number of partitions is negative")
    # Sizes spread from the sources along the repartition topics, so an input without one has no writer.
    sizes = yield from _input_sizes(topology, {name: 1 for part in parts for name in part.sources})
    if unwritten := [name for name in readers if name not in sizes]:
        raise invalid_topology(
            "no records can reach these repartition topics from a source topic:"
            f" {_abbreviate_names(unwritten)}"
        )


def lay_out(topology: StreamsTopology, topics: Mapping[str, Topic]) -> Steps[TaskLayout]:
    """Computes the tasks and the internal topics of a topology, from the topics that exist."""
    names = [name for part in topology.parts.values() for name in part.sources]
    if absent := [name for name in names if name not in topics]:
        return TaskLayout(
            problem={
                StreamsStatus.MISSING_SOURCE_TOPICS: f"source topics are missing: {_abbreviate_names(absent)}"
            }
        )
    sources = {name: topics[name].partitions for name in names}
    sizes = yield from _input_sizes(topology, sources)
    tasks = {}
    internal = {}
    for key, part in topology.parts.items():
        if unequal := _copartition(part, sizes):
            return _partition_mismatch(
                f"these topics need the same number of partitions: {_abbreviate_names(unequal)}"
            )
        tasks[key] = max(sizes[name] for name in part.inputs)
        internal.update({topic.name: topic for topic in part.repartition_sources})
        yield
    inputs = set(sizes)
    for key, part in topology.parts.items():
        for topic in part.changelogs:
            if topic.name not in inputs:  # A table may use its source as its changelog.
                internal[topic.name] = topic
                sizes[topic.name] = max(tasks[key], sizes.get(topic.name, 0))
    if sum(tasks.values()) > TASKS_MAX:
        return _partition_mismatch(f"the partitions make more than {TASKS_MAX} tasks")
    missing = []
    for name, topic in internal.items():
        if name not in topics:
            missing.append(topic._replace(partitions=sizes[name]))
        elif topics[name].partitions != sizes[name]:
            return _partition_mismatch(
                f"{strip_namespace_prefix(name)} has {topics[name].partitions} partitions,"
                f" but needs {sizes[name]}"
            )
        yield
    if missing:
        text = f"internal topics are missing: {_abbreviate_names([topic.name for topic in missing])}"
        return TaskLayout(sizes, {}, {StreamsStatus.MISSING_INTERNAL_TOPICS: text}, tuple(missing))
    return TaskLayout(sizes, tasks)


def _input_sizes(topology: StreamsTopology, sources: dict[str, int]) -> Steps[dict[str, int]]:
    """Returns the partition count of each input topic. A repartition topic that states none gets the largest
    count among the inputs that lead to it."""
    readers = topology.readers()
    unvisited = topology.parts.copy()
    sizes = sources.copy()
    for part in topology.parts.values():
        sizes.update({topic.name: topic.partitions for topic in part.repartition_sources if topic.partitions})
    # Largest first, so that the first size to reach a repartition topic is the largest that leads to it.
    for first in sorted(sizes, key=sizes.__getitem__, reverse=True):
        reached = [first]
        while reached:
            # Follow the topic to the subtopology that reads it, once, and on to the topics that it writes.
            for name in unvisited.pop(readers[reached.pop()], Subtopology()).repartition_sinks:
                if name in readers and name not in sizes:
                    sizes[name] = sizes[first]
                    reached.append(name)
            yield
    return sizes


def _copartition(part: Subtopology, sizes: dict[str, int]) -> list[str]:
    """Resize the repartition topics that are joined with others. Returns topics that still differ."""
    flexible = {topic.name for topic in part.repartition_sources if not topic.partitions}
    for names in part.copartitioned:
        # The topics with a fixed size decide. If there is none, the largest of the others does.
        size = max((sizes[name] for name in set(names) - flexible or names), default=0)
        sizes.update(dict.fromkeys(flexible.intersection(names), size))
    return next((list(names) for names in part.copartitioned if len(set(map(sizes.get, names))) > 1), [])


def _partition_mismatch(text: str) -> TaskLayout:
    return TaskLayout(problem={StreamsStatus.INCORRECTLY_PARTITIONED_TOPICS: text})


def _abbreviate_names(names: list[str]) -> str:
    shown = [strip_namespace_prefix(name) for name in names[:NAMES_SHOWN]]
    return first_few(shown, NAMES_SHOWN, total=len(names))
