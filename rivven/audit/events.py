"""An audit event, its vocabulary, and its line of JSON.

This module is pure. An event carries names, never payloads or secrets. Names are untrusted, so tokens in
them are hidden, and texts and lists are truncated to fixed limits. docs/internals/formats.md has the format.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Final, Protocol

import orjson

from rivven.protocol.namespaces import realm_of, strip_namespace_prefix
from rivven.text import hide_secrets, truncate_text
from rivven.types import AUDITED_CHANGES, CLUSTER_NAME, Operation, Principal, ResourceType

Fact = str | int | bool | None | Sequence[str]
"""The types that a detail of an event may have."""

TEXT_CHARS_MAX: Final = 1024
"""The length limit of a text field. Kafka's names have at most 249 bytes, but certificate names more."""
DETAILS_MAX: Final = 32
"""The most details in an event. No built-in event has more than a dozen."""
LIST_ITEMS_MAX: Final = 100
"""The most items shown of a list in an event's details. The rest are only counted."""
LINE_BYTES_MAX: Final = 65_536
"""The size limit of an audit line, enough for all fields and a full list of short names. If the details do
not fit, they are replaced by a `truncated` mark."""

AUTHENTICATION = "authentication"
AUTHORIZATION = "authorization"
SESSION = "session"
LIFECYCLE = "lifecycle"
DATA_RULE = "data_rule"
"""The audit event type for data rules: records withheld, refused or warned about, and detected personal
data.
"""
VIEW_AS = "view_as"
"""The action of a `data_rule` event: somebody has viewed a topic under another reader's masks."""
RESIDENCY = "residency"
"""The event type for data residency: refused nodes, buckets and bridges, and what bridges read."""
CHANGES: Final = AUDITED_CHANGES
EVENT_TYPES: Final = (AUTHENTICATION, AUTHORIZATION, SESSION, LIFECYCLE, DATA_RULE, RESIDENCY, *CHANGES)
"""The audit event types that the setting `audit.events` can name.

The audit trail's events about itself (`audit`) cannot be turned off.
"""
AUDIT = "audit"
USAGE = "usage"
"""The event type for a namespace's usage. Billing depends on it, so it cannot be turned off."""

ALLOWED, DENIED = "allowed", "denied"
SUCCESS, FAILURE = "success", "failure"
INTENT, UNKNOWN = "intent", "unknown"

_WORDS: Mapping[tuple[ResourceType, Operation], str] = {
    (ResourceType.TOPIC, Operation.WRITE): "produce",
    (ResourceType.TOPIC, Operation.READ): "consume",
    (ResourceType.GROUP, Operation.READ): "join",
}
"""The operations that audit events name by a word of `rivven acl`, such as `produce`. All others keep Kafka's
name.
"""


@dataclass(frozen=True, slots=True)
class AuditEvent:
    """One event of the audit trail.

    `principal` is ``user:name`` and `resource` is ``type:name``. `at_ms` is wall-clock time; if it is None,
    the trail sets it. `details` depend on the event's type. `signed` asks for a signature on this line. An
    event with a `tenant` also goes to that tenant's own trail.
    """

    event_type: str
    action: str
    resource: str = ""
    result: str = SUCCESS
    principal: str = ""
    reason: str = ""
    client_ip: str = ""
    listener: str = ""
    mechanism: str = ""
    tenant: str = ""
    request_id: str = ""
    at_ms: int | None = None
    details: Mapping[str, Fact] = field(default_factory=dict)
    signed: bool = False
    namespace: str = ""
    """The namespace's name within its tenant, such as ``prod``."""
    for_report: bool = False
    """Whether this event is a count that was written ahead of schedule for an access report. The flag is not
    part of the audit line.
    """
    coarse: bool = False
    """Whether this event summarizes many others, because their user was flooding the audit trail.

    `FloodGuard` must not summarize it again.
    """
    spared: bool = False
    """Whether this change takes access away, and is made although its user's fair share is used up."""
    may_grant: bool = False
    """Whether this spared change may also have given access, so that it must never be counted."""
    first_access: bool = False
    """Whether this is a principal's first read or write of a topic. Such events have their own room in every
    limit, so that the principal's other events cannot crowd them out.
    """


class Decided(Protocol):
    """The attributes of an authorization decision that the audit trail reads. `rights.authorizer.Decision`
    implements it.
    """

    @property
    def allowed(self) -> bool: ...
    @property
    def reason(self) -> str: ...
    @property
    def engine(self) -> str: ...
    @property
    def rule(self) -> str: ...


class Asked(Protocol):
    """The attributes of a requested action that the audit trail reads. `rights.authorizer.Action` implements
    it.
    """

    @property
    def operation(self) -> Operation: ...
    @property
    def resource_type(self) -> ResourceType: ...
    @property
    def resource_name(self) -> str: ...


class Asking(Protocol):
    """The attributes of an authenticated caller that the audit trail reads. `rights.authorizer.Subject`
    implements it. A `token_id` is optional.
    """

    @property
    def principal(self) -> Principal: ...
    @property
    def host(self) -> str: ...
    @property
    def listener(self) -> str: ...
    @property
    def groups(self) -> tuple[str, ...]: ...
    @property
    def mechanism(self) -> str: ...
    @property
    def tls(self) -> bool: ...
    @property
    def client_id(self) -> str: ...
    @property
    def scope(self) -> tuple[str, ...] | None: ...


def principal_text(principal: Principal) -> str:
    """Format a principal as the command line does: ``user:name``."""
    return f"{principal.kind.lower()}:{principal.name}"


def resource_text(kind: ResourceType, name: str) -> str:
    """Format a resource as the command line does: ``topic:orders``, ``group:shop``, ``cluster`` and so on."""
    if kind is ResourceType.CLUSTER and name == CLUSTER_NAME:
        return "cluster"
    return f"{kind.name.lower().replace('_', '-')}:{name}"


def action_word(operation: Operation, kind: ResourceType) -> str:
    """Returns an audit event's word for an operation: ``produce``, ``consume``, ``join``, or else Kafka's
    name in lower case (``alter-configs``).
    """
    return _WORDS.get((kind, operation)) or operation.name.lower().replace("_", "-")


def in_realm(event: AuditEvent, realm: str) -> AuditEvent:
    """Returns the event attributed to a tenant or namespace, whose prefix is removed from the resource
    names.
    """
    if not realm:
        return event
    tenant, _, namespace = realm.partition("/")
    kind, colon, name = event.resource.partition(":")
    details = event.details
    if isinstance(topics := details.get("topics"), list):
        details = {**details, "topics": [_name_within_realm(realm, topic) for topic in topics]}
    resource = kind + colon + _name_within_realm(realm, name)
    return replace(event, tenant=tenant, namespace=namespace, resource=resource, details=details)


def _name_within_realm(realm: str, name: str) -> str:
    """Returns a stored resource name without its namespace prefix, as the tenant or namespace `realm` sees
    it. Returns "" if the resource belongs to another one.
    """
    owner = realm_of(name)
    if not owner:
        return name
    return strip_namespace_prefix(name) if f"{owner}/".startswith(f"{realm}/") else ""


def by_operator(event: AuditEvent, realm: str) -> AuditEvent:
    """Attribute an operator's event to a tenant or namespace, marked so that it is not taken for that of a
    tenant's user.
    """
    return in_realm(replace(event, details={"operator": True, **event.details}), realm)


def operation_of(action: str, resource: str) -> tuple[Operation, ResourceType, str]:
    """Parse the `action` and `resource` of an authorization event into (operation, resource type, name).
    Raises ValueError.

    The reverse of `action_word` and `resource_text`, for tools that put recorded decisions to a new rule set.
    """
    kind_word, _, name = resource.partition(":")
    try:
        kind = ResourceType[kind_word.upper().replace("-", "_")]
    except KeyError:
        raise ValueError(f"the audit event's resource {resource!r} names no type of resource") from None
    for (of_kind, operation), word in _WORDS.items():
        if of_kind is kind and word == action:
            return operation, kind, name
    try:
        operation = Operation[action.upper().replace("-", "_")]
    except KeyError:
        raise ValueError(f"the audit event's action {action!r} is not a known operation") from None
    return operation, kind, CLUSTER_NAME if kind is ResourceType.CLUSTER and not name else name


def subject_details(subject: Asking) -> dict[str, Fact]:
    """Returns the subject's attributes that an event has no fixed field for."""
    return {
        "groups": subject.groups,
        "tls": subject.tls,
        "client_id": subject.client_id,
        "scope": subject.scope,
        "token_id": getattr(subject, "token_id", "") or None,
    }


def timestamp(at_ms: int) -> str:
    """Formats a time for an audit line: RFC 3339 in UTC, with milliseconds."""
    moment = datetime.fromtimestamp(at_ms // 1000, UTC)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{at_ms % 1000:03d}Z"


def encode(event: AuditEvent, at_ms: int, sequence: int, previous: str) -> bytes:
    """The event's line without a signature and without the newline, at most LINE_BYTES_MAX bytes of ASCII."""
    # A secret in the place of a tenant's name may have been split at a slash of its own.
    tenant, _, namespace = _clean_text(f"{event.tenant}/{event.namespace}").partition("/")
    fields: dict[str, Fact | Mapping[str, Fact]] = {
        "timestamp": timestamp(at_ms),
        "event_type": event.event_type,
        "principal": _clean_or_none(event.principal),
        "action": _clean_or_none(event.action),
        "resource": _clean_or_none(event.resource),
        "result": event.result,
        "client_ip": _clean_or_none(event.client_ip),
        "request_id": _clean_or_none(event.request_id),
        "reason": _clean_or_none(event.reason),
        "listener": _clean_or_none(event.listener),
        "mechanism": _clean_or_none(event.mechanism),
        "tenant": tenant or None,
        **({"namespace": namespace or None} if event.tenant else {}),
        "sequence": sequence,
        "previous": previous,
    }
    details = {name: _clean_detail(fact) for name, fact in list(event.details.items())[:DETAILS_MAX]}
    line = json_line({**fields, "details": details}) if details else json_line(fields)
    if len(line) > LINE_BYTES_MAX:
        line = json_line({**fields, "details": {"truncated": True}})
    return line


def json_line(value: object) -> bytes:
    """JSON in printable ASCII without spaces. The chain hashes these bytes, so they must never change.

    orjson cannot escape other characters, nor write lone surrogates or numbers beyond 64 bits.
    """
    try:
        line = orjson.dumps(value)
        if line.isascii() and b"\x7f" not in line:
            return line
    except orjson.JSONEncodeError:
        pass
    return json.dumps(value, separators=(",", ":")).encode("ascii")


def _clean_or_none(text: str) -> str | None:
    return _clean_text(text) if text else None


def _clean_text(text: str) -> str:
    """Hide the tokens in a text and truncate it, for an audit line. This runs once per line that is written,
    not once per request.
    """
    return hide_secrets(truncate_text(text, TEXT_CHARS_MAX))[:TEXT_CHARS_MAX]


def _clean_detail(fact: Fact) -> Fact:
    if fact is None or isinstance(fact, bool | int):
        return fact
    if isinstance(fact, str):
        return _clean_text(fact)
    items = [_clean_text(item) for item in fact[:LIST_ITEMS_MAX]]
    return [*items, f"and {len(fact) - LIST_ITEMS_MAX} more"] if len(fact) > LIST_ITEMS_MAX else items
