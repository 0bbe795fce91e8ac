"""Applying, listing, rolling back and trying rules on data, and the right to unmask them."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh
from tests.conformance.web import web_of
from tests.features.data_rules.masks import CARD, mask, ok
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import record
from tests.shipped.tenants import admin_of, make_tenant, rivven_as

pytestmark = pytest.mark.slow

ORDER = json.dumps({"id": 7, "card": CARD}).encode()
MASKED = ORDER.decode().replace(CARD, "****-1234")
POLICY = 'permit (principal in Group::"audit", action == Action::"Unmask", resource == Rule::"cards");'


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    directory = tmp_path_factory.mktemp("rules")
    (directory / "policies").mkdir()
    (directory / "policies" / "audit.cedar").write_text(f'@id("audit")\n{POLICY}\n')
    authorization = {
        "super_users": ["User:admin"],
        "authorizers": ["acl", "rbac", "cedar"],
        "cedar": {"policy_dir": str(directory / "policies")},
        "allow_everyone_if_no_acl_found": True,
    }
    with ShippedBroker(directory / "broker", extra={"authorization": authorization}) as started:
        with Client(started.connection()) as client:  # With an ACL about it, the cluster is not everybody's.
            client.allow("nobody", Operation.ALL, ResourceType.CLUSTER, "kafka-cluster")
        yield started


@pytest.fixture
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def web(broker):
    return web_of(broker)


@pytest.fixture
def orders(kafka):
    topic = kafka.create_topic()
    kafka.produced(topic, ORDER)
    return topic


def apply(web, *rules, **more):
    return web.ask("PUT", "/v1/rules", {"rules": list(rules), **more})


def user_with(kafka, web, *permissions, role=None):
    account = kafka.create_user()
    if role is None:
        role, pairs = fresh("role"), (each.rpartition(":") for each in permissions)
        permits = [{"resource": resource, "actions": [action]} for resource, _, action in pairs]
        ok(web.post("/v1/roles", {"name": role, "permissions": permits}))
    ok(web.post(f"/v1/roles/{role}/members", {"members": [f"user:{account.user}"]}))
    return account


def sees_the_card(broker, account, topic):
    with Client(broker.connection(account=account)) as client:
        [value] = client.values(topic)
    assert value in (ORDER, MASKED.encode())
    return value == ORDER


def test_rules_commands_apply_list_and_roll_back_data_rules(broker, orders, tmp_path):
    def rivven(*words):
        done = rivven_as(broker, None, "rules", *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    file, first = tmp_path / "rules.yaml", {"rules": [mask(orders, "first")]}
    file.write_text(yaml.safe_dump(first))
    number = json.loads(rivven("apply", "-f", file, "-o", "json"))["revision"]
    assert rivven("apply", "-f", file) == f"revision {number} is in force: no rule has changed\n"
    file.write_text(yaml.safe_dump({"rules": [mask(orders, "second")]}))
    assert "added second; removed first" in rivven("apply", "-f", file)
    assert rivven("list").split()[-4:] == ["second", "MaskField", "read", orders]
    assert f"revision {number + 2}" in rivven("rollback", str(number))
    assert yaml.safe_load(rivven("list", "-o", "yaml")) == first
    last = rivven("history").splitlines()[-1]
    assert "user:admin" in last and f"back to {number}: added first; removed second" in last
    [event] = trail.wait_for(broker, lambda e: e.get("details", {}).get("revision") == number + 2)
    assert (event["principal"], event["resource"], event["details"]["restores"]) == (
        "user:admin",
        "rule:*",
        number,
    )


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (
            "rules:\n- name: a\n  topics: [t]\n  type: MaskField\n  config:\n    feilds: [x]\n",
            "line 6: the rule 'a'",
        ),
        ("rules: []\nroles: []\n", "line 2: unknown key roles"),
        ("", "`rules: []` removes all"),
    ],
    ids=["in a rule", "at the top", "empty"],
)
def test_invalid_data_rules_file_changes_nothing_and_error_names_the_line(broker, web, tmp_path, text, said):
    before = ok(web.get("/v1/rules"))
    (tmp_path / "rules.yaml").write_text(text)
    done = rivven_as(broker, None, "rules", "apply", "-f", tmp_path / "rules.yaml")
    assert done.returncode and said in done.stderr
    assert ok(web.get("/v1/rules")) == before


def test_data_rule_that_cannot_run_or_exceeds_a_limit_is_refused(web):
    def patterns(count):
        return [{"name": f"p{number}", "regex": f"x{number}"} for number in range(count)]

    before = ok(web.get("/v1/rules"))
    for rules, where in (
        (
            [mask("t"), mask("t", "b", patterns=[{"name": "p", "regex": r"(a)\1"}])],
            "rules.1.config.patterns.0",
        ),
        ([mask("t", patterns=["passport"])], "rules.0.config.patterns.0"),
        (
            [mask("t*", patterns=patterns(40)), mask("tt", "b", patterns=patterns(25))],
            "rules.1.config.patterns",
        ),
        ([mask("t") | {"topic": "t"}], "rules.0.topic"),
        ([mask("t", f"r{number}") for number in range(1_001)], "rules"),
    ):
        answer = apply(web, *rules)
        assert (answer.status, answer.json["fields"][0]["field"]) == (422, f"body.{where}")
    assert "512 KiB" in apply(web, mask("t", fields=["f" * 600_000])).json["detail"]
    assert ok(web.get("/v1/rules")) == before
    ok(apply(web, mask("a*", patterns=patterns(40)), mask("b", "b", patterns=patterns(40))))


def test_concurrent_data_rule_changes_are_never_lost_silently(web):
    start, names = ok(web.get("/v1/rules"))["revision"], [fresh("r") for _ in range(4)]
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(lambda name: apply(web, mask("t", name), revision=start), names))
    assert sorted(answer.status for answer in answers) == [200, 409, 409, 409]
    [winner] = [name for name, answer in zip(names, answers, strict=True) if answer.status == 200]
    assert ok(web.get("/v1/rules")) == {"revision": start + 1, "rules": [mask("t", winner)]}


def test_recent_data_rule_revisions_survive_a_restart(broker, web):
    last = [ok(apply(web, mask("t", f"r{number}")))["revision"] for number in range(22)][-1]
    broker.restart()
    with admin_of(broker) as admin:
        assert [each["revision"] for each in admin.data_rule_history()] == list(range(last - 19, last + 1))
        assert admin.data_rules(last - 19)["rules"] == [mask("t", "r2")]
        assert admin.roll_back_data_rules(last - 19)["added"] == ["r2"]
    assert web_of(broker).post("/v1/rules/rollback", {"revision": last - 20}).status == 404


def test_applying_data_rules_warns_of_probable_mistakes(web, orders):
    schema = {"type": "object", "properties": {"card": {"type": "string", "pattern": "^[0-9-]+$"}}}
    body = {"schemaType": "JSON", "schema": json.dumps(schema)}
    ok(web.post(f"/registry/subjects/{orders}-value/versions", body))
    rules = mask(orders), mask("ordres", "typo"), mask(orders, "idle", fields=["id"])
    ok(apply(web))  # Or the masks of earlier tests would be lifted, with a warning each.
    assert ok(apply(web, *rules))["warnings"] == [
        "rule typo: there is no topic ordres yet",
        "rule idle: mask_patterns names card, but that alone selects no field",
        f"rule cards: in {orders}-value, the mask of /card breaks the schema's pattern",
    ]


def test_changing_or_trying_data_rules_needs_alter_on_the_cluster(kafka, web, orders):
    reader = web.as_user(user_with(kafka, web, role="readonly"))
    ok(reader.get("/v1/rules"))
    assert apply(reader).status == 403
    assert reader.post("/v1/rules/rollback", {"revision": 1}).status == 403
    assert reader.post("/v1/rules/test", {"topic": orders}).status == 403
    assert web.as_user(kafka.create_user()).get("/v1/rules/revisions").status == 403


def test_only_an_unmask_grant_on_the_rule_reveals_masked_values(broker, kafka, web, orders):
    ok(apply(web, mask(orders)))
    by_acl, by_cedar = kafka.create_user(), kafka.create_user()
    kafka.allow(by_acl.user, Operation.ALL, ResourceType.CLUSTER, "kafka-cluster")
    ok(web.ask("PATCH", f"/v1/users/{by_cedar.user}", {"add_groups": ["audit"]}))
    masked = [kafka.create_user(), by_acl, *(user_with(kafka, web, role=r) for r in ("readonly", "consumer"))]
    masked += [user_with(kafka, web, "topic:*:*", "*:READ", "*:consume", "rule:other:unmask")]
    assert not any(sees_the_card(broker, account, orders) for account in masked)
    clear = [by_cedar, user_with(kafka, web, role="admin")]
    clear += [user_with(kafka, web, f"{each}:unmask") for each in ("rule:cards", "rule:ca*", "*")]
    assert all(sees_the_card(broker, account, orders) for account in clear)
    holders = ok(web.get("/v1/authz/who-can?action=unmask&resource=rule:cards"))["holders"]
    names = {each["principal"].removeprefix("user:") for each in holders}
    assert names >= {each.user for each in clear} and names.isdisjoint(each.user for each in masked)
    why = web.get(f"/v1/authz/explain?action=unmask&resource=rule:cards&principal=user:{by_acl.user}")
    assert not ok(why)["allowed"] and b"allows UNMASK on rule:cards" in why.text


def test_a_token_unmasks_only_within_its_scope(broker, web, orders):
    ok(apply(web, mask(orders)))
    for scope, clear in (([], False), (["rule:cards:unmask"], True)):
        token = ok(
            web.post("/v1/tokens", {"name": fresh("t"), "scope": ["*:consume", "cluster:alter", *scope]})
        )
        answer = ok(web.with_token(token["token"]).post("/v1/rules/test", {"topic": orders, "rules": []}))
        assert answer["records"][0]["seen"]["value"] == (ORDER.decode() if clear else MASKED)


def test_create_acls_refuses_rule_resources_and_the_unmask_operation(kafka):
    kind = m.CreateAclsRequest
    for resource, operation in ((ResourceType.RULE, Operation.ALL), (ResourceType.TOPIC, Operation.UNMASK)):
        named = {"resource_name": "cards", "resource_pattern_type": 3, "principal": "User:a", "host": "*"}
        acl = kind.AclCreation(resource_type=resource, operation=operation, permission_type=3, **named)
        assert kafka.call(ApiKey.CREATE_ACLS, 3, kind(creations=[acl])).results[0].error_code == 42


def test_testing_data_rules_shows_what_a_user_would_see_and_changes_nothing(
    broker, kafka, web, orders, tmp_path
):
    kafka.produced(orders, b"no json " + CARD.encode())
    before = ok(apply(web))["revision"]
    analyst, billing = user_with(kafka, web, role="consumer"), user_with(kafka, web, "rule:cards:unmask")
    valid = {"name": "valid", "topics": [orders], "type": "Validate"}
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump({"rules": [mask(orders), valid]}))

    def tried(account, *more):
        words = "test", "-f", tmp_path / "rules.yaml", "--topic", orders, "--as", f"user:{account.user}"
        done = rivven_as(broker, None, "rules", *words, *more)
        assert done.returncode == 0, done.stderr
        return done.stdout

    first, second = json.loads(tried(analyst, "-o", "json"))["records"]
    assert (first["offset"], first["seen"]["value"], first["on_write"]["refused"]) == (0, MASKED, None)
    assert (second["seen"], second["withheld_by"]) == (None, "cards")
    table = tried(analyst)
    assert "****-1234" in table and "refused by rule valid" in table and CARD not in table
    assert CARD in tried(billing)
    assert "****-9876" in tried(analyst, "--value", '{"card": "5555-4444-3333-9876"}')
    assert ok(web.get("/v1/rules")) == {"revision": before, "rules": []} and len(kafka.values(orders)) == 2
    trail.wait_for(
        broker, lambda e: e.get("details", {}).get("test") == orders and e["result"] == "success", 4
    )
    assert not [e for e in trail.events(broker) if e["event_type"] == "data_rule" and orders in e["resource"]]


def test_testing_data_rules_decodes_records_by_their_schema(broker, kafka, web):
    topic = kafka.create_topic()
    schema_id = ok(web.post(f"/registry/subjects/{topic}-value/versions", {"schema": record("card")}))["id"]
    kafka.produced(topic, b"\0" + schema_id.to_bytes(4, "big") + bytes([2 * len(CARD)]) + CARD.encode())
    ok(apply(web, mask(topic)))
    assert '{"card": "****-1234"}' in rivven_as(broker, None, "rules", "test", "--topic", topic).stdout


def test_testing_data_rules_shows_no_more_than_the_caller_may_read(kafka, web, orders):
    ok(apply(web, mask(orders)))
    kafka.allow("nobody", Operation.READ, ResourceType.TOPIC, orders)
    body = {"topic": orders, "rules": [], "as": "user:admin"}
    assert web.as_user(user_with(kafka, web, "cluster:alter")).post("/v1/rules/test", body).status == 403
    caller = web.as_user(user_with(kafka, web, "cluster:alter", "topic:*:consume"))
    answer = caller.post("/v1/rules/test", body)
    assert ok(answer)["records"][0]["seen"]["value"] == MASKED and CARD.encode() not in answer.text
    assert "you may not unmask cards, so the records were masked by it first" in answer.json["notes"]
    assert caller.post("/v1/rules/test", body | {"records": [{"value": "{}"}]}).status == 403


def test_each_namespace_has_its_own_data_rules_and_unmask_rights(broker, web):
    """It comes last, because the first tenant changes the broker for good."""
    acme = make_tenant(broker, "acme", ("prod", "dev"))
    ok(apply(web, mask("*", "root")))
    with acme.admin() as prod, acme.admin("dev") as dev, Client(acme.connection()) as kafka:
        kafka.produced(kafka.create_topic("orders"), ORDER)
        assert prod.apply_data_rules([mask("orders")])["revision"] == 1
        assert dev.data_rules() == {"revision": 0, "rules": []}
        acme.api().post("/v1/users", {"name": "bob"})
        permits = [{"resource": "topic:*", "actions": ["consume", "rbac.assignment.manage"]}]
        acme.api().post("/v1/roles", {"name": "reader", "permissions": permits})
        prod.assign("role:reader", "user:bob")
        acme.api("dev").post(
            "/v1/roles", {"name": "reader", "permissions": [{"resource": "*", "actions": ["unmask"]}]}
        )
        dev.assign("role:reader", "user:bob")
        assert prod.try_data_rules("orders", as_="user:bob")["records"][0]["seen"]["value"] == MASKED
        assert prod.try_data_rules("orders", as_="user:alice")["masked_by"] == []
        assert kafka.values("orders") == [ORDER]
        many = [mask("t", f"r{number}") for number in range(1_000)]
        assert "at most 1000 rules on data" in apply(web.as_user(acme.account("dev")), *many).json["detail"]
    acme.api(None).put("/v1/rules", {"rules": [mask("t")]})  # A tenant stands for its namespace `default`.
    assert acme.api("default").get("/v1/rules")["rules"] == [mask("t")]
    assert [rule["name"] for rule in ok(web.get("/v1/rules"))["rules"]] == ["root"]
