"""Asks the broker what the caller may do, so that an optional request is not sent only to be denied and
audited.

Where the broker does not tell, the request is sent and decides.
"""

from __future__ import annotations

from typing import Any

from rivven_client.admin import rest
from rivven_client.admin.coordinators import describe_groups
from rivven_client.admin.topics import select_topic, topic_settings
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed


def visible_settings(connection: Connection, name: str) -> dict[str, str]:
    """Returns a topic's settings, or none if the caller may not describe them. Raises ClientFailed."""
    return topic_settings(connection, name)[1] if may_on_topic(connection, name, "DESCRIBE_CONFIGS") else {}


def may_on_topic(connection: Connection, name: str, operation: str) -> bool:
    """Whether the caller has this ACL operation on a topic.

    Raises ClientFailed if it may not describe the topic.
    """
    asked = connection.read_each(
        lambda admin: admin.describe_topics(select_topic(name), include_authorized_operations=True)
    )
    return _has_operation(connection.result(asked[name], name), operation)


def sees_group_settings(connection: Connection, name: str) -> bool:
    """Whether the caller may read a group's settings.

    Raises ClientFailed if it may not describe the group.
    """
    return may_on_group(connection, name, "DESCRIBE_CONFIGS")


def may_on_group(connection: Connection, name: str, operation: str) -> bool:
    """Whether the caller has this ACL operation on a group.

    Raises ClientFailed if it may not describe the group.
    """
    asked = describe_groups(connection, [name], with_rights=True)
    return _has_operation(connection.result(asked[name], name), operation)


def _has_operation(described: Any, operation: str) -> bool:
    held = {each.name for each in described.authorized_operations or ()}
    return not held or operation in held


def is_allowed(connection: Connection, action: str, resource: str) -> bool:
    """Whether the caller may perform an action on a resource. True if the Admin API cannot be asked.

    The Admin API also answers about a resource that is missing or that the caller may not describe.
    """
    from rivven_client.admin.http import AdminApi

    question = {"action": action, "resource": resource}
    try:
        api = AdminApi.of(connection, connection.timeout_s / 3)
        return bool(rest.explain(api, query=question)["allowed"])
    except ClientFailed:
        return True
