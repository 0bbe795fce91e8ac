"""Lists, describes and changes groups through Kafka's admin API, with plain values as arguments and
results. librdkafka knows neither share groups nor streams groups, so those go through Rivven's Admin API."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from typing import TYPE_CHECKING, Any

from rivven_client.admin import rest
from rivven_client.admin.coordinators import Futures, change_group, describe_groups, read_groups
from rivven_client.admin.quorum import send_admin_write
from rivven_client.admin.topics import count_and_led_partitions, offset_bounds, offsets_at, partition_numbers
from rivven_client.arguments import checked
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind, WrongArgument, from_kafka_error
from rivven_client.types import PartitionByName
from rivven_shared.effects.offsets import HAS_MEMBERS, OffsetMove, find_wanted_offset
from rivven_shared.lag import NO_COMMIT, group_partitions, lag_of

if TYPE_CHECKING:
    from confluent_kafka import TopicPartition

    from rivven_client.admin.http import AdminApi


@dataclass(frozen=True, slots=True)
class GroupSummary:
    """One line of a list of groups."""

    group: str
    state: str
    kind: str


@dataclass(frozen=True, slots=True)
class MemberInfo:
    """One member and the partitions it was given."""

    member: str
    client: str
    host: str
    partitions: tuple[PartitionByName, ...]


@dataclass(frozen=True, slots=True)
class OffsetInfo:
    """A group's position in a partition. `committed` is -1 without a commit, and `end` is -1 if unknown."""

    topic: str
    partition: int
    committed: int
    end: int
    metadata: str
    start: int = field(default=0, kw_only=True)
    """The offset of the partition's oldest record. It is 0 where the broker has counted the lag."""

    @property
    def lag(self) -> int | None:
        """Records that are kept and not yet consumed; None when unknown."""
        return lag_of(self.committed, self.start, self.end) if self.end >= 0 else None


@dataclass(frozen=True, slots=True)
class CountedOffsetInfo(OffsetInfo):
    """An offset whose lag the broker has counted: a share group finishes records in any order."""

    unfinished: int | None

    @property
    def lag(self) -> int | None:
        """Records not yet finished; None when unknown."""
        return self.unfinished


@dataclass(frozen=True, slots=True)
class JobsInfo:
    """The number of a share group's jobs in each state, in the topics that the user may describe.

    None means that a number is unknown.
    """

    waiting: int | None
    delayed: int
    running: int
    retrying: int
    next_due_ms: int | None
    full: bool
    """Whether the group can hold no more delayed or paused jobs, which holds up new ones."""
    dead: int | None
    dead_letter_topic: str | None
    unwritten: int
    """Failed jobs whose dead letters are not yet written."""
    unwritten_reason: str | None
    lost: int | None = None
    """Jobs that were removed from their topic before they were done, and have no dead letter yet."""
    masked_reason: str | None = None
    """Why a mask keeps jobs from a worker, and what helps."""


@dataclass(frozen=True, slots=True)
class GroupInfo:
    """A group's description, with its members and its position in each of its partitions."""

    group: str
    state: str
    assignor: str
    coordinator: str
    members: tuple[MemberInfo, ...]
    offsets: tuple[OffsetInfo, ...]
    kind: str = ""
    jobs: JobsInfo | None = None


def admin_api(connection: Connection) -> AdminApi:
    """The Admin API of a connection's profile."""
    from rivven_client.admin.http import AdminApi

    return AdminApi.of(connection)


def share_and_streams_groups(connection: Connection) -> dict[GroupSummary, set[str]]:
    """The groups that `list_groups` leaves out, each with the topics that its members read."""
    rows = rest.list_groups(admin_api(connection), query={"kinds": "share,streams"})
    return {GroupSummary(row["group"], row["state"].lower(), row["kind"]): {*row["reading"]} for row in rows}


def group_from_api(connection: Connection, group: str) -> GroupInfo | None:
    """A group of any kind as the Admin API describes it, or None if there is none."""
    try:
        found = rest.get_group(admin_api(connection), group)
    except ClientFailed as failure:
        if failure.kind is FailureKind.NOT_FOUND:
            return None
        raise
    members = tuple(
        MemberInfo(
            row["member"],
            row["client"],
            row["host"],
            tuple((topic, number) for topic, numbers in row["partitions"].items() for number in numbers),
        )
        for row in found["members"]
    )
    offsets = tuple(
        CountedOffsetInfo(
            row["topic"],
            row["partition"],
            row["committed"],
            -1 if row["end"] is None else row["end"],
            "",
            row["lag"],
        )
        for row in found["offsets"]
    )
    counts: Any = found.get("jobs")
    jobs = JobsInfo(*(counts.get(each.name) for each in fields(JobsInfo))) if counts else None
    state, node = found["state"].lower(), f"node {found['coordinator']}"
    return GroupInfo(group, state, "", node, members, offsets, found["kind"], jobs)


def list_groups(connection: Connection) -> list[GroupSummary]:
    """The groups the user may describe, by name."""
    listed = connection.read(lambda admin: admin.list_consumer_groups())
    for error in listed.errors:
        raise ClientFailed(from_kafka_error(error).reason)
    return sorted(
        (GroupSummary(group.group_id, _state(group), _enum_name(group.type)) for group in listed.valid),
        key=lambda summary: summary.group,
    )


def describe_group(connection: Connection, group: str) -> GroupInfo:
    """One group with members, committed offsets and lag; raises ClientFailed (NOT_FOUND)."""
    described = connection.result(describe_groups(connection, [group])[group], group)
    coordinator, dead, unasked = described.coordinator, _enum_name(described.state) == "dead", ""
    where = f"{coordinator.host}:{coordinator.port}" if coordinator is not None else ""
    try:
        if dead and (other := group_from_api(connection, group)):
            return replace(other, coordinator=where)
    except ClientFailed as failure:
        unasked = f"; share and streams groups need the Admin API ({failure.reason})"
    members = tuple(
        MemberInfo(
            member.member_id,
            member.client_id,
            member.host,
            tuple((part.topic, part.partition) for part in member.assignment.topic_partitions),
        )
        for member in described.members
    )
    assigned = {topic for member in members for topic, _ in member.partitions}
    offsets = offsets_with_ends(connection, group, assigned, subscribes=has_subscribed(described))
    if dead and not offsets:
        reason = f"there is no group {group!r}, or it may not be seen{unasked}"
        raise ClientFailed(reason, FailureKind.NOT_FOUND)
    assignor = described.partition_assignor or ""
    return GroupInfo(group, _state(described), assignor, where, members, offsets, _enum_name(described.type))


def reading_groups(connection: Connection) -> dict[str, set[str]]:
    """The topics of each consumer group that has members, as far as the user may describe it."""
    listed = connection.read(lambda admin: admin.list_consumer_groups()).valid
    active = sorted({group.group_id for group in listed if _state(group) not in ("empty", "dead")})
    found = {}
    described: Futures = {}
    with suppress(ClientFailed):
        described = describe_groups(connection, active) if active else {}
    for group, future in described.items():
        with suppress(ClientFailed):
            members = connection.result(future, group).members
            parts = [part for member in members for part in member.assignment.topic_partitions]
            # During a rebalance nothing is assigned.
            found[group] = {part.topic for part in parts or committed_offsets(connection, group)}
    return found


def committed_offsets(connection: Connection, group: str) -> list[TopicPartition]:
    """Every committed offset of a group."""
    from confluent_kafka import ConsumerGroupTopicPartitions

    if not group:
        raise WrongArgument("the name of a group must not be empty", FailureKind.INVALID)
    wanted = [ConsumerGroupTopicPartitions(group)]
    asked = read_groups(connection, lambda admin: admin.list_consumer_group_offsets(wanted))
    found = connection.result(asked[group], group)
    parts = found.topic_partitions or []
    return sorted(parts, key=lambda part: (part.topic, part.partition))


def commit_offsets(connection: Connection, group: str, offsets: Mapping[PartitionByName, int]) -> None:
    """Set committed offsets of a group without members."""
    from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition

    parts = [TopicPartition(topic, partition, offset) for (topic, partition), offset in offsets.items()]
    request = ConsumerGroupTopicPartitions(group, parts)
    answer = change_group(connection, lambda admin: admin.alter_consumer_group_offsets([request]), group)
    for part in answer.topic_partitions:
        if part.error is not None:
            failure = from_kafka_error(part.error, f"{part.topic}-{part.partition}")
            denied = failure.kind is FailureKind.DENIED
            if denied:
                raise failure
            has_members = part.error.name() in ("UNKNOWN_MEMBER_ID", "REBALANCE_IN_PROGRESS")
            reason = f"{group}: {HAS_MEMBERS}" if has_members else failure.reason
            raise ClientFailed(reason, FailureKind.INVALID).with_code_of(failure)


def positions(connection: Connection, group: str) -> tuple[dict[PartitionByName, int], bool]:
    """Returns a consumer group's committed offsets or a share group's start offsets, and whether the group
    is known to be a share group."""
    committed = {(part.topic, part.partition): part.offset for part in committed_offsets(connection, group)}
    # Consumer groups need no Admin API. If a share group is missed, the broker refuses a commit for it.
    with suppress(ClientFailed):
        if not committed and (found := group_from_api(connection, group)) and found.kind == "share":
            return {(each.topic, each.partition): each.committed for each in found.offsets}, True
    return committed, False


def set_start_offsets(connection: Connection, group: str, offsets: Mapping[PartitionByName, int]) -> None:
    """Set the start offsets of a share group without members, topic by topic. A missing group is created."""
    for topic in dict.fromkeys(topic for topic, _ in offsets):
        own = {number: offset for (name, number), offset in offsets.items() if name == topic}
        try:
            rest.put_start_offsets(admin_api(connection), group, body={"topic": topic, "offsets": own})
        except ClientFailed as failure:
            if failure.kind is not FailureKind.EXISTS:
                raise
            reason = f"{group}: {failure.reason}"
            raise ClientFailed(reason, FailureKind.INVALID).with_code_of(failure) from None


def group_settings(connection: Connection, group: str) -> tuple[dict[str, str], dict[str, str]]:
    """The settings of a group: those set on it, and all of them with their effective values."""
    from confluent_kafka.admin import ConfigResource, ConfigSource

    resource = ConfigResource(ConfigResource.Type.GROUP, group)
    entries = connection.read(lambda admin: admin.describe_configs([resource])[resource], group)
    everything = {key: entries[key].value for key in sorted(entries)}
    own_source = ConfigSource.GROUP_CONFIG.value
    return {key: value for key, value in everything.items() if entries[key].source == own_source}, everything


@checked
def alter_group(
    connection: Connection,
    group: str,
    settings: Mapping[str, str],
    removed: Sequence[str] = (),
    *,
    validate_only: bool = False,
) -> None:
    """Set and remove settings of a group, which need not exist yet; what is not named stays."""
    from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource

    entries = [ConfigEntry(*pair, incremental_operation=AlterConfigOpType.SET) for pair in settings.items()]
    entries += [ConfigEntry(key, None, incremental_operation=AlterConfigOpType.DELETE) for key in removed]
    asked = [ConfigResource(ConfigResource.Type.GROUP, group, incremental_configs=entries)]
    send_admin_write(
        connection, lambda admin: admin.incremental_alter_configs(asked, validate_only=validate_only), group
    )


def delete_group(connection: Connection, group: str) -> None:
    """Delete a group without members, with its offsets."""
    change_group(connection, lambda admin: admin.delete_consumer_groups([group]), group)


@checked
def target_offsets(
    connection: Connection, topics: Sequence[str], *, to: str, value: int | None = None
) -> dict[PartitionByName, int]:
    """Returns the offsets to which a group is to be reset in these topics.

    `to` is earliest, latest, offset or time, and `value` is that offset, or that time in milliseconds since
    1970.
    """
    if to not in ("earliest", "latest", "offset", "time"):
        raise WrongArgument(
            f'{to!r} is not a position in a partition: give "earliest", "latest", an offset or a time'
        )
    partitions = [(topic, number) for topic in topics for number in partition_numbers(connection, topic)]
    moves = plan_moves(connection, partitions, to, value or 0, {})
    return {(move.topic, move.partition): move.target for move in moves}


def plan_moves(
    connection: Connection,
    partitions: Iterable[PartitionByName],
    to: str,
    value: int | Mapping[PartitionByName, int],
    current: Mapping[PartitionByName, int],
) -> list[OffsetMove]:
    """Plans the reset of a group that is at the `current` offsets, in partitions that exist.

    `to` is earliest, latest, offset, shift or time. `value` is the offset, the shift, or the time in
    milliseconds since 1970. Offsets may also be given by partition.
    """
    from confluent_kafka.admin import OffsetSpec

    moves = []
    for topic, numbers in group_by_topic(partitions).items():
        starts = offsets_at(connection, topic, numbers, OffsetSpec.earliest())
        ends = offsets_at(connection, topic, numbers, OffsetSpec.latest())
        if isinstance(value, Mapping):
            values = {number: value[topic, number] for number in numbers}
        elif to == "time":
            values = offsets_at(connection, topic, numbers, OffsetSpec.for_timestamp(value))
        else:
            values = dict.fromkeys(numbers, value)
        for number in numbers:
            offset, start, end = current.get((topic, number)), starts[number], ends[number]
            wanted = find_wanted_offset(to, values[number], offset, start, end)
            moves.append(OffsetMove(topic, number, offset, wanted, start, end))
    return moves


def group_by_topic(partitions: Iterable[PartitionByName]) -> dict[str, list[int]]:
    """Returns the numbers of these partitions by topic."""
    numbers: dict[str, list[int]] = {}
    for topic, number in dict.fromkeys(partitions):
        numbers.setdefault(topic, []).append(number)
    return numbers


def has_subscribed(described: Any) -> bool:
    """Whether a group that librdkafka has described has or had members, and not only commits."""
    return not described.is_simple_consumer_group


def offsets_with_ends(
    connection: Connection, group: str, assigned: Iterable[str] = (), *, subscribes: bool = False
) -> tuple[OffsetInfo, ...]:
    """Returns a group's position in each partition that counts for its lag, beside the partition's bounds.

    `assigned` are the topics of its members, and `subscribes` says whether it has or had members.
    """
    by_topic: dict[str, dict[int, TopicPartition]] = {topic: {} for topic in assigned}
    for part in committed_offsets(connection, group):
        if part.offset >= 0:
            by_topic.setdefault(part.topic, {})[part.partition] = part
    found = []
    for topic, committed in sorted(by_topic.items()):
        try:
            count, led = count_and_led_partitions(connection, topic)
            numbers = group_partitions(committed, count, subscribes=subscribes)
            starts, ends = offset_bounds(connection, topic, sorted(set(numbers).intersection(led)))
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
                raise
            # The topic was deleted since the commit, or is not this user's to describe.
            numbers, starts, ends = sorted(committed), {}, {}
        for number in numbers:
            commit = committed.get(number)
            offset, metadata = (NO_COMMIT, "") if commit is None else (commit.offset, commit.metadata or "")
            end, start = ends.get(number, -1), starts.get(number, 0)
            found.append(OffsetInfo(topic, number, offset, end, metadata, start=start))
    return tuple(found)


def _state(group: Any) -> str:
    """Returns a group's state. librdkafka has no names for KIP-848's Assigning and Reconciling."""
    state = _enum_name(group.state)
    return "reconciling" if (state, _enum_name(group.type)) == ("unknown", "consumer") else state


def _enum_name(value: Any) -> str:
    return str(getattr(value, "name", value)).lower()
