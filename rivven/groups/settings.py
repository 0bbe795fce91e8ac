"""The settings of groups, and the fixed limits that keep a group small enough to be stored."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from rivven.protocol.namespaces import strip_namespace_prefix

MS_PER_MINUTE = 60_000

NAME_BYTES_MAX = 32_000
"""The limit for group ids, instance ids, client ids and assignors. Their length is an int16 in the records,
and a member id is an instance or client id with a suffix.

Limit (Consumer groups): name of a group, in bytes. Refusal: `INVALID_GROUP_ID` (24).
"""

MEMBER_BYTES_MAX = 1 << 20
"""The limit for a member's metadata over all its assignors, which stays in memory while it is a member.

Limit (Consumer groups): metadata of a member, over all assignors, in bytes.
Refusal: `MESSAGE_TOO_LARGE` (10).
"""

TOPICS_MAX = 20_000
"""Topics that one member of a group of type `consumer` may subscribe to by name.

Limit (Consumer groups): topics named in a heartbeat. Refusal: `INVALID_REQUEST` (42).
"""

GROUP_BYTES_MAX = 16 << 20
"""The limit for a group's metadata and assignments together, because they are written as one record.

Limit (Consumer groups): metadata and assignments of a classic group, in bytes.
Refusal: `MESSAGE_TOO_LARGE` (10).
"""

PENDING_BYTES_MAX = 128 << 20
"""The memory limit for the offsets in all open transactions of a node: about 100,000 offsets.

Pool (Coordinators): offsets in a broker's open transactions, in bytes.
Refusal: `INVALID_COMMIT_OFFSET_SIZE` (28). Share: nine tenths. Kept in: shards.memory_pools, groups.groups,
groups.memory_charges.
"""


def name_fits(name: str | None) -> bool:
    """Whether a name chosen by a client is short enough to be stored."""
    return name is None or len(name) * 4 <= NAME_BYTES_MAX or len(name.encode()) <= NAME_BYTES_MAX


def group_id_fits(group_id: str) -> bool:
    """Whether a group id is short enough to be stored. Its namespace prefix does not count, because the
    records have room for that."""
    return name_fits(group_id) or name_fits(strip_namespace_prefix(group_id))


class GroupSettings(Struct, frozen=True):
    """The group coordinator's settings. Defaults are Kafka's, except the sizes (see the broker settings)."""

    session_min_ms: int = 6_000
    session_max_ms: int = 1_800_000
    initial_delay_ms: int = 3_000
    max_size: int = 10_000
    offset_metadata_bytes_max: int = 4_096
    retention_ms: int = 7 * 24 * 60 * MS_PER_MINUTE
    check_interval_ms: int = 10 * MS_PER_MINUTE
    consumer_max_size: int = 10_000
    share_max_size: int = 200
    streams_max_size: int = 1_000
    assignors: tuple[str, ...] = ("uniform", "range")
    upgrades: bool = True
    downgrades: bool = True
    members_bytes_max: int = 192 << 20
    offsets_bytes_max: int = 256 << 20
    pending_bytes_max: int = PENDING_BYTES_MAX


def group_settings(broker: Mapping[str, Any]) -> GroupSettings:
    """Build `GroupSettings` from the broker settings, by Kafka's names. Raises KeyError if one is missing."""
    return GroupSettings(
        session_min_ms=broker["group.min.session.timeout.ms"],
        session_max_ms=broker["group.max.session.timeout.ms"],
        initial_delay_ms=broker["group.initial.rebalance.delay.ms"],
        max_size=broker["group.max.size"],
        offset_metadata_bytes_max=broker["offset.metadata.max.bytes"],
        retention_ms=broker["offsets.retention.minutes"] * MS_PER_MINUTE,
        check_interval_ms=broker["offsets.retention.check.interval.ms"],
        consumer_max_size=broker["group.consumer.max.size"],
        share_max_size=broker["group.share.max.size"],
        streams_max_size=broker["group.streams.max.size"],
        assignors=broker["group.consumer.assignors"],
        upgrades=broker["group.consumer.migration.policy"] in ("bidirectional", "upgrade"),
        downgrades=broker["group.consumer.migration.policy"] in ("bidirectional", "downgrade"),
        members_bytes_max=broker["group.members.max.bytes"],
        offsets_bytes_max=broker["group.offsets.max.bytes"],
    )
