"""Routes that explain access decisions, list who has a permission, and list a principal's permissions.

Callers may always ask about themselves. Asking about others needs Describe on the cluster, which is checked
before their name is looked up.

A question is the action and resource that a caller asks about. Each realm has its own rules. In a tenant, a
question is answered by the realm that would decide the real request, and may use the action and resource
names of the tenant's policies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

from pydantic import BaseModel, ConfigDict, Field

from rivven.api.permissions import ENTITIES, Filter, Permission, Reach
from rivven.api.realm_security import BOUND_KINDS, LiveRealms, Realm
from rivven.cluster.metadata.tenants.topic_sharing import Sharing
from rivven.core.permission_actions import (
    CLUSTER,
    ERASE,
    EVERY_NAMESPACE,
    POLICY_ACTIONS,
    RBAC_ACTIONS,
    UNMASK,
    WordError,
    parse_member,
    parse_policy,
)
from rivven.http.admin.coverage import find_namespaces_with_rules, is_for_whole_tenant, may_describe
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import (
    AdminRequest,
    AnyRoute,
    Query,
    Route,
    forbidden_problem,
    tenant_only_field,
    tenant_only_list,
)
from rivven.identity.authenticator import Credential
from rivven.identity.name_lookup import NameLookup, Who
from rivven.identity.tokens.token_authentication import in_ranges
from rivven.protocol.namespaces import tenant_of
from rivven.rights.authorizer import Action, Decision, Subject, Verdict, canonical_host
from rivven.rights.explain import Account, Effect, Explainer, parse_question
from rivven.rights.rbac import SCOPE_ENTRIES_MAX
from rivven.rights.request_access import Access
from rivven.text import is_address, token_id_in
from rivven.types import CLUSTER_NAME, WILDCARD, Operation, Principal, ResourceType
from rivven_shared.names.principals import USER, split_principal
from rivven_shared.realms import data_realm
from rivven_shared.token_text import token_id_of_user

NAME_LENGTH_MAX = 2_048

CANDIDATES_MAX = 10_000
"""The most principals that one who-can request checks. Each decision takes a few microseconds."""

CANDIDATES_PER_TURN = 100
"""How many principals are checked before yielding the event loop: about a millisecond of work."""

EFFECTS_MAX = 10_000
"""The most entries in one listing of a principal's permissions."""

GROUPS_MAX = 100

_REALM = "The tenant or namespace whose rules answer."
_DENY_ONLY = "Further groups, whose denials apply, but whose grants do not."
_SUSPENDED = (
    "Roles that grant nothing while the user or the role is away from its source. Their denials apply."
)
_REFUSED = "Whether the password provider has no such user, or has disabled it."
_GROUPS_UNKNOWN = "Why the user's groups cannot be known, so that this answer leaves them out; or empty."


class _Query(BaseModel):
    model_config = ConfigDict(extra="forbid")


class ExplainQuery(_Query):
    """The principal, action and resource whose access decision is to be explained.

    Unknown parameters are refused.
    """

    action: str = Field(max_length=100, description="produce, consume, ... or an operation of Kafka.")
    resource: str = Field(max_length=NAME_LENGTH_MAX, description="topic:NAME, group:NAME, cluster, ...")
    principal: str = Field(
        default="",
        max_length=NAME_LENGTH_MAX,
        description="user:NAME, group:NAME, or a token's SCRAM user; yourself by default.",
    )
    groups: list[str] = Field(
        default=[], max_length=GROUPS_MAX, description="Groups the user would have from elsewhere."
    )
    address: str = Field(default="", max_length=100, description="Where the request would come from.")
    listener: str = Field(default="", max_length=300, description="Where it would arrive, for policies.")
    mechanism: str = Field(default="", max_length=100, description="How it logged in, for policies.")
    client_id: str = Field(default="", max_length=300, description="What the client says of itself.")
    token_id: str = Field(default="", max_length=100, description="An API token, instead of a principal.")
    scope: list[str] = Field(
        default=[],
        max_length=SCOPE_ENTRIES_MAX,
        description="The scope of the token that the request would carry, as a denial or audit event has it.",
    )


class WhoCanQuery(_Query):
    """The action and resource for which to list the allowed principals. Unknown parameters are refused."""

    action: str = Field(max_length=100)
    resource: str = Field(max_length=NAME_LENGTH_MAX)
    address: str = Field(default="", max_length=100, description="Where the request would come from.")


class ShowQuery(_Query):
    """The principal whose permissions are to be listed. Unknown parameters are refused."""

    principal: str = Field(default="", max_length=NAME_LENGTH_MAX, description="Yourself by default.")


class VerdictInfo(BaseModel):
    """The verdict of one authorisation engine, such as ACLs, roles or policies, and the rule behind it."""

    engine: str
    verdict: str = Field(description="allow, deny or no opinion.")
    rule: str = Field(
        description="The ACL, role or policy that decided, with file and line where it has one."
    )
    reason: str


class RemedyInfo(BaseModel):
    """A suggested ACL or role change that would allow the denied operation, and nothing else."""

    kind: str = Field(description="acl or role.")
    text: str
    command: str
    host: str = Field(description="The address that it holds for, or *.")


class _Decided(BaseModel):
    operation: str
    allowed: bool
    decided_by: str = Field(description="The engine that decided; empty when nothing allows it.")
    rule: str
    reason: str
    verdicts: list[VerdictInfo]
    denials: list[VerdictInfo] = Field(description="Every denial that stands in the way.")
    remedies: list[RemedyInfo] = Field(description="Each alone would allow it; none while denials stand.")
    note: str = Field(description="Why there is no remedy, although no denial is in the way; or empty.")
    warning: str = Field(description="What else the remedies make possible; or empty.")


class NextInfo(_Decided):
    """An operation that the client may need next, and is denied too."""

    purpose: str = Field(description="What the client needs it for, such as `consume`.")


class OperationInfo(_Decided):
    """The access decision about one Kafka operation, and the denied operations that may follow it."""

    next: list[NextInfo] = Field(description="What may come next. A remedy of these includes DESCRIBE.")


class ExplainAnswer(BaseModel):
    """Whether a principal may perform an action on a resource, and which rules decide that."""

    principal: str
    realm: str = tenant_only_field(_REALM)
    groups: list[str]
    deny_only_groups: list[str] = Field(description=_DENY_ONLY)
    groups_unknown: str = Field(description=_GROUPS_UNKNOWN)
    refused_by_provider: bool = Field(description=_REFUSED)
    roles: list[str]
    suspended_roles: list[str] = Field(default=[], description=_SUSPENDED, exclude_if=lambda value: not value)
    scope: list[str] | None
    disabled: bool = Field(description="Whether the user is disabled, and so cannot use any right.")
    address: str
    action: str
    resource: str
    allowed: bool = Field(description="Whether every operation the action means is allowed.")
    operations: list[OperationInfo]


class HolderInfo(BaseModel):
    """A user or group that may perform the action, and the rule that allows it."""

    principal: str = Field(description="user:NAME, group:NAME, or user:* for everybody.")
    decided_by: str
    rule: str


class WhoCanAnswer(BaseModel):
    """The principals that may perform an action on a resource.

    Users known only to an identity provider are represented by their groups.
    """

    action: str
    resource: str
    address: str
    holders: list[HolderInfo]
    complete: bool = Field(description="Whether every candidate was looked at.")
    exported_to: list[str] = tenant_only_list("The namespaces that the topic is exported to, for reading.")
    left_out: list[str] = tenant_only_list("Says who else may have the permission.")


class EffectInfo(BaseModel):
    """One operation on a resource that an ACL or a role allows or denies to the principal."""

    effect: str = Field(description="allow or deny.")
    resource: str
    operation: str
    host: str
    via: str = Field(description="The ACL, or the role with file and line.")


class NamespaceRights(BaseModel):
    """What a principal has in one namespace, beyond what it has in the tenant itself."""

    realm: str
    roles: list[str]
    effects: list[EffectInfo]


class ShowAnswer(BaseModel):
    """A principal's groups and roles, and all that ACLs and roles allow or deny to it."""

    principal: str
    realm: str = tenant_only_field(_REALM)
    groups: list[str]
    deny_only_groups: list[str] = Field(description=_DENY_ONLY)
    groups_unknown: str = Field(description=_GROUPS_UNKNOWN)
    refused_by_provider: bool = Field(description=_REFUSED)
    roles: list[str]
    suspended_roles: list[str] = Field(default=[], description=_SUSPENDED, exclude_if=lambda value: not value)
    scope: list[str] | None
    disabled: bool = Field(description="Whether the user is disabled, and so cannot use any right.")
    effects: list[EffectInfo]
    complete: bool = Field(description="Whether everything is listed.")
    not_listed: list[str] = Field(description="Engines that decide too but can only be asked.")
    namespaces: list[NamespaceRights] = tenant_only_list("For a whole tenant: what its namespaces add.")
    left_out: list[str] = tenant_only_list("Says which namespaces are not listed.")


class AuthzRoutes:
    """The handlers of /v1/authz. `explainer` explains the access decisions outside of tenants."""

    def __init__(self, explainer: Explainer, lookup: NameLookup, realms: LiveRealms) -> None:
        self._root = explainer
        self._lookup = lookup
        self._realms = realms

    def _explainer(self, call: AdminRequest) -> Explainer:
        return explainer_for_realm(call, self._root)

    def _parse_action_and_resource(
        self, call: AdminRequest[object, Query], action: str, resource: str
    ) -> tuple[AdminRequest[object, Query], list[Action]]:
        """Parse an explain request's action and resource into the operations to check.

        Also returns the request, rebound to the tenant or namespace whose rules decide them.
        """
        name, names_realm = call.chosen, call.realm is not None and _uses_policy_syntax(action, resource)
        try:
            if names_realm:
                name, (resource, (action,)) = parse_policy(action, resource)
                if resource == EVERY_NAMESPACE:
                    raise WordError(
                        "A permission cannot be checked for all namespaces at once. Name one namespace."
                    )
                resource = CLUSTER if resource == WILDCARD else resource
            actions = parse_question(action, resource)
        except WordError as error:
            raise Problem(422, str(error)) from None
        if actions[0].resource_type in (ResourceType.USER, ResourceType.DELEGATION_TOKEN):
            name = tenant_of(name)
        elif not names_realm:
            name = _find_deciding_realm(call, actions[0].resource_type)
        if name == call.chosen:
            return call, actions
        bound = call.identity.credential.kind in BOUND_KINDS and "/" in call.identity.principal.realm
        if bound or tenant_of(name) != tenant_of(call.chosen):
            raise forbidden_problem()
        if (realm := self._realms.of(name)) is None:
            raise not_found("there is no such namespace")
        call.access.mark_self_service()  # From here on, the other realm is asked.
        subject = replace(call.subject, principal=replace(call.subject.principal, realm=name))
        return replace(
            call, subject=subject, access=Access(subject, realm.chain), realm=realm, chosen=name
        ), actions

    async def explain(self, call: AdminRequest[object, ExplainQuery]) -> ExplainAnswer:
        query = call.query
        _check_address(query.address)
        call, actions = self._parse_action_and_resource(call, query.action, query.resource)
        explainer = self._explainer(call)
        if token_id := query.token_id or _token_id_of(query.principal):
            subject, who = self._subject_of_token(call, token_id, query.address), None
            if query.groups or (query.token_id and query.principal):
                raise Problem(422, "a token acts as its owner: give no principal or groups with it")
        else:
            subject, who = await self._subject(call, query.principal, query.address, tuple(query.groups))
        changed = {
            name: value for name in ("listener", "mechanism", "client_id") if (value := getattr(query, name))
        }
        if query.address:
            changed["host"] = query.address
        subject = replace(subject, **changed) if changed else subject
        if scope := tuple(query.scope):
            if _scope_reveals_rights(scope, subject, explainer):
                call.require(Operation.DESCRIBE, ResourceType.CLUSTER)
            subject = replace(subject, scope=scope)
        accounts = [explainer.explain(subject, action, anywhere=not query.address) for action in actions]
        return ExplainAnswer(
            realm=call.chosen,
            principal=_member_name(subject),
            groups=list(subject.groups),
            deny_only_groups=_deny_only_groups(subject),
            groups_unknown="" if who is None else who.why_unknown,
            refused_by_provider=who is not None and who.state == "refused",
            roles=list(explainer.roles_of(subject)),
            suspended_roles=list(explainer.suspended_roles_of(subject)),
            scope=None if subject.scope is None else list(subject.scope),
            disabled=is_disabled(call, self._realms, subject),
            address=subject.host,
            action=query.action,
            resource=query.resource,
            allowed=all(account.explanation.decision.allowed for account in accounts),
            operations=[explanation_for_caller(call, explainer, account) for account in accounts],
        )

    async def who_can(self, call: AdminRequest[object, WhoCanQuery]) -> WhoCanAnswer:
        query = call.query
        _check_address(query.address)
        asked, actions = self._parse_action_and_resource(call, query.action, query.resource)
        if asked is not call:
            asked.require(Operation.DESCRIBE, ResourceType.CLUSTER)
        explainer = self._explainer(asked)
        candidates = explainer.candidates()
        holders = []
        for number, member in enumerate(candidates[:CANDIDATES_MAX], start=1):
            try:
                decisions = [explainer.holds(member, action, query.address) for action in actions]
            except WordError:
                continue  # a rule may name a principal no session can have
            if all(decision.allowed for decision in decisions):
                first = decisions[0]
                holders.append(HolderInfo(principal=member, decided_by=first.engine, rule=first.rule))
            if number % CANDIDATES_PER_TURN == 0:
                await asyncio.sleep(0)
        exported_to = _find_importers(asked, actions)
        left_out = [
            f"the topic is exported to {name}, which decides who reads it there" for name in exported_to
        ]
        is_about_data = actions[0].resource_type in (*ENTITIES, ResourceType.RULE)
        if (
            is_about_data
            and is_for_whole_tenant(call)
            and asked.chosen in (call.chosen, data_realm(call.chosen))
        ):
            left_out.append(f"this answers only for {asked.chosen}; ask in other namespaces with --namespace")
        return WhoCanAnswer(
            action=query.action,
            resource=query.resource,
            address=query.address,
            holders=holders,
            complete=len(candidates) <= CANDIDATES_MAX,
            exported_to=exported_to,
            left_out=left_out,
        )

    async def show(self, call: AdminRequest[object, ShowQuery]) -> ShowAnswer:
        query = call.query
        if token_id := _token_id_of(query.principal):
            subject, who = self._subject_of_token(call, token_id), None
        else:
            subject, who = await self._subject(call, query.principal)
        explainer = self._explainer(call)
        effects, complete = _list_effects(explainer.effects(subject), EFFECTS_MAX)
        answer = ShowAnswer(
            realm=call.chosen,
            principal=_member_name(subject),
            groups=list(subject.groups),
            deny_only_groups=_deny_only_groups(subject),
            groups_unknown="" if who is None else who.why_unknown,
            refused_by_provider=who is not None and who.state == "refused",
            roles=list(explainer.roles_of(subject)),
            suspended_roles=list(explainer.suspended_roles_of(subject)),
            scope=None if subject.scope is None else list(subject.scope),
            disabled=is_disabled(call, self._realms, subject),
            effects=effects,
            complete=complete,
            not_listed=explainer.unlisted(),
        )
        if call.realm is not None and is_for_whole_tenant(call):
            await self._add_namespaces(answer, call, call.realm.tenant, subject)
        elif call.realm is not None:
            tenant = call.realm.tenant.name
            answer.left_out = [f"this lists only {call.chosen}; --tenant {tenant} includes all namespaces"]
        return answer

    async def _add_namespaces(
        self, answer: ShowAnswer, call: AdminRequest, tenant: Realm, subject: Subject
    ) -> None:
        """Adds what the subject has in each namespace in which the caller may ask about it."""

        def ask_in(realm: Realm) -> tuple[Explainer, Subject]:
            there = replace(subject, principal=replace(subject.principal, realm=realm.name))
            return _explainer_of(realm), there

        explainer, there = ask_in(tenant)
        tenant_roles, tenant_effects = set(explainer.roles_of(there)), set(explainer.effects(there))
        room = EFFECTS_MAX - len(answer.effects)
        is_about_caller = subject is call.subject
        hidden = []
        for name in find_namespaces_with_rules(tenant):
            await asyncio.sleep(0)
            realm = self._realms.of(name)
            if realm is None or realm.tenant is not tenant:
                continue
            if not is_about_caller and not may_describe(call, realm):
                hidden.append(name)
                continue
            explainer, there = ask_in(realm)
            roles = [role for role in explainer.roles_of(there) if role not in tenant_roles]
            added = (effect for effect in explainer.effects(there) if effect not in tenant_effects)
            effects, complete = _list_effects(added, room)
            room -= len(effects)
            answer.complete &= complete
            if roles or effects:
                answer.namespaces.append(NamespaceRights(realm=name, roles=roles, effects=effects))
        lacking = "where you lack Describe on the cluster"
        if not is_about_caller and not may_describe(call, tenant):  # It may not learn which there are.
            answer.left_out = [f"this leaves out the tenant's other namespaces, {lacking}"]
        elif hidden:
            answer.left_out = [f"this leaves out {', '.join(hidden)}, {lacking}"]

    def _subject_of_token(self, call: AdminRequest, named: str, address: str = "") -> Subject:
        """Returns the subject of a login with an API token. Raises a problem if it could not log in."""
        tokens = (self._realms.root if call.realm is None else call.realm.authentication).tokens
        assert tokens is not None
        token = tokens.lookup(_token_id_of(named) or token_id_in(named))
        call.access.mark_self_service()
        if token is None or token.owner != call.subject.principal.plain:
            call.require(Operation.DESCRIBE, ResourceType.CLUSTER)
            if token is None:
                raise not_found("there is no such token")
            call.require(Operation.DESCRIBE_TOKENS, ResourceType.USER, str(token.owner))
            _, hidden = call.access.split_by_verdict(
                Operation.DESCRIBE, ResourceType.DELEGATION_TOKEN, [token.token_id]
            )
            if hidden:
                raise forbidden_problem()
        credential = Credential("token", token.token_id, token.version)
        if problem := tokens.no_longer_valid(credential, None, call.now_ms):
            raise Problem(409, f"the token can do nothing: {problem}")
        if token.namespace and tokens.realm_of(token) != call.chosen:
            raise Problem(409, f"the token acts only in the namespace it was made in, {token.namespace}")
        if address and not in_ranges(address, token.allowed_cidrs):
            raise Problem(409, f"the token cannot log in from {address}")
        owner = replace(token.owner, realm=call.chosen)
        return tokens.subject_for_token(
            token, replace(self._explainer(call).unprivileged_subject(address), principal=owner)
        )

    async def _subject(
        self, call: AdminRequest, member: str, address: str = "", groups: tuple[str, ...] = ()
    ) -> tuple[Subject, Who | None]:
        """Returns whose access is asked about: the caller, or another principal as it would be after a login.

        Also returns who the name is, if it was looked up.
        """
        own = call.subject
        try:
            asked = Principal.parse(parse_member(member)) if member else own.principal.plain
        except WordError as error:
            call.require(Operation.DESCRIBE, ResourceType.CLUSTER)
            raise Problem(422, str(error)) from None
        if asked == own.principal.plain and not groups:
            call.access.used = True  # Callers may always ask about themselves.
            return own, None
        call.require(Operation.DESCRIBE, ResourceType.CLUSTER)
        explainer = self._explainer(call)
        if asked.kind == "Group":
            return explainer.subject(member, address), None
        lookup = self._lookup if call.realm is None else call.realm.lookup
        who = await lookup.who_is(asked.name)
        return _subject_of(who, explainer, address, groups), who


async def look_up_member(
    call: AdminRequest, member: str, explainer: Explainer, root_lookup: NameLookup
) -> tuple[Subject, str]:
    """Returns the subject of a user or group, and why its groups cannot be known, or "". Raises 422.

    Call it only for a caller who may inspect users.
    """
    if member == "user:*":
        return explainer.unprivileged_subject(), ""
    try:
        subject = explainer.subject(member)
    except WordError as error:
        raise Problem(422, str(error)) from None
    if Principal.parse(parse_member(member)).kind == "Group":
        return subject, ""
    lookup = root_lookup if call.realm is None else call.realm.lookup
    who = await lookup.who_is(subject.principal.name)
    return _subject_of(who, explainer, "", ()), who.why_unknown


def _token_id_of(principal: str) -> str:
    """Returns the id of the API token whose SCRAM user is named, with or without `user:`, or ""."""
    kind, name = split_principal(principal)
    return token_id_of_user(name) if kind in ("", USER) else ""


def _subject_of(who: Who, explainer: Explainer, address: str, further_groups: tuple[str, ...]) -> Subject:
    subject = explainer.subject(f"user:{who.name}", address, (*who.groups, *further_groups))
    return replace(subject, owner_groups=tuple((*each, *further_groups) for each in who.owner_groups))


def _deny_only_groups(subject: Subject) -> list[str]:
    return sorted(set(subject.all_groups).difference(subject.groups))


def is_disabled(call: AdminRequest, realms: LiveRealms, subject: Subject) -> bool:
    """Whether the subject is a local user who cannot log in, whatever the rules allow."""
    users = realms.root.users if call.realm is None else call.realm.users
    user = users.find(subject.principal.name)
    return user is not None and not user.enabled


def explainer_for_realm(call: AdminRequest, of_root: Explainer) -> Explainer:
    return of_root if call.realm is None else _explainer_of(call.realm)


def _explainer_of(realm: Realm) -> Explainer:
    walled = partial(_tenant_isolation_denial, realm)
    return Explainer(realm.chain, realm.roles, realm.users, lambda: realm.metadata.image.acls, walled)


def routes(explainer: Explainer, lookup: NameLookup, realms: LiveRealms) -> list[AnyRoute]:
    on = AuthzRoutes(explainer, lookup, realms)
    row = partial(Route, in_realms=True, for_tenant="default unless named")
    others = Filter("any user about himself, describe on the cluster about others")
    return [
        row(
            "GET",
            "/v1/authz/explain",
            Reach.NAMESPACE,
            others,
            on.explain,
            "Explain an authorization decision",
            ExplainAnswer,
            query=ExplainQuery,
        ),
        row(
            "GET",
            "/v1/authz/who-can",
            Reach.NAMESPACE,
            Permission(Operation.DESCRIBE),
            on.who_can,
            "Who may perform an action",
            WhoCanAnswer,
            query=WhoCanQuery,
        ),
        row(
            "GET",
            "/v1/authz/permissions",
            Reach.NAMESPACE,
            others,
            on.show,
            "The effective permissions of a principal",
            ShowAnswer,
            query=ShowQuery,
        ),
    ]


def _find_deciding_realm(call: AdminRequest, kind: ResourceType) -> str:
    """Returns where a question about the cluster, or about something that only namespaces have, is answered.

    For a whole tenant, the cluster is that tenant. A caller who may not look into it stays in `default`.
    """
    if kind is not ResourceType.CLUSTER:
        return data_realm(call.chosen)
    if call.realm is not None and is_for_whole_tenant(call) and may_describe(call, call.realm.tenant):
        return tenant_of(call.chosen)
    return call.chosen


def _list_effects(effects: Iterable[Effect], most: int) -> tuple[list[EffectInfo], bool]:
    """Returns the first effects, and whether these are all."""
    first = list(islice(effects, most + 1))
    listed = [
        EffectInfo(
            effect=each.verdict.value,
            resource=each.resource,
            operation=each.operation,
            host=each.host,
            via=each.via,
        )
        for each in first[:most]
    ]
    return listed, len(first) <= most


def _find_importers(call: AdminRequest, actions: list[Action]) -> list[str]:
    """Returns the namespaces that an export lets perform these actions, without saying whether they exist."""
    if call.realm is None or actions[0].resource_type is not ResourceType.TOPIC:
        return []
    if any(action.operation not in (Operation.READ, Operation.DESCRIBE) for action in actions):
        return []
    image = call.realm.metadata.image
    if (topic := image.topics.get(call.realm.prefix + actions[0].resource_name)) is None:
        return []
    return sorted(to for topic_id, to in image.of(Sharing).exports if topic_id == topic.topic_id)


def _check_address(address: str) -> None:
    """Refuse anything but an IP address, since no request could come from it."""
    if address and not is_address(canonical_host(address)):
        raise Problem(422, "address: must be an IP address")


def _tenant_isolation_denial(realm: Realm, subject: Subject, action: Action) -> Decision | None:
    """Returns the denial by tenant isolation, if any, for the audit topic or an imported topic.

    No ACL overrides it.
    """
    wall = realm.gate.wall
    if wall is None or realm is realm.tenant or action.resource_type is not ResourceType.TOPIC:
        return None
    stored = realm.translation.stored_topic(action.resource_name)
    passed = wall.check_isolation(subject, action._replace(resource_name=stored))
    return passed if isinstance(passed, Decision) else None


def _uses_policy_syntax(action: str, resource: str) -> bool:
    """Whether an action and resource use the syntax of tenant policies instead of that of ACLs and roles."""
    if action in RBAC_ACTIONS or action in (UNMASK, ERASE):
        return "/" in resource or resource.startswith("tenant:")
    return action in POLICY_ACTIONS


def _sees_rules(call: AdminRequest) -> bool:
    return call.access.sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)


def explanation_for_caller(call: AdminRequest, explainer: Explainer, account: Account) -> OperationInfo:
    """Returns the explanation of an access decision, reduced to what the caller may see."""
    # A tenant's user can ask in any of its namespaces, so hide roles where it has none.
    roles = call.realm is None or bool(explainer.roles_of(call.subject)) or _sees_rules(call)
    following = [
        NextInfo(purpose=purpose, **_decision_fields(each, roles)) for purpose, each in account.following
    ]
    return OperationInfo(next=following, **_decision_fields(account, roles))


def _scope_reveals_rights(scope: tuple[str, ...], subject: Subject, explainer: Explainer) -> bool:
    """Whether an explanation under this scope would show permissions that are not the subject's: those of a
    token's owner, or of a role that the subject does not hold.
    """
    if subject.scope is not None:
        return subject.scope != scope
    held = {f"role:{role}" for role in explainer.roles_of(subject)}
    return any(entry.startswith("role:") and entry not in held for entry in scope)


def _decision_fields(account: Account, with_roles: bool) -> dict[str, Any]:
    found = account.explanation
    decision = found.decision
    return dict(  # noqa: C408 - the fields of a model
        operation=found.action.operation.name,
        allowed=decision.allowed,
        decided_by=decision.engine if decision.verdict is not Verdict.NO_OPINION else "",
        rule=decision.rule,
        reason=decision.reason,
        verdicts=[_verdict_info(name, verdict) for name, verdict in found.verdicts],
        denials=[_verdict_info(denial.engine, denial) for denial in account.denials],
        remedies=[
            RemedyInfo(kind=remedy.kind, text=remedy.text, command=remedy.command, host=remedy.host)
            for remedy in account.remedies
            if with_roles or remedy.kind != "role"
        ],
        note=account.note,
        warning=account.warning,
    )


def _verdict_info(engine: str, decision: Decision) -> VerdictInfo:
    return VerdictInfo(
        engine=engine, verdict=decision.verdict.value, rule=decision.rule, reason=decision.reason
    )


def _member_name(subject: Subject) -> str:
    if not subject.principal.name:
        return f"group:{subject.groups[0]}" if subject.groups else "user:*"
    return f"{subject.principal.kind.lower()}:{subject.principal.name}"
