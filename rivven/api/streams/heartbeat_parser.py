"""Turns a StreamsGroupHeartbeat request into a command, and refuses one that exceeds the size limits."""

from __future__ import annotations

from rivven.api.request_context import RequestContext
from rivven.errors import InvalidRequest
from rivven.groups.commands import Partitions
from rivven.groups.consumer.assignors import Steps
from rivven.groups.consumer.heartbeats import JOIN
from rivven.groups.streams.commands import StreamsHeartbeat, Task, TaskOffsets, TaskRole
from rivven.groups.streams.topology import (
    TASKS_MAX,
    InternalTopic,
    StreamsTopology,
    Subtopology,
    check,
    invalid_topology,
)
from rivven.protocol import messages as m

SUBTOPOLOGIES_MAX = 500
"""Limit (Streams groups): subtopologies of a topology. Refusal: `STREAMS_INVALID_TOPOLOGY` (130)."""

ENTRIES_MAX = 10_000
"""The most topics, topic settings and copartition groups that one topology may list in total.

Limit (Streams groups): topics and their settings in a topology. Refusal: `STREAMS_INVALID_TOPOLOGY` (130).
"""

TEXT_BYTES_MAX = 255
"""The size limit of ids, hosts, tags and settings. A group's id is repeated in each of its stored records.

Limit (Streams groups): an id, host, tag or setting in a heartbeat, in bytes. Refusal: `INVALID_REQUEST` (42).
"""

TAGS_MAX = 32
"""Limit (Streams groups): tags of a member. Refusal: `INVALID_REQUEST` (42)."""

_Beat = m.StreamsGroupHeartbeatRequest


def read_heartbeat(context: RequestContext, request: _Beat) -> Steps[StreamsHeartbeat]:
    joins, endpoint = request.member_epoch == JOIN, request.user_endpoint
    if joins != (request.topology is not None) or (joins and not request.process_id):
        raise InvalidRequest(
            "a Streams heartbeat that joins the group needs a process id and a topology, and no other"
            " heartbeat may have a topology"
        )
    if len(request.client_tags or ()) > TAGS_MAX:
        raise InvalidRequest(f"a Streams group member may have at most {TAGS_MAX} tags")
    topology = (yield from _parse_topology(request.topology)) if request.topology else None
    reached = yield from _parse_task_offsets(request.task_offsets)
    ends = yield from _parse_task_offsets(request.task_end_offsets)
    return StreamsHeartbeat(
        group_id=_bounded_text(request.group_id),
        member_id=_bounded_text(request.member_id),
        epoch=request.member_epoch,
        client_id=context.client_id or "",
        client_host=f"/{context.session.host}",
        instance_id=request.instance_id,
        rack_id=request.rack_id,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        names=topology.names() if topology else None,
        owned=(yield from _parse_owned_tasks(request)),
        topology=topology,
        process_id=request.process_id and _bounded_text(request.process_id),
        endpoint=(_bounded_text(endpoint.host), endpoint.port) if endpoint else None,
        tags=None if request.client_tags is None else _parse_key_values(request.client_tags),
        offsets=TaskOffsets(reached, ends),
        shutdown=request.shutdown_application,
    )


def _parse_topology(sent: _Beat.Topology) -> Steps[StreamsTopology]:
    """Validates and converts a topology. All parts are sorted, so equal topologies compare equal."""
    if len(sent.subtopologies) > SUBTOPOLOGIES_MAX:
        raise invalid_topology(f"there are more than {SUBTOPOLOGIES_MAX} subtopologies")
    parts, entries = {}, 0
    for part in sorted(sent.subtopologies, key=lambda part: part.subtopology_id):
        if part.source_topic_regex:
            raise InvalidRequest(
                "the Streams group protocol cannot subscribe by regular expression: source topics by"
                " pattern need group.protocol=classic"
            )
        entries += len(part.source_topics) + len(part.repartition_sink_topics)
        for topic in part.state_changelog_topics + part.repartition_source_topics:
            entries += 1 + len(topic.topic_configs)
            yield
        for group in part.copartition_groups:
            entries += 1 + len(group.source_topics) + len(group.repartition_source_topics)
            yield
        if entries > ENTRIES_MAX:
            raise invalid_topology(f"there are more than {ENTRIES_MAX} topics and settings")
        if part.subtopology_id in parts:
            raise invalid_topology("two subtopologies have the same id")
        parts[_bounded_text(part.subtopology_id)] = Subtopology(
            tuple(sorted(part.source_topics)),
            (yield from _parse_internal_topics(part.repartition_source_topics)),
            tuple(sorted(part.repartition_sink_topics)),
            (yield from _parse_internal_topics(part.state_changelog_topics)),
            (yield from _parse_copartition_groups(part)),
        )
    topology = StreamsTopology(sent.epoch, parts)
    yield from check(topology)
    return topology


def _parse_internal_topics(topics: list[_Beat.TopicInfo]) -> Steps[tuple[InternalTopic, ...]]:
    found = []
    for each in topics:
        found.append(
            InternalTopic(
                each.name, each.partitions, each.replication_factor, _parse_key_values(each.topic_configs)
            )
        )
        yield
    return tuple(sorted(found))


def _parse_copartition_groups(part: _Beat.Subtopology) -> Steps[tuple[tuple[str, ...], ...]]:
    sources = dict(enumerate(part.source_topics))
    internal = dict(enumerate(topic.name for topic in part.repartition_source_topics))
    found = []
    for group in part.copartition_groups:
        names = [sources.get(index, "") for index in group.source_topics]
        names += [internal.get(index, "") for index in group.repartition_source_topics]
        if group.source_topic_regex or not all(names):
            raise invalid_topology("a copartition group names a topic that its subtopology does not read")
        found.append(tuple(sorted(set(names))))
        yield
    return tuple(sorted(found))


def _parse_owned_tasks(request: _Beat) -> Steps[Partitions | None]:
    lists = request.active_tasks, request.standby_tasks, request.warmup_tasks
    if lists == (None, None, None):
        return None
    if None in lists:
        raise InvalidRequest("a member must report its active, standby and warm-up tasks together, or none")
    owned, count = dict[TaskRole, list[int]](), 0
    for active, entries in zip((True, False, False), lists, strict=True):
        for entry in entries or ():
            if (count := count + max(1, len(entry.partitions))) > TASKS_MAX:
                raise InvalidRequest(f"a Streams group member may report at most {TASKS_MAX} tasks")
            owned.setdefault(TaskRole(entry.subtopology_id, active), []).extend(entry.partitions)
            yield
    return {role: frozenset(indexes) for role, indexes in owned.items()}


def _parse_task_offsets(entries: list[_Beat.TaskOffset] | None) -> Steps[dict[Task, int] | None]:
    if entries is None:
        return None
    if len(entries) > TASKS_MAX:
        raise InvalidRequest(f"a Streams group member may report the offsets of at most {TASKS_MAX} tasks")
    offsets = {}
    for entry in entries:
        offsets[_bounded_text(entry.subtopology_id), entry.partition] = entry.offset
        yield
    return offsets


def _parse_key_values(entries: list[_Beat.KeyValue]) -> tuple[tuple[str, str], ...]:
    return tuple(sorted((_bounded_text(entry.key), _bounded_text(entry.value)) for entry in entries))


def _bounded_text(text: str) -> str:
    if len(text.encode()) > TEXT_BYTES_MAX:
        raise InvalidRequest(
            f"an id, host, tag or setting in a Streams heartbeat may have at most {TEXT_BYTES_MAX} bytes"
        )
    return text
