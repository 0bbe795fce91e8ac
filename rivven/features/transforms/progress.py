"""Reads the groups of transforms: their lag, what they have lost, and who runs them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.transforms import Transform, group_of
from rivven.core.time_slices import iterate_with_pauses
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import stored_topic
from rivven.http.views.consumers import Consumers, Offsets
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType
from rivven_shared.lag import lag_of
from rivven_shared.transform_positions import has_lost_offsets


class Progress(NamedTuple):
    """What the group of a transform shows. The defaults stand for what is unknown."""

    lag: int | None = None
    deleted_ahead: int = 0
    """The offsets that are deleted unread, and that no runner has reported yet."""
    offsets_lost: bool = False
    without_runner: bool = False


async def measure_progress(
    call: AdminRequest, consumers: Consumers, image: MetadataImage, transforms: Sequence[Transform]
) -> dict[str, Progress]:
    """Returns the progress of these transforms by name, as far as the caller may see it.

    `transforms` is read before the offsets, so every offset that it knows of was committed by then.
    """
    committed = await consumers.committed(call, [group_of(each.name) for each in transforms])
    lost: set[str] = set()
    placed: list[tuple[Transform, Topic, dict[int, int]]] = []
    async for transform in iterate_with_pauses(transforms, 1):
        name = transform.current.deployment.input
        topic = image.topics.get(stored_topic(call, name))
        offsets = committed.get(group_of(transform.name))
        # OffsetFetch leaves out the topics that the caller may not describe, which would look like a loss.
        if topic is None or offsets is None or not _may_describe(call, topic):
            continue
        own = {index: offset for (each, index), offset in offsets.items() if each == name}
        if has_lost_offsets(transform.known_position, topic.topic_id.hex, own):
            lost.add(transform.name)
        if (positions := _positions(transform, topic, own)) is not None:
            placed.append((transform, topic, positions))
    inputs = {transform.current.deployment.input: topic.partitions for transform, topic, _ in placed}
    partitions = [(name, index) for name, count in inputs.items() for index in range(count)]
    starts, ends = await consumers.bounds(call, partitions)
    deserted = await _without_runner(call, consumers, transforms)
    found = {name: Progress(without_runner=True) for name in deserted}
    async for transform, topic, positions in iterate_with_pauses(placed, 1):
        lag, deleted = _compare(transform, topic, positions, starts, ends)
        found[transform.name] = Progress(lag, deleted, transform.name in lost, transform.name in deserted)
    return found


async def _without_runner(
    call: AdminRequest, consumers: Consumers, transforms: Sequence[Transform]
) -> set[str]:
    """Returns the names of the transforms whose runners are gone."""
    by_group = {group_of(each.name): each for each in transforms if each.state == "running"}
    groups = {
        name: m.ListGroupsResponse.ListedGroup(group_id=name, group_type="classic") for name in by_group
    }
    return {
        by_group[group].name
        for group, members in (await consumers.members(call, groups)).items()
        if by_group[group].lacks_runner(bool(members), call.now_ms)
    }


def _may_describe(call: AdminRequest, topic: Topic) -> bool:
    return call.access.sees(Operation.DESCRIBE, ResourceType.TOPIC, topic.name)


def _positions(transform: Transform, topic: Topic, committed: dict[int, int]) -> dict[int, int] | None:
    """Returns the next offset of each partition that is not simply read from its start. None if unknown."""
    deployment = transform.current.deployment
    if committed or transform.known_position is not None or deployment.start == "earliest":
        return committed
    if not deployment.input_id:
        return None  # It starts at the offsets that are the latest when a runner starts it.
    return dict(enumerate(deployment.start_offsets)) if deployment.input_id == topic.topic_id.hex else {}


def _compare(
    transform: Transform, topic: Topic, positions: dict[int, int], starts: Offsets, ends: Offsets
) -> tuple[int | None, int]:
    """Returns the lag, unless a leader is silent, and the deleted offsets that are not counted yet."""
    reported = transform.input_with_id(topic.topic_id.hex)
    counted_to = dict(reported.counted_to) if reported else {}
    lags, deleted = [], 0
    for index in range(topic.partitions):
        if (at := (transform.current.deployment.input, index)) not in ends:
            continue
        lags.append(lag_of(positions.get(index, 0), starts[at], ends[at]))
        if index in positions:
            deleted += max(0, starts[at] - max(positions[index], counted_to.get(index, 0)))
    return (sum(lags) if len(lags) == topic.partitions else None), deleted
