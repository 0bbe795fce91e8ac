"""A denial, mask, revocation or listing says what it leaves out, and a new name says whom it locks out."""

import json
import re
from copy import deepcopy
from types import SimpleNamespace

import pytest

from rivven.errors import ErrorCode
from rivven_cli.exits import Exit
from rivven_client.admin.http import path
from tests.cli.in_process import QUICK_LOGINS, Terminal, run_command
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.tenants.exchanging import (
    EXTRA,
    SETTINGS,
    accepted,
    exchange,
    form,
    give,
    http,
    issuer_body,
    login,
)
from tests.features.tiered_storage.tiered import produce
from tests.features.transforms.runners import CommittedReader
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.tenants import api_of, make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

DENY = "acl create --resource topic:wages --action consume --deny --principal"
MASK = {"name": "pay", "topics": ["wages"], "type": "MaskField", "config": {"fields": ["pay"]}}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The tenant acme trusts an identity provider, and zeta does not. The root has a forbid."""
    folder = tmp_path_factory.mktemp("policies")
    (folder / "a.cedar").write_text('@id("no-pii") forbid (principal, action, resource == Topic::"pii");\n')
    rights = {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(folder)}}
    extra = deepcopy(EXTRA) | QUICK_LOGINS | {"authorization": rights}
    broker = ShippedBroker(tmp_path_factory.mktemp("broker"), settings=SETTINGS, extra=extra)
    with broker.unharmed(), ScriptedIssuer(broker.pki) as issuer:
        trusted = issuer_body(issuer, groups_claim="groups", group_roles={"ops": "admin", "qa": "readonly"})
        acme = make_tenant(broker, "acme", ("prod", "dev"), idp_issuers=[trusted])
        zeta = make_tenant(broker, "zeta")
        operator, alice = Terminal(broker), Terminal(broker, acme.account())
        yield SimpleNamespace(
            broker=broker, issuer=issuer, acme=acme, zeta=zeta, operator=operator, alice=alice
        )


def new_user(tenant, name):
    return tenant.api().post(path("users"), {"name": name})["password"]


def first_value(broker, account, topic):
    with CommittedReader(broker.connection(account=account), topic) as reader:
        return broker.until(reader.values)[0]


def test_denial_and_mask_for_a_whole_tenant_name_the_namespaces_that_they_leave_out(site, tmp_path):
    bob = Account("bob@acme/prod", new_user(site.acme, "bob"))
    site.acme.api().post(path("topics"), {"name": "wages", "partitions": 1})
    produce(site.acme.connection(), "wages", [b'{"pay": 1}'])
    site.acme.api(None).post(path("roles", "consumer", "members"), {"members": ["user:bob"]})
    (rules := tmp_path / "rules.yaml").write_text(json.dumps({"rules": [MASK]}))
    acl = {"principal": "user:bob", "resource": "topic:other", "actions": ["consume"], "permission": "deny"}
    (files := tmp_path / "set.yaml").write_text(json.dumps({"acls": [acl]}))
    left_out = "holds only in acme/default, and leaves out the namespaces acme/dev, acme/prod"
    for line in (f"{DENY} user:bob", f"rules create -f {rules}", f"apply -f {files} --dry-run"):
        said = site.alice(f"--tenant acme {line}").err
        assert left_out in said
    assert first_value(site.broker, bob, "wages") == b'{"pay": 1}'
    assert "leaves out" not in site.alice(f"--namespace prod {DENY} user:bob").err
    with Client(site.broker.connection(account=bob)) as client:
        assert client.fetch("wages", 0).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED


def test_denial_without_the_admin_api_still_says_that_it_leaves_namespaces_out(site, tmp_path):
    file = site.zeta.connection().librdkafka_file(tmp_path / "client.properties")
    words = ["--command-config", str(file), "--timeout", "60", "--tenant", "zeta", *DENY.split(), "user:x"]
    assert "holds only in zeta/default" in run_command(words).err


def test_administrator_of_default_is_not_told_the_names_of_other_namespaces(site):
    dan = Account("dan@acme", new_user(site.acme, "dan"))
    site.acme.api("default").post(path("roles", "admin", "members"), {"members": ["user:dan"]})
    [said] = api_of(site.broker, dan).get("/v1/known-names")["left_out"]
    assert "acme/default" in said and "acme/prod" not in said


def test_administrator_of_default_asks_about_others_there_and_learns_of_no_other_namespace(site):
    dee = Terminal(site.broker, Account("dee@acme", new_user(site.acme, "dee")))
    site.acme.api("default").post(path("roles", "admin", "members"), {"members": ["user:dee"]})
    give(site.acme.api("default"), "clerks", "user:carl", ("topic:forms", "consume"))
    give(site.acme.api(), "spies", "user:carl", ("topic:plans", "consume"))
    for terminal in (dee, Terminal(site.broker, site.acme.account(None))):
        listed = terminal.json("authz describe user:carl")
        assert (listed["realm"], listed["roles"]) == ("acme/default", ["clerks"])
        assert "topic:forms" in [each["resource"] for each in listed["effects"]]
        assert ("acme/prod" in json.dumps(listed)) == (terminal is not dee)
    assert "other namespaces" in dee("authz describe user:carl").err
    assert "user:carl" in dee("authz who-can consume topic:forms").out
    assert "user:dee" in dee("authz who-can alter cluster").out
    dee("--tenant acme authz describe user:carl", Exit.DENIED)


def test_listing_of_rights_names_the_namespaces_that_the_caller_may_not_look_into(site):
    ida = Account("ida@acme", new_user(site.acme, "ida"))
    site.acme.api(None).post(path("roles", "readonly", "members"), {"members": ["user:ida"]})
    site.alice("acl create --principal user:ida --resource cluster --action describe --deny")
    give(site.acme.api(), "hidden", "user:somebody", ("topic:x", "consume"))
    listed = api_of(site.broker, ida).get("/v1/authz/permissions", {"principal": "user:somebody"})
    assert "acme/prod" in listed["left_out"][0] and "hidden" not in json.dumps(listed)


def test_restrictions_of_the_operator_name_the_tenants_that_they_leave_out(site, tmp_path):
    (rules := tmp_path / "rules.yaml").write_text(json.dumps({"rules": [MASK]}))
    for line in (f"{DENY} user:* --dry-run", f"rules create -f {rules} --dry-run", "policy list"):
        assert "leaves out the tenants acme, zeta" in site.operator(line).err
    acl = {"principal": "user:*", "resource": "topic:other", "action": "consume", "permission": "deny"}
    assert "acme, zeta" in Visitor(web_of(site.broker)).do("POST", "/acls", **acl)["left_out"][0]
    assert site.broker.logs("has a forbid: the denial holds only outside tenants")
    api_of(site.broker).post(path("users"), {"name": "local"})
    assert site.operator(f"{DENY} user:local --dry-run").err == ""
    revoke = f"revocation create --subject sam --issued-before now --issuer {site.issuer.url}"
    for line in (f"{revoke} --dry-run", revoke):
        assert site.operator(line).err.count("leaves out the tenant acme;") == 1
    assert "leaves out" not in site.operator("revocation create --jti 1 --issuer https://other.example").err
    assert "leaves out" not in site.alice(f"--tenant acme {revoke}").err


def test_login_of_a_tenant_is_reported_as_the_name_of_a_user_or_in_a_denial(site):
    for terminal, name in (
        (site.operator, "kim@acme/prod"),
        (site.operator, "kim@acme"),
        (site.alice, "kim@acme/prod"),
    ):
        assert "that is a login" in terminal(f"{DENY} user:{name} --dry-run").err
    assert "locks that one out" in site.operator("user create kim@acme/prod --generate").err
    made = api_of(site.broker).post(path("users"), {"name": "kim@zeta"})
    assert "tenant zeta" in made["warnings"][0]
    assert api_of(site.broker).post(path("users"), {"name": "kim@home"})["warnings"] == []


def test_rights_in_a_whole_tenant_include_those_in_its_namespaces(site):
    site.acme.api().post(path("roles", "admin", "members"), {"members": ["user:eve"]})
    site.acme.api(None).post(path("roles", "readonly", "members"), {"members": ["user:eve"]})
    listed = site.alice.json("--tenant acme authz describe user:eve")
    assert listed["roles"] == ["readonly"]
    assert [(each["realm"], each["roles"]) for each in listed["namespaces"]] == [("acme/prod", ["admin"])]
    assert re.search(
        r"acme/prod\nfurther roles: +admin", site.alice("--tenant acme authz describe user:eve").out
    )
    assert "--tenant acme" in site.alice("--namespace dev authz describe user:eve").err
    assert "acme/prod" in site.alice("--tenant acme role revoke admin user:eve", Exit.NOT_FOUND).err
    assert "--namespace" in site.alice("--tenant acme authz who-can consume topic:wages").err


def test_scope_of_an_exchanged_token_says_in_which_namespace_each_right_holds(site):
    site.acme.api("dev").post(path("roles", "admin", "members"), {"members": ["user:dora"]})
    give(site.acme.api(None), "news", "user:dora", ("topic:news", "consume"))
    provided = site.issuer.token("dora")
    answer = exchange(site.broker, provided).json()
    words = answer["scope"].split()
    assert "ns.manage:namespace:acme/dev" in words
    assert [word for word in words if "acme/dev" not in word] == ["stream.subscribe:stream:acme/*/news"]
    assert http(site.broker, "GET", "/v1/tenants/acme/users", answer["access_token"]).status_code == 403
    grant = {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": provided}
    asked = form(site.broker, **grant, scope="tenant.manage:tenant:acme tenant:acme")
    assert "tenant.manage" not in asked.json()["scope"]


def test_new_local_name_says_which_external_group_it_takes_rights_from(site, tmp_path):
    (files := tmp_path / "set.yaml").write_text(json.dumps({"users": [{"name": "app", "groups": ["qa"]}]}))
    assert "from the external group qa" in site.alice(f"apply -f {files} --dry-run").out
    assert "external" not in site.alice("user create qa --generate").err
    assert "from the external group qa" in site.alice("user groups qa --add qa").err
    assert accepted(site.broker, site.issuer.token("tester", groups=["qa"]), "acme/prod")
    assert "no local user is left in qa" in site.alice("user groups qa --remove qa").err
    assert "external" not in site.alice("user create qa-app --generate").err
    with login(site.broker, site.issuer.token("nora", groups=["ops", "night"]), "acme/prod") as nora:
        assert "which is connected now" in site.alice("user groups qa-app --add night --dry-run").err
        assert re.search(r"user:nora +acme/prod", site.operator("session list").out)
        nora.create_user("ops")
    token = site.issuer.token("nora", groups=["ops"])
    body = {"name": "app", "groups": ["ops"]}
    assert http(site.broker, "POST", "/v1/tenants/acme/users", token, json=body).status_code == 422
    assert accepted(site.broker, token, "acme/prod")


def test_tenant_alter_names_the_networks_that_it_drops(site):
    make_tenant(site.broker, "remote", (), networks=["10.1.0.0/24", "10.2.0.0/24", "fd00::/64"])
    said = site.operator("tenant alter remote --network 10.1.0.0/16").err
    assert "10.2.0.0/24, fd00::/64" in said and "10.1.0.0/24" not in said
    assert (
        "warning" not in site.operator("tenant alter remote --network 10.1.0.0/16 --network 10.3.0.0/16").err
    )
    api_of(site.broker).delete(path("tenants", "remote"))


def test_recreated_namespace_has_no_former_members_and_can_export_to_its_former_reader(site):
    tenant, reader = site.zeta.api(None), site.acme.account("dev")
    groupings = path("tenants", "zeta", "rbac", "groupings")

    def make_and_export(value):
        tenant.post(path("tenants", "zeta", "namespaces"), {"name": "trial"})
        trial = site.zeta.api("trial")
        trial.post(path("topics"), {"name": "orders", "partitions": 1})
        produce(site.zeta.connection("trial"), "orders", [value])
        trial.post(path("exports"), {"topic": "orders", "to": "acme/dev"})
        give(trial, "testers", "user:keeper", ("topic:orders", "consume"))
        return trial

    make_and_export(b"first")
    site.acme.api("dev").post(path("imports"), {"source": "zeta/trial/orders", "alias": "theirs"})
    owner = Terminal(site.broker, site.zeta.account("trial"))
    assert "exported to acme/dev" in owner("authz who-can consume topic:orders").err
    assert "exported_to" not in owner.json("authz who-can produce topic:orders")
    owner("acl create --principal role:readonly --resource topic:orders --action consume --allow")
    for role in ("testers", "readonly"):
        tenant.post(groupings, {"role": f"role:{role}", "user": "user:tim"})
    tenant.delete(path("tenants", "zeta", "namespaces", "trial"))
    trial = make_and_export(b"second")
    assert trial.get("/v1/authz/permissions", {"principal": "user:tim"})["roles"] == ["readonly"]
    assert first_value(site.broker, reader, "theirs") == b"second"


def test_export_of_a_recreated_tenant_needs_a_new_import(site):
    reader, source = site.acme.api("dev"), {"source": "brief/default/orders", "alias": "brief"}
    for is_first in (True, False):
        owner = make_tenant(site.broker, "brief", ()).api("default")
        owner.post(path("topics"), {"name": "orders", "partitions": 1})
        owner.post(path("exports"), {"topic": "orders", "to": "acme/dev"})
        if not is_first:
            assert not {each["alias"]: each["readable"] for each in reader.listing(path("imports"))}["brief"]
        assert reader.post(path("imports"), source)["readable"]
        api_of(site.broker).delete(path("tenants", "brief"))
