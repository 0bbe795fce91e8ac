"""Routes that give `rivven audit report` its facts. The client makes the report."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from pydantic import BaseModel, ConfigDict, Field

from rivven.api.permissions import Permission, Reach
from rivven.audit.events import action_word, resource_text, timestamp
from rivven.cluster.metadata.acls import Acls
from rivven.cluster.metadata.interfaces import Image
from rivven.cluster.metadata.roles import Roles
from rivven.cluster.metadata.transforms import Transforms
from rivven.core.permission_actions import Grant, Pattern, Permit
from rivven.core.time_slices import current_time_slice
from rivven.http.admin.audit.audit_search import managed_tenant, sees_only_root
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.http.admin.services import AdminServices
from rivven.http.relay.audit_questions import CatchUpTrail, ReadAudit
from rivven.identity.session_audit import oldest_connection_times
from rivven.identity.tokens.token_service import visible_tokens
from rivven.rights.acl import describe_rule
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.roles import member_text, rules_of
from rivven.rights.user_resources import in_request_spelling
from rivven.types import KAFKA_OPERATIONS, WILDCARD, AclBinding, Operation, PatternType, ResourceType
from rivven.types import Permission as Effect

if TYPE_CHECKING:
    from rivven.http.admin.audit.audit_implicit_rights import FoundNeed


class TrailCoverage(BaseModel):
    """Up to when the audit trail is complete, after pending event counts have been written to it."""

    tenant: str = Field(description="Whose trail it is; empty for the operator's.")
    complete_until: str
    next_sequence: int = Field(default=0, description="This node's files must reach it to be complete.")
    events: list[str] = Field(default=[], description="The types that this node records at present.")
    nodes: dict[int, bool] = Field(default={}, description="For a tenant: whether each has stored its lines.")
    connected: list[tuple[str, int]] = Field(description="Who has a session, or a token in one, since when.")
    all_tokens: bool = Field(description="Whether `GET /v1/tokens` shows you the tokens of all owners.")


class FileQuery(BaseModel):
    """The time or cursor from which to read this node's audit files."""

    model_config = ConfigDict(extra="forbid")

    since: str = Field(default="", max_length=40, description="As in the lines. Older files are left out.")
    after: str = Field(default="", pattern=r"^([0-9]{1,18}-[0-9]{1,15})?$", description="The last `next`.")


class FileLines(BaseModel):
    """A page of this node's audit trail.

    For a caller without Alter on the cluster, a line of the type `hidden` stands for tenants' lines.
    """

    lines: str = Field(description="Exactly as they were hashed, with a newline between them.")
    next: str | None


class AllowedActions(BaseModel):
    """The actions that a grant allows on a resource or a name prefix, named as in the audit trail."""

    actions: list[str]
    resource: str
    prefix: bool


class GrantInfo(BaseModel):
    """One source of access: an ACL, a role membership, a role's permission, a policy or a transform."""

    kind: str = Field(description="acl, role (a membership), permission (of a role), policy or transform.")
    namespace: str = Field(description="Empty in the root, and for a whole tenant.")
    holder: str = Field(description="user:NAME, group:NAME, role:NAME, or the id of a transform's token.")
    name: str = Field(description="For an ACL or a policy, the `rule` that decisions have in the trail.")
    source: str
    allows: list[AllowedActions]
    suspended: bool = Field(
        default=False,
        description="A membership whose user or role has left its source.",
        exclude_if=lambda value: not value,
    )


class NeedInfo(BaseModel):
    """Something that hangs on today's rights, although the trail may show no use of them."""

    kind: str = Field(
        description="denial: a Deny or a forbid names the role or group in `holders`. condition: it, or for "
        "role:* any role, may keep its members out. permit: a policy permits something to it. "
        "name: the disabled user in `holders` keeps its name from JWTs and certificates. "
        "open: a resource without an ACL is open to all. closed: a Deny covers the resource in `rights`. "
        "internal: the `rights` also need Alter on the cluster. mask: the first of the `rights` lifts a mask "
        "for the second. tokens: the user in `holders` owns an active token. "
        "setting: something stored acts with the "
        "`rights` of `holders`. runner: a source needs the `rights`, but it is not known whose. "
        "Its `holders` may have its transactional id without an ACL or a role."
    )
    namespace: str = Field(description="Empty in the root, and for a whole tenant.")
    reason: str
    holders: list[str] = Field(description="A role or a group, or for a setting a user and then its groups.")
    rights: list[AllowedActions]
    tokens: list[str] = Field(description="The ids of the tokens with which a setting logs in.")
    scope_roles: list[str] = Field(description="The roles in the scope of a setting's login.")


class _Given(NamedTuple):
    kind: str
    namespace: str
    holder: str
    name: str
    source: str = "metadata"
    allows: AclBinding | Permit | None = None
    suspended: bool = False


async def _get_trail_coverage(services: AdminServices, call: AdminRequest) -> TrailCoverage:
    sees = call.access.sees
    all_tokens = sees(Operation.DESCRIBE_TOKENS, ResourceType.USER, WILDCARD) or sees(
        Operation.DESCRIBE, ResourceType.DELEGATION_TOKEN, WILDCARD
    )
    if all_tokens:  # A denial may still hide some.
        tokens = list((call.realm or services).tokens.all())
        all_tokens = len(await visible_tokens(call.access, tokens)) == len(tokens)
    if call.realm is None:
        present = oldest_connection_times(services.sessions, "")
        complete_ms, needed = await services.audit.trail.catch_up()
        return TrailCoverage(
            tenant="",
            complete_until=timestamp(complete_ms),
            next_sequence=needed,
            events=services.audit.trail.types,
            connected=list(present.items()),
            all_tokens=all_tokens,
        )
    tenant = managed_tenant(call)
    replies = await services.questions.ask_all(CatchUpTrail(tenant))
    times = {node: complete_ms for node, (complete_ms, _) in replies.answers.items() if complete_ms}
    return TrailCoverage(
        tenant=tenant,
        complete_until=timestamp(min(times.values(), default=call.now_ms)),
        nodes={node: node in times for node in sorted([*replies.answers, *replies.missing])},
        connected=[pair for _, connected in replies.answers.values() for pair in connected.items()],
        all_tokens=all_tokens,
    )


async def _read_audit_file(services: AdminServices, call: AdminRequest[object, FileQuery]) -> FileLines:
    asked = ReadAudit(call.query.since, call.query.after, sees_only_root(call))
    found = await services.questions.ask(services.broker.node_id, asked)
    return FileLines(lines=found.lines, next=found.next)


async def _list_grants(services: AdminServices, call: AdminRequest[object, PageQuery]) -> Listing[GrantInfo]:
    return await _page_by_hash(_all_grants(services, call), lambda each: each[:5], _grant_info, call.query)


async def _list_needed_rights(
    services: AdminServices, call: AdminRequest[object, PageQuery]
) -> Listing[NeedInfo]:
    from rivven.http.admin.audit.audit_implicit_rights import NeedSurvey

    if call.realm is not None:
        managed_tenant(call)
    found = NeedSurvey(services, call.realm, call.now_ms).all()
    return await _page_by_hash(found, tuple, _need_info, call.query)


async def _page_by_hash[Row, Shown: BaseModel](
    rows: Iterable[Row], identity: Callable[[Row], object], show: Callable[[Row], Shown], query: PageQuery
) -> Listing[Shown]:
    """Returns a page of rows that have no name, in the order of their hashes. It holds only a few pages."""
    kept: list[tuple[str, Row]] = []
    async for some in current_time_slice().slices(rows, 200):
        keyed = ((hashlib.sha256(ascii(identity(each)).encode()).hexdigest(), each) for each in some)
        kept += (each for each in keyed if each[0] > query.after)
        if len(kept) > 2 * query.limit:
            kept = sorted(dict(kept).items())[: query.limit + 1]
    return page(dict(kept).items(), lambda each: each[0], lambda each: show(each[1]), query)


def _all_grants(services: AdminServices, call: AdminRequest) -> Iterator[_Given]:
    """Yield every grant of access in the caller's tenant, or in the root.

    Each collection is copied before it is walked, because the metadata may change between two items.
    """
    image, roles = services.metadata.image, (call.realm or services).roles
    namespaces = image.realms.namespaces_of(managed_tenant(call)) if call.realm else []
    for role in roles.roles():
        yield from _role_permission_entries("", role.name, role.permits, role.source)
    for each in roles.listed_bindings():
        yield _Given(
            "role", "", member_text(each.member), f"role:{each.role}", each.source, suspended=each.suspended
        )
    if call.realm is None:
        yield from _acls_and_transforms("", image)
        for engine in services.chain.engines.values():
            if isinstance(engine, CedarAuthorizer):
                for policy in engine.policies:
                    if policy.permits:
                        yield _Given("policy", "", "", policy.rule, "file")
    for namespace in namespaces:
        if (inner := image.realms.images.get(namespace.name)) is not None:
            short, store = namespace.name.partition("/")[2], inner.of(Roles)
            for name, stored in list(store.roles.items()):
                yield from _role_permission_entries(short, name, stored.permits, "metadata")
            for name, member in list(store.bindings()):
                yield _Given("role", short, member_text(member), f"role:{name}")
            yield from _acls_and_transforms(short, inner)


def _role_permission_entries(
    namespace: str, role: str, permits: Iterable[Permit], source: str
) -> Iterator[_Given]:
    for permit in permits:
        name = f"{','.join(permit.actions)} on {permit.resource}"
        yield _Given("permission", namespace, f"role:{role}", name, source, permit)


def _acls_and_transforms(namespace: str, image: Image) -> Iterator[_Given]:
    for acl in image.of(Acls).bindings:
        if acl.permission is Effect.ALLOW:
            yield _Given("acl", namespace, member_text(acl.principal), describe_rule(acl), allows=acl)
    for transform in list(image.of(Transforms).by_name.values()):
        for deployed in filter(None, (transform.current, transform.fallback)):
            yield _Given("transform", namespace, deployed.token_id, "")


def _grant_info(given: _Given) -> GrantInfo:
    if isinstance(given.allows, Permit):
        rules = [rule for rule, _ in rules_of("", [given.allows], in_namespace=True)]
    else:
        rules = [] if given.allows is None else [given.allows]
    grants = (
        Grant(rule.operation, Pattern(rule.resource_type, rule.resource_name, rule.pattern_type))
        for rule in rules
    )
    return GrantInfo(**{**given._asdict(), "allows": list(map(_allowed_actions, grants))})


def _need_info(need: FoundNeed) -> NeedInfo:
    return NeedInfo(**{**need._asdict(), "rights": list(map(_allowed_actions, need.rights))})


def _allowed_actions(grant: Grant) -> AllowedActions:
    kind, name, pattern_type = in_request_spelling(grant.pattern)
    literal = pattern_type is PatternType.LITERAL
    every = literal and name == WILDCARD
    operations = KAFKA_OPERATIONS if grant.operation is Operation.ALL else (grant.operation,)
    resource = resource_text(kind, "" if every else name)
    return AllowedActions(
        actions=[action_word(operation, kind) for operation in operations],
        resource="cluster" if kind is ResourceType.CLUSTER else resource,
        prefix=every or not literal,
    )


def routes(services: AdminServices) -> list[AnyRoute]:
    may_describe = Permission(Operation.DESCRIBE)
    return [
        Route(
            "GET",
            "/v1/audit/coverage",
            Reach.TENANT,
            may_describe,
            partial(_get_trail_coverage, services),
            "Record the pending counts, and report how far the trail of this node or of a tenant is "
            "complete; a tenant needs Alter",
            TrailCoverage,
            in_realms=True,
        ),
        Route(
            "GET",
            "/v1/audit/file",
            Reach.OPERATOR,
            may_describe,
            partial(_read_audit_file, services),
            "The lines of this node's audit files, the oldest first",
            FileLines,
            query=FileQuery,
        ),
        Route(
            "GET",
            "/v1/audit/grants",
            Reach.TENANT,
            may_describe,
            partial(_list_grants, services),
            "The grants of the root or of a tenant, named as in the audit trail; a tenant needs Alter",
            Listing[GrantInfo],
            query=PageQuery,
            in_realms=True,
        ),
        Route(
            "GET",
            "/v1/audit/needs",
            Reach.TENANT,
            may_describe,
            partial(_list_needed_rights, services),
            "The denials and stored settings that depend on the permissions of the root or of a tenant; a "
            "tenant needs Alter",
            Listing[NeedInfo],
            query=PageQuery,
            in_realms=True,
        ),
    ]
