"""Asks the Admin API about a topic for what Kafka's protocol does not tell.

The commands that use this also work without that API, and against Apache Kafka. So a failure is no error.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from rivven_client.admin import rest
from rivven_client.admin.http import AdminApi
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_shared.admin_answers import TransformInfo

_REFUSALS_OF_DELETION = ("INVALID_TOPIC_EXCEPTION", "POLICY_VIOLATION", "TOPIC_DELETION_DISABLED")
"""Those that hold for every caller. The Admin API may know the user by another credential."""


@dataclass(frozen=True, slots=True)
class TopicFacts:
    size_bytes: int | None = None
    is_mirror: bool = False
    exported_to: tuple[str, ...] = ()


def side_question_seconds(connection: Connection) -> float:
    """Returns how long a question may take that only serves a warning. It must not hold up the change."""
    return connection.timeout_s / 3


def fetch_topic_facts(connection: Connection, name: str) -> TopicFacts:
    """Returns no facts if the API cannot be asked."""
    if not connection.profile.admin_url:
        return TopicFacts()
    try:
        found = rest.get_topic(_impatient_api(connection), name)
    except ClientFailed:
        return TopicFacts()
    return TopicFacts(found["size_bytes"], found.get("mirror", False), tuple(found.get("exported_to", ())))


def fetch_local_starts(connection: Connection, name: str) -> dict[int, int]:
    """Returns the first offset on the leader's disk, for the partitions of which it is known."""
    if not connection.profile.admin_url:
        return {}
    try:
        found = rest.topic_tiers(_impatient_api(connection), name)["partitions"]
    except ClientFailed:
        return {}
    return {part["partition"]: part["local"] for part in found if part["local"] >= 0}


def fetch_transforms(connection: Connection) -> list[TransformInfo]:
    """Returns the transforms that the user may list, or none if the API cannot be asked."""
    if not connection.profile.admin_url:
        return []
    try:
        return list(rest.list_transforms(_impatient_api(connection)))
    except ClientFailed:
        return []


def check_deletion_on_broker(connection: Connection, name: str) -> None:
    """Raises ClientFailed if the broker's own dry run refuses to delete the topic."""
    if not connection.profile.admin_url:
        return
    try:
        rest.delete_topic(_impatient_api(connection).dry_run(), name)
    except ClientFailed as failure:
        if failure.code in _REFUSALS_OF_DELETION:
            raise ClientFailed(f"{name}: {failure.reason}", FailureKind.INVALID, code=failure.code) from None


def _impatient_api(connection: Connection) -> AdminApi:
    return AdminApi.of(connection, side_question_seconds(connection))
