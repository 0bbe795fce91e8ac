"""Starts the coordinators of groups and transactions, and removes the offsets of deleted topics."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

from rivven.app.services import Services, Stage
from rivven.clock import Clock
from rivven.cluster.metadata.image import coordinator_leads
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_names import GROUP_TOPIC, is_soft_deleted
from rivven.cluster.metadata.topics import TopicCreated, TopicDeleted, TopicRenamed
from rivven.cluster.partition import Partition
from rivven.cluster.peer_interfaces import Call
from rivven.cluster.replicas import Replicas
from rivven.core.tasks import Tasks
from rivven.groups.lag_evidence import GroupEvidence, Throttle, WaitingRecord
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import group_settings
from rivven.http.relay.lag_questions import FindWaitingRecords, InspectGroup, ListThrottles
from rivven.transactions.markers import Markers
from rivven.transactions.service import AbortOngoing, Transactions
from rivven.transactions.state import AbortTransaction

if TYPE_CHECKING:
    from rivven.background.consumer_lag import ConsumerLag

GROUP_TOPIC_CONFIGS = {"cleanup.policy": "compact", "segment.bytes": "104857600"}
"""The settings of `__consumer_offsets`, which are Kafka's: compacted, in segments small enough to be
compacted soon.
"""


async def start_groups(s: Services) -> None:
    s.groups = await open_groups(s.metadata, s.replicas, s.clock, s.tasks)
    s.on_stop(Stage.WORK, s.groups.close)
    s.groups.report_to(s.metrics)

    @cache
    def lag() -> ConsumerLag:
        from rivven.background.consumer_lag import ConsumerLag  # Only a scrape needs this.

        return ConsumerLag(s)

    s.metrics.refreshers.append(lambda: lag().refresh())
    if s.links is not None:
        s.links.serve(Call.BOUNDS, lambda peer, request: lag().answer_bounds_request(peer, request))
    _answer_lag_questions(s)


def _answer_lag_questions(s: Services) -> None:
    """The handlers are imported with the first question, because only an explanation needs them."""

    async def group(asked: InspectGroup) -> GroupEvidence:
        from rivven.background.lag_evidence import inspect_group

        return await inspect_group(s, asked.group_id)

    async def records(asked: FindWaitingRecords) -> list[WaitingRecord | None]:
        from rivven.background.lag_evidence import find_waiting_records

        return await find_waiting_records(s, asked.positions)

    async def throttles(asked: ListThrottles) -> list[Throttle]:
        from rivven.background.lag_evidence import list_throttles

        return await list_throttles(s, asked.prefix, asked.principals, asked.topics)

    s.questions.add(InspectGroup.answered_by(group))
    s.questions.add(FindWaitingRecords.answered_by(records))
    s.questions.add(ListThrottles.answered_by(throttles))


def start_transactions(s: Services) -> None:
    markers = Markers(s.metadata, s.replicas, s.groups.submit_to, s.links, s.membership, s.clock, s.metrics)
    s.transactions = Transactions(s.metadata, s.replicas, markers, s.links, s.clock, s.tasks, s.metrics)

    async def abort(asked: AbortOngoing) -> None:
        await s.transactions.submit(AbortTransaction(asked.id))

    s.questions.add(AbortOngoing.answered_by(abort))
    s.on_stop(Stage.WORK, s.transactions.close)
    s.transactions.start()
    if s.cluster is not None and s.cluster.membership is not None:
        s.cluster.membership.shards_settled = lambda: _count_settled_shards(s)


def shards_loading(s: Services) -> int:
    """The partitions of the coordinators' topics that this node leads, and has not finished loading."""
    if s.cluster is None:
        return s.groups.shards_loading() + s.transactions.shards_loading()
    return max(0, coordinator_leads(s.metadata.image)[s.config.node.id] - _count_settled_shards(s))


def _count_settled_shards(s: Services) -> int:
    return s.groups.shards_settled() + s.transactions.shards_settled()


async def open_groups(
    metadata: MetadataService, replicas: Replicas, clock: Clock, tasks: Tasks
) -> GroupCoordinator:
    """Create the offsets topic if it is missing, and start the group coordinator on its partitions."""
    count = metadata.static_broker_values["offsets.topic.num.partitions"]
    assert isinstance(count, int)
    topic = await metadata.create_internal_topic(GROUP_TOPIC, count, GROUP_TOPIC_CONFIGS)
    if not topic.rows:
        await replicas.ensure(topic)
    groups = GroupCoordinator(
        topic.partitions,
        None if topic.rows else lambda index: replicas.leader(GROUP_TOPIC, index),
        group_settings(metadata.static_broker_values),
        clock,
        tasks,
        lambda name: name in metadata.image.topics,
        lambda: metadata.image,
    )
    groups.start()
    if topic.rows:
        _follow_leadership(replicas, groups)
    _forget_offsets_of_deleted_topics(metadata, groups, tasks)
    return groups


def _follow_leadership(replicas: Replicas, groups: GroupCoordinator) -> None:
    def on_role_change(partition: Partition) -> None:
        if partition.topic_name == GROUP_TOPIC:
            groups.follow_role(partition)

    replicas.on_role.append(on_role_change)
    for partition in replicas.partitions_of(GROUP_TOPIC):
        groups.follow_role(partition)


def _forget_offsets_of_deleted_topics(
    metadata: MetadataService, groups: GroupCoordinator, tasks: Tasks
) -> None:
    """Delete a deleted topic's committed offsets, so that a new topic of that name does not inherit them."""
    names = {topic_id: topic.name for topic_id, topic in metadata.image.topics_by_id.items()}

    def on_commit(events: tuple[Any, ...]) -> None:
        image = metadata.image
        gone = [event.topic_id for event in events if isinstance(event, TopicDeleted)]
        lost = {names.pop(topic_id) for topic_id in gone if topic_id in names}
        # After a purge, or if several topics have had the name, `topics_renamed` sorts the offsets by id.
        deleted = frozenset(
            name for name in lost if name not in image.former_names and not is_soft_deleted(name)
        )
        named = (event for event in events if isinstance(event, TopicCreated | TopicRenamed))
        names.update((event.topic_id, event.name) for event in named)
        if lost != deleted or any(isinstance(event, TopicRenamed) for event in events):
            groups.topics_renamed()
        if deleted:
            tasks.spawn(groups.topics_deleted(deleted), "forget offsets of deleted topics")

    metadata.on_commit(on_commit)
