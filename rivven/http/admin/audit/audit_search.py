"""Routes that read the audit trail."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from rivven.api.permissions import Permission, Reach
from rivven.api.realm_security import Realm
from rivven.audit.event_reader import EventFilter, SearchPage
from rivven.audit.flood_guard import LOW_SHARE
from rivven.audit.trail import AuditTrail
from rivven.config.timestamps import format_timestamp, parse_timestamp
from rivven.errors import InvalidRequest, StorageFailed
from rivven.http.admin.audit.exposed_tokens import (
    ExposedQuery,
    ExposedTokens,
    exposed_in_own_trail,
    exposed_in_tenant_trail,
)
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Handler, Query, Route
from rivven.http.admin.services import AuditServices, TenantTrailAccess
from rivven.http.relay.audit_questions import VerifyAudit
from rivven.identity.decoy_credentials import without_namespace
from rivven.types import Operation, ResourceType

LIMIT_MAX = 1_000
"""Limit (Admin API): events of one audit search. Refusal: 422."""

PATTERN_LENGTH_MAX = 300

SHARES_SHOWN = 100

NEWEST = "newest"
"""The cursor of a search's first page."""

UNPAGED_SECONDS = 8.0
"""How long a search without a cursor may go back towards `since`. Clients wait ten seconds or more."""


class OutputInfo(BaseModel):
    """The state of one destination of audit lines."""

    name: str
    required: bool
    healthy: bool
    waiting: int = Field(description="Lines it has not taken yet.")
    missed: int = Field(description="Lines it will never get, since start.")


class SpaceInfo(BaseModel):
    """The disk space that the audit files use, as measured within the last minute."""

    stored_bytes: int
    bound_bytes: int | None
    daily_bytes: int = Field(description="The estimated growth in a day.")
    compressed: bool
    warning: str = Field(description="Empty unless the files threaten to fill their volume.")


class HeadInfo(BaseModel):
    """The current end of the audit trail's hash chain, and the state of its outputs.

    Keep `hash` elsewhere: with it, `rivven audit verify --head` detects a truncated trail.
    """

    next_sequence: int = Field(description="The number the next line gets.")
    hash: str = Field(description="SHA-256 of the last line.")
    dropped_events: int = Field(description="Events counted instead of recorded, since start.")
    outputs: list[OutputInfo]
    space: SpaceInfo | None = Field(default=None, description="Null without an audit file.")


class LowShare(BaseModel):
    """A user whose changes have used at least half of its share of an audit trail."""

    trail: Literal["node", "tenant"]
    tenant: str
    user: str
    used: float = Field(description="The part of the share. From 1 on, the user's changes are refused.")


class LowShares(BaseModel):
    """The fullest shares on this node, fullest first."""

    items: list[LowShare]


class SearchQuery(BaseModel):
    """The filters of an audit search. Patterns may use * and ?. Unknown parameters are refused."""

    model_config = ConfigDict(extra="forbid")

    event_type: str = Field(default="", max_length=PATTERN_LENGTH_MAX, alias="type")
    principal: str = Field(default="", max_length=PATTERN_LENGTH_MAX, description="user:NAME")
    action: str = Field(default="", max_length=PATTERN_LENGTH_MAX)
    resource: str = Field(default="", max_length=PATTERN_LENGTH_MAX, description="topic:NAME, user:NAME ...")
    result: str = Field(default="", max_length=PATTERN_LENGTH_MAX)
    reason: str = Field(default="", max_length=PATTERN_LENGTH_MAX)
    since: str = Field(default="", max_length=40, description="RFC 3339 in UTC, as in the lines.")
    until: str = Field(default="", max_length=40)
    after: int = Field(
        default=-1,
        ge=-1,
        le=2**53,
        description="Only events with a greater number, or in a tenant a greater offset.",
    )
    limit: int = Field(default=100, ge=1, le=LIMIT_MAX, description="The newest events, at most.")
    cursor: str = Field(
        default="",
        pattern=rf"^({NEWEST}|[0-9]{{1,18}}-[0-9]{{1,18}})?$",
        description=f"`{NEWEST}`, and then the last `next`. Without a cursor, a search that cannot reach "
        "`since` in one request fails.",
    )


class NameQuery(BaseModel):
    """A user name whose digest is wanted, in order to find its failed logins in the audit trail."""

    model_config = ConfigDict(extra="forbid")

    name: str = Field(min_length=1, max_length=1_024, repr=False)


class NameDigest(BaseModel):
    """The digest that the audit event of a failed login records instead of an unknown user's name."""

    name_digest: str


class Events(BaseModel):
    """One page of audit events that match a search, oldest first."""

    items: list[dict[str, Any]]
    next: str | None = Field(default=None, description="The cursor for older events; null if there are none.")
    searched_to: str = Field(default="", description="With `next`: the time of the last line searched.")
    newest: int = Field(
        default=-1, description="For `newest`: the last line's number, or a tenant's last offset."
    )


class FindingInfo(BaseModel):
    """One fault that verifying the audit trail found. `line` is 0 if it concerns the whole trail."""

    file: str
    line: int
    reason: str


class Verification(BaseModel):
    """The result of verifying the audit trail. The trail is intact if `findings` is empty."""

    findings: list[FindingInfo]
    whole: bool = Field(
        default=False, description="False if the trail is so long that old files were left out."
    )
    files: int = 0
    lines: int = 0
    checkpoints: int = 0
    dropped_events: int = 0
    removed: str = Field(
        default="", description="What the trail states about lines that retention has removed."
    )
    head: str = Field(default="", description="SHA-256 of the last line.")


class LinesQuery(BaseModel):
    """The offset or time from which to read a tenant's audit trail."""

    model_config = ConfigDict(extra="forbid")

    offset: int = Field(default=0, ge=0, le=2**53)
    since: str = Field(default="", max_length=40, description="Most lines before this time are left out.")


class TrailLine(BaseModel):
    """One audit line, exactly as it was hashed, and the node whose hash chain it belongs to."""

    offset: int
    node: int
    line: str


class TrailLines(BaseModel):
    """A page of a tenant's audit trail. The whole trail has the offsets from `start` to below `end`."""

    items: list[TrailLine]
    start: int
    end: int


class TrailKey(BaseModel):
    """A public key that verifies the signatures in one node's audit hash chain."""

    node: int
    key_id: str
    pem: str


class TrailKeys(BaseModel):
    """The public keys that verify a tenant's audit trail, oldest first."""

    items: list[TrailKey]


def managed_tenant(call: AdminRequest) -> str:
    """The tenant whose trail is asked for. Raises a problem unless the caller has tenant.manage."""
    if call.realm is None:
        raise not_found(
            "only a tenant has this audit trail; the operator's trail is in the files of each node"
        )
    call.require(Operation.ALTER, ResourceType.CLUSTER)
    return call.realm.name


def sees_only_root(call: AdminRequest) -> bool:
    """Whether the caller lacks Alter on the cluster, and so must see nothing about tenants."""
    return not call.access.probe_cluster(Operation.ALTER)


async def _get_trail_head(services: AuditServices, _call: AdminRequest) -> HeadInfo:
    trail = services.trail
    stored = await trail.stored_head()
    space = services.space()
    outputs = [
        OutputInfo(
            name=queue.name,
            required=queue.required,
            healthy=not queue.failure,
            waiting=len(queue),
            missed=queue.missed,
        )
        for queue in trail.queues
    ]
    return HeadInfo(
        next_sequence=stored.next_sequence,
        hash=stored.hash,
        dropped_events=trail.dropped,
        outputs=outputs,
        space=None if space is None else SpaceInfo(**space._asdict()),
    )


async def _list_low_allowances(services: AuditServices, call: AdminRequest) -> LowShares:
    call.require(Operation.ALTER, ResourceType.CLUSTER)
    return LowShares(items=low_shares(services.trail, call.realm))


def low_shares(trail: AuditTrail, tenant: Realm | None) -> list[LowShare]:
    """The fullest of the shares that run low on this node: all, or those of one tenant's users."""
    of_tenants = () if trail.tenants is None else trail.tenants.used_fair_shares()
    low = [LowShare(trail="tenant", **each._asdict()) for each in of_tenants if each.used >= LOW_SHARE]
    low += [
        LowShare(trail="node", **each._asdict())
        for each in trail.guard.used_fair_shares()
        if each.used >= LOW_SHARE
    ]
    if tenant is not None:
        low = [each for each in low if each.tenant == tenant.name]
    return sorted(low, key=lambda each: -each.used)[:SHARES_SHOWN]


def _format_time_bound(text: str, now_ms: int) -> str:
    """Format a search's time bound like the audit lines' timestamps, which are compared as text.

    A bare year or month is returned unchanged, as it is a prefix of such timestamps.
    """
    if re.fullmatch(r"(\d{4}(-\d\d)?)?", text):
        return text
    try:
        return format_timestamp(parse_timestamp(text, now_ms, compact_dates=True), exact=True)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None


def _event_filter(call: AdminRequest[object, SearchQuery]) -> EventFilter:
    query = call.query
    return EventFilter(
        query.event_type,
        query.principal,
        query.action,
        query.resource,
        query.result,
        _format_time_bound(query.since, call.now_ms),
        _format_time_bound(query.until, call.now_ms),
        query.after,
        call.realm is None and sees_only_root(call),
        reason=query.reason,
    )


async def _search_trail(
    services: AuditServices, trails: Callable[[], TenantTrailAccess], call: AdminRequest[object, SearchQuery]
) -> Events:
    query, wanted = call.query, _event_filter(call)
    tenant = "" if call.realm is None else managed_tenant(call)

    async def page_before(cursor: str, limit: int) -> SearchPage:
        if tenant:
            before = int(cursor.partition("-")[2]) if cursor else None
            return SearchPage(**await trails().search(tenant, wanted, limit, "", before))
        if services.search is None:
            raise not_found("this broker keeps no audit file; see audit.output")
        try:
            return await services.search(wanted, limit, cursor)
        except OSError as error:
            raise StorageFailed(f"the audit trail cannot be searched: {error}") from None

    newest = -1
    if query.cursor == NEWEST:
        # It is taken first, so that the search covers at least the lines up to it.
        last = await _last_event(services, trails, tenant)
        newest = -1 if last is None else last["offset" if tenant else "sequence"]
    page = await page_before("" if query.cursor == NEWEST else query.cursor, query.limit)
    items = page.items
    # A client without a cursor takes the answer for all since that time.
    loop = asyncio.get_running_loop()
    deadline = loop.time() + UNPAGED_SECONDS
    while not query.cursor and wanted.since and page.next and len(items) < query.limit:
        if loop.time() > deadline:
            raise InvalidRequest(
                f"the audit search ran out of time, and has looked only back to {page.searched_to}:"
                " name a later time, search the audit "
                "files, or follow the cursor"
            )
        page = await page_before(page.next, query.limit - len(items))
        items = items + page.items
    return Events(items=items[::-1], next=page.next, searched_to=page.searched_to, newest=newest)


async def _last_event(
    services: AuditServices, trails: Callable[[], TenantTrailAccess], tenant: str
) -> dict[str, Any] | None:
    items: list[dict[str, Any]] = []
    if tenant:
        items = (await trails().search(tenant, EventFilter(), 1))["items"]
    elif services.search is not None:
        with suppress(OSError):  # The search itself reports it.
            items = (await services.search(EventFilter(), 1, "")).items
    return items[0] if items else None


async def _name_digest(services: AuditServices, call: AdminRequest[object, NameQuery]) -> NameDigest:
    """Returns the digest under which failed logins record an unknown user name.

    Only administrators get it, because it can test a guess at a password that was typed as a name.
    """
    name = without_namespace(call.query.name)
    if call.realm is None:
        call.require(Operation.ALTER, ResourceType.CLUSTER)
    elif not name.endswith(tenant := f"@{managed_tenant(call)}"):
        name += tenant
    return NameDigest(name_digest=services.authentication.name_digest(name))


async def _list_exposed_tokens(
    services: AuditServices, trails: Callable[[], TenantTrailAccess], call: AdminRequest[object, ExposedQuery]
) -> ExposedTokens:
    if call.realm is not None:
        return await exposed_in_tenant_trail(
            services, trails(), managed_tenant(call), call.now_ms, call.query.after
        )
    call.require(Operation.ALTER, ResourceType.CLUSTER)
    return await exposed_in_own_trail(services, call.now_ms, call.query.after)


async def _list_trail_keys(trails: Callable[[], TenantTrailAccess], call: AdminRequest) -> TrailKeys:
    managed_tenant(call)
    found = trails().keys()
    return TrailKeys(items=[TrailKey(node=key.node, key_id=key.key_id, pem=key.pem) for key in found])


async def _read_trail_lines(
    trails: Callable[[], TenantTrailAccess], call: AdminRequest[object, LinesQuery]
) -> TrailLines:
    tenant = managed_tenant(call)
    return TrailLines(
        **await trails().lines(tenant, call.query.offset, _format_time_bound(call.query.since, call.now_ms))
    )


def _trail_route(
    path: str, handler: Handler[object, Query], summary: str, response: Any, query: type[Query] | None = None
) -> AnyRoute:
    may_describe = Permission(Operation.DESCRIBE)
    return Route(
        "GET", path, Reach.TENANT, may_describe, handler, summary, response, query=query, in_realms=True
    )


def routes(services: AuditServices, trails: Callable[[], TenantTrailAccess]) -> list[AnyRoute]:

    async def verify(call: AdminRequest) -> Verification:
        if call.realm is not None:
            return Verification(**await trails().verify(managed_tenant(call)))
        return Verification.model_validate(
            await services.questions.ask(services.metadata.node_id, VerifyAudit())
        )

    return [
        _trail_route(
            "/v1/audit/verification",
            verify,
            "Check the chain and the signatures of this node's trail, or of a tenant's; a tenant needs Alter",
            Verification,
        ),
        _trail_route(
            "/v1/audit/name-digest",
            partial(_name_digest, services),
            "The digest that the trail records for an unknown user's name; needs Alter",
            NameDigest,
            query=NameQuery,
        ),
        _trail_route(
            "/v1/audit/exposed-tokens",
            partial(_list_exposed_tokens, services, trails),
            "Valid tokens that older versions wrote into this node's trail, or a tenant's; needs Alter",
            ExposedTokens,
            query=ExposedQuery,
        ),
        _trail_route(
            "/v1/audit/shares",
            partial(_list_low_allowances, services),
            "Users whose share of an audit trail runs low on this node; needs Alter",
            LowShares,
        ),
        _trail_route(
            "/v1/audit/lines",
            partial(_read_trail_lines, trails),
            "The lines of a tenant's trail; needs Alter",
            TrailLines,
            query=LinesQuery,
        ),
        _trail_route(
            "/v1/audit/keys",
            partial(_list_trail_keys, trails),
            "The public keys that check a tenant's trail; needs Alter",
            TrailKeys,
        ),
        Route(
            "GET",
            "/v1/audit/head",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            partial(_get_trail_head, services),
            "The head of the audit chain, and whether its outputs work",
            HeadInfo,
        ),
        _trail_route(
            "/v1/audit/events",
            partial(_search_trail, services, trails),
            "The newest audit events of this node or of a tenant, page by page; a tenant needs Alter",
            Events,
            query=SearchQuery,
        ),
    ]
