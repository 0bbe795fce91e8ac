"""The commands and replies of a group machine. Declarations only.

Texts and bytes come from clients; the machine checks them. `fresh_id` is entropy from outside: a suffix no
member ever had. Answers carry error codes of the Kafka protocol; a refusal is a value here, not an
exception.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from rivven.errors import ErrorCode
from rivven.groups.events import CommittedOffset
from rivven.groups.group import GroupState, Protocols
from rivven.shards.transactional import Producer


class JoinGroup(Struct, frozen=True):
    """A client wants to be, or stay, a member. The answer may be held until the rebalance completes."""

    group_id: str
    member_id: str
    fresh_id: str
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    """-1: as long as the session (JoinGroup v0)."""
    protocol_type: str
    protocols: Protocols
    instance_id: str | None = None
    require_member_id: bool = True
    """v4+: a new dynamic member is told its id and joins again with it (KIP-394)."""
    can_skip_assignment: bool = True
    """v9+: a static leader that returns can be told to leave the assignments as they are."""


class JoinedMember(NamedTuple):
    """A member as the leader sees it."""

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


class SyncGroup(Struct, frozen=True):
    """A member asks for its assignment. It is held until the leader's request brings all assignments."""

    group_id: str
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


class Heartbeat(Struct, frozen=True):
    """A member is alive; answered with an `ErrorCode`."""

    group_id: str
    generation: int
    member_id: str
    instance_id: str | None = None


class LeaveGroup(Struct, frozen=True):
    """Members, as (member id, instance id), leave or are removed; answered with one `ErrorCode` each."""

    group_id: str
    members: tuple[tuple[str, str | None], ...]


class OffsetToCommit(NamedTuple):
    topic: str
    partition: int
    offset: int
    leader_epoch: int
    metadata: str


class CommitOffsets(Struct, frozen=True):
    """Answered with one `ErrorCode` per offset, in order."""

    group_id: str
    offsets: tuple[OffsetToCommit, ...]
    generation: int = -1
    member_id: str = ""
    instance_id: str | None = None
    retention_ms: int = -1
    """v2-4: how long this client wants its offsets kept; -1 is the broker's setting."""
    knows_missing_groups: bool = False
    """v9+: a group that does not exist has an error code of its own."""
    producer: Producer | None = None
    """Set if the offsets belong to this producer's transaction."""


class DeleteOffsets(Struct, frozen=True):
    """Answered with an `ErrorCode` for all, or a tuple of one per partition, in order."""

    group_id: str
    partitions: tuple[tuple[str, int], ...]


class DeleteGroup(Struct, frozen=True):
    """Answered with an `ErrorCode`."""

    group_id: str


class DescribeGroup(Struct, frozen=True):
    """Answered with a `GroupDescription`, or None when there is no such group."""

    group_id: str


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


class ListGroups(Struct, frozen=True):
    """Answered with a tuple of `GroupListing`."""


class GroupListing(NamedTuple):
    group_id: str
    protocol_type: str
    state: GroupState


class ExpireOffsets(Struct, frozen=True):
    """Remove these groups' offsets that were unused for the retention time; answered with their number."""

    group_ids: tuple[str, ...]


class ForgetTopics(Struct, frozen=True):
    """Remove at most `limit` offsets of these deleted topics; answered with the number removed."""

    topics: frozenset[str]
    limit: int


OffsetTable = dict[str, dict[int, CommittedOffset]]
"""The offsets of one group: topic -> partition -> offset."""
