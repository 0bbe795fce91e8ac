"""A tenant manages itself through the Admin API, and nobody else does."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from rivven_client.admin.security import Rule
from rivven_client.failures import ClientFailed, FailureKind
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.features.caches.web import web as kept_open
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

ACME = "/v1/tenants/acme"
PROD, DEV = f"{ACME}/namespaces/prod", f"{ACME}/namespaces/dev"
POLICIES, GROUPINGS = f"{ACME}/rbac/policies", f"{ACME}/rbac/groupings"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("management")).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def acme(broker):
    return make_tenant(broker, "acme", ("prod", "dev"))


@pytest.fixture(scope="module")
def zeta(broker):
    return make_tenant(broker, "zeta")


@pytest.fixture(scope="module")
def alice(broker, acme):
    return web_of(broker).as_user(acme.account())


def ok(answer):
    assert answer.status < 300, answer.text
    return answer.json


def listed(web, path, key):
    return [item[key] for item in ok(web.get(path))["items"]]


def policy(role, action, text):
    return {"subject": f"role:{role}", "action": action, "object": text}


def grouping(role, user):
    return {"role": f"role:{role}", "user": f"user:{user}"}


def user_with(alice, name, *policies):
    """A new user of acme/prod, with a role of its own name that has these policies."""
    account = Account(f"{name}@acme/prod", ok(alice.post("/v1/users", {"name": name}))["password"])
    for action, text in policies:
        ok(alice.post(POLICIES, policy(name, action, text)))
    if policies:
        ok(alice.post(GROUPINGS, grouping(name, name)))
    return alice.as_user(account), account


def may(web, action, resource, place="/v1", who=""):
    query = f"action={action}&resource={resource}&principal={who}"
    return ok(web.get(f"{place}/authz/explain?{query}"))["allowed"]


def test_admin_api_path_addresses_the_callers_own_namespace_unless_it_names_a_tenant(broker, alice, zeta):
    me = ok(alice.get("/v1/whoami"))
    assert (me["principal"], me["tenant"], me["namespace"]) == ("User:alice", "acme", "prod")
    assert "tenant" not in ok(web_of(broker).get("/v1/whoami"))
    ok(alice.post(f"{ACME}/users", {"name": "only-acme"}))
    assert all("only-acme" in listed(alice, f"{place}/users", "name") for place in ("/v1", ACME, DEV))
    ok(alice.post("/v1/roles", {"name": "only-prod", "permissions": []}))
    ok(alice.post("/v1/quotas", {"entity": {"user": "only-acme"}, "values": {"producer_byte_rate": 1e6}}))
    ok(alice.post("/v1/revocations", {"kind": "certificate-fingerprint", "value": "ab" * 32}))
    assert "only-prod" in listed(alice, f"{PROD}/roles", "name")
    assert "only-prod" not in listed(alice, f"{DEV}/roles", "name") + listed(alice, f"{ACME}/roles", "name")
    assert listed(alice, f"{PROD}/quotas", "key") == ["user=only-acme"]
    assert listed(alice, f"{DEV}/quotas", "key") == []
    assert len(listed(alice, f"{ACME}/revocations", "kind")) == 1
    for other in web_of(broker), alice.as_user(zeta.account()):
        seen = [ok(other.get(f"/v1/{noun}")) for noun in ("users", "roles", "quotas", "revocations")]
        assert "only-" not in str(seen) and "ab" * 8 not in str(seen)
    assert alice.get(f"{ACME}/namespaces/none/roles").status == 404
    assert alice.ask("PUT", f"{PROD}/roles").headers["allow"] == "GET, POST"


def _needs_login(about):
    """OAuth's token endpoint takes forms, which the tests of the exchange send."""
    return about["x-rivven-permission"] != "nobody has to log in" and "forms" not in about["summary"]


def operations(broker):
    for path, methods in ok(web_of(broker).get("/openapi.json"))["paths"].items():
        yield from ((method.upper(), path, about) for method, about in methods.items() if _needs_login(about))


def filled(path, tenant):
    named = path.replace("{tenant}", tenant).replace("{namespace}", "prod")
    return named.replace("{", "").replace("}", "")


def test_every_tenant_management_route_refuses_unauthorized_callers(broker, acme, zeta):
    def ask(caller, method, path):
        return caller.request(method, path, json=None if method == "GET" else {})

    with kept_open(broker) as operator, kept_open(broker, acme.account()) as alice:
        for method, path, about in operations(broker):
            if not about["x-rivven-tenants"]:
                assert ask(alice, method, filled(path, "acme")).status_code == 403, path
                continue
            for named in about.get("x-rivven-other-paths", [path] if "{tenant}" in path else []):
                foreign, unknown = (ask(alice, method, filled(named, name)) for name in ("zeta", "nobody"))
                assert (foreign.status_code, foreign.text) == (403, unknown.text), named
                if "x-rivven-operator" not in about:
                    assert ask(operator, method, filled(named, "zeta")).status_code == 403, named


@pytest.mark.parametrize(("name", "text", "in_dev"), [("nora", "acme/prod", 403), ("nick", "acme/*", 200)])
def test_namespace_administrator_cannot_manage_the_tenants_users_or_tokens(alice, name, text, in_dev):
    web, _ = user_with(alice, name, ("ns.manage", f"namespace:{text}"))
    everything = {"name": f"{name}-all", "permissions": [{"resource": "*", "actions": ["*"]}]}
    ok(web.post("/v1/roles", everything))
    ok(web.post(f"/v1/roles/{name}-all/members", {"members": [f"user:{name}"]}))
    assert web.get(f"{DEV}/roles").status == in_dev
    token = ok(alice.post("/v1/tokens", {"name": "hers"}))["info"]["id"]
    for place in "/v1", ACME, PROD:
        assert web.get(f"{place}/users").status == 403
        assert web.ask("PUT", f"{place}/users/alice/password").status == 403
        assert web.post(f"{place}/tokens", {"name": "x", "owner": "User:alice"}).status == 403
        assert web.ask("DELETE", f"{place}/tokens/{token}").status == 403
        assert listed(web, f"{place}/tokens", "id") == []
    assert web.post(f"{ACME}/roles", everything).status == 403
    assert web.post(POLICIES, policy(name, "tenant.manage", "tenant:acme")).status == 403
    assert web.post(GROUPINGS, grouping("admin", name)).status == 403
    assert not may(web, "create", "user:User:alice")


def test_admin_api_token_works_only_in_the_tenant_or_namespace_it_was_created_for(alice):
    of_prod, of_tenant = (ok(alice.post(f"{place}/tokens", {"name": "t"})) for place in ("/v1", ACME))
    assert of_prod["info"]["namespace"] == "acme/prod"
    narrow, wide = alice.with_token(of_prod["token"]), alice.with_token(of_tenant["token"])
    paths = [f"{PROD}/roles", f"{DEV}/roles", f"{ACME}/roles", "/v1/users"]
    assert [narrow.get(path).status for path in paths] == [200, 403, 403, 403]
    assert [wide.get(path).status for path in paths] == [200] * 4
    ok(narrow.post(POLICIES, policy("by-token", "stream.publish", "stream:acme/prod/x")))
    assert narrow.post(POLICIES, policy("by-token", "stream.publish", "stream:acme/dev/x")).status == 403
    assert narrow.post(POLICIES, policy("by-token", "tenant.manage", "tenant:acme")).status == 403
    ok(alice.ask("DELETE", f"/v1/tokens/{of_prod['info']['id']}"))
    assert narrow.get("/v1/whoami").status == 401


def test_tenant_sessions_are_visible_only_to_that_tenant_and_to_operators_with_cluster_alter(
    broker, acme, alice, zeta
):
    operator = web_of(broker)
    viewer = Account("viewer", ok(operator.post("/v1/users", {"name": "viewer"}))["password"])
    ok(operator.post("/v1/roles/readonly/members", {"members": ["user:viewer"]}))
    until(lambda: not listed(alice, f"{DEV}/sessions", "id"))
    with Client(acme.connection("dev")):  # librdkafka would close its first connection by itself.
        [own] = listed(alice, f"{DEV}/sessions", "id")
        assert own in listed(alice, f"{ACME}/sessions", "id")
        assert own not in listed(alice, f"{PROD}/sessions", "id")
        assert "acme/dev" in [each.get("realm") for each in ok(operator.get("/v1/sessions"))["items"]]
        for other in operator.as_user(viewer), alice.as_user(zeta.account()):
            assert "acme" not in str(ok(other.get("/v1/sessions")))
        assert alice.as_user(zeta.account()).ask("DELETE", f"/v1/sessions/{own}").status == 404
        assert own in listed(operator, "/v1/sessions", "id") and len(own) == 16  # It is no count.
        ok(alice.ask("DELETE", f"{DEV}/sessions/{own}"))
        until(lambda: own not in listed(alice, f"{DEV}/sessions", "id"))


def test_transactions_are_listed_with_unprefixed_names_and_only_in_their_namespace(broker, acme, alice, zeta):
    from confluent_kafka import Producer

    with acme.admin() as client:
        client.create_topic("ledger")
    producer = Producer({**acme.connection().librdkafka(), "transactional.id": "pay"})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("ledger", b"1", partition=0)
    producer.flush(60)
    assert listed(alice, "/v1/transactions", "id") == ["pay"]
    assert ok(alice.get(f"{PROD}/transactions/pay"))["partitions"] == {"ledger": [0]}
    for other, place in (web_of(broker), "/v1"), (alice.as_user(zeta.account()), "/v1"), (alice, DEV):
        assert listed(other, f"{place}/transactions?all=true", "id") == []
        assert other.post(f"{place}/transactions/pay/abort", {}).status == 404
        assert ok(other.post(f"{place}/transaction-deletions", {"prefix": ""}))["kept"] == 0
    ok(alice.post("/v1/transactions/pay/abort", {}))
    until(lambda: ok(alice.post("/v1/transaction-deletions", {"prefix": "p"}))["deleted"])


def test_rbac_policy_and_role_grouping_grant_and_revoke_client_access(broker, acme, alice):
    web, account = user_with(alice, "sam")
    with acme.admin() as client:
        client.create_topic("orders")
        client.create_topic("secrets")
    wanted = policy("shipping", "stream.subscribe", "stream:acme/prod/orders")
    assert alice.post(POLICIES, wanted).status == 204
    assert alice.post(GROUPINGS, {"user": "p:sam", "role": "role:shipping"}).status == 204
    assert wanted in ok(alice.get(POLICIES))["items"]
    assert {**grouping("shipping", "sam"), "namespace": None} in ok(alice.get(GROUPINGS))["items"]
    with admin_of(broker, account) as client:
        assert [topic.name for topic in client.topics()] == ["orders"]
        answer = ok(web.get("/v1/authz/explain?action=stream.subscribe&resource=stream:acme/prod/orders"))
        assert answer["operations"][0]["rule"] == "role:shipping (namespace acme/prod)"
        assert not may(web, "consume", "topic:orders", DEV)
        assert alice.ask("DELETE", POLICIES, wanted).status == 204
        assert client.topics() == []
    assert alice.ask("DELETE", POLICIES, wanted).status == 404
    assert alice.ask("DELETE", GROUPINGS, grouping("shipping", "sam")).status == 204
    assert web.get(POLICIES).status == 403


def test_right_to_manage_a_tenant_or_namespace_covers_its_resources(alice):
    owner, _ = user_with(alice, "olga", ("tenant.manage", "tenant:acme"))
    ok(owner.post(f"{ACME}/namespaces", {"name": "later"}))
    assert may(owner, "cache.write", "cache:acme/later/x") and may(owner, "rbac.view", "tenant:acme")
    answer = ok(owner.get("/v1/authz/explain?action=produce&resource=topic:x"))
    assert answer["operations"][0]["rule"] == "role:olga (tenant acme)"
    keeper, _ = user_with(alice, "kim", ("ns.manage", "namespace:acme/prod"))
    assert may(keeper, "stream.manage", "stream:acme/prod/x")
    assert not may(keeper, "stream.subscribe", "stream:acme/dev/x")
    assert not may(keeper, "tenant.manage", "tenant:acme")
    assert may(owner, "consume", "topic:__rivven_audit") and not may(
        keeper, "consume", "topic:__rivven_audit"
    )


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (policy("r", "tenant.manage", "tenant:*"), 422),
        (policy("r", "stream.publish", "stream:*/*"), 422),
        (policy("r", "tenant.manage", "stream:acme/prod/x"), 422),
        (policy("admin", "stream.publish", "stream:acme/prod/x"), 422),
        ({**policy("r", "rbac.view", "tenant:acme"), "subject": "p:alice"}, 422),
        (policy("r", "stream.publish", "stream:acme/none/x"), 404),
        (policy("r", "stream.publish", "stream:zeta/prod/x"), 403),
        (policy("r", "stream.publish", "stream:nobody/prod/x"), 403),
    ],
)
def test_invalid_tenant_rbac_policy_is_refused(alice, zeta, body, status):
    before = ok(alice.get(POLICIES))
    assert alice.post(POLICIES, body).status == status
    assert ok(alice.get(POLICIES)) == before


def test_delegated_admin_grants_and_revokes_only_rights_it_holds(broker, acme, alice):
    rights = ["rbac.view", "rbac.policy.manage", "rbac.assignment.manage", "stream.subscribe"]
    dora, account = user_with(alice, "dora", *((action, "stream:acme/prod/ship*") for action in rights))
    user_with(alice, "eve", ("stream.publish", "stream:acme/prod/ship-1"))
    ok(dora.post(POLICIES, policy("crew", "stream.subscribe", "stream:acme/prod/ship-1")))
    ok(dora.post(GROUPINGS, grouping("crew", "eve")))
    assert may(alice, "consume", "topic:ship-1", who="user:eve")
    assert set(listed(dora, POLICIES, "subject")) == {"role:crew", "role:dora", "role:eve"}
    assert set(listed(dora, GROUPINGS, "role")) == {"role:crew", "role:dora", "role:eve"}
    for method, path, body in [
        ("POST", POLICIES, policy("crew", "stream.publish", "stream:acme/prod/ship-1")),
        ("POST", POLICIES, policy("crew", "stream.subscribe", "stream:acme/prod/shi*")),
        ("POST", POLICIES, policy("crew", "stream.subscribe", "stream:acme/dev/ship-1")),
        ("POST", POLICIES, policy("eve", "stream.subscribe", "stream:acme/prod/ship-1")),
        ("DELETE", POLICIES, policy("eve", "stream.publish", "stream:acme/prod/ship-1")),
        ("POST", GROUPINGS, grouping("eve", "dora")),
        ("DELETE", GROUPINGS, grouping("eve", "eve")),
        ("POST", GROUPINGS, grouping("consumer", "dora")),
        ("POST", GROUPINGS, grouping("not-yet", "dora")),
        ("POST", "/v1/roles", {"name": "mine", "permissions": []}),
        ("POST", "/v1/roles/eve/members", {"members": ["user:dora"]}),
        ("POST", "/v1/tokens", {"name": "x", "owner": "User:eve"}),
    ]:
        assert dora.ask(method, path, body).status == 403, body
    scoped = ok(dora.post("/v1/tokens", {"name": "t", "scope": ["topic:ship*:rbac.policy.manage"]}))["token"]
    second = policy("crew", "stream.subscribe", "stream:acme/prod/ship-2*")
    assert dora.with_token(scoped).post(POLICIES, second).status == 403
    denial = Rule("User:dora", "10.0.0.1", "topic", "ship-20", "literal", "read", "deny")
    with acme.admin() as client, admin_of(broker, account) as delegate:
        client.add_rules(denial)
        assert dora.post(POLICIES, second).status == 403
        with pytest.raises(ClientFailed) as refusal:
            delegate.remove_rules(principal="User:dora")
        assert refusal.value.kind is FailureKind.DENIED
        assert client.rules() == client.remove_rules(principal="User:dora") == [denial]
    ok(dora.post(POLICIES, second))
    ok(dora.ask("DELETE", GROUPINGS, grouping("crew", "eve")))
    assert not may(alice, "consume", "topic:ship-1", who="user:eve")


def test_root_roles_refuse_tenant_permission_names(broker):
    for resource, action in ("topic:x", "rbac.view"), ("namespace:*", "*"):
        role = {"name": "r", "permissions": [{"resource": resource, "actions": [action]}]}
        assert web_of(broker).post("/v1/roles", role).status == 422


def test_members_of_a_deleted_tenant_role_gain_nothing_from_a_new_role_of_that_name(alice):
    places = [("stream.publish", f"stream:acme/{name}/x") for name in ("prod", "dev")]
    web, _ = user_with(alice, "gone", *places)
    ok(alice.ask("DELETE", f"{PROD}/roles/gone"))
    assert may(web, *places[1])
    ok(alice.ask("DELETE", f"{DEV}/roles/gone"))
    ok(alice.post(POLICIES, policy("gone", *places[0])))
    assert not may(web, *places[0])


def test_no_acl_locks_the_tenants_administrator_out_of_a_namespace(broker, acme, alice):
    keeper, _ = user_with(alice, "lars", ("ns.manage", "namespace:acme/default"))
    denial = Rule("User:*", "*", "cluster", "kafka-cluster", "literal", "all", "deny")
    with acme.admin("default") as client:
        client.add_rules(denial)
        assert keeper.get(f"{ACME}/namespaces/default/roles").status == 403
        assert client.remove_rules(principal="User:*") == [denial]
    ok(keeper.get(f"{ACME}/namespaces/default/roles"))


def test_concurrent_changes_to_one_role_are_all_applied(alice):
    wanted = [policy("busy", "stream.publish", f"stream:acme/prod/t{number}") for number in range(8)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda body: ok(alice.post(POLICIES, body)), wanted))
    assert len(ok(alice.get("/v1/roles/busy"))["permissions"]) == 8
