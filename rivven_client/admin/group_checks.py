"""Checks a reset or deletion of a group before anything is changed, for the dry run and the real one alike.

The broker decides again when the change is sent. These checks keep a command from stopping halfway.
"""

from __future__ import annotations

from collections.abc import Collection

from rivven_client.admin.groups import GroupInfo, describe_group, group_from_api
from rivven_client.admin.own_rights import may_on_group, may_on_topic
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.types import PartitionByName
from rivven_shared.effects.offsets import HAS_MEMBERS

_WITHOUT_MEMBERS = ("empty", "dead", "unknown")


class Unchecked(Exception):
    """The group cannot be inspected, although the broker may allow its deletion."""

    def __init__(self, failure: ClientFailed) -> None:
        super().__init__(failure.reason)
        self.failure = failure


def check_reset(
    connection: Connection, name: str, partitions: Collection[PartitionByName], *, share: bool
) -> GroupInfo | None:
    """Raises ClientFailed if the group's offsets in these partitions cannot be set.

    `share` asks for a share group. Returns the group, or None if the reset would create it.
    """
    if not may_on_group(connection, name, "READ"):
        raise ClientFailed(f"{name}: not authorised to set the group's offsets", FailureKind.DENIED)
    for topic in sorted({topic for topic, _ in partitions}):
        if not may_on_topic(connection, topic, "READ"):
            raise ClientFailed(f"{topic}: not authorised to set offsets in this topic", FailureKind.DENIED)
    try:
        group = describe_group(connection, name)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
        return None
    _require_empty(group)
    if share and group.kind != "share":
        raise ClientFailed(f"{name}: the group exists, and is no share group", FailureKind.INVALID)
    # Dead letters are counted for the whole group, but hold up only their own partitions.
    if all((each.topic, each.partition) in partitions for each in group.offsets):
        _require_letters_written(group)
    return group


def check_deletion(connection: Connection, name: str) -> GroupInfo:
    """Returns a group that can be deleted. Raises ClientFailed if it cannot, and Unchecked in a doubt."""
    try:
        may_delete = may_on_group(connection, name, "DELETE")
        group = describe_group(connection, name)
    except ClientFailed as failure:
        if failure.kind is FailureKind.DENIED:  # A denial of Describe leaves Delete in force.
            raise Unchecked(failure) from None
        if failure.kind is FailureKind.NOT_FOUND and not _is_surely_missing(connection, name):
            raise Unchecked(failure) from None
        raise
    if not may_delete:
        raise ClientFailed(f"{name}: not authorised to delete it", FailureKind.DENIED)
    _require_empty(group)
    _require_letters_written(group)
    return group


def _is_surely_missing(connection: Connection, name: str) -> bool:
    """Only the Admin API shows share and streams groups, but Kafka's protocol deletes them."""
    try:
        return group_from_api(connection, name) is None
    except ClientFailed:
        return False


def _require_empty(group: GroupInfo) -> None:
    # The members are hidden from a user who may not describe their topics.
    if group.members or group.state not in _WITHOUT_MEMBERS:
        hint = "the group's description lists them"
        raise ClientFailed(f"{group.group}: {HAS_MEMBERS}", FailureKind.INVALID, hint=hint)


def _require_letters_written(group: GroupInfo) -> None:
    if group.jobs is not None and group.jobs.dead_letter_topic and group.jobs.unwritten:
        hint = "the group's description says why"
        raise ClientFailed(
            f"{group.group}: the group has unwritten dead letters", FailureKind.INVALID, hint=hint
        )
