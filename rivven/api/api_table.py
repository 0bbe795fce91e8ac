"""The API table's row type and its checks. An API cannot be registered without its reach and its rules.

The rows themselves are built in `handler_catalogue` from the handlers that `app` constructed.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any

from rivven.api.audit_events import AuditSpec
from rivven.api.fast_paths import Backoff, Header, PreparedFetch, PreparedProduce
from rivven.api.permissions import (
    ENTITIES,
    Each,
    Failure,
    Filter,
    Open,
    Permission,
    Reach,
    Require,
    Rule,
    Split,
)
from rivven.api.request_context import RequestContext
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.api import APIS, ApiKey
from rivven.protocol.codec import EncodedBody
from rivven.protocol.entity_names import EntityField, entities_of, entity_field, unmarked_strings
from rivven.protocol.messages import RESPONSES, ProduceResponse
from rivven.protocol.schema import ByType, Request, Response, Struct
from rivven.types import ResourceType

Answer = Response | EncodedBody
Handler = Callable[[RequestContext, Any], Awaitable[Any]]
Respond = Callable[[ProduceResponse | None], None]
Starter = Callable[[RequestContext, Any, Respond], None]
PrepareFetch = Callable[[RequestContext, Header, Backoff], PreparedFetch | None]


UNAUDITED = frozenset(
    {
        ApiKey.API_VERSIONS,
        ApiKey.SASL_HANDSHAKE,
        ApiKey.SASL_AUTHENTICATE,
        ApiKey.PRODUCE,
        ApiKey.FETCH,
        ApiKey.LIST_OFFSETS,
        ApiKey.OFFSET_FOR_LEADER_EPOCH,
        ApiKey.METADATA,
        ApiKey.FIND_COORDINATOR,
        ApiKey.JOIN_GROUP,
        ApiKey.SYNC_GROUP,
        ApiKey.HEARTBEAT,
        ApiKey.LEAVE_GROUP,
        ApiKey.DESCRIBE_GROUPS,
        ApiKey.LIST_GROUPS,
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        ApiKey.CONSUMER_GROUP_DESCRIBE,
        ApiKey.STREAMS_GROUP_HEARTBEAT,  # Its CreateTopics request is audited.
        ApiKey.STREAMS_GROUP_DESCRIBE,
        ApiKey.SHARE_GROUP_HEARTBEAT,
        ApiKey.SHARE_GROUP_DESCRIBE,
        ApiKey.SHARE_FETCH,
        ApiKey.SHARE_ACKNOWLEDGE,
        ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS,
        ApiKey.OFFSET_COMMIT,
        ApiKey.OFFSET_FETCH,
        ApiKey.DESCRIBE_TOPIC_PARTITIONS,
        ApiKey.INIT_PRODUCER_ID,
        ApiKey.DESCRIBE_PRODUCERS,
        ApiKey.ADD_PARTITIONS_TO_TXN,
        ApiKey.ADD_OFFSETS_TO_TXN,
        ApiKey.END_TXN,
        ApiKey.TXN_OFFSET_COMMIT,
        ApiKey.DESCRIBE_TRANSACTIONS,
        ApiKey.LIST_TRANSACTIONS,
        ApiKey.DESCRIBE_CONFIGS,
        ApiKey.LIST_CONFIG_RESOURCES,
        ApiKey.GET_TELEMETRY_SUBSCRIPTIONS,
        ApiKey.PUSH_TELEMETRY,
        ApiKey.DESCRIBE_ACLS,
        ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS,
        ApiKey.DESCRIBE_CLUSTER,
        ApiKey.DESCRIBE_QUORUM,
        ApiKey.DESCRIBE_LOG_DIRS,
        ApiKey.ALTER_REPLICA_LOG_DIRS,  # With one log directory, this never changes anything.
        ApiKey.LIST_PARTITION_REASSIGNMENTS,
        ApiKey.DESCRIBE_DELEGATION_TOKEN,
        ApiKey.DESCRIBE_CLIENT_QUOTAS,
    }
)
"""APIs that read, or that act on a client's own data and groups. Only their authorisation decisions are
recorded. Topics that Metadata creates are audited where they are created. All other APIs are administrative.
"""


@dataclass(init=False, slots=True)
class Row:
    """One Kafka API in the API table: the class of its requests, its scope, its
    permission rules and its handler.

    `start` replaces `handler` for Produce, whose appends happen in arrival order while their waits
    overlap: it is called synchronously and answers through a callback (None = no response, acks=0).
    `failed` builds the answer to an unexpected error where no rule already knows how to. `audited` says
    what the audit trail records before and after a change; it is None only for the APIs in `UNAUDITED`.
    """

    request: type[Request]
    reach: Reach
    rules: tuple[Rule, ...]
    handler: Handler | None
    start: Starter | None
    failed: Failure | None
    audited: AuditSpec[Any, Any] | None
    prepare: Callable[[RequestContext, Any], PreparedProduce | None] | None
    """Builds the fast path for repeats of a Produce, which then bypass `start`."""
    prepare_fetch: PrepareFetch | None
    """Builds the fast path for a connection's fetches, which then bypass `handler`."""
    key: ApiKey = dataclasses.field(init=False)
    plain_rules: tuple[Rule, ...] = dataclasses.field(init=False)
    """The permission rules for a request without a transactional id, if fewer apply to it."""
    gated: bool = dataclasses.field(init=False)
    """Whether this API has an authorisation rule that is applied before its handler runs."""
    entities: dict[ResourceType, EntityField] = dataclasses.field(init=False)
    """The request's fields that name the resources which are authorised before the handler runs (by `Require`
    and `Split` rules).
    """

    def __init__[R: Request](
        self,
        request: type[R],
        reach: Reach,
        rules: tuple[Rule, ...],
        handler: Callable[[RequestContext, R], Awaitable[Answer]] | None = None,
        *,
        start: Callable[[RequestContext, R, Respond], None] | None = None,
        failed: Callable[[R, int, ErrorCode], Response] | None = None,
        audited: AuditSpec[R, Any] | None = None,
        prepare: Callable[[RequestContext, R], PreparedProduce | None] | None = None,
        prepare_fetch: PrepareFetch | None = None,
    ) -> None:
        """Create a row. Only the constructor is generic: in a list of generic rows, mypy would infer Any."""
        self.request, self.key, self.reach, self.rules = request, request.__api_key__, reach, rules
        self.handler, self.start, self.prepare = handler, start, prepare
        self.prepare_fetch = prepare_fetch
        self.failed, self.audited = failed, audited
        plain = tuple(rule for rule in rules if not (isinstance(rule, Require) and rule.if_transactional))
        self.plain_rules = () if plain == rules else plain
        self.gated = any(isinstance(rule, Permission | Split) for rule in rules)
        self.entities = {}
        for rule in self.rules:
            if isinstance(rule, Require | Split) and rule.resource_type is not ResourceType.CLUSTER:
                marked = entity_field(self.request, ENTITIES[rule.resource_type])
                if marked.is_list is not isinstance(rule, Split):
                    raise ValueError(
                        f"{self.key.name}: the authorisation rule does not fit the request's field: a list"
                        " needs Split, and a single name needs Require"
                    )
                self.entities[rule.resource_type] = marked

    def failure(self, request: Request, version: int, code: ErrorCode, reason: str = "") -> Response:
        """Builds a response that reports `code` for every requested item, with the reason in its error
        messages where one belongs.
        """
        answer = self._error_response(request, version, code)
        _fill_error_messages(answer, RivvenError(reason, code).message, everywhere=self.audited is not None)
        return answer

    def _error_response(self, request: Request, version: int, code: ErrorCode) -> Response:
        if self.failed is not None:
            return self.failed(request, version, code)
        for rule in self.rules:
            if isinstance(rule, Require):
                return rule.denied(request, version, code)
        response = RESPONSES[self.key]()
        for rule in self.rules:
            if isinstance(rule, Split):
                for item in self.entities[rule.resource_type].items(request):
                    rule.deny(response, item, version, code)
        return response


def _fill_error_messages(part: Struct, reason: str, *, everywhere: bool) -> None:
    """Write `reason` into each empty error_message of a response, or into all if `everywhere`."""
    for field in part.__fields__:
        value = getattr(part, field.name)
        if field.name == "error_message" and (everywhere or value == ""):
            setattr(part, field.name, reason)
        elif isinstance(value, list):
            for item in value:
                if isinstance(item, Struct):
                    _fill_error_messages(item, reason, everywhere=everywhere)


class Table:
    """The API table: the `Row` of each Kafka API, by API key.

    Raises ValueError for a row that is incomplete, or that could leave a resource name unauthorised.
    """

    def __init__(self, rows: Iterable[Row]) -> None:
        self.rows: dict[int, Row] = {}
        for row in rows:
            if not row.rules:
                raise ValueError(f"the API table's row for {row.key.name} states no authorisation rule")
            if (row.handler is None) == (row.start is None):
                raise ValueError(
                    f"the API table's row for {row.key.name} needs exactly one of `handler` and `start`"
                )
            if row.failed is None and all(isinstance(rule, Filter | Each | Open) for rule in row.rules):
                raise ValueError(
                    f"the API table's row for {row.key.name} needs `failed`, which builds its error response"
                )
            if row.key in self.rows:
                raise ValueError(f"{row.key.name} is registered twice")
            if row.key not in APIS:
                raise ValueError(f"{row.key.name} has no version range")
            if (row.reach is Reach.OPEN) != isinstance(row.rules[0], Open):
                raise ValueError(
                    f"{row.key.name}: the API table's row must have both `Reach.OPEN` and the rule `Open`,"
                    " or neither"
                )
            _check_names(row)
            self.rows[row.key] = row


def _check_names(row: Row) -> None:
    """Raises ValueError unless each kind of name in a request has a rule, or a cluster permission does."""
    if fields := unmarked_strings(row.request) + unmarked_strings(RESPONSES[row.key]):
        raise ValueError(
            f"the schema of {row.key.name} does not say whether {fields[0]} is a name that needs"
            " authorisation"
        )
    named = {None if isinstance(mark, ByType) else mark for mark in entities_of(row.request)}
    ruled = {rule.entity for rule in row.rules if isinstance(rule, Each)}
    if ruled - named:
        raise ValueError(
            f"{row.key.name} has an authorisation rule for a kind of resource name that its request schema"
            " does not mark"
        )
    ruled.update(ENTITIES[kind] for kind in row.entities)
    required = {rule.resource_type for rule in row.rules if isinstance(rule, Require)}
    if named - ruled and ResourceType.CLUSTER not in required:
        raise ValueError(
            f"the API {row.key.name} cannot be registered: its request has resource names that none of its"
            " authorisation rules covers; declare an Each rule for every kind of name"
        )
