"""Dry runs of admin changes: each validates a change, and raises ClientFailed as the change would."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rivven_client.admin import topics
from rivven_client.admin.own_rights import visible_settings
from rivven_client.admin.quorum import current_admin, send_admin_write, timeout_options
from rivven_client.admin.security import allowed_on_cluster
from rivven_client.admin.topic_facts import check_deletion_on_broker, fetch_topic_facts
from rivven_client.admin.topics import describe_partitions, select_topic, topic_settings
from rivven_client.arguments import checked
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.effects.topics import find_trim_refusal


@dataclass(frozen=True, slots=True)
class SettingChange:
    """A setting of a topic before and after; None is the broker's default, not known yet."""

    setting: str
    before: str | None
    after: str | None


@checked
def alter_topic(
    connection: Connection, name: str, settings: Mapping[str, str], removed: Sequence[str]
) -> list[SettingChange]:
    """Validates a change of a topic's settings, and returns each setting's old and new value."""
    topics.alter_topic(connection, name, settings, removed, validate_only=True)
    wanted: dict[str, str | None] = {**settings, **dict.fromkeys(removed)}
    current = topic_settings(connection, name)[1]
    return [SettingChange(key, current.get(key), value) for key, value in wanted.items()]


def add_partitions(connection: Connection, name: str, total: int) -> int:
    """Validates raising the partition count to `total`, and returns the current count."""
    from confluent_kafka.admin import NewPartitions

    wanted = [NewPartitions(name, total)]
    send_admin_write(
        connection,
        lambda admin: admin.create_partitions(wanted, validate_only=True, **timeout_options(connection)),
        name,
    )
    return len(describe_partitions(connection, name))


def delete_topic(connection: Connection, name: str) -> tuple[int, int]:
    """Validates a deletion, and returns the partition and record counts."""
    check_topic_deletion(connection, name)
    partitions = describe_partitions(connection, name)
    return len(partitions), sum(max(0, part.latest - part.earliest) for part in partitions)


def check_topic_deletion(connection: Connection, name: str) -> None:
    """Raises ClientFailed if a deletion would be refused. Only the Admin API knows all the reasons."""
    from confluent_kafka.admin import AclOperation

    try:
        described = _describe_topic_with_rights(connection, name)
    except ClientFailed as failure:
        # Delete on the cluster also deletes a topic that the user may not describe.
        if failure.kind is not FailureKind.DENIED or AclOperation.DELETE not in allowed_on_cluster(
            connection
        ):
            raise
    else:
        _require_delete(described, name)
        if described.is_internal:
            raise ClientFailed(f"{name}: internal topics cannot be deleted", FailureKind.INVALID)
        if visible_settings(connection, name).get("deletion.protection") == "always":
            raise ClientFailed(
                f"{name}: the topic cannot be deleted while its deletion.protection is always: change that "
                "setting first",
                FailureKind.INVALID,
            )
    check_deletion_on_broker(connection, name)


def _describe_topic_with_rights(connection: Connection, name: str) -> Any:
    current_admin(connection)
    asked = connection.read_each(
        lambda admin: admin.describe_topics(select_topic(name), include_authorized_operations=True)
    )
    return connection.result(asked[name], name)


def trim_topic(connection: Connection, name: str) -> None:
    """Raises ClientFailed unless the topic's records may be deleted, which needs DELETE on the topic."""
    described = _describe_topic_with_rights(connection, name)
    _require_delete(described, name)
    refusal = find_trim_refusal(
        is_internal=described.is_internal,
        is_mirror=fetch_topic_facts(connection, name).is_mirror,
        policy=visible_settings(connection, name).get("cleanup.policy"),
    )
    if refusal is not None:
        raise ClientFailed(f"{name}: {refusal}", FailureKind.INVALID)


def change_rules(connection: Connection) -> None:
    """Raises ClientFailed unless the user may change ACLs, which needs ALTER on the cluster."""
    from confluent_kafka.admin import AclOperation

    if AclOperation.ALTER not in allowed_on_cluster(connection):
        raise ClientFailed("not authorised to alter the cluster", FailureKind.DENIED)


def _require_delete(described: Any, name: str) -> None:
    from confluent_kafka.admin import AclOperation

    if AclOperation.DELETE not in (described.authorized_operations or ()):
        raise ClientFailed(f"{name}: not authorised to delete it", FailureKind.DENIED)
