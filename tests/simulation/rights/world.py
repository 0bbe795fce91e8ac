"""Runs a plan in one process, with the broker's own metadata, authorizers, audit trail and report routes."""

from __future__ import annotations

from functools import cache
from types import SimpleNamespace
from uuid import UUID

from rivven.audit.decision_counts import COUNT_SECONDS
from rivven.audit.events import AuditEvent, timestamp
from rivven.cluster.metadata.commands import AlterScram, CreateAcls, RemoveAcls, ScramDeletion, StoreScram
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.data_rules import RulesRevision
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.group_configs import (
    DEAD_LETTER_COPY,
    DEAD_LETTER_TOPIC,
    DeadLetterWriter,
    GroupConfigsChanged,
)
from rivven.cluster.metadata.roles import DynamicRole, GrantRole, PutRole, RevokeRole, Roles
from rivven.cluster.metadata.tenants.realms import CreateNamespace, CreateTenant, InRealm, Tenant
from rivven.cluster.metadata.token_records import HashedSecret
from rivven.cluster.metadata.tokens import IssueToken, RevokeToken, Tokens
from rivven.cluster.metadata.topics import TopicCreated
from rivven.cluster.metadata.transforms import Deployed, Deployment, Transform
from rivven.cluster.metadata.users import DynamicUsers
from rivven.config.audit import AUDIT_TOPIC
from rivven.config.broker_settings import broker_defaults
from rivven.errors import RivvenError
from rivven.features.tenants.isolation import TenantIsolation
from rivven.features.tenants.namespace_acls import NamespaceAcls
from rivven.http.admin.access import tokens
from rivven.http.admin.audit import audit_report
from rivven.http.admin.pagination import PageQuery
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.users import Users
from rivven.protocol.namespaces import ROOT_TRANSLATION, Translation
from rivven.protocol.scram import ScramMechanism, derive_verifier
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Subject
from rivven.rights.authorizer_chain import AuthorizerChain, Unobserved
from rivven.rights.cedar.engine import CedarAuthorizer, CompiledPolicies
from rivven.rights.cedar.policies import load_schema
from rivven.rights.cedar.validated_policies import parse_policies
from rivven.rights.rbac import RbacAuthorizer, ScopeCeiling
from rivven.rights.request_access import Access
from rivven.rights.roles import RoleDirectory, member_text
from rivven.rules.rule import DataRule, MaskField
from rivven.telemetry.source_status import SourceBoard, SourceFacts, SourceKey
from rivven.types import AclBinding, Consent, PatternType, Permission, Principal
from rivven_client.audit.report import NEEDS, ReportDraft
from tests.simulation.rights.plans import (
    ANY_TOPIC,
    GROUP,
    MASKED_TOPIC,
    TOPIC,
    TRANSACTION,
    UNMASK,
    Plan,
    Request,
    Row,
    Setting,
    acl_row,
    permission_row,
)
from tests.unit.audit.world import MemorySink, memory_world
from tests.unit.rights.chains import new_chain

BEGINNING_MS = 1_770_000_000_000
HOUR_MS = 3_600_000
MECHANISM = next(iter(ScramMechanism))
VERIFIER = derive_verifier(MECHANISM, "a password", b"some salt", 4096)

schema = cache(load_schema)


class RightsWorld:
    """The root, or the tenant `t`, with the rights and settings of a plan."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.tenant = "" if plan.namespaces == ("",) else "t"
        self.machine = MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))
        self.image = self.machine.image
        if self.tenant:
            self._submit(CreateTenant(Tenant(self.tenant)))
            for namespace in plan.namespaces:
                self._submit(CreateNamespace(self._realm(namespace)))
        self.users = Users(DynamicUsers(lambda: self._image_of("")))
        self.authentication = AuthenticationServices(self.users, None, None)
        self.board = SourceBoard(lambda: 0.0, lambda _realm, _number: True)
        self.policies = CompiledPolicies(parse_policies({"all.cedar": plan.cedar}, "policies", schema()))
        self.roles: dict[str, RoleDirectory] = {}
        self.chains: dict[str, AuthorizerChain] = {}
        for namespace in dict.fromkeys(("", *plan.namespaces)):
            self._build_chain(namespace)
        self._store_rights()
        for setting in plan.settings:
            self._store_setting(setting)

    def _realm(self, namespace: str) -> str:
        return f"{self.tenant}/{namespace}" if namespace else self.tenant

    def _number(self, namespace: str) -> int:
        return self.image.realms.find(self._realm(namespace)).number if self.tenant else 0

    def _prefix(self, namespace: str) -> str:
        return self.image.realms.namespaces[self._realm(namespace)].prefix if namespace else ""

    def _image_of(self, namespace: str):
        return self.image.realms.images[self._realm(namespace)] if self.tenant else self.image

    def _submit(self, command) -> None:
        outcome = self.machine.decide(command, 0, BEGINNING_MS)
        for event in outcome.events:
            self.machine.apply(event)
        if isinstance(reply := outcome.replies[0][1], RivvenError):
            raise reply

    def change(self, namespace: str, command) -> None:
        self._submit(
            InRealm(self._realm(namespace), self._number(namespace), command) if self.tenant else command
        )

    def _build_chain(self, namespace: str) -> None:
        image, above = self._image_of(namespace), self._image_of("")
        roles = self.roles[namespace] = RoleDirectory(
            lambda: image.of(Roles),
            self.users,
            above=(lambda: above.of(Roles)) if namespace else None,
            realm=self._realm(namespace),
        )
        engines = {"rbac": RbacAuthorizer(roles)}
        if namespace:
            engines["acl"] = NamespaceAcls(lambda: image.acls, roles, self.chains[""].engines["rbac"])
        elif not self.tenant:
            is_open = self.plan.is_open
            engines["acl"] = AclAuthorizer(lambda: image.acls, roles, allow_everyone_if_no_acl_found=is_open)
        if self.plan.policies:
            engines["cedar"] = CedarAuthorizer(
                lambda: self.policies, roles, lambda: BEGINNING_MS, self.tenant
            )
        chain = self.chains[namespace] = new_chain(engines, (), ScopeCeiling(roles))
        if namespace in self.plan.namespaces:
            names = Translation(self._prefix(namespace)) if namespace else ROOT_TRANSLATION
            chain.wall = TenantIsolation(
                self._realm(namespace), names, self.chains[""], internal=AUDIT_TOPIC.__eq__
            )
            self._create_topic(namespace, AUDIT_TOPIC, internal=True)

    def _create_topic(self, namespace: str, name: str, *, internal: bool = False) -> None:
        topic_id = UUID(int=100 + len(self.image.topics))
        self.image.apply(TopicCreated(self._prefix(namespace) + name, topic_id, 1, {}, internal))

    def _store_rights(self) -> None:
        plan = self.plan
        for user, groups in plan.groups.items():
            self.change("", StoreScram(user, (VERIFIER,), new=True, groups=groups))
        for name, token in plan.tokens.items():
            owner, lives = Principal("User", token.owner), 24 * HOUR_MS
            setting = next((each for each in plan.settings if each.kind == name == "bridge"), None)
            command = IssueToken(
                *(name, owner, owner, HashedSecret(name.encode(), "key", ()), lives, lives, name),
                scope=token.scope,
                local_owner=True,
                namespace=self._realm(setting.namespace) if setting else "",
                consent=Consent("eu", "", ("ab",), ("g",), ()) if setting else None,
            )
            self.change("", command)
        for (namespace, role), permits in plan.roles.items():
            self.change(namespace, PutRole(DynamicRole(role, tuple(permits))))
        for namespace, role, member in plan.members:
            self.change(namespace, GrantRole(role, (member,)))
        for namespace, acl in plan.acls:
            self.change(namespace, CreateAcls((acl,)))

    def _store_setting(self, setting: Setting) -> None:
        kind, namespace, login, _ = setting
        principal = f"User:{login.user}"
        if kind.startswith("dead letters"):
            scope = self.plan.tokens[login.token].scope if login.token else None
            values = {DEAD_LETTER_TOPIC: "dlq.a", DEAD_LETTER_COPY: str("copies" in kind).lower()}
            writer = DeadLetterWriter(principal, login.host, scope=scope)
            self.image.apply(GroupConfigsChanged(self._prefix(namespace) + kind, values, writer))
        elif kind == "transform":
            deployment = Deployment(
                **dict.fromkeys(("version", "fuel", "memory_bytes", "output_bytes", "timeout_ms"), 1),
                name="t",
                module="m",
                sha256="",
                on_error="dead_letter",
                start="earliest",
                input=MASKED_TOPIC,
                outputs=("abc",),
                dead_letter="dlq.a",
                deployer=principal,
            )
            self._store_mask(namespace)
            self._image_of(namespace).apply(Transform("t", 1, Deployed(deployment, login.token, True), 0))
        elif kind == "source":
            key = SourceKey(self._realm(namespace), self._number(namespace), "shop")
            self.board.keep(key, SourceFacts("runner", "ended", principal=principal))
        elif kind == "forgotten source":
            self._create_topic(namespace, "connect.shop.position")
        elif kind == "quiet reader":
            self._create_topic(namespace, MASKED_TOPIC)
            self._store_mask(namespace)

    def _store_mask(self, namespace: str) -> None:
        mask = DataRule(UNMASK.resource_name, (MASKED_TOPIC,), MaskField(fields=("card",)))
        self._image_of(namespace).apply(RulesRevision(1, (mask,), "User:admin", 0))

    # -- requests --------------------------------------------------------------------------------------------

    def allowed(self, request: Request) -> bool:
        namespace, login, action = request
        groups, scope = login.stated_groups, None
        if groups is None:
            if self.users.find(login.user) is None and not login.by_name:
                return False
            groups = self.users.groups_of(login.user)
        if login.token:
            token = self._image_of("").of(Tokens).find(login.token)
            scope = token.scope
            if token.state(BEGINNING_MS) != "active" and not self._outlives_its_token(request):
                return False
        principal = Principal("User", login.user, self._realm(namespace))
        subject = Subject(principal, login.host, groups=groups, scope=scope, token_id=login.token)
        access = Access(subject, self.chains[namespace])
        if action == ANY_TOPIC:
            return access.allowed_any(*action[:2])
        prefix = self._prefix(namespace) if action.resource_type in (TOPIC, GROUP, TRANSACTION) else ""
        return access.allowed(*action[:2], prefix + action.resource_name)

    def _outlives_its_token(self, request: Request) -> bool:
        """Dead letters keep the scope of the token that has set them, but do not log in with it."""
        return request not in self.plan.history and any(
            each.kind.startswith("dead letters") and each[1:3] == request[:2] and request.action in each.later
            for each in self.plan.settings
        )

    def _ask_before_moving(self, request: Request) -> None:
        namespace, login, (operation, kind, name) = request
        own = AclBinding(
            kind, name, PatternType.LITERAL, f"User:{login.user}", "*", operation, Permission.ALLOW
        )
        self.change(namespace, CreateAcls((own,)))
        assert self.allowed(request._replace(login=login._replace(stated_groups=())))
        self.change(namespace, RemoveAcls((own,)))

    async def report_after_history(self, left_out: dict[str, str] | None = None) -> dict:
        sink = MemorySink()
        audit = await memory_world((sink, True), lines_max=10_000)
        details = {"events": audit.trail.types, "after_pause": False, **COUNT_SECONDS}
        audit.trail.event(AuditEvent("lifecycle", "start", "broker", details=details))
        audit.clock.ms += 90_000
        since = timestamp(audit.clock.now_ms())
        for request in self.plan.history:
            audit.clock.ms += 5_000
            self.chains[request.namespace].observer = audit.trail
            if request in self.plan.before_moving:
                self._ask_before_moving(request)
            else:
                self.allowed(request)
            self.chains[request.namespace].observer = Unobserved()
        audit.clock.ms += 5_000
        until_ms, lines = await audit.done(audit.trail.catch_up())
        draft = ReportDraft(since, timestamp(until_ms), self.tenant)
        chain = draft.chain("node 1")
        for line in sink.lines:
            chain.feed(line.data)
        if not self.tenant:
            chain.reaches(lines, audit.trail.types)
        draft.verdicts.append(chain.verdict(()))
        await audit.done(audit.trail.close())
        return draft.finish(await self.held(), left_out or {})

    async def held(self) -> dict[str, list[dict]]:
        own = SimpleNamespace(
            name=self.tenant,
            metadata=SimpleNamespace(image=self._image_of("")),
            roles=self.roles[""],
            chain=self.chains[""],
            authentication=self.authentication,
        )
        of_broker = {"metadata": SimpleNamespace(image=self.image), "source_board": lambda: self.board}
        services = SimpleNamespace(**vars(own) | of_broker)
        call = SimpleNamespace(
            realm=own if self.tenant else None, now_ms=BEGINNING_MS, require=lambda *_: None
        )

        async def listed(handler) -> list[dict]:
            items, after = [], ""
            while after is not None:
                call.query = PageQuery(limit=40, after=after)
                page = await handler(services, call)
                items += [item.model_dump() for item in page.items]
                after = page.next
            return items

        plain = {"enabled": True, "super_user": False, "source": "metadata"}
        return {
            "grants": await listed(audit_report._list_grants),
            NEEDS: await listed(audit_report._list_needed_rights),
            "tokens": [
                tokens._token_info(each, BEGINNING_MS).model_dump() for each in own.metadata.image.of(Tokens)
            ],
            "users": [{"name": name, "groups": groups, **plain} for name, groups in self.plan.groups.items()],
        }

    def revoke(self, rows: set[Row]) -> None:
        for namespace, acl in self.plan.acls:
            if acl_row(namespace, acl) in rows:
                self.change(namespace, RemoveAcls((acl,)))
        for (namespace, role), permits in self.plan.roles.items():
            kept = tuple(each for each in permits if permission_row(namespace, role, each) not in rows)
            self.change(namespace, PutRole(DynamicRole(role, kept), replace=True))
        for namespace, role, member in self.plan.members:
            if Row("role", namespace, member_text(member), f"role:{role}") in rows:
                self.change(namespace, RevokeRole(role, (member,)))
        for row in sorted(rows):
            if row.kind == "token":
                self.change("", RevokeToken(row.name))
            elif row.kind == "user":
                deletion = ScramDeletion(row.holder.removeprefix("user:"), MECHANISM.code)
                self.change("", AlterScram(deletions=(deletion,)))
