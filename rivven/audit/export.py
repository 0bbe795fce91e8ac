"""Converts events to other formats: CSV for spreadsheets, and OCSF for security tools.

Pure. OCSF 1.5 (schema.ocsf.io): logins are class 3002, and so is the end of a session, as Logoff;
authorisation decisions and most changes are 6003 (API Activity), changes of users 3001 (Account Change), of
rules and of who has a role 3005 (User Access Management), the trail's own events 6002 (Application
Lifecycle). What has no place in a class is under ``unmapped``, so nothing is lost.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from rivven.audit.events import (
    ALLOWED,
    AUDIT,
    AUTHENTICATION,
    AUTHORIZATION,
    DENIED,
    FAILURE,
    LIFECYCLE,
    SESSION,
    SUCCESS,
    json_line,
)
from rivven.text import audit_csv_line

Event = Mapping[str, Any]

COLUMNS: Final = (
    "timestamp",
    "sequence",
    "event_type",
    "principal",
    "action",
    "resource",
    "result",
    "reason",
    "client_ip",
    "listener",
    "mechanism",
    "tenant",
    "request_id",
    "details",
    "previous",
)

OCSF_VERSION: Final = "1.5.0"


def csv_header() -> str:
    """The first line of a CSV file."""
    return audit_csv_line(COLUMNS)


def to_csv(event: Event) -> str:
    """One event as a row of CSV."""
    return audit_csv_line(_csv_cell(event.get(name)) for name in COLUMNS)


def _csv_cell(value: object) -> str:
    if isinstance(value, dict):
        return json_line(value).decode()
    return "" if value is None else str(value)


# -- OCSF ----------------------------------------------------------------------------------------------------

_AUTHENTICATION, _ACCOUNT, _ACCESS, _LIFECYCLE, _API = 3002, 3001, 3005, 6002, 6003
_CATEGORIES: Final = {3: "Identity & Access Management", 6: "Application Activity"}
_CLASSES: Final = {
    _AUTHENTICATION: "Authentication",
    _ACCOUNT: "Account Change",
    _ACCESS: "User Access Management",
    _LIFECYCLE: "Application Lifecycle",
    _API: "API Activity",
}
_CLASS_OF: Final = {
    AUTHENTICATION: _AUTHENTICATION,
    SESSION: _AUTHENTICATION,
    LIFECYCLE: _LIFECYCLE,
    AUDIT: _LIFECYCLE,
    "user_change": _ACCOUNT,
    "acl_change": _ACCESS,
}
_READ: Final = (2, "Read")
_ACTIVITIES: Final[Mapping[int, Mapping[str, tuple[int, str]]]] = {
    _AUTHENTICATION: {"login": (1, "Logon"), "re-authenticate": (1, "Logon"), "end": (2, "Logoff")},
    _ACCOUNT: {"create": (1, "Create"), "delete": (6, "Delete")},
    _ACCESS: {"create": (1, "Assign Privileges"), "delete": (2, "Revoke Privileges")},
    _LIFECYCLE: {"start": (3, "Start"), "stop": (4, "Stop")},
    _API: {
        "create": (1, "Create"),
        "consume": _READ,
        "describe": _READ,
        "describe-configs": _READ,
        "alter": (3, "Update"),
        "alter-configs": (3, "Update"),
        "delete": (4, "Delete"),
    },
}
"""The OCSF activities that audit actions map to, with their names.

Any other action becomes activity 99 (Other), named by the action itself.
"""
_OTHER: Final = 99
_PROTOCOLS: Final = {"OAUTHBEARER": (6, "OAUTH 2.0"), "BASIC": (11, "Basic Authentication")}
_NOBODY: Final = {"name": "unknown", "type_id": 0}
_UNMAPPED: Final = (
    "event_type",
    "principal",
    "resource",
    "result",
    "client_ip",
    "tenant",
    "namespace",
    "previous",
    "details",
    "listener",
)
"""The fields of an audit event that the OCSF export keeps unchanged, even if an OCSF class also maps a part
of them.
"""


def to_ocsf(event: Event) -> dict[str, Any]:
    """One event as an OCSF object."""
    event_type, action = str(event.get("event_type")), str(event.get("action"))
    class_uid = _ACCESS if _role_members(event) else _CLASS_OF.get(event_type, _API)
    activity, activity_name = _ACTIVITIES[class_uid].get(action, (_OTHER, action))
    refused = event.get("result") in (DENIED, FAILURE)
    made: dict[str, Any] = {
        "activity_id": activity,
        "activity_name": activity_name,
        "category_uid": class_uid // 1000,
        "category_name": _CATEGORIES[class_uid // 1000],
        "class_uid": class_uid,
        "class_name": _CLASSES[class_uid],
        "type_uid": class_uid * 100 + activity,
        "time": _parse_timestamp_ms(str(event.get("timestamp") or "")),
        "severity_id": 3 if refused else 1,
        "severity": "Medium" if refused else "Informational",
        **_ocsf_status(event),
        "metadata": _without_none(
            {
                "version": OCSF_VERSION,
                "product": {"name": "Rivven", "vendor_name": "Rivven"},
                "uid": str(event.get("sequence")),
                "sequence": event.get("sequence"),
                "log_name": event_type,
                "original_time": event.get("timestamp"),
                "correlation_uid": event.get("request_id"),
                "tenant_uid": event.get("tenant"),
                "profiles": ["security_control"] if event_type == AUTHORIZATION else None,
            }
        ),
        "message": event.get("reason"),
        "unmapped": _without_none({name: event.get(name) for name in _UNMAPPED}),
        **_class_fields(class_uid, event, action),
    }
    if event_type == AUTHORIZATION:
        made["action_id"], made["action"] = (2, "Denied") if refused else (1, "Allowed")
        made["disposition_id"], made["disposition"] = (2, "Blocked") if refused else (1, "Allowed")
    return _without_none(made)


def _role_members(event: Event) -> list[str]:
    """Returns the principals that gain or lose a role in an audit event."""
    details = _event_details(event)
    members = details.get("given_to") or details.get("taken_from") or []
    return [members] if isinstance(members, str) else list(members)


def _class_fields(class_uid: int, event: Event, action: str) -> dict[str, Any]:
    """The fields that only some OCSF classes have."""
    details = _event_details(event)
    user = _ocsf_user(event.get("principal"))
    actor = {"user": user} if user else {"app_name": "rivven"}
    kind, _, name = str(event.get("resource") or "cluster").partition(":")
    resources = [{"type": kind, "name": name or kind}]
    source = {"ip": event["client_ip"]} if event.get("client_ip") else None
    if class_uid == _AUTHENTICATION:
        mechanism = event.get("mechanism")
        protocol = _PROTOCOLS.get(
            str(mechanism).upper(), (_OTHER, mechanism) if mechanism else (0, "Unknown")
        )
        return {
            "user": user or _NOBODY,
            "auth_protocol_id": protocol[0],
            "auth_protocol": protocol[1],
            "service": {"name": "rivven"},
            "session": {"uid": name} if kind == "session" else None,
            "src_endpoint": source,
        }
    if class_uid == _ACCOUNT:
        return {"user": _ocsf_user(event.get("resource")) or _NOBODY, "actor": actor, "src_endpoint": source}
    if class_uid == _ACCESS:
        members = _role_members(event)
        given = members or [str(details.get("rule_principal") or "")]
        several = {"name": ", ".join(given), "type_id": _OTHER, "type": "Several"}
        return {
            "user": several if len(given) > 1 else _ocsf_user(given[0]) or _NOBODY,
            "actor": actor,
            "privileges": [name if members else str(details.get("operation") or "unknown")],
            "resources": resources,
            "src_endpoint": source,
        }
    if class_uid == _LIFECYCLE:
        return {"app": {"name": "rivven", "vendor_name": "Rivven"}}  # This class has no actor or source.
    return {
        "actor": actor,
        "api": {"operation": action, "service": {"name": "rivven"}},
        "src_endpoint": source or {"name": "unknown"},
        "resources": resources,
    }


def _ocsf_status(event: Event) -> dict[str, Any]:
    result = event.get("result")
    if result in (SUCCESS, ALLOWED):
        return {"status_id": 1, "status": "Success"}
    if result in (FAILURE, DENIED):
        return {"status_id": 2, "status": "Failure", "status_detail": event.get("reason") or result}
    return {"status_id": _OTHER, "status": str(result)}


def _ocsf_user(text: object) -> dict[str, Any] | None:
    if not isinstance(text, str) or not text:
        return None
    kind, _, name = text.partition(":")
    person = {"type_id": 1, "type": "User"} if kind.lower() == "user" else {"type_id": 0, "type": "Unknown"}
    return {"name": name or text, "uid": text, **person}


def _event_details(event: Event) -> Mapping[str, Any]:
    details = event.get("details")
    return details if isinstance(details, Mapping) else {}


def _without_none(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _parse_timestamp_ms(text: str) -> int:
    try:
        return int(datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp() * 1000)
    except ValueError:
        return 0
