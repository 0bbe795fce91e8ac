"""What changes would do, asked of the cluster without making them; raises ClientFailed as they would."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from rivven_client.arguments import checked
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed
from rivven_client.groups import describe_group
from rivven_client.quorum import changed, current_admin, limits
from rivven_client.security import allowed_on_cluster
from rivven_client.topics import describe_topic, topic_settings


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
    """What settings of a topic would change."""
    from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource

    wanted: dict[str, str | None] = {**settings, **dict.fromkeys(removed)}
    entries = [
        ConfigEntry(
            key,
            value,
            incremental_operation=AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET,
        )
        for key, value in wanted.items()
    ]
    resource = ConfigResource(ConfigResource.Type.TOPIC, name, incremental_configs=entries)
    changed(connection, lambda admin: admin.incremental_alter_configs([resource], validate_only=True), name)
    current = topic_settings(connection, name)[1]
    return [SettingChange(key, current.get(key), value) for key, value in wanted.items()]


def add_partitions(connection: Connection, name: str, total: int) -> int:
    """How many partitions the topic has now."""
    from confluent_kafka.admin import NewPartitions

    wanted = [NewPartitions(name, total)]
    changed(
        connection,
        lambda admin: admin.create_partitions(wanted, validate_only=True, **limits(connection)),
        name,
    )
    return len(describe_topic(connection, name).partitions)


def delete_topic(connection: Connection, name: str) -> tuple[int, int]:
    """How many partitions and, by their offsets, records would go. It does not look for readers."""
    found = _deletable(connection, name)
    with suppress(NotAllowed):  # The right to delete does not include the right to see the settings.
        if topic_settings(connection, name)[0].get("deletion.protection") == "always":
            raise ClientFailed(
                f"{name}: deletion.protection is always: change that first", FailureKind.INVALID
            )
    return found


def _deletable(connection: Connection, name: str) -> tuple[int, int]:
    from confluent_kafka import TopicCollection

    current_admin(connection)
    asked = connection.read_each(
        lambda admin: admin.describe_topics(TopicCollection([name]), include_authorized_operations=True)
    )
    _require_delete(connection.result(asked[name], name), name)
    partitions = describe_topic(connection, name).partitions
    return len(partitions), sum(max(0, part.latest - part.earliest) for part in partitions)


def trim_topic(connection: Connection, name: str) -> None:
    """Whether records may be deleted, which takes the same right as deleting their topic."""
    _deletable(connection, name)
    if topic_settings(connection, name)[1]["cleanup.policy"] == "compact":
        raise ClientFailed(f"{name}: records of a topic that is only compacted stay", FailureKind.INVALID)


def delete_group(connection: Connection, name: str) -> int:
    """How many committed offsets would go; a group with members cannot be deleted."""
    asked = connection.read_each(
        lambda admin: admin.describe_consumer_groups([name], include_authorized_operations=True)
    )
    info = describe_group(connection, name)
    _require_delete(connection.result(asked[name], name), name)
    if info.members:
        raise ClientFailed(f"{name}: the group has {len(info.members)} members", FailureKind.INVALID)
    return len(info.offsets)


def change_rules(connection: Connection) -> None:
    """Whether access rules may be changed."""
    from confluent_kafka.admin import AclOperation

    if AclOperation.ALTER not in allowed_on_cluster(connection):
        raise ClientFailed("not authorised to alter the cluster", FailureKind.DENIED)


def _require_delete(described: Any, name: str) -> None:
    from confluent_kafka.admin import AclOperation

    if AclOperation.DELETE not in (described.authorized_operations or ()):
        raise ClientFailed(f"{name}: not authorised to delete it", FailureKind.DENIED)
