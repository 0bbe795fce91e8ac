"""The commands and replies of a group's state machine. Declarations only.

Strings and bytes come from clients, and the state machine validates them. `fresh_id` is a random suffix for
new member ids, which the caller supplies. Replies carry Kafka error codes: a refusal is a value here, not an
exception.

`principal` is the user that pays for the memory which a command adds.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from typing import Any, NamedTuple
from uuid import UUID

from msgspec import Struct

from rivven.errors import ErrorCode
from rivven.groups.events import CommittedOffset
from rivven.groups.group import GroupState, Protocols
from rivven.machine.command import Command
from rivven.shards.transactional_records import ProducerEpoch
from rivven.types import PartitionByName


class GroupCommand[Reply](Command[Reply], frozen=True):
    """A command about one group, whose id selects the shard."""

    group_id: str


class JoinGroup(GroupCommand["JoinReply"], frozen=True):
    """A request to join or rejoin a classic group. The reply may be held until the rebalance completes."""

    member_id: str
    fresh_id: str
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    """How long the member may take to rejoin. JoinGroup v0 has none: -1 stands for the session timeout."""
    protocol_type: str
    protocols: Protocols
    instance_id: str | None = None
    require_member_id: bool = True
    """True from JoinGroup version 4 on: a new dynamic member first gets its id, and must join again with it
    (KIP-394).
    """
    can_skip_assignment: bool = True
    """True from JoinGroup version 9 on: a static group leader that returns can be told not to compute new
    assignments.
    """


class JoinedMember(NamedTuple):
    """A member's entry in the JoinGroup response that the group leader gets."""

    member_id: str
    instance_id: str | None
    metadata: bytes


class JoinReply(Struct, frozen=True):
    error: ErrorCode
    member_id: str
    generation: int = -1
    protocol_type: str | None = None
    protocol: str | None = None
    leader: str = ""
    skip_assignment: bool = False
    members: tuple[JoinedMember, ...] = ()


class SyncGroup(GroupCommand["SyncReply"], frozen=True):
    """A member asks for its assignment. It is held until the leader's request brings all assignments."""

    generation: int
    member_id: str
    instance_id: str | None = None
    protocol_type: str | None = None
    protocol: str | None = None
    assignments: tuple[tuple[str, bytes], ...] = ()


class SyncReply(Struct, frozen=True):
    error: ErrorCode
    protocol_type: str | None = None
    protocol: str | None = None
    assignment: bytes = b""


class Heartbeat(GroupCommand[ErrorCode], frozen=True):
    """A classic member's heartbeat. Answered with an `ErrorCode`."""

    generation: int
    member_id: str
    instance_id: str | None = None


class LeaveGroup(GroupCommand[tuple[ErrorCode, ...]], frozen=True):
    """Members, as (member id, instance id), leave or are removed; answered with one `ErrorCode` each."""

    members: tuple[tuple[str, str | None], ...]


Partitions = Mapping[Any, frozenset[int]]
"""Topic id -> partitions. In a streams group, the keys are of type `TaskRole`."""


class ConsumerHeartbeat(GroupCommand["HeartbeatReply"], frozen=True):
    """A ConsumerGroupHeartbeat request (KIP-848). A field that has its default value has not changed."""

    member_id: str
    epoch: int
    client_id: str
    client_host: str
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int = -1
    names: frozenset[str] | None = None
    pattern: str | None = None
    assignor: str | None = None
    owned: Partitions | None = None


class HeartbeatReply(Struct, frozen=True):
    epoch: int
    interval_ms: int = 0
    assignment: dict[UUID, list[int]] | None = None


class Subscription(NamedTuple):
    names: frozenset[str] = frozenset()
    pattern: str = ""


class Resolved(Struct, frozen=True):
    """A member's subscription, resolved to the topics that it covers and that the member may describe."""

    rights: object
    subscription: Subscription
    topics: frozenset[str]
    matches: Mapping[str, frozenset[str]] = {}
    """For each regular expression that the group's members subscribe to: all topics that it matched when this
    subscription was resolved.
    """

    def same_topics(self, other: Resolved | None) -> bool:
        return other is not None and (other.topics is self.topics or other.topics == self.topics)


class MemberRequest(Command[object], frozen=True):
    """A JoinGroup, SyncGroup, Heartbeat or ConsumerHeartbeat for a classic or a broker-assigned group.

    The state machine leaves long work to the caller, who then resubmits. A `Subscription` reply must be
    resolved, `Unassigned` asks for a target assignment, and `Unprepared` has other steps to run.
    """

    command: Any
    rights: object
    """A version token that changes whenever the principal, its ACLs or the topics may have changed."""
    resolved: Resolved | None = None
    assigned: bool = False
    """True if the request is repeated after an `Unassigned` reply, so that it does not ask for a new target
    assignment again and again.
    """
    writable: bool = True
    """False while the coordinator's log would refuse a write. A request that needs one is then refused at
    once, because a failed write would reset the in-memory state of every group in that partition.
    """
    prepared: Any = None
    principal: str = ""


class ShareRequest[Reply](GroupCommand["Reply | MemberRefused"], frozen=True):
    """Wraps a command for a share group (`share/commands`). It may be answered with `MemberRefused`."""

    command: Command[Reply]
    writable: bool = True
    principal: str = ""


class MemberRefused(Struct, frozen=True):
    """An error reply, which a group of type `consumer` may give to any `MemberRequest`."""

    message: str
    error: ErrorCode


class Unassigned(Struct, frozen=True):
    """A reply that tells the request's handler to recompute the group's target assignment if it is outdated,
    and then to submit `command` again.
    """

    command: Any
    """The command to resubmit once the target assignment is computed."""


class Unprepared(Struct, frozen=True):
    """A reply that tells the request's handler to run long work outside the state machine, and then to submit
    the request again.
    """

    steps: Generator[None, None, Any]
    """Steps for the caller to run. It passes their result as `prepared` in the next request."""


class Reshuffle(GroupCommand[None], frozen=True):
    """For testing clients: makes a broker-assigned group's members revoke and regain all partitions."""


class OffsetToCommit(NamedTuple):
    topic: str
    partition: int
    offset: int
    leader_epoch: int
    metadata: str


class CommitOffsets(GroupCommand[tuple[ErrorCode, ...]], frozen=True):
    """Commits offsets for a group. Answered with one `ErrorCode` per offset, in order."""

    offsets: tuple[OffsetToCommit, ...]
    generation: int = -1
    member_id: str = ""
    instance_id: str | None = None
    retention_ms: int = -1
    """How long the client wants these offsets kept, which only OffsetCommit versions 2 to 4 can say. -1
    stands for the broker's setting.
    """
    knows_missing_groups: bool = False
    """Whether the request's version (9 or later) has an error code for a group that does not exist."""
    producer: ProducerEpoch | None = None
    """Set if the offsets belong to this producer's transaction."""
    principal: str = ""


class DeleteOffsets(GroupCommand[ErrorCode | tuple[ErrorCode, ...]], frozen=True):
    """Deletes committed offsets. Answered with one `ErrorCode`, or a tuple of one per partition, in order."""

    partitions: tuple[PartitionByName, ...]


class DeleteGroup(GroupCommand[ErrorCode | None], frozen=True):
    """Deletes a group. Answered with an `ErrorCode`, or None if it is partly deleted and must be repeated."""

    with_members: bool = False
    """Delete the group even if it has members. Set when the group's namespace is deleted."""


class DescribeGroup(GroupCommand["GroupDescription | None"], frozen=True):
    """Describes a classic group. Answered with a `GroupDescription`, or None if there is no such group."""


class MemberDescription(Struct, frozen=True):
    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    assignment: bytes


class GroupDescription(Struct, frozen=True):
    group_id: str
    state: GroupState
    protocol_type: str
    protocol: str
    members: tuple[MemberDescription, ...]


class ListGroups(Command["tuple[GroupListing, ...]"], frozen=True):
    """Lists the groups whose ids begin with `prefix`. Answered with a tuple of `GroupListing`."""

    prefix: str = ""


class GroupListing(NamedTuple):
    group_id: str
    protocol_type: str
    state: GroupState
    group_type: str = "classic"


class ExpireOffsets(Command[int], frozen=True):
    """Remove these groups' offsets that were unused for the retention time; answered with their number."""

    group_ids: tuple[str, ...]


class MatchTopicIds(Command[None], frozen=True):
    """Removes these groups' offsets that belong to an earlier topic of the same name, and adds the current
    topic id to offsets that have none. Answered with None.
    """

    group_ids: tuple[str, ...]


class ForgetTopics(Command[int], frozen=True):
    """Remove at most `limit` offsets of these deleted topics; answered with the number removed."""

    topics: frozenset[str]
    limit: int


class MoveOffsets(Command[bool], frozen=True):
    """Moves these groups' offsets to the new names of topics that were soft-deleted or
    restored. Answered with True once all are moved.
    """

    group_ids: tuple[str, ...]


OffsetTable = dict[str, dict[int, CommittedOffset]]
"""The offsets of one group: topic -> partition -> offset."""
