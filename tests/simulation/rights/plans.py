"""Draws random rights, stored settings and a history of requests, and checks what revoking has changed.

The names are few and share prefixes, so that grants, denials and requests often meet. Nothing here knows how
the access report decides. The same plan runs in one process (`world`) or against `rivven server`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple

from rivven.config.audit import AUDIT_TOPIC
from rivven.core.permission_actions import Permit, pattern_text
from rivven.rights.acl import describe_rule
from rivven.rights.authorizer import Action
from rivven.rights.roles import member_text
from rivven.types import CLUSTER_NAME, AclBinding, Operation, PatternType, Permission, ResourceType

TOPIC, GROUP, TRANSACTION = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID
READ, WRITE, DESCRIBE = Operation.READ, Operation.WRITE, Operation.DESCRIBE

USERS = ("ann", "bob", "cy", "dan", "eva")
GROUPS = ("staff", "guests")
ROLES = ("r1", "r2", "r3", "r4")
HOSTS = ("127.0.0.1", "10.0.0.2")
TOPICS = ("a", "ab", "abc", "b", "dlq.a")
TOKENS = ("one", "two", "three")

OUTSIDER = "jo"
"""Logs in through an identity provider, which states other groups each time."""

IDLE = "idle"
NEEDLESS = "needless"
"""No request and no setting touches this user, or a name with this prefix."""

ANY_TOPIC = Action(WRITE, TOPIC, "*")
"""What an idempotent producer asks at its start."""

ALTER_CLUSTER = Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
UNMASK = Action(Operation.UNMASK, ResourceType.RULE, "cards")
MASKED_TOPIC = "b"
READ_AUDIT_TOPIC = Action(READ, TOPIC, AUDIT_TOPIC)
SOURCE_ID = Action(WRITE, TRANSACTION, "connect.shop")

USUAL = [
    *(Action(each, TOPIC, name) for each in (READ, WRITE, DESCRIBE) for name in TOPICS),
    *(Action(each, GROUP, name) for each in (READ, DESCRIBE) for name in ("g", "gh")),
    *(Action(each, TRANSACTION, "t") for each in (WRITE, DESCRIBE)),
]
EVERYTHING = [
    *USUAL,
    *(Action(READ, kind, name) for kind in (TOPIC, GROUP) for name in ("a-new", "g-new", NEEDLESS)),
    *(ALTER_CLUSTER, UNMASK, READ_AUDIT_TOPIC, SOURCE_ID),
]


class Login(NamedTuple):
    """Without a `token` or `stated_groups`, the user logs in with its password."""

    user: str
    host: str = HOSTS[0]
    token: str = ""
    stated_groups: tuple[str, ...] | None = None
    by_name: bool = False
    """Stands for whoever has the name: the user, or after its deletion somebody without groups."""


class Request(NamedTuple):
    namespace: str
    login: Login
    action: Action


class PlannedToken(NamedTuple):
    owner: str
    scope: tuple[str, ...] | None


class Setting(NamedTuple):
    """Something stored that will make the requests `later`, though none in the report's period."""

    kind: str
    namespace: str
    login: Login
    later: tuple[Action, ...]


class Row(NamedTuple):
    """Identifies a row of the access report."""

    kind: str
    namespace: str
    holder: str
    name: str


def acl_row(namespace: str, acl: AclBinding) -> Row:
    return Row("acl", namespace, member_text(acl.principal), describe_rule(acl))


def permission_row(namespace: str, role: str, permit: Permit) -> Row:
    return Row("permission", namespace, f"role:{role}", f"{','.join(permit.actions)} on {permit.resource}")


def rows_called(state: str, report: dict) -> set[Row]:
    """A token's row is named by its label, without the id."""
    return {
        Row(row["kind"], row["namespace"], row["holder"], row["name"])
        if section != "tokens"
        else Row("token", "", row["holder"], row["name"].partition(" (")[0])
        for section in ("grants", "tokens", "users")
        for row in report[section]
        if row["state"] == state
    }


@dataclass
class Plan:
    """Outside of tenants the only namespace is "". In a tenant, "" is where its own roles are."""

    namespaces: tuple[str, ...]
    is_open: bool = False
    groups: dict[str, tuple[str, ...]] = field(default_factory=dict)
    tokens: dict[str, PlannedToken] = field(default_factory=dict)
    acls: list[tuple[str, AclBinding]] = field(default_factory=list)
    roles: dict[tuple[str, str], list[Permit]] = field(default_factory=dict)
    members: list[tuple[str, str, str]] = field(default_factory=list)
    policies: list[str] = field(default_factory=list)
    settings: list[Setting] = field(default_factory=list)
    history: list[Request] = field(default_factory=list)
    needless: set[Row] = field(default_factory=set)
    before_moving: set[Request] = field(default_factory=set)
    """The requests of the history whose user had no groups then, but an ACL of its own that is gone now."""

    @property
    def cedar(self) -> str:
        return "\n".join(f'@id("p{number}") {text};' for number, text in enumerate(self.policies))

    def later_requests(self) -> list[Request]:
        return [
            Request(each.namespace, each.login, action) for each in self.settings for action in each.later
        ]

    def all_requests(self) -> Iterator[Request]:
        logins = [Login(user, host) for user, host in product(USERS, HOSTS)]
        logins += [Login(user, by_name=True) for user in (*USERS, OUTSIDER)]
        logins += [Login(OUTSIDER, stated_groups=(group,)) for group in GROUPS]
        return (Request(*each) for each in product(self.namespaces, logins, EVERYTHING))


class Drawing:
    """Fills a plan from a seed."""

    def __init__(self, seed: int, *, in_tenant: bool) -> None:
        self.random = random.Random(seed)
        self.plan = Plan(("x", "y") if in_tenant else ("",))
        self.plan.is_open = not in_tenant and self.chance(0.35)
        self._draw_users()
        self._draw_policies()
        self._draw_rights()
        self._draw_history()
        self._draw_settings()
        self._plant()
        self.plan.acls = list(dict.fromkeys(self.plan.acls))
        self.plan.members = list(dict.fromkeys(self.plan.members))

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def _some(self, names: Iterable[str]) -> tuple[str, ...]:
        return tuple(name for name in names if self.chance(0.35))

    def _namespace(self) -> str:
        return self.random.choice(self.plan.namespaces)

    def _login(self, users: tuple[str, ...]) -> Login:
        user, host = self.random.choice(users), self.random.choice(HOSTS)
        if user == OUTSIDER:
            return Login(user, host, stated_groups=self._some(GROUPS))
        tokens = [name for name, token in self.plan.tokens.items() if token.owner == user]
        return Login(user, host, self.random.choice(["", *tokens]))

    def _member(self, login: Login) -> str:
        groups = self.plan.groups[login.user] if login.stated_groups is None else login.stated_groups
        return self.random.choice([f"User:{login.user}", *(f"Group:{group}" for group in groups)])

    def _pattern(self, action: Action) -> tuple[str, PatternType]:
        name = action.resource_name
        if action in (ALTER_CLUSTER, UNMASK) or self.chance(0.65):
            return name, PatternType.LITERAL
        if self.chance(0.1) and action.resource_type is not GROUP:
            return "*", PatternType.LITERAL
        return name[: self.random.randint(1, len(name))], PatternType.PREFIXED

    def _acl(self, namespace: str, principal: str, action: Action, effect: Permission, host: str) -> None:
        operation = Operation.ALL if self.chance(0.1) else action.operation
        acl = AclBinding(action.resource_type, *self._pattern(action), principal, host, operation, effect)
        self.plan.acls.append((namespace, acl))

    def _permit(self, namespace: str, role: str, action: Action) -> None:
        word = "unmask" if action == UNMASK else action.operation.name
        permit = Permit(pattern_text(action.resource_type, *self._pattern(action)), (word,))
        permits = self.plan.roles.setdefault((self.random.choice(["", namespace]), role), [])
        if permit not in permits:
            permits.append(permit)

    def _allow(self, request: Request) -> None:
        """Gives the login the right in one of the many ways there are."""
        namespace, login, action = request
        if action == READ_AUDIT_TOPIC:
            self._permit("", "r4", ALTER_CLUSTER)
            self.plan.members.append(("", "r4", self._member(login)))
        elif action == ANY_TOPIC:
            action = Action(WRITE, TOPIC, self.random.choice(TOPICS))
        elif action.operation is DESCRIBE and self.chance(0.7):
            action = action._replace(operation=WRITE if action.resource_type is TRANSACTION else READ)
        scope = self.plan.tokens[login.token].scope if login.token else None
        if scope and scope[0].startswith("role:"):
            self._permit(namespace, scope[0].removeprefix("role:"), action)
        principal = self._member(login)
        if action == UNMASK or self.chance(0.5):
            role = self.random.choice(ROLES)
            self.plan.members.append((self.random.choice(["", namespace]), role, principal))
            if action == UNMASK or self.chance(0.7):
                self._permit(namespace, role, action)
                return
            principal = f"Role:{role}"
        elif self.chance(0.1):
            principal = "User:*"
        self._acl(namespace, principal, action, Permission.ALLOW, login.host if self.chance(0.2) else "*")

    def _draw_users(self) -> None:
        self.plan.groups = {user: self._some(GROUPS) for user in USERS} | {IDLE: ()}
        for name in TOKENS:
            scope = self.random.choice([None, ("role:scope",), ("topic:a*:consume,produce",)])
            self.plan.tokens[name] = PlannedToken(self.random.choice(USERS), scope)
        self.plan.roles = {("", role): [] for role in (*ROLES, "scope")}

    def _draw_policies(self) -> None:
        for _ in range(self.random.choice([0, 0, 1, 2])):
            role = f'Role::"{self.random.choice(ROLES)}"'
            topic = f'resource == Topic::"{self.random.choice(TOPICS)}"'
            texts = [
                f"forbid(principal in {role}, action, {topic})",
                f"forbid(principal, action, {topic}) unless {{ principal in {role} }}",
                f'forbid(principal, action, {topic}) when {{ principal in [Role::"none", {role}] }}',
                f"permit(principal in {role}, action, resource is Topic)",
                f"permit(principal, action, {topic}) unless {{ principal in {role} }}",
                'permit(principal in Group::"staff", action, resource is TransactionalId)',
            ]
            self.plan.policies.append(self.random.choice(texts))

    def _draw_rights(self) -> None:
        for _ in range(self.random.randint(2, 12)):
            self._allow(Request(self._namespace(), self._login(USERS), self.random.choice(USUAL)))
        for _ in range(self.random.randint(0, 5)):
            place = self.random.choice(["", self._namespace()])
            self.plan.members.append((place, self.random.choice(ROLES), self._member(self._login(USERS))))
        for _ in range(self.random.randint(0, 3)):
            principal = self.random.choice(
                [f"Role:{self.random.choice(ROLES)}", self._member(self._login(USERS))]
            )
            self._acl(self._namespace(), principal, self.random.choice(USUAL), Permission.DENY, "*")

    def _draw_history(self) -> None:
        active = (*self.random.sample(USERS, 2), OUTSIDER)
        for _ in range(self.random.randint(3, 12)):
            action = self.random.choice([*USUAL, ANY_TOPIC, ANY_TOPIC, READ_AUDIT_TOPIC])
            self.plan.history.append(Request(self._namespace(), self._login(active), action))
            if self.chance(0.7):
                self._allow(self.plan.history[-1])
        if self.chance(0.5):
            self._draw_write_and_describe(self.random.choice(active))

    def _draw_write_and_describe(self, user: str) -> None:
        """A user writes a topic, and describes it from another address or with another login.

        The right to write implies the right to describe, but perhaps only for the first request.
        """
        namespace, topic = self._namespace(), self.random.choice(TOPICS)
        login = self._login((user,))._replace(host=HOSTS[1])
        write = Request(namespace, login, Action(WRITE, TOPIC, topic))
        again = login._replace(host=HOSTS[0]) if self.chance(0.6) else self._login((user,))
        describe = Request(namespace, again, Action(DESCRIBE, TOPIC, topic))
        self.plan.history += write, describe
        self._allow(describe)
        way = self.random.choice(["any", "address", "policy"])
        if way == "any":
            self._allow(write)
        elif way == "address":
            self._acl(namespace, f"User:{user}", write.action, Permission.ALLOW, login.host)
        else:
            scope = f'principal == User::"{user}", action == Action::"Write", resource == Topic::"{topic}"'
            self.plan.policies.append(f'permit({scope}) when {{ context.address == ip("{login.host}") }}')

    def _draw_settings(self) -> None:
        read, write = Action(READ, TOPIC, "ab"), Action(WRITE, TOPIC, "dlq.a")
        later = {
            "dead letters": (write, read._replace(operation=DESCRIBE)),
            "dead letters with copies": (write, read),
            "transform": (
                *(Action(READ, TOPIC, MASKED_TOPIC), UNMASK, Action(WRITE, TOPIC, "abc"), write),
                *(Action(READ, GROUP, "transform.t"), Action(WRITE, TRANSACTION, "transform.t.0")),
            ),
            "bridge": (read, Action(Operation.DESCRIBE_CONFIGS, TOPIC, "ab"), Action(DESCRIBE, GROUP, "g")),
            self.random.choice(["source", "forgotten source"]): (
                *(SOURCE_ID, Action(WRITE, TOPIC, "a"), Action(READ, TOPIC, "a")),
                Action(Operation.CREATE, TOPIC, "a-new"),
            ),
        }
        for kind in self._some(later):
            login = self._login(USERS)
            if kind in ("transform", "bridge"):
                scope = ("topic:ab:consume,DESCRIBE_CONFIGS", "group:g:DESCRIBE")
                if kind == "transform":
                    scope = self.random.choice([None, ("role:scope",)])
                self.plan.tokens[kind] = PlannedToken(login.user, scope)
                login = login._replace(token=kind)
            elif login.token in ("transform", "bridge"):
                login = login._replace(token="")
            setting = Setting(kind, self._namespace(), login, later[kind])
            self.plan.settings.append(setting)
            for action in setting.later:
                if self.chance(0.85):
                    self._allow(Request(setting.namespace, login, action))

    def _plant(self) -> None:
        """Adds grants that nothing needs, also for busy users, for those of settings, and in denied roles."""
        plan, namespace = self.plan, self._namespace()

        def acl(principal: str, name: str, pattern: PatternType, effect: Permission) -> Row:
            plan.acls.append((namespace, AclBinding(GROUP, name, pattern, principal, "*", READ, effect)))
            return acl_row(*plan.acls[-1])

        # Where a resource without an ACL is open, this keeps the planted ones from being the last.
        acl(
            "User:nobody",
            NEEDLESS,
            PatternType.PREFIXED,
            self.random.choice([Permission.DENY, Permission.ALLOW]),
        )
        for user in plan.groups:
            plan.needless.add(acl(f"User:{user}", NEEDLESS, PatternType.LITERAL, Permission.ALLOW))
        permit = Permit(f"group:{NEEDLESS}", ("join",))
        for role in (*ROLES, NEEDLESS):
            plan.roles.setdefault(("", role), []).append(permit)
            plan.needless.add(permission_row("", role, permit))
        # The trail does not say whether a policy has allowed a request because of a role.
        for user in [IDLE] if plan.policies else plan.groups:
            plan.members.append(("", NEEDLESS, f"User:{user}"))
            plan.needless.add(Row("role", "", f"user:{user}", f"role:{NEEDLESS}"))
        plan.tokens[NEEDLESS] = PlannedToken(IDLE, None)
        # If everybody may use its transactional id, anybody may be the runner of a forgotten source.
        if not any(setting.kind == "forgotten source" for setting in plan.settings):
            plan.needless |= {Row("user", "", f"user:{IDLE}", ""), Row("token", "", f"user:{IDLE}", NEEDLESS)}

    # -- rights that no recorded decision names. Only `world` can play these. -------------------------------

    def with_indirect_rights(self) -> Plan:
        self._draw_mover()
        self._draw_quiet_reader()
        if self.plan.namespaces != ("",):
            self._draw_scoped_auditor()
        if self.chance(0.5) and not any("source" in setting.kind for setting in self.plan.settings):
            self._draw_outside_runner()
        if self.plan.policies:
            self._draw_setting_allowed_by_policy()
        return self.plan

    def _own_role(self, role: str, member: str, *permits: Permit) -> None:
        self.plan.roles["", role] = list(permits)
        self.plan.members.append(("", role, member))

    def _allow_group(self, namespace: str, group: str, action: Action) -> None:
        """Gives a group, which has no other grant, the right by an ACL or by a role."""
        operation, kind, name = action
        way = self.random.choice(["acl", "role", "acl of a role"])
        if way == "role":
            permit = Permit(pattern_text(kind, name, PatternType.LITERAL), (operation.name,))
            self._own_role(group, f"Group:{group}", permit)
            return
        if way == "acl of a role":
            self._own_role(group, f"Group:{group}")
        principal = f"Group:{group}" if way == "acl" else f"Role:{group}"
        acl = AclBinding(kind, name, PatternType.LITERAL, principal, "*", operation, Permission.ALLOW)
        self.plan.acls.append((namespace, acl))

    def _draw_mover(self) -> None:
        request = Request(self._namespace(), Login("mover"), Action(WRITE, TOPIC, "moved"))
        self.plan.groups["mover"] = ("movers",)
        self.plan.history.append(request)
        self.plan.before_moving.add(request)
        if self.plan.policies and self.chance(0.5):
            self._own_role("movers", "Group:movers")
            self.plan.policies.append(
                'permit(principal in Role::"movers", action, resource == Topic::"moved")'
            )
        else:
            self._allow_group(request.namespace, "movers", request.action)

    def _draw_quiet_reader(self) -> None:
        """Its fetches have returned nothing, so it has not yet asked to lift the mask."""
        namespace, login = self._namespace(), Login("quiet")
        self.plan.groups["quiet"] = ()
        self._own_role("reads", "User:quiet", Permit(f"topic:{MASKED_TOPIC}", ("consume",)))
        self._own_role(
            "lifts", "User:quiet", Permit(self.random.choice(["rule:cards", "rule:*"]), ("unmask",))
        )
        other_mask = Permit(f"rule:{NEEDLESS}", ("unmask",))
        self.plan.roles["", "lifts"].append(other_mask)
        self.plan.needless.add(permission_row("", "lifts", other_mask))
        # A policy may forbid the topic, and whoever cannot read it needs no right to lift its mask.
        if not any(f'Topic::"{MASKED_TOPIC}"' in policy for policy in self.plan.policies):
            self.plan.history.append(Request(namespace, login, Action(READ, TOPIC, MASKED_TOPIC)))
            self.plan.settings.append(Setting("quiet reader", namespace, login, (UNMASK,)))

    def _draw_scoped_auditor(self) -> None:
        self.plan.groups["auditor"] = ()
        self.plan.tokens["scoped"] = PlannedToken("auditor", ("role:audits",))
        permits = (
            Permit("cluster", ("ALTER",)),
            Permit("user:*", ("create", "describe")),
            Permit(f"topic:{AUDIT_TOPIC}", ("consume",)),
        )
        self._own_role("audits", "User:auditor", *permits)
        self.plan.history.append(
            Request(self._namespace(), Login("auditor", token="scoped"), READ_AUDIT_TOPIC)
        )

    def _draw_setting_allowed_by_policy(self) -> None:
        self.plan.groups["setter"] = ()
        self._own_role("setters", "User:setter")
        self.plan.policies.append('permit(principal in Role::"setters", action, resource == Topic::"dlq.a")')
        later = (Action(WRITE, TOPIC, "dlq.a"),)
        self.plan.settings.append(
            Setting("dead letters by policy", self._namespace(), Login("setter"), later)
        )

    def _draw_outside_runner(self) -> None:
        namespace, write = self._namespace(), Action(WRITE, TOPIC, "shop.orders")
        login = Login(OUTSIDER, stated_groups=("runs", "writes"))
        self._allow_group(namespace, "runs", SOURCE_ID)
        self._allow_group(namespace, "writes", write)
        self.plan.settings.append(Setting("forgotten source", namespace, login, (SOURCE_ID, write)))
        self.plan.needless -= {
            Row("user", "", f"user:{IDLE}", ""),
            Row("token", "", f"user:{IDLE}", NEEDLESS),
        }


def check_revoking(
    plan: Plan,
    report: dict,
    allowed: Callable[[Request], bool],
    revoke: Callable[[set[Row]], None],
    possible: Iterable[Request],
) -> None:
    """Revokes all that the report calls unused, and fails if that has done any harm."""
    unused = rows_called("unused", report)
    assert plan.needless <= unused, f"needless, but not called unused: {plan.needless - unused}"
    history = {request: allowed(request) for request in plan.history}
    # A source that cannot have its transactional id does not run, whatever else it may do.
    stopped = {
        (each.namespace, each.login)
        for each in plan.later_requests()
        if each.action == SOURCE_ID and not allowed(each)
    }
    later = [each for each in plan.later_requests() if each[:2] not in stopped and allowed(each)]
    refused = [request for request in possible if not allowed(request)]
    revoke(unused)
    for request in refused:
        assert not allowed(request), f"somebody may do more: {request}"
    for request, answer in history.items():
        assert allowed(request) == answer, f"a request of the history gets another answer: {request}"
    for request in later:
        assert allowed(request), f"a setting has lost a right: {request}"
