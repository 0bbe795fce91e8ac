"""Requests, `authz explain`, `who-can` and the audit report agree about rules on a user's tokens."""

import json

import pytest

from rivven.errors import ErrorCode
from rivven.types import Operation, PatternType, Permission, ResourceType
from rivven_client import ClientFailed, FailureKind
from tests.conformance import delegation
from tests.conformance.client import Client
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, make_tenant, rivven_as

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PASSWORD = "Pass-word 42!"
OWNERS = ("svc", "svc-2", "other", "User:svc")
POLICIES = """
@id("plain") forbid(principal == User::"forbidden-plain", action, resource == User::"svc");
@id("kafka") forbid(principal == User::"forbidden-kafka", action, resource == User::"User:svc");
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    policies = tmp_path_factory.mktemp("policies")
    (policies / "all.cedar").write_text(POLICIES)
    authorization = {
        "authorizers": ["acl", "rbac", "cedar"],
        "cedar": {"policy_dir": str(policies)},
        "super_users": ["User:admin"],
    }
    broker = PlainLoginBroker(tmp_path_factory.mktemp("users"), extra={"authorization": authorization})
    with broker.unharmed():
        yield broker


@pytest.fixture(scope="module")
def admin(broker):
    with admin_of(broker) as admin:
        for owner in OWNERS:
            admin.put_user(owner, PASSWORD)
        yield admin


def make_user(admin, name, resource):
    admin.put_user(name, PASSWORD)
    admin.create_role(name, {resource: ["create", "describe"]})
    admin.grant(name, f"user:{name}")


def creates_token(maker, owner):
    try:
        maker.create_token("made", owner=f"User:{owner}")
    except ClientFailed as failure:
        assert failure.kind is FailureKind.DENIED
        return False
    return True


def reachable_owners(broker, admin, user):
    """The owners for whom `user` gets a token. Both protocols and `explain` must agree about each."""
    account = Account(user, PASSWORD)
    reached = set()
    with admin_of(broker, account) as maker, Client(broker.connection().as_user(account)) as kafka:
        for owner in OWNERS:
            allowed = creates_token(maker, owner)
            answer = delegation.create(kafka, owner_principal_type="User", owner_principal_name=owner)
            assert answer.error_code == (0 if allowed else ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED)
            assert admin.explain(f"user:{user}", "create", f"user:User:{owner}")["allowed"] is allowed
            if not owner.startswith("User:"):
                assert admin.explain(f"user:{user}", "create", f"user:{owner}")["allowed"] is allowed
            if allowed:
                assert delegation.seen(kafka, owner)
                reached.add(owner)
    return reached


@pytest.mark.parametrize(
    ("user", "resource", "expected"),
    [
        ("plain", "user:svc", {"svc"}),
        ("kafka", "user:User:svc", {"svc"}),
        ("plain-prefix", "user:svc*", {"svc", "svc-2"}),
        ("kafka-prefix", "user:User:svc*", {"svc", "svc-2"}),
        ("short-prefix", "user:Us*", set(OWNERS)),
        ("doubled", "user:User:User:svc", {"User:svc"}),
        ("forbidden-plain", "user:*", set(OWNERS) - {"svc"}),
        ("forbidden-kafka", "user:*", set(OWNERS) - {"svc"}),
    ],
)
def test_roles_and_policies_reach_the_named_owner_in_either_spelling(broker, admin, user, resource, expected):
    make_user(admin, user, resource)
    assert reachable_owners(broker, admin, user) == expected


@pytest.mark.parametrize("name", ["svc", "User:svc"])
def test_denying_acl_protects_the_owner_in_either_spelling(broker, admin, name):
    user = f"denied-{len(name)}"
    make_user(admin, user, "user:*")
    with Client(broker.connection()) as client:
        denial = {"permission": Permission.DENY, "pattern": PatternType.PREFIXED}
        client.allow(user, Operation.CREATE_TOKENS, ResourceType.USER, name, **denial)
    assert reachable_owners(broker, admin, user) == {"other", "User:svc"}


def test_who_can_and_audit_report_count_both_spellings_and_the_owner(broker, admin):
    admin.put_user("payroll", PASSWORD)
    makers = {"first": "user:payroll", "second": "user:User:payroll", "third": "user:pay*"}
    for user, resource in makers.items():
        make_user(admin, user, resource)
        with admin_of(broker, Account(user, PASSWORD)) as maker:
            assert creates_token(maker, "payroll")
    done = rivven_as(broker, None, "authz", "who-can", "create", "user:payroll", "-o", "json")
    holders = {holder["principal"] for holder in json.loads(done.stdout)["holders"]}
    assert holders >= {"user:payroll", *(f"user:{user}" for user in makers)}
    assert "user:other" not in holders
    states = {row["holder"]: row["state"] for row in admin.audit_report()["grants"]}
    assert [states[f"role:{user}"] for user in makers] == ["used"] * 3


def test_role_of_a_tenant_reaches_only_the_named_owner(broker):
    tenant = make_tenant(broker, "acme")
    with admin_of(broker, tenant.account(None)) as admin:
        for owner in ("svc", "other"):
            admin.put_user(owner, PASSWORD)
        make_user(admin, "maker", "user:svc")
    with admin_of(broker, Account("maker@acme", PASSWORD)) as maker:
        assert creates_token(maker, "svc")
        assert not creates_token(maker, "other")
