"""What nodes tell each other to explain a group's lag. Declarations only. All names are stored names.

The node that asks has authorized its caller, and decides what the caller may see of the answers.
"""

from __future__ import annotations

from uuid import UUID

from msgspec import Struct


class Commit(Struct, array_like=True):
    """The last commit in one partition. `principal` is the one that is charged for it."""

    topic: str
    partition: int
    at_ms: int
    principal: str


class GroupEvidence(Struct):
    """What a group's coordinator knows beyond the answers of Kafka's protocol."""

    commits: list[Commit]
    assigned: list[str]
    """The topics that are assigned. During a classic rebalance, those of the last generation."""
    subscribed: list[str]
    members: list[tuple[str, str]]
    """The different pairs of principal and client id among the members."""
    rebalanced_at_ms: int
    rebalance_ages_ms: list[int]


class Position(Struct, array_like=True):
    """A group's position in one partition."""

    topic_id: UUID
    partition: int
    offset: int


class WaitingRecord(Struct, array_like=True):
    """The first record that waits at a `Position`, as the partition's leader finds it."""

    offset: int
    """It is the high watermark if no record waits."""
    at_ms: int | None
    stable_end: int
    producer_id: int | None
    """The producer of the oldest open transaction."""


class Throttle(Struct, frozen=True, array_like=True):
    """A client whose fetches a quota has lately delayed. `quota` is empty for that of a tenant."""

    principal: str
    client_id: str
    quota: str
