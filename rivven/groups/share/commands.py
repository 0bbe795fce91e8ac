"""The commands inside a `ShareRequest`, and their replies. Those with a tag also travel between nodes.

The machine may answer these for their first places only, so that one command is never long.
"""

from __future__ import annotations

from typing import NamedTuple
from uuid import UUID

from msgspec import Struct

from rivven.groups.share.delivery import Offer, Span, Window

Place = tuple[UUID, int]
"""A topic id and a partition."""

JOIN, LEAVE = 0, -1


class ShareMember(NamedTuple):
    epoch: int
    previous_epoch: int
    rack_id: str | None
    client_id: str
    client_host: str
    names: tuple[str, ...]
    assigned: tuple[tuple[UUID, int], ...]
    """Each topic with its number of partitions. A member has all of them."""


class Beat(Struct, frozen=True):
    """Answered with the `ShareMember`, or with None if it leaves. A field that is None has not changed."""

    member_id: str
    epoch: int
    names: tuple[str, ...] | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""


class Describe(Struct, frozen=True):
    """Answered with a copy of the `ShareGroup`."""


class SetWindows(Struct, frozen=True):
    """An operator replaces or removes windows of a group without members. Answered with None."""

    windows: dict[Place, Window | None]


class SharePosition(NamedTuple):
    """Where a leader should read. Both are None if the group has not begun with the partition."""

    offset: int | None
    leader_epoch: int | None


class FindPositions(Struct, frozen=True, tag=1):
    """Answered with a `SharePosition` for each place."""

    member_id: str
    places: list[Place]


class Acquire(Struct, frozen=True, tag=2, omit_defaults=True):
    """Answered with the locked runs of each offer."""

    member_id: str
    offers: list[tuple[Place, Offer]]
    records_max: int
    exact: bool
    alone: bool = True
    """False for the rest of a command that has locked records already. That rest never leaves its node."""


class Acknowledge(Struct, frozen=True, tag=3):
    """Answered with an `ErrorCode` for each place. `closing` also releases the member's other locks there."""

    member_id: str
    spans: list[tuple[Place, list[Span]]]
    closing: bool = False
