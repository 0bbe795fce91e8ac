"""A rule that can never match is refused on every route but Kafka's, and a stored one is named."""

import json
from pathlib import Path

import pytest

from rivven_cli.main import run
from rivven_client.admin.security import Rule, create_rules
from rivven_client.failures import ClientFailed
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

NEVER = "would never match"
SLIPS = [("user:eve", "topic: salaries"), ("user:eve", "topic:a,b"), ("user: eve", "topic:salaries")]
ROLES = 'roles:\n  filed:\n    permissions:\n      - {resource: "topic: x", actions: [consume]}\n'
STRIMZI = """apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaUser
metadata: {name: eve}
spec:
  authorization:
    type: simple
    acls:
      - {resource: {type: topic, name: fine}, operations: [Read]}
      - {resource: {type: topic, name: "pay-*"}, operations: [Read], type: deny}
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("never")
    (folder / "roles.yaml").write_text(ROLES)
    (folder / "a.cedar").write_text('@id("slip") forbid (principal == User::"Admin", action, resource);\n')
    rights = {
        "authorizers": ["acl", "rbac", "cedar"],
        "cedar": {"policy_dir": str(folder)},
        "rbac": {"file": str(folder / "roles.yaml")},
        "super_users": ["User:admin", "User:a;User:b"],
    }
    (folder / "password").touch(0o600)
    (folder / "password").write_text("A pass-word of 42 words!")
    (folder / "users.yaml").write_text(
        f"users:\n  lee: {{password_file: {folder}/password, roles: [Producer]}}\n"
    )
    extra = {"authorization": rights, "auth": {"users_file": str(folder / "users.yaml")}}
    with ShippedBroker(folder / "broker", extra=extra).unharmed() as started:
        yield started


@pytest.fixture
def rivven(broker, capsys, tmp_path):
    def typed(*words, file=None):
        settings = broker.connection().librdkafka_file(tmp_path / "client.properties")
        if file is not None:
            (tmp_path / "f.yaml").write_text(file)
            words = (*words, "-f", str(tmp_path / "f.yaml"))
        code = run(["--command-config", str(settings), "--admin-url", broker.admin_url(), *words])
        return code, *capsys.readouterr()

    return typed


@pytest.mark.parametrize(("principal", "resource"), SLIPS)
def test_acl_that_can_never_match_is_refused_on_every_management_route(broker, rivven, principal, resource):
    acl = {"principal": principal, "resource": resource, "permission": "deny"}
    role = {"name": "r", "permissions": [f"{resource}:consume"], "members": [principal]}
    words = ["--principal", principal, "--resource", resource, "--action", "consume", "--deny"]
    code, _, said = rivven("acl", "create", *words)
    assert code == 2 and NEVER in said
    for section, entry in (("acls", acl | {"actions": ["consume"]}), ("roles", role)):
        code, _, said = rivven("apply", file=f"{section}:\n  - {json.dumps(entry)}")
        assert code == 16 and NEVER in said and "line 2" in said
    answer = Visitor(web_of(broker)).ask("POST", "/acls", action="consume", **acl)
    assert answer.status == 422
    with admin_of(broker) as admin:
        with pytest.raises(ClientFailed, match=NEVER):
            admin.add_rules(Rule("U" + principal[1:], "*", *resource.split(":"), "literal", "read", "deny"))
        assert not [rule for rule in admin.rules() if "eve" in rule.principal]


def test_unmatchable_rule_is_refused_in_roles_token_scopes_and_tenant_policies(broker):
    root, tenant = api_of(broker), make_tenant(broker, "acme").api()
    role = {"name": "r", "permissions": [{"resource": "topic:a,b", "actions": ["consume"]}]}
    policy = {"subject": "role:r", "action": "stream.subscribe", "object": "group:acme/prod/ g"}
    for api, route, body in [
        (root, "/v1/roles", role),
        (root, "/v1/roles/consumer/members", {"members": ["group: staff"]}),
        (root, "/v1/tokens", {"name": "t", "scope": ["topic: a:consume"]}),
        (tenant, "/v1/tenants/acme/namespaces/prod/roles", role),
        (tenant, "/v1/tenants/acme/rbac/policies", policy),
        (tenant, "/v1/tenants/acme/rbac/groupings", {"user": "user: eve", "role": "role:consumer"}),
    ]:
        with pytest.raises(ClientFailed, match=NEVER):
            api.post(route, body)


def test_strimzi_file_with_an_unmatchable_acl_is_refused_with_its_line_number(rivven):
    code, _, said = rivven("apply", file=STRIMZI)
    assert code == 16 and NEVER in said and "line 9" in said


def test_unmatchable_rules_in_the_brokers_config_files_are_reported(broker, rivven):
    assert broker.logs(f"roles.yaml:4: it {NEVER}") and broker.logs(f"super_users: it {NEVER}")
    assert f"role filed on topic: x: it {NEVER}" in rivven("doctor")[1]


def test_stored_acl_that_never_matches_is_reported_and_blocks_nothing(broker, rivven):
    rule = Rule("User: old", "*", "topic", "t", "literal", "read", "deny")
    with admin_of(broker) as admin:
        create_rules(admin.connection, [rule], doubtful=True)
        assert broker.logs("an ACL for User: old will never match")
        code, shown, _ = rivven("doctor")
        assert code == 0 and f"ACL deny User: old read topic:t: it {NEVER}" in shown
        _, exported, said = rivven("export")
        assert "User: old" in said and "User: old" not in exported
        assert rivven("apply", file=exported)[0] == 0
        kept = 'acls: [{principal: "user: old", resource: "topic:t", actions: [READ], permission: deny}]'
        code, _, said = rivven("apply", file=kept)
        assert code == 0 and NEVER in said and rule in admin.rules()
        assert rivven("acl", "delete", "--principal", "user: old", "--yes")[0] == 0
        assert rule not in admin.rules()


def test_apply_command_warns_of_a_mask_whose_topic_does_not_exist(rivven):
    rivven("topic", "create", "there")
    file = """topics: [{name: salaries}]
rules:
  - {name: m, topics: [salaries, there, "sal*", salarys], type: MaskField, config: {fields: [pay]}}
"""
    for flags in (["--dry-run"], [], []):
        code, _, said = rivven("apply", *flags, file=file)
        [warning] = [line for line in said.splitlines() if "there is no topic" in line]
        assert code == 0 and "line 3" in warning and "salarys" in warning and "mean salaries?" in warning


def test_authz_explain_and_console_report_that_a_user_is_disabled(broker, rivven):
    rivven("topic", "create", "seen")
    rivven("user", "create", "gone", "--generate")
    rivven("role", "grant", "consumer", "user:gone")
    question = (
        "authz",
        "explain",
        "--principal",
        "user:gone",
        "--action",
        "consume",
        "--resource",
        "topic:seen",
    )
    for verb, disabled in (("disable", True), ("enable", False)):
        rivven("user", verb, "gone")
        assert ("is disabled" in rivven(*question)[1]) is disabled
        view = Visitor(web_of(broker)).do("POST", "/topics/seen/search-as", member="user:gone")
        assert view["reader"].get("disabled", False) is disabled


def deny(principal, resource="topic:wages"):
    return "--principal", principal, "--resource", resource, "--action", "consume", "--deny"


def test_misspelt_deny_is_reported_by_command_console_log_and_doctor(broker, rivven):
    assert rivven("user", "create", "user:kim", "--generate", "--group", "group:interns")[0] == 0
    for wrong in ("user:Kim", "group:Interns", "role:Consumer"):
        hint = f"did you mean {wrong.lower()}?"
        code, _, said = rivven("acl", "create", *deny(wrong))
        assert code == 0 and hint in said
        assert broker.logs(hint)
        acl = {"principal": wrong, "resource": "topic:wages", "action": "consume", "permission": "deny"}
        assert hint in Visitor(web_of(broker)).do("POST", "/acls", **acl)["unmatched"][0]
        assert rivven("acl", "create", *deny(wrong.lower()))[::2] == (0, "")
    shown = rivven("doctor")[1]
    assert "deny User:Kim" in shown and "deny User:kim" not in shown


def test_quota_takes_the_spelling_of_acls_and_a_dead_one_is_reported(broker, rivven):
    rate = "producer_byte_rate"
    for option, name in (("user", "admin"), ("topic", "wages")):
        code, shown, said = rivven("quota", "alter", f"--{option}", f"{option}:{name}", f"{rate}=1GiB")
        assert (code, said) == (0, "") and f"{option}={name}" in shown
    assert "'wa*'" in rivven("quota", "alter", "--topic", "wa*", f"{rate}=1")[2]
    answer = api_of(broker).post("/v1/quotas", {"entity": {"user": "user:admin"}, "values": {rate: 1}})
    assert "'admin'" in answer["warnings"][0]
    assert Visitor(web_of(broker)).do("PATCH", "/quotas", entity={"user": "*"}, values={rate: "1"})[
        "unmatched"
    ]
    assert "quota user=user:admin" in rivven("doctor")[1]
    rivven("quota", "delete", "--user", "user:admin", rate)
    left = rivven("quota", "list")[1]
    assert "user=admin" in left and "user:admin" not in left


def test_apply_compares_denials_and_quotas_with_the_users_of_its_own_file(rivven):
    file = """users: [{name: newcomer}]
acls: [{principal: "user:NAME", resource: "topic:t", actions: [consume], permission: deny}]
quotas: [{entity: {user: NAME}, values: {producer_byte_rate: 1}}]
"""
    for name, warnings in (("newcomer", 0), ("Newcomer", 2)):
        said = rivven("apply", "--dry-run", file=file.replace("NAME", name))[2]
        # Once an earlier test has made a tenant, every denial in the root also warns that it leaves that out.
        lines = [line for line in said.splitlines() if "leaves out the tenant" not in line]
        assert sum("warning" in line for line in lines) == warnings, said


def test_token_takes_a_bare_owner_and_warns_of_a_misspelt_role(rivven):
    words = "--name", "slip", "--owner", "admin", "--scope", "role:consumr"
    code, _, said = rivven("auth", "token", "create", *words)
    assert code == 0 and "role:consumer?" in said
    assert "scope role:consumr" in rivven("doctor")[1]


def test_misspelt_forbid_is_reported_by_log_doctor_and_policy_check(broker, rivven):
    hint = 'did you mean User::"admin"?'
    assert broker.logs(hint)
    assert hint in rivven("doctor")[1]
    [policy] = api_of(broker).get("/v1/policies")["items"]
    assert hint in rivven("policy", "check", "--live", str(Path(policy["file"]).parent))[1]


def test_misspelt_role_in_the_users_file_is_reported(broker, rivven):
    assert broker.logs("did you mean role:producer?")
    assert "did you mean role:producer?" in rivven("doctor")[1]


def test_tenant_and_root_are_told_only_their_own_names(broker, rivven):
    tenant = make_tenant(broker, "globex").api()
    tenant.post("/v1/users", {"name": "insider"})
    tenant.post("/v1/topics", {"name": "inside", "partitions": 1})
    rivven("topic", "create", "outside")
    own, of_root = tenant.get("/v1/known-names"), api_of(broker).get("/v1/known-names")
    assert "insider" in own["users"] and "lee" not in own["users"]
    assert (own["topics"], own["warnings"]) == (["inside"], [])
    assert "outside" in of_root["topics"] and "inside" not in json.dumps(of_root)
