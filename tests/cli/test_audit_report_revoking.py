"""Random rights and a random history on `rivven server`: revoking all that is called unused does no harm.

`tests/simulation/rights` runs the same plans for many more seeds, in one process.
"""

from datetime import UTC, datetime

import pytest

from rivven.core.permission_actions import pattern_text
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights.roles import member_text
from rivven.types import PatternType
from rivven_client.admin.security import Rule
from rivven_client.failures import NotAllowed
from tests.conformance.client import Client, batch
from tests.features.data_rules.masks import mask
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, api_of
from tests.shipped.waiting import until
from tests.simulation.rights import plans
from tests.simulation.rights.plans import DESCRIBE, GROUP, READ, TOPIC, TRANSACTION, WRITE, Row

SEEDS = seeds(1)

REFUSALS = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}


def error_of(client, action):
    """Sends a request that needs this right."""
    operation, kind, name = action
    if action == plans.ANY_TOPIC or (operation, kind) == (WRITE, TRANSACTION):
        transactional_id = name if kind is TRANSACTION else None
        request = m.InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=10_000)
        return client.call(ApiKey.INIT_PRODUCER_ID, 4, request).error_code
    if kind is TOPIC and operation is DESCRIBE:
        return client.describe_topic(name).error_code
    if kind is TOPIC:
        return (client.fetch(name, 0) if operation is READ else client.produce(name, batch(b"{}"))).error_code
    if operation is DESCRIBE:
        request = m.FindCoordinatorRequest(key=name, key_type=0 if kind is GROUP else 1)
        return client.call(ApiKey.FIND_COORDINATOR, 3, request).error_code
    return client.call(ApiKey.HEARTBEAT, 4, m.HeartbeatRequest(group_id=name, member_id="m")).error_code


def rule_of(acl):
    kind = acl.resource_type.name.lower().replace("_", "-")
    words = (each.name.lower() for each in (acl.pattern_type, acl.operation, acl.permission))
    return Rule(acl.principal, acl.host, kind, acl.resource_name, *words)


class ServedPlan:
    """Puts a plan into a running broker, and asks that broker."""

    def __init__(self, plan, broker, admin):
        self.plan, self.broker, self.admin = plan, broker, admin
        self.passwords, self.secrets, self.token_ids = {}, {}, {}
        for user, groups in plan.groups.items():
            self.passwords[user] = admin.api.post("/v1/users", {"name": user, "groups": groups})["password"]
        for _, role in plan.roles:
            admin.create_role(role, {"*": ["*"], "rule:*": ["unmask"]})
        for name, token in plan.tokens.items():
            if name != "bridge":  # The consent is its token.
                made = admin.create_token(name, owner=f"User:{token.owner}", scope=token.scope or ())
                self.secrets[name], self.token_ids[name] = made["token"], made["info"]["id"]
        for topic in plans.TOPICS:
            admin.create_topic(topic, partitions=1)
        # Whoever stores a setting needs more rights for that than the setting needs later.
        members = [f"user:{user}" for user in plans.USERS]
        admin.grant("scope", *members)
        for setting in list(plan.settings):
            try:
                self._store(setting)
            except NotAllowed:
                # The policies are there from the start, so a `forbid` can refuse the setting itself.
                assert "forbid" in plan.cedar
                plan.settings.remove(setting)
        admin.revoke("scope", *members)
        self._put_roles(without=set())
        for _, role, member in plan.members:
            admin.grant(role, member_text(member))
        admin.add_rules(*(rule_of(acl) for _, acl in plan.acls))
        self.users, self.tokens = set(plan.groups), set(self.token_ids)

    def _store(self, setting):
        kind, _, login, _ = setting
        with admin_of(self.broker, Account(login.user, self.passwords[login.user])) as own:
            if kind.startswith("dead letters"):
                values = {"topic.name": "dlq.a", "copy.record.enable": str("copies" in kind).lower()}
                own.alter_group(
                    kind, {f"errors.deadletterqueue.{key}": value for key, value in values.items()}
                )
            elif kind == "transform":
                import_module(self.admin, guests.copy(), "copy")
                self.admin.add_data_rules([mask(plans.MASKED_TOPIC)])
                body = {"module": "copy", "input": plans.MASKED_TOPIC, "outputs": ["abc"]}
                body |= {"on_error": "dead_letter", "dead_letter": "dlq.a"}
                api_of(self.broker, None, self.secrets[login.token]).put("/v1/transforms/t", body)
            elif kind == "bridge":
                self.token_ids[kind] = own.allow_bridge("eu", topics=["ab"], groups=["g"])["token_id"]
            elif kind == "source":
                own.api.post("/v1/sources/shop/reports", {"runner": "one", "state": "ended"})
            else:
                self.admin.create_topic("connect.shop.position", partitions=1)

    def _put_roles(self, without):
        for (_, role), permits in self.plan.roles.items():
            kept = [each._asdict() for each in permits if plans.permission_row("", role, each) not in without]
            self.admin.api.put(f"/v1/roles/{role}", {"permissions": kept})

    def allowed(self, request):
        """Makes a request of the history. About any other it asks the broker's authorizers."""
        _, login, action = request
        needs_token = request in self.plan.history or login.token in ("transform", "bridge")
        if login.user not in self.users and not login.by_name:
            return False
        if login.token and needs_token and login.token not in self.tokens:
            return False
        if request in self.plan.history:
            account = Account(login.user, self.secrets.get(login.token) or self.passwords[login.user])
            with Client(self.broker.connection(account=account).with_mechanism("PLAIN")) as client:
                return error_of(client, action) not in REFUSALS
        query = {
            "principal": f"user:{login.user}",
            "action": "unmask" if action == plans.UNMASK else action.operation.name,
            "resource": pattern_text(action.resource_type, action.resource_name, PatternType.LITERAL),
            "address": login.host,
        }
        return self.admin.api.get("/v1/authz/explain", query)["allowed"]

    def revoke(self, rows):
        for _, acl in self.plan.acls:
            if plans.acl_row("", acl) in rows:
                rule = rule_of(acl)
                assert self.admin.remove_rules(**{name: getattr(rule, name) for name in rule.__slots__}) == [
                    rule
                ]
        self._put_roles(without=rows)
        for _, role, member in self.plan.members:
            if Row("role", "", member_text(member), f"role:{role}") in rows:
                self.admin.revoke(role, member_text(member))
        for row in sorted(rows):
            if row.kind == "token":
                self.admin.revoke_token(self.token_ids[row.name.removesuffix(" eu")])
            elif row.kind == "user":
                self.admin.delete_user(row.holder.removeprefix("user:"))
        self.users = {user.user for user in self.admin.users()}
        active = {token["id"] for token in self.admin.tokens() if token["state"] == "active"}
        self.tokens = {name for name, token_id in self.token_ids.items() if token_id in active}


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_revoking_all_that_a_real_brokers_report_calls_unused_does_no_harm(seed, tmp_path):
    plan = plans.Drawing(seed, in_tenant=False).plan
    plan.history = [each for each in plan.history if each.login.user != plans.OUTSIDER]
    (tmp_path / "policies").mkdir(mode=0o700)
    (tmp_path / "policies" / "all.cedar").write_text(plan.cedar)
    authorization = {"super_users": ["User:admin"], "allow_everyone_if_no_acl_found": plan.is_open}
    if plan.policies:
        authorization["authorizers"] = ["acl", "rbac", "cedar"]
        authorization["cedar"] = {"policy_dir": str(tmp_path / "policies")}
    extra = {"auth": {"mechanism": ["SCRAM-SHA-256", "PLAIN"]}, "authorization": authorization}
    with ShippedBroker(tmp_path / "broker", extra=extra) as broker, admin_of(broker) as admin:
        served = ServedPlan(plan, broker, admin)
        admin.audit_report()  # It has the counts of the set-up written before the period begins.
        since = datetime.now(UTC)
        for request in plan.history:
            served.allowed(request)
        ended = datetime.now(UTC)
        report = until(
            lambda: (
                (found := admin.audit_report(since=since))
                and datetime.fromisoformat(found["until"]) > ended
                and found
            )
        )
        assert report["covered"], report["gaps"]
        possible = [each for each in plan.all_requests() if each.login.by_name]
        plans.check_revoking(plan, report, served.allowed, served.revoke, possible)
