"""Says which changes are routine, and which take access away, from their audit events. Pure."""

from __future__ import annotations

from typing import Final

from rivven.audit.events import FAILURE, SUCCESS, AuditEvent

LOG_STARTS: Final = "log_starts"
"""The detail of a purge's result that has `PARTITION:OFFSET` for each partition: the records below it are
gone.
"""

PURGE_REFUSALS: Final = frozenset(
    {"TOPIC_AUTHORIZATION_FAILED", "POLICY_VIOLATION", "OFFSET_OUT_OF_RANGE", "UNKNOWN_TOPIC_OR_PARTITION"}
)
"""The errors with which a purge leaves a partition as it was."""

EXCHANGED_TOKEN: Final = "exchanged-token"  # noqa: S105

_IN_METADATA: Final = frozenset(
    {
        "acl_change",
        "config_change",
        "quota_change",
        "role_change",
        "schema_change",
        "topic_alter",
        "topic_create",
        "topic_delete",
        "user_change",
    }
)
"""The types of changes whose whole effect is in the metadata."""

_ACTIONS_IN_METADATA: Final = frozenset(
    {("cluster_change", "elect-leaders"), ("cluster_change", "reassign"), ("policy_change", "alter")}
)

_NEEDLESS: Final = frozenset({"TOPIC_ALREADY_EXISTS", "GROUP_ID_NOT_FOUND"})
"""Errors that prove by themselves that nothing has changed."""

_REVOKING_ACTIONS: Final = frozenset(
    {
        ("role_change", "alter"),
        ("role_change", "delete"),
        ("token_change", "delete"),
        ("token_change", "expire"),
        ("user_change", "delete"),
    }
)

_ROTATION: Final = "POST /v1/tokens/{id}/rotate"

_REVOKING_ROUTES: Final = frozenset(
    {
        "DELETE /v1/tenants/{tenant}/idp-issuers/{issuer}",
        "DELETE /v1/wasm/vendors/{key_id}",
        "POST /v1/revocations",
        "POST /v1/tenants/{tenant}/rotate-key",
        "POST /v1/tenants/{tenant}/suspend",
        _ROTATION,
        "POST /v1/wasm/revocations",
        # `rivven apply` needs these two before it removes anything.
        "POST /v1/marks",
        "POST /v1/users/{name}/password/compare",
    }
)


def is_purge(event: AuditEvent) -> bool:
    """Whether the event is one of Kafka's DeleteRecords. Erasures and transactions share its type."""
    return (event.event_type, event.action) == ("records_delete", "delete") and "route" not in event.details


def is_exchange(event: AuditEvent) -> bool:
    return event.event_type == "token_change" and event.resource.startswith(EXCHANGED_TOKEN)


def may_be_routine(intent: AuditEvent) -> bool:
    """Whether `was_routine` can hold for a result of this change."""
    if not intent.resource:
        return False  # It stands for all further changes of a long request.
    deletes_group = (intent.event_type, intent.action) == ("group_change", "delete")
    return deletes_group or _is_application_upkeep(intent) or _is_in_metadata(intent)


def was_routine(result: AuditEvent, *, metadata_changed: bool) -> bool:
    """Whether a change was a running application's upkeep, or has certainly changed nothing."""
    if result.result not in (SUCCESS, FAILURE):
        return False
    if is_purge(result) and result.result == FAILURE:
        # After another error, such as a time-out, only the intent says which records may be gone.
        return result.reason in PURGE_REFUSALS
    if _is_application_upkeep(result) or result.reason in _NEEDLESS:
        return True
    return _is_in_metadata(result) and not metadata_changed


def _is_application_upkeep(event: AuditEvent) -> bool:
    return (
        is_purge(event) or is_exchange(event) or (event.event_type, event.action) == ("token_change", "renew")
    )


def _is_in_metadata(event: AuditEvent) -> bool:
    if event.resource.startswith("broker-logger:"):
        return False
    return event.event_type in _IN_METADATA or (event.event_type, event.action) in _ACTIONS_IN_METADATA


def takes_access_away(intent: AuditEvent) -> bool:
    """Whether a change may take access away. Some of these, such as a changed role, can also give it."""
    details = intent.details
    if details.get("route") in _REVOKING_ROUTES:
        return True
    match intent.event_type, intent.action:
        case "acl_change", "create":
            return details.get("permission") == "deny"
        case "acl_change", "delete":
            return details.get("permission") != "deny"
        case "user_change", "alter":
            return details.get("enabled") is not True
        case "session_change", _:
            return intent.resource.startswith("session:")
        case "bridge_change", "delete":
            return intent.resource.startswith("bridge-consent:")
        case kind:
            return kind in _REVOKING_ACTIONS


def may_give_access(intent: AuditEvent) -> bool:
    """Whether a change for which `takes_access_away` holds can also give a right or a secret."""
    details = intent.details
    match intent.event_type, intent.action:
        case "acl_change", "delete":
            return details.get("permission") == "any"
        case "user_change", "alter":
            return "add_groups" in details or details.get("change") == "set credential"
        case "role_change", "alter":
            return True
    return details.get("route") == _ROTATION
