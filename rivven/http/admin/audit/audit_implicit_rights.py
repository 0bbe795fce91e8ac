"""Lists what hangs on today's rights without showing as a use in the audit trail.

The access report must not call such a right unused. This module only gathers facts, for the root or for one
tenant. `rivven_client.audit.needed_access` decides which grants, tokens and users they concern.

A *setting* is something stored that later acts with a user's rights: a group's dead letters, a transform, a
source connector, or the consent to a bridge. Where the broker cannot know a name, such as the topics that a
group will read, the setting needs the right on every name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Literal, NamedTuple

from rivven.api.realm_security import Realm
from rivven.cluster.metadata.acls import Acls
from rivven.cluster.metadata.data_rules import masks_on_read
from rivven.cluster.metadata.group_configs import DEAD_LETTER_COPY, DEAD_LETTER_TOPIC, GroupConfigs
from rivven.cluster.metadata.interfaces import Image
from rivven.cluster.metadata.roles import Roles
from rivven.cluster.metadata.tenants.idp_issuers import IdpIssuers
from rivven.cluster.metadata.token_records import Token
from rivven.cluster.metadata.tokens import Tokens
from rivven.cluster.metadata.transforms import Transforms, required_permissions
from rivven.core.permission_actions import Grant, Pattern, Permit, grants_of
from rivven.http.admin.services import AdminServices
from rivven.protocol.namespaces import prefix_of, strip_namespace_prefix
from rivven.rights.acl import AclAuthorizer, describe_rule
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.cedar.expressions import Json, mentions_of
from rivven.rights.cedar.validated_policies import Policy
from rivven.rights.cedar.vocabulary import GROUP, RESOURCES, ROLE, USER
from rivven.rights.rbac import RbacAuthorizer, parse_entry
from rivven.rights.roles import member_text
from rivven.rules.rule import MaskField
from rivven.types import CLUSTER_NAME, WILDCARD, Operation, PatternType, Permission, Principal, ResourceType

NeedKind = Literal[
    "denial",
    "condition",
    "permit",
    "name",
    "open",
    "closed",
    "internal",
    "mask",
    "tokens",
    "setting",
    "runner",
]

_POSITION_TOPIC = re.compile(r"connect\.([A-Za-z0-9_-]{1,50})\.position")


class FoundNeed(NamedTuple):
    """One fact about what hangs on rights. `audit_report.NeedInfo` explains the fields."""

    kind: NeedKind
    namespace: str = ""
    reason: str = ""
    holders: tuple[str, ...] = ()
    rights: tuple[Grant, ...] = ()
    tokens: tuple[str, ...] = ()
    scope_roles: tuple[str, ...] = ()


class _SurveyedRealm(NamedTuple):
    """The root, or one namespace."""

    realm: str
    number: int
    prefix: str
    image: Image

    @property
    def namespace(self) -> str:
        return self.realm.partition("/")[2]


def _grants_on_resource(kind: ResourceType, name: str, *operations: Operation) -> list[Grant]:
    return [Grant(each, Pattern(kind, name, PatternType.LITERAL)) for each in operations]


def _grants_to_create(topic: str) -> list[Grant]:
    """Returns the two rights of which either lets a user create the topic."""
    on_cluster = _grants_on_resource(ResourceType.CLUSTER, CLUSTER_NAME, Operation.CREATE)
    return [*_grants_on_resource(ResourceType.TOPIC, topic, Operation.CREATE), *on_cluster]


def _roles_in_scopes(scopes: Iterable[tuple[str, ...] | None]) -> tuple[str, ...]:
    return tuple(sorted({entry for scope in scopes for entry in scope or () if entry.startswith("role:")}))


def _members_named_in(policy: Json) -> set[str]:
    """Returns the roles and groups that a Cedar policy names, as role:NAME and group:NAME."""
    return {f"{kind.lower()}:{name}" for kind, name in mentions_of(policy).entities if kind in (ROLE, GROUP)}


class NeedSurvey:
    """Finds what hangs on the rights of a tenant, or of the root if `tenant` is None.

    Each collection is copied before it is walked, because the metadata may change between two items.
    """

    def __init__(self, services: AdminServices, tenant: Realm | None, now_ms: int) -> None:
        self._services = services
        self._tenant = tenant
        self._now_ms = now_ms
        self._image = image = services.metadata.image
        self._own = own = tenant or services
        self._tokens = own.metadata.image.of(Tokens)
        self._realms = [_SurveyedRealm("", 0, "", image)]
        if tenant is not None:
            self._realms = [
                _SurveyedRealm(each.name, each.number, each.prefix, image.realms.images[each.name])
                for each in image.realms.namespaces_of(tenant.name)
            ]

    def all(self) -> Iterator[FoundNeed]:
        yield from self._needs_of_engines()
        yield from self._needs_of_disabled_users()
        yield from self._needs_of_token_owners()
        yield from self._needs_of_bridges()
        for surveyed in self._realms:
            yield from self._needs_of_denials(surveyed)
            yield from self._needs_of_internal_topics(surveyed)
            yield from self._needs_of_masks(surveyed)
            yield from self._needs_of_dead_letters(surveyed)
            yield from self._needs_of_transforms(surveyed)
            yield from self._needs_of_sources(surveyed)

    # -- what keeps somebody out -----------------------------------------------------------------------------

    def _needs_of_engines(self) -> Iterator[FoundNeed]:
        for name, engine in self._own.chain.engines.items():
            if isinstance(engine, CedarAuthorizer):
                yield from self._needs_of_policies(engine.policies)
            elif not isinstance(engine, AclAuthorizer | RbacAuthorizer):
                reason = f"the authorizer {name} may keep the members of a role out"
                yield FoundNeed("condition", reason=reason, holders=(f"role:{WILDCARD}",))
        if self._allows_without_acl:
            yield FoundNeed("open", reason="allow_everyone_if_no_acl_found is true")

    @property
    def _allows_without_acl(self) -> bool:
        engines = self._own.chain.engines.values()
        return any(isinstance(each, AclAuthorizer) and each.book.allows_without_rule for each in engines)

    def _needs_of_policies(self, policies: Iterable[Policy]) -> Iterator[FoundNeed]:
        # A tenant learns neither the names of the operator's policies, nor roles and groups that it lacks.
        held = {f"role:{each.role}" for each in self._own.roles.listed_bindings()}
        held.update(
            f"role:{role}" for surveyed in self._realms for role, _ in surveyed.image.of(Roles).bindings()
        )
        held.update(f"group:{group}" for group in self._own.authentication.users.known_groups())
        for policy in policies:
            which = f"the policy {policy.rule}" if self._tenant is None else "a policy of the operator"
            for named in held & _members_named_in(policy.json):
                if not policy.permits:
                    yield FoundNeed("denial", "", f"{which} is a forbid that names {named}", (named,))
                elif named in _members_named_in({**policy.json, "principal": {"op": "All"}}):
                    reason = f"a condition of {which} names {named}, and may keep its members out"
                    yield FoundNeed("condition", "", reason, (named,))
                else:
                    yield FoundNeed("permit", "", f"{which} permits something to {named}", (named,))

    def _needs_of_disabled_users(self) -> Iterator[FoundNeed]:
        """No JWT or certificate may take a local user's name, so a disabled user can bar such a login."""
        root = self._services.authentication
        if self._tenant is None:
            has_issuers = root.bearer.jwts is not None
        else:
            has_issuers = bool(self._tenant.metadata.image.of(IdpIssuers).by_name)
        if not has_issuers and root.certificates is None:
            return
        users = self._own.authentication.users
        reason = "it is disabled, and may keep out a JWT or a certificate with its name"
        for user in map(users.find, users.names()):
            if user is not None and not user.enabled:
                yield FoundNeed("name", reason=reason, holders=(f"user:{user.name}",))

    def _needs_of_denials(self, surveyed: _SurveyedRealm) -> Iterator[FoundNeed]:
        is_open = self._allows_without_acl
        for acl in surveyed.image.of(Acls).bindings:
            if acl.permission is not Permission.DENY:
                continue
            if acl.principal.startswith(("Role:", "Group:")):
                reason = f"an ACL denies access: {describe_rule(acl)}"
                yield FoundNeed("denial", surveyed.namespace, reason, (member_text(acl.principal),))
            if is_open:
                pattern = Pattern(acl.resource_type, acl.resource_name, acl.pattern_type)
                yield FoundNeed("closed", rights=(Grant(Operation.DESCRIBE, pattern),))

    def _needs_of_internal_topics(self, surveyed: _SurveyedRealm) -> Iterator[FoundNeed]:
        """Tenant isolation asks for Alter on the cluster before these topics, and leaves no line of that."""
        if self._services.chain.wall is None and self._tenant is None:
            return
        operations = (Operation.READ, Operation.DESCRIBE) if surveyed.realm else (Operation.READ,)
        for name, topic in list(self._image.topics.items()):
            if topic.internal and prefix_of(name) == surveyed.prefix:
                rights = _grants_on_resource(ResourceType.TOPIC, strip_namespace_prefix(name), *operations)
                yield FoundNeed("internal", surveyed.namespace, rights=tuple(rights))

    def _needs_of_masks(self, surveyed: _SurveyedRealm) -> Iterator[FoundNeed]:
        """Only a fetch that has records asks to lift a mask, so a quiet topic shows no use of that."""
        own = [
            strip_namespace_prefix(name) for name in self._image.topics if prefix_of(name) == surveyed.prefix
        ]
        for name in (*own, *self._image.translation_for(surveyed.prefix).aliases.values()):
            for rule in self._image.rules_covering(surveyed.prefix + name):
                if masks_on_read(rule):
                    lift = _grants_on_resource(ResourceType.RULE, rule.name, Operation.UNMASK)
                    read = _grants_on_resource(ResourceType.TOPIC, name, Operation.READ)
                    yield FoundNeed("mask", surveyed.namespace, rights=(*lift, *read))

    def _needs_of_token_owners(self) -> Iterator[FoundNeed]:
        """Tokens end with their user. This says nothing of the tokens, which the caller may not see."""
        for owner in {str(token.owner) for token in self._tokens if self._is_active(token)}:
            yield FoundNeed("tokens", holders=(member_text(owner),))

    # -- what settings need ----------------------------------------------------------------------------------

    def _user_and_groups(self, principal: str, groups: Iterable[str] | None = None) -> tuple[str, ...]:
        """Returns a user and its groups. Without `groups`, they are those of the local user of that name."""
        if groups is None:
            groups = self._own.authentication.users.groups_of(principal.removeprefix("User:"))
        return member_text(principal), *(f"group:{group}" for group in groups)

    def _need_of_token(self, namespace: str, reason: str, token: Token, rights: Iterable[Grant]) -> FoundNeed:
        login = self._user_and_groups(str(token.owner), None if token.local_owner else ())
        roles = _roles_in_scopes([token.scope])
        return FoundNeed("setting", namespace, reason, login, tuple(rights), (token.token_id,), roles)

    def _is_active(self, token: Token) -> bool:
        return token.state(self._now_ms) == "active"

    def _needs_of_dead_letters(self, surveyed: _SurveyedRealm) -> Iterator[FoundNeed]:
        configs = self._image.of(GroupConfigs)
        for group, writer in list(configs.writers.items()):
            if prefix_of(group) != surveyed.prefix or not (topic := configs.text(group, DEAD_LETTER_TOPIC)):
                continue
            to_write = _grants_on_resource(ResourceType.TOPIC, topic, Operation.WRITE)
            if surveyed.prefix + topic not in self._image.topics:
                to_write += _grants_to_create(topic)
            copies = configs.text(group, DEAD_LETTER_COPY) == "true"
            to_read = _grants_on_resource(
                ResourceType.TOPIC, WILDCARD, Operation.READ if copies else Operation.DESCRIBE
            )
            reason = f"the dead letters of the group {strip_namespace_prefix(group)} need it"
            login = self._user_and_groups(writer.principal, writer.groups)
            roles = _roles_in_scopes([writer.scope])
            yield FoundNeed("setting", surveyed.namespace, reason, login, tuple(to_write), scope_roles=roles)
            reason += ", for each topic that the group reads"
            yield FoundNeed("setting", surveyed.namespace, reason, login, tuple(to_read), scope_roles=roles)

    def _needs_of_transforms(self, surveyed: _SurveyedRealm) -> Iterator[FoundNeed]:
        for transform in list(surveyed.image.of(Transforms).by_name.values()):
            for deployed in filter(None, (transform.current, transform.fallback)):
                token = self._tokens.find(deployed.token_id)
                if token is None or not self._is_active(token):
                    continue
                rights = list(required_permissions(deployed.deployment))
                # Without the right to lift a mask, the transform would go on with other input.
                for rule in self._image.rules_covering(surveyed.prefix + deployed.deployment.input):
                    if isinstance(rule.config, MaskField):
                        rights += _grants_on_resource(ResourceType.RULE, rule.name, Operation.UNMASK)
                reason = f"the transform {transform.name} needs it"
                if deployed is not transform.current:
                    reason += " to roll back"
                yield self._need_of_token(surveyed.namespace, reason, token, rights)

    def _needs_of_bridges(self) -> Iterator[FoundNeed]:
        for token in list(self._tokens):
            if token.consent is None or not self._is_active(token):
                continue
            permits = (each for each in map(parse_entry, token.scope or ()) if isinstance(each, Permit))
            rights = [grant for permit in permits for grant in grants_of(permit)]
            reason = f"the bridge {token.consent.name} needs it"
            yield self._need_of_token(token.namespace.partition("/")[2], reason, token, rights)

    def _needs_of_sources(self, surveyed: _SurveyedRealm) -> Iterator[FoundNeed]:
        """A source is known by its runner's report, which a restart forgets, or by its position's topic."""
        reports = self._services.source_board().of(surveyed.realm, surveyed.number)
        topics = (
            strip_namespace_prefix(name) for name in self._image.topics if prefix_of(name) == surveyed.prefix
        )
        stored = {found[1] for found in map(_POSITION_TOPIC.fullmatch, topics) if found}
        for name in sorted({*reports, *stored}):
            # Only the runner's own file says which topics a source writes.
            operations = Operation.WRITE, Operation.READ, Operation.DESCRIBE_CONFIGS
            rights = (
                *_grants_on_resource(ResourceType.TRANSACTIONAL_ID, f"connect.{name}", Operation.WRITE),
                *_grants_on_resource(ResourceType.TOPIC, WILDCARD, *operations),
                *_grants_to_create(WILDCARD),
            )
            runner = reports[name][0].principal if name in reports else ""
            if runner:
                owned = list(filter(self._is_active, self._tokens.of_owner(Principal.parse(runner))))
                tokens = tuple(each.token_id for each in owned)
                roles = _roles_in_scopes(each.scope for each in owned)
                reason = f"the source {name} needs the rights and logins of its runner"
                yield FoundNeed(
                    "setting",
                    surveyed.namespace,
                    reason,
                    self._user_and_groups(runner),
                    rights,
                    tokens,
                    roles,
                )
            # The groups of a login from outside are not known, so such a runner counts as unknown too.
            if self._own.authentication.users.find(runner.removeprefix("User:")) is None:
                reason = f"the source {name} may need it: it is not known who runs it"
                allowed = set(self._allowed_without_grant(f"connect.{name}"))
                if self._tenant is not None:  # The operator's policies also name people of other tenants.
                    allowed &= self._users_and_groups
                holders = tuple(sorted(allowed))
                roles = _roles_in_scopes(each.scope for each in self._tokens if self._is_active(each))
                yield FoundNeed("runner", surveyed.namespace, reason, holders, rights, scope_roles=roles)

    @cached_property
    def _users_and_groups(self) -> set[str]:
        """The users and groups that exist here, or that an ACL or a role names, and `user:*`."""
        users = self._own.authentication.users
        people = {f"user:{WILDCARD}", *(f"user:{name}" for name in users.names())}
        people.update(f"group:{group}" for group in users.known_groups())
        people.update(member_text(each.member) for each in self._own.roles.bindings())
        for surveyed in self._realms:
            people.update(member_text(member) for _, member in surveyed.image.of(Roles).bindings())
            people.update(member_text(acl.principal) for acl in surveyed.image.of(Acls).bindings)
        return people

    def _allowed_without_grant(self, transactional_id: str) -> Iterator[str]:
        """Yields the users and groups that may have a transactional id without an ACL or a role."""
        kind, everybody = ResourceType.TRANSACTIONAL_ID, f"user:{WILDCARD}"
        yield from map(member_text, self._own.chain.super_users)
        for engine in self._own.chain.engines.values():
            if isinstance(engine, AclAuthorizer):
                engine.book.refresh()
                if engine.book.allows_without_rule and not engine.book.index.covers(kind, transactional_id):
                    yield everybody
            elif isinstance(engine, CedarAuthorizer):
                for policy in engine.policies:
                    if not (policy.permits and policy.resource.reaches_type(RESOURCES[kind])):
                        continue
                    entity, name = policy.principal.uid or ("", "")
                    if entity in (USER, GROUP):
                        yield f"{entity.lower()}:{name}"
                    elif entity != ROLE:
                        yield everybody
            elif not isinstance(engine, RbacAuthorizer):
                yield everybody
