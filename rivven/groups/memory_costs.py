"""The bytes that each part of a group is charged against the coordinator's memory limits (pools). Pure.

`memory_charges` books these costs to principals, and refuses a change that does not fit. They are estimates.
A coordinator holds each state machine twice, as decided and as committed, and the numbers cover both, with
all indexes and timers. Names count wherever a record repeats them, so that the bounds hold for the log too.
"""

from __future__ import annotations

from operator import itemgetter
from typing import Any, NamedTuple

from rivven.groups.commands import Resolved
from rivven.groups.events import CommittedOffset, ConsumerStored, Key, OffsetStored, ShareStored
from rivven.groups.group import GroupStored, Member, Protocols
from rivven.shards.memory_pools import text_bytes

GROUP = 3_072
MEMBER = 3_072
"""The bytes charged per member, including its request while it waits for a rebalance."""
TABLE = 512
"""The bytes charged for a dictionary or a small record."""
ENTRY = 192
"""The bytes charged for an item of a collection, including the objects that it is made of."""
OFFSET = 256
HELD = 320
"""The bytes charged for a partition that a member holds, with its entries in the group's indexes."""
SLOT = 64
"""The bytes charged for a set entry that refers to an object that exists anyway."""

FREE_TEXT = 64
"""This many bytes of an offset's metadata are not charged, so that short metadata can change while the memory
pool is full.
"""

FREE_RUNS = 4
"""A share partition is always charged for this many ranges of in-flight records, so that delivery goes on
when the memory pool is full."""


class Cost(NamedTuple):
    size: int
    sets: tuple[tuple[frozenset[str], int], ...] = ()
    """Sets of topics with their sizes. A principal pays once for a set that its members share."""


def offset_text(metadata: str) -> int:
    """The bytes charged for offset metadata. It counts twice, as it is in the log as well as in memory."""
    return 2 * max(0, text_bytes(metadata) - FREE_TEXT) if metadata else 0


def offset(group_id: str, topic: str, committed: CommittedOffset) -> int:
    return OFFSET + text_bytes(group_id, topic) + offset_text(committed.metadata)


def offset_table(name: str) -> int:
    """The bytes charged for one table of offsets: a group's table of topics, or a topic's of partitions."""
    return TABLE + text_bytes(name)


def pending_offset(stored: OffsetStored) -> int:
    return 2 * TABLE + offset(stored.group_id, stored.topic, stored.committed)


def classic_group(group_id: str, protocol_type: str | None) -> Cost:
    return Cost(GROUP + 2 * text_bytes(group_id, protocol_type))


def revived_group(protocol_type: str | None) -> Cost:
    """The bytes charged when a stored, empty group gets members again: 0 unless its protocol type is a long
    string.
    """
    return Cost(offset_text(protocol_type or ""))


def pending_id(group_id: str, member_id: str) -> Cost:
    return Cost(2 * TABLE + text_bytes(group_id, member_id))


def classic_member(group_id: str, member: Member) -> Cost:
    """The cost of a classic group's member, without its assignment, which `generation` counts."""
    texts = text_bytes(group_id, member.member_id, member.instance_id, member.client_id)
    return Cost(MEMBER + texts + _protocols_cost(member.protocols))


def generation(stored: GroupStored) -> Cost:
    """The memory cost of a classic group's stored members. It is charged until the next generation is stored,
    even if they leave."""
    size = text_bytes(stored.group_id, stored.protocol)
    for each in stored.members:
        size += ENTRY + text_bytes(each.member_id, each.instance_id, each.client_id)
        size += len(each.subscription) + len(each.assignment)
    return Cost(size)


def consumer_record(event: ConsumerStored) -> Cost:
    """The memory cost of one stored record of a consumer or streams group, by its kind."""
    value = event.value
    size = TABLE + text_bytes(event.group_id, event.member_id)
    match event.key:
        case Key.EPOCH:
            size += GROUP
        case Key.MEMBER:
            names, pattern = value.subscription
            size += MEMBER + text_bytes(value.instance_id, value.rack_id, value.client_id, pattern)
            size += _protocols_cost(value.classic.protocols) if value.classic else 0
            size += sum(_texts_cost(pair) for pair in getattr(value, "tags", ()))
            return Cost(size, ((names, _texts_cost(names)),))
        case Key.TARGET:
            size += ENTRY * len(value) + SLOT * sum(map(len, value.values()))
        case Key.ASSIGNMENT:
            for owned in (value.assigned, value.revoking):
                size += TABLE * len(owned) + HELD * sum(map(len, owned.values()))
        case Key.TOPOLOGY:
            size += sum(_subtopology_cost(part) for part in value.parts.values())
    return Cost(size)


def resolved_topics(resolved: Resolved) -> Cost:
    return Cost(0, tuple((each, SLOT * len(each)) for each in (resolved.topics, *resolved.matches.values())))


def task_offsets(report: Any) -> Cost:
    """The memory cost of the task offsets that a streams member reports. Each entry has its subtopology's
    id.
    """
    return Cost(sum(_texts_cost(list(map(itemgetter(0), each))) for each in report if each))


def share_record(event: ShareStored) -> Cost:
    """The memory cost of one stored record of a share group."""
    value = event.value
    size = TABLE + text_bytes(event.group_id)
    if isinstance(event.key, str):  # A member.
        size += MEMBER + text_bytes(value.rack_id, value.client_id)
        size += _texts_cost(value.names) + ENTRY * len(value.assigned)
    elif isinstance(value, bytes):  # A page of delayed and retrying jobs.
        size += 2 * TABLE + 2 * len(value)
    elif event.key is not None:  # A partition's delivery state.
        size += TABLE + ENTRY * max(FREE_RUNS, len(value.runs))
        locks = sum(bool(run.holder) for run in value.runs)  # Each has a copy on the monotonic clock.
        size += ENTRY * max(0, locks - FREE_RUNS)
    return Cost(size)


def failure_cause(cause: tuple[str, str]) -> int:
    return 2 * ENTRY + text_bytes(*cause)


def _subtopology_cost(part: Any) -> int:
    size = (
        2 * TABLE
        + 2 * _texts_cost(part.names)
        + sum(ENTRY + _texts_cost(each) for each in part.copartitioned)
    )
    topics = *part.repartition_sources, *part.changelogs
    return size + sum(_texts_cost(pair) for topic in topics for pair in topic.configs)


def _protocols_cost(protocols: Protocols) -> int:
    return sum(ENTRY + text_bytes(name) + len(metadata) for name, metadata in protocols)


def _texts_cost(texts: Any) -> int:
    return ENTRY * len(texts) + text_bytes("".join(texts))
