"""Translates Kafka requests that change something into audit events. Pure: the gate records them.

`changes` lists what a request wants to change. It gives names and never values, because a client may put a
secret where a value goes. `outcomes` reads from the answer what became of each change.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple, Protocol
from uuid import UUID

from rivven.api.request_context import RequestContext
from rivven.audit.change_classification import LOG_STARTS, PURGE_REFUSALS
from rivven.audit.events import (
    FAILURE,
    INTENT,
    LIST_ITEMS_MAX,
    SUCCESS,
    Asking,
    AuditEvent,
    Fact,
    by_operator,
    in_realm,
    principal_text,
    resource_text,
)
from rivven.audit.request_context import CURRENT, current_request_id
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.message_splitting import split_together
from rivven.protocol.namespaces import realm_of
from rivven.types import Operation, PatternType, Permission, ResourceType

CHANGES_MAX = 1000
"""The most changes that the audit trail lists for one request.

The rest are only counted. Kafka's tools batch changes by the hundred.
"""


_AlterConfigs = m.AlterConfigsRequest | m.IncrementalAlterConfigsRequest


class _WithCode(Protocol):
    error_code: int


class Change(NamedTuple):
    """One change that a Kafka request asks for, as the audit trail records it."""

    resource: str
    details: dict[str, Fact] = {}


class ChangeOutcome(NamedTuple):
    """The result of a change, as reported to the client."""

    resource: str
    code: int
    details: dict[str, Fact] = {}


@dataclass(frozen=True)
class AuditSpec[Request_contra: m.Request, Response: m.Response]:
    """How one Kafka API is audited. `outcomes` takes the request, the response and the API version."""

    event_type: str
    action: str
    changes: Callable[[Request_contra, int], Sequence[Change]]
    outcomes: Callable[[Request_contra, Response, int], Sequence[ChangeOutcome]] = field(repr=False)

    def intents(
        self, context: RequestContext, request: Request_contra
    ) -> Generator[None, None, list[AuditEvent]]:
        """Returns the audit events that announce a request's changes before they are made.

        It is a generator that yields where the caller may pause.
        """
        if getattr(request, "validate_only", False):
            return []
        changes: list[Change] = []
        count = 0
        for (part,) in split_together(request):
            found = self.changes(part, context.api_version)
            changes += found[: CHANGES_MAX - len(changes)]
            count += len(found)
            yield
        events = []
        for change in changes:
            events.append(self._event(context, change.resource, INTENT, "", change.details))
            yield
        return [*events, *self._overflow_events(context, count, INTENT)]

    def results(
        self, context: RequestContext, request: Request_contra, response: Response
    ) -> Generator[None, None, list[AuditEvent]]:
        """Returns the audit events that record the outcome of a request's changes, after its handler has run.

        It is a generator that yields where the caller may pause.
        """
        outcomes: list[ChangeOutcome] = []
        count = 0
        for asked, answered in split_together(request, response):
            found = self.outcomes(asked, answered, context.api_version)
            outcomes += found[: CHANGES_MAX - len(outcomes)]
            count += len(found)
            yield
        events = []
        for resource, code, details in outcomes:
            events.append(
                self._event(context, resource, FAILURE if code else SUCCESS, _error_name(code), details)
            )
            yield
        return [*events, *self._overflow_events(context, count, "unknown")]

    def abandoned(self, context: RequestContext, request: Request_contra) -> list[AuditEvent]:
        """Returns the audit events for a cancelled request, whose result is unknown."""
        (part,) = next(split_together(request, size=CHANGES_MAX))
        changes = self.changes(part, context.api_version)[:CHANGES_MAX]
        reason = "the connection closed before the answer"
        return [self._event(context, change.resource, "unknown", reason, {}) for change in changes]

    def _overflow_events(self, context: RequestContext, count: int, result: str) -> list[AuditEvent]:
        if count <= CHANGES_MAX:
            return []
        return [self._event(context, "", result, "", {"more": count - CHANGES_MAX})]

    def _event(
        self, context: RequestContext, resource: str, result: str, reason: str, details: dict[str, Fact]
    ) -> AuditEvent:
        details = {"client_id": context.client_id, **details}
        return change_event(
            context.subject,
            context.request_id,
            self.event_type,
            self.action,
            resource,
            result,
            reason,
            details,
        )


def change_event(
    subject: Asking | None,
    request_id: str,
    event_type: str,
    action: str,
    resource: str,
    result: str,
    reason: str,
    details: dict[str, Fact],
    realm: str = "",
) -> AuditEvent:
    """Returns the audit event for the intent or the result of a change.

    `realm` is the tenant or namespace of the change, if neither the caller's login nor the resource says
    so.
    """
    event = AuditEvent(
        event_type,
        action,
        resource,
        result,
        principal_text(subject.principal) if subject is not None else "",
        reason,
        subject.host if subject is not None else "",
        subject.listener if subject is not None else "",
        subject.mechanism if subject is not None else "",
        request_id=request_id,
        details=details,
    )
    if subject is not None and subject.principal.realm:
        return in_realm(event, realm or subject.principal.realm)
    kind, _, name = resource.partition(":")
    realm = name if kind in ("tenant", "namespace") else realm
    if kind == "topic" and event_type in ("key_change", "cluster_change"):  # These cover tenants' topics.
        realm = realm or realm_of(name)
    return by_operator(event, realm) if realm else event


def topic_mention_event(name: str, result: str, reason: str = "") -> AuditEvent:
    """Returns the audit event for a topic that the running request auto-creates by naming it."""
    request = CURRENT.get()
    subject = request.subject if request is not None else None
    details: dict[str, Fact] = {"first_mention": True}
    return change_event(
        subject,
        current_request_id(),
        "topic_create",
        "create",
        _topic_resource(name),
        result,
        reason,
        details,
    )


def _error_name(code: int) -> str:
    if not code:
        return ""
    return ErrorCode(code).name if code in ErrorCode.__members__.values() else f"error {code}"


def _topic_resource(name: str | None, topic_id: UUID | None = None) -> str:
    return f"topic:{name}" if name is not None else f"topic-id:{topic_id}"


def _abbreviated_list[Item](items: Sequence[Item], text: Callable[[Item], str]) -> list[str]:
    """Format items for an audit event's list. If there are too many, the last entry counts the rest."""
    if len(items) <= LIST_ITEMS_MAX:
        return [text(item) for item in items]
    shown = [text(item) for item in items[: LIST_ITEMS_MAX - 1]]
    return [*shown, f"and {len(items) - len(shown)} more"]


# -- topics --------------------------------------------------------------------------------------------------


def _delete_topics_changes(request: m.DeleteTopicsRequest, version: int) -> list[Change]:
    if version < 6:
        return [Change(_topic_resource(name)) for name in request.topic_names]
    return [Change(_topic_resource(topic.name, topic.topic_id)) for topic in request.topics]


def _first_error_code(entries: Sequence[_WithCode]) -> int:
    """Returns the first error code among a topic's partitions, which are audited as one change."""
    return next((int(entry.error_code) for entry in entries if entry.error_code), 0)


def _delete_records_outcomes(
    _request: m.DeleteRecordsRequest, response: m.DeleteRecordsResponse, _version: int
) -> list[ChangeOutcome]:
    outcomes = []
    for topic in response.topics:
        starts = [f"{p.partition_index}:{p.low_watermark}" for p in topic.partitions if not p.error_code]
        # A refusal may be counted, so it must not hide an error that leaves the outcome open.
        errors = dict.fromkeys(int(p.error_code) for p in topic.partitions if p.error_code)
        code = min(errors, key=lambda error: _error_name(error) in PURGE_REFUSALS, default=0)
        outcomes.append(ChangeOutcome(_topic_resource(topic.name), code, {LOG_STARTS: starts}))
    return outcomes


CREATE_TOPICS = AuditSpec[m.CreateTopicsRequest, m.CreateTopicsResponse](
    "topic_create",
    "create",
    lambda request, _version: [
        Change(
            _topic_resource(topic.name),
            {"partitions": topic.num_partitions, "configs": [config.name for config in topic.configs]},
        )
        for topic in request.topics
    ],
    lambda _request, response, _version: [
        ChangeOutcome(_topic_resource(topic.name), int(topic.error_code)) for topic in response.topics
    ],
)
DELETE_TOPICS = AuditSpec[m.DeleteTopicsRequest, m.DeleteTopicsResponse](
    "topic_delete",
    "delete",
    _delete_topics_changes,
    lambda _request, response, _version: [
        ChangeOutcome(_topic_resource(result.name, result.topic_id), int(result.error_code))
        for result in response.responses
    ],
)
CREATE_PARTITIONS = AuditSpec[m.CreatePartitionsRequest, m.CreatePartitionsResponse](
    "topic_alter",
    "alter",
    lambda request, _version: [
        Change(_topic_resource(topic.name), {"partitions": topic.count}) for topic in request.topics
    ],
    lambda _request, response, _version: [
        ChangeOutcome(_topic_resource(topic.name), int(topic.error_code)) for topic in response.results
    ],
)
DELETE_RECORDS = AuditSpec[m.DeleteRecordsRequest, m.DeleteRecordsResponse](
    "records_delete",
    "delete",
    lambda request, _version: [
        Change(
            _topic_resource(topic.name),
            {"below": _abbreviated_list(topic.partitions, lambda p: f"{p.partition_index}:{p.offset}")},
        )
        for topic in request.topics
    ],
    _delete_records_outcomes,
)


# -- settings ------------------------------------------------------------------------------------------------


_CONFIGURED = {2: "topic", 4: "broker", 8: "broker-logger", 16: "client-metrics", 32: "group"}
"""The audit trail's name for each resource type code of the config APIs (`configs.ConfigResource`)."""


def _config_resource(kind: int, name: str) -> str:
    return f"{_CONFIGURED.get(kind, f'resource-{kind}')}:{name}"


def _config_changes(request: _AlterConfigs, _version: int) -> list[Change]:
    changes = []
    for resource in request.resources:
        details: dict[str, Fact] = {"configs": [config.name for config in resource.configs]}
        if _CONFIGURED.get(resource.resource_type) == "broker-logger":
            details["levels"] = [  # Only the operation SET, which is 0, has a level.
                "" if getattr(config, "config_operation", 0) else config.value or ""
                for config in resource.configs
            ]
        changes.append(Change(_config_resource(resource.resource_type, resource.resource_name), details))
    return changes


def _configs_outcomes(
    _request: _AlterConfigs,
    response: m.AlterConfigsResponse | m.IncrementalAlterConfigsResponse,
    _version: int,
) -> list[ChangeOutcome]:
    return [
        ChangeOutcome(_config_resource(result.resource_type, result.resource_name), int(result.error_code))
        for result in response.responses
    ]


ALTER_CONFIGS = AuditSpec("config_change", "alter-configs", _config_changes, _configs_outcomes)


# -- rules and users -----------------------------------------------------------------------------------------


def _enum_name(kind: type[IntEnum], code: int) -> str:
    try:
        return kind(code).name.lower()
    except ValueError:
        return str(code)


def _acl_resource(kind: int, name: str | None) -> str:
    try:
        return resource_text(ResourceType(kind), "*" if name is None else name)
    except ValueError:
        return f"resource-{kind}:{name}"


def _acl_details(
    pattern: int, principal: str | None, host: str | None, operation: int, permission: int
) -> dict[str, Fact]:
    return {
        "pattern": _enum_name(PatternType, pattern),
        "rule_principal": principal,
        "host": host,
        "operation": _enum_name(Operation, operation),
        "permission": _enum_name(Permission, permission),
    }


def _create_acls_changes(request: m.CreateAclsRequest, _version: int) -> list[Change]:
    return [
        Change(
            _acl_resource(creation.resource_type, creation.resource_name),
            _acl_details(
                creation.resource_pattern_type,
                creation.principal,
                creation.host,
                creation.operation,
                creation.permission_type,
            ),
        )
        for creation in request.creations
    ]


def _delete_acls_changes(request: m.DeleteAclsRequest, _version: int) -> list[Change]:
    return [
        Change(
            _acl_resource(acl_filter.resource_type_filter, acl_filter.resource_name_filter),
            _acl_details(
                acl_filter.pattern_type_filter,
                acl_filter.principal_filter,
                acl_filter.host_filter,
                acl_filter.operation,
                acl_filter.permission_type,
            ),
        )
        for acl_filter in request.filters
    ]


def _create_acls_outcomes(
    request: m.CreateAclsRequest, response: m.CreateAclsResponse, _version: int
) -> list[ChangeOutcome]:
    return [
        ChangeOutcome(_acl_resource(asked.resource_type, asked.resource_name), int(result.error_code))
        for asked, result in zip(request.creations, response.results, strict=False)
    ]


def _delete_acls_outcomes(
    request: m.DeleteAclsRequest, response: m.DeleteAclsResponse, _version: int
) -> list[ChangeOutcome]:
    outcomes = []
    for asked, result in zip(request.filters, response.filter_results, strict=False):
        if result.error_code or not result.matching_acls:
            outcomes.append(
                ChangeOutcome(
                    _acl_resource(asked.resource_type_filter, asked.resource_name_filter),
                    int(result.error_code),
                )
            )
        listed = result.matching_acls[: max(0, CHANGES_MAX - len(outcomes))]
        outcomes += [
            ChangeOutcome(
                _acl_resource(gone.resource_type, gone.resource_name),
                int(gone.error_code),
                _acl_details(
                    gone.pattern_type, gone.principal, gone.host, gone.operation, gone.permission_type
                ),
            )
            for gone in listed
        ]
        # One filter can match all ACLs. Those beyond `CHANGES_MAX` are only counted, so they need no name.
        outcomes += [ChangeOutcome("", 0)] * (len(result.matching_acls) - len(listed))
    return outcomes


def _credential_changes(request: m.AlterUserScramCredentialsRequest, _version: int) -> list[Change]:
    return [
        *(Change(f"user:{deletion.name}", {"change": "delete credential"}) for deletion in request.deletions),
        *(Change(f"user:{upsertion.name}", {"change": "set credential"}) for upsertion in request.upsertions),
    ]


CREATE_ACLS = AuditSpec("acl_change", "create", _create_acls_changes, _create_acls_outcomes)
DELETE_ACLS = AuditSpec("acl_change", "delete", _delete_acls_changes, _delete_acls_outcomes)


ALTER_USER_SCRAM_CREDENTIALS = AuditSpec[
    m.AlterUserScramCredentialsRequest, m.AlterUserScramCredentialsResponse
](
    "user_change",
    "alter",
    _credential_changes,
    lambda _request, response, _version: [
        ChangeOutcome(f"user:{result.user}", int(result.error_code)) for result in response.results
    ],
)


# -- groups and the cluster ----------------------------------------------------------------------------------


def _reassignment_text(partition: m.AlterPartitionReassignmentsRequest.ReassignablePartition) -> str:
    return "cancel" if partition.replicas is None else ",".join(_abbreviated_list(partition.replicas, str))


DELETE_GROUPS = AuditSpec[m.DeleteGroupsRequest, m.DeleteGroupsResponse](
    "group_change",
    "delete",
    lambda request, _version: [Change(f"group:{name}") for name in request.groups_names],
    lambda _request, response, _version: [
        ChangeOutcome(f"group:{group.group_id}", int(group.error_code)) for group in response.results
    ],
)
OFFSET_DELETE = AuditSpec[m.OffsetDeleteRequest, m.OffsetDeleteResponse](
    "group_change",
    "delete-offsets",
    lambda request, _version: [
        Change(f"group:{request.group_id}", {"topics": [topic.name for topic in request.topics]})
    ],
    lambda request, response, _version: [
        ChangeOutcome(
            f"group:{request.group_id}",
            int(response.error_code)
            or next(filter(None, (_first_error_code(t.partitions) for t in response.topics)), 0),
        )
    ],
)


def _share_offset_changes(
    request: m.AlterShareGroupOffsetsRequest | m.DeleteShareGroupOffsetsRequest, _version: int
) -> list[Change]:
    return [Change(f"group:{request.group_id}", {"topics": [topic.topic_name for topic in request.topics]})]


ALTER_SHARE_OFFSETS = AuditSpec[m.AlterShareGroupOffsetsRequest, m.AlterShareGroupOffsetsResponse](
    "group_change",
    "reset-offsets",
    _share_offset_changes,
    lambda request, response, _version: [
        ChangeOutcome(
            f"group:{request.group_id}",
            _first_error_code(
                [response, *(each for topic in response.responses for each in topic.partitions)]
            ),
        )
    ],
)
DELETE_SHARE_OFFSETS = AuditSpec[m.DeleteShareGroupOffsetsRequest, m.DeleteShareGroupOffsetsResponse](
    "group_change",
    "delete-offsets",
    _share_offset_changes,
    lambda request, response, _version: [
        ChangeOutcome(f"group:{request.group_id}", _first_error_code([response, *response.responses]))
    ],
)
WRITE_TXN_MARKERS = AuditSpec[m.WriteTxnMarkersRequest, m.WriteTxnMarkersResponse](
    "records_delete",
    "abort-transaction",
    lambda request, _version: [
        Change(
            _topic_resource(topic.name),
            {
                "producer_id": marker.producer_id,
                "partitions": _abbreviated_list(topic.partition_indexes, str),
            },
        )
        for marker in request.markers
        for topic in marker.topics
    ],
    lambda _request, response, _version: [
        ChangeOutcome(_topic_resource(topic.name), _first_error_code(topic.partitions))
        for marker in response.markers
        for topic in marker.topics
    ],
)

ELECT_LEADERS = AuditSpec[m.ElectLeadersRequest, m.ElectLeadersResponse](
    "cluster_change",
    "elect-leaders",
    lambda request, _version: [
        Change(name, {"unclean": request.election_type == 1})
        for name in [_topic_resource(each.topic) for each in request.topic_partitions or ()] or ["cluster"]
    ],
    lambda request, response, _version: (
        [
            ChangeOutcome(_topic_resource(result.topic), _first_error_code(result.partition_result))
            for result in response.replica_election_results
        ]
        or [ChangeOutcome("cluster", int(response.error_code))]
    ),
)
ALTER_PARTITION_REASSIGNMENTS = AuditSpec[
    m.AlterPartitionReassignmentsRequest, m.AlterPartitionReassignmentsResponse
](
    "cluster_change",
    "reassign",
    lambda request, _version: [
        Change(
            _topic_resource(topic.name),
            {
                "partitions": _abbreviated_list(topic.partitions, lambda p: str(p.partition_index)),
                "replicas": _abbreviated_list(topic.partitions, _reassignment_text),
            },
        )
        for topic in request.topics
    ],
    lambda _request, response, _version: (
        [
            ChangeOutcome(_topic_resource(result.name), _first_error_code(result.partitions))
            for result in response.responses
        ]
        or [ChangeOutcome("cluster", int(response.error_code))]
    ),
)
UPDATE_FEATURES = AuditSpec[m.UpdateFeaturesRequest, m.UpdateFeaturesResponse](
    "cluster_change",
    "upgrade",
    lambda request, _version: [
        Change(f"feature:{update.feature}", {"level": update.max_version_level})
        for update in request.feature_updates
    ],
    lambda request, response, _version: [
        ChangeOutcome(f"feature:{update.feature}", int(response.error_code))
        for update in request.feature_updates
    ],
)
UNREGISTER_BROKER = AuditSpec[m.UnregisterBrokerRequest, m.UnregisterBrokerResponse](
    "cluster_change",
    "remove",
    lambda request, _version: [Change(f"node:{request.broker_id}")],
    lambda request, response, _version: [
        ChangeOutcome(f"node:{request.broker_id}", int(response.error_code))
    ],
)


# -- tokens and quotas ---------------------------------------------------------------------------------------


def _create_token_changes(request: m.CreateDelegationTokenRequest, _version: int) -> list[Change]:
    kind, name = request.owner_principal_type, request.owner_principal_name
    owner = f"{kind.lower()}:{name}" if kind and name else ""
    return [Change("delegation-token:new", {"owner": owner or "the requester"})]


CREATE_DELEGATION_TOKEN = AuditSpec[m.CreateDelegationTokenRequest, m.CreateDelegationTokenResponse](
    "token_change",
    "create",
    _create_token_changes,
    lambda _request, response, _version: [
        ChangeOutcome(f"delegation-token:{response.token_id or 'new'}", int(response.error_code))
    ],
)


def audit_token_by_secret(
    action: str, id_of: Callable[[bytes], str | None]
) -> AuditSpec[
    m.RenewDelegationTokenRequest | m.ExpireDelegationTokenRequest,
    m.RenewDelegationTokenResponse | m.ExpireDelegationTokenResponse,
]:
    """Returns how to audit RenewDelegationToken or ExpireDelegationToken, which name a token by its secret.

    The audit trail gets the token's id instead. `id_of` returns the token's id, or None for an unknown
    secret.
    """

    def named(secret: bytes) -> str:
        return f"delegation-token:{id_of(secret) or 'unknown'}"

    return AuditSpec(
        "token_change",
        action,
        lambda request, _version: [Change(named(request.hmac))],
        lambda request, response, _version: [ChangeOutcome(named(request.hmac), int(response.error_code))],
    )


def _quota_resource(
    parts: Sequence[m.AlterClientQuotasRequest.EntityData | m.AlterClientQuotasResponse.EntityData],
) -> str:
    return "quota:" + ",".join(
        f"{part.entity_type}={'<default>' if part.entity_name is None else part.entity_name}"
        for part in parts
    )


ALTER_CLIENT_QUOTAS = AuditSpec[m.AlterClientQuotasRequest, m.AlterClientQuotasResponse](
    "quota_change",
    "alter",
    lambda request, _version: (
        [
            Change(
                _quota_resource(entry.entity),
                {"quotas": [f"{op.key}={'removed' if op.remove else op.value}" for op in entry.ops]},
            )
            for entry in request.entries
        ]
    ),
    lambda _request, response, _version: [
        ChangeOutcome(_quota_resource(entry.entity), int(entry.error_code)) for entry in response.entries
    ],
)
