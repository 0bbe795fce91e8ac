"""All commands of a profile act in one place, and name it. Otherwise they are refused."""

import json
import shlex
from dataclasses import replace

import pytest
from confluent_kafka.admin import AdminClient

from rivven_cli.exits import Exit
from rivven_client import ClientFailed, FailureCode
from rivven_client.profile import read_properties
from rivven_client.sync import Admin
from tests.cli.in_process import run_command
from tests.features.tenants.exchanging import issuer_body
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.pki import make_pki
from tests.shipped.tenants import acting_in, api_of, make_tenant

pytestmark = pytest.mark.slow

MASK = {
    "name": "cards",
    "topics": ["pay*"],
    "type": "MaskField",
    "config": {"when": "read", "fields": ["card"]},
}


@pytest.fixture(scope="module")
def issuer(tmp_path_factory):
    with ScriptedIssuer(make_pki(tmp_path_factory.mktemp("provider"))) as running:
        yield running


@pytest.fixture(scope="module")
def acme(tmp_path_factory, issuer):
    """The root and the tenant trust the same provider. The listener `bound` leads into acme/prod."""
    main = {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl"}
    main["sasl"] = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER"]
    trusted = issuer_body(issuer, groups_claim="groups", group_roles={"platform": "admin"})
    of_root = {key: value for key, value in trusted.items() if key != "ca_pem"}
    extra = {
        "listeners": [main, main | {"name": "bound", "namespace": "acme/prod", "sasl": ["PLAIN"]}],
        "auth": {
            "scram": {"iterations": 4096},
            "oidc": {"issuers": [of_root | {"ca_path": str(issuer.pki.ca)}]},
        },
        "tenants": {"issuer_networks": ["127.0.0.1/32"]},
    }
    with ShippedBroker(tmp_path_factory.mktemp("places"), extra=extra).unharmed() as broker:
        yield make_tenant(broker, "acme", ("prod", "dev"), idp_issuers=[trusted])


def write_profile(acme, file, account=None, listener="sasl_ssl", more=None):
    settings = {
        "bootstrap.servers": acme.broker.connection(listener).bootstrap,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": acme.broker.pki.ca,
        "admin.url": acme.broker.admin_url(),
    }
    if account is not None:
        settings |= {
            "sasl.mechanism": "PLAIN",
            "sasl.username": account.user,
            "sasl.password": account.password,
        }
    file.write_text("".join(f"{name}={value}\n" for name, value in (settings | (more or {})).items()))
    return file


def run(profile, line, code=Exit.OK):
    return run_command(["--command-config", str(profile), "--timeout", "120", *shlex.split(line)], code)


def members(api, role):
    return {each["member"] for each in api.listing(f"/v1/roles/{role}/members")}


def topics(acme, namespace):
    with AdminClient(acme.connection(namespace).librdkafka()) as client:
        return set(client.list_topics(timeout=120).topics)


def test_changes_and_questions_name_where_they_act_and_a_grant_stays_in_its_namespace(acme, tmp_path):
    dev = write_profile(acme, tmp_path / "dev", acme.account("dev"))
    made = run(dev, "user create intern --generate -o json")
    assert made.err == acting_in("acme")
    password = json.loads(made.out)["password"]
    assert run(dev, "--namespace prod topic create wages").err == acting_in("acme/prod")
    assert run(dev, "--tenant acme topic create plans").err == acting_in("acme/default")
    assert run(dev, "topic list").err == ""

    def interns_topics():
        intern = replace(acme, user="intern", password=password)
        return topics(intern, "prod")

    assert run(dev, "rbac grant role:admin user:intern").err == acting_in("acme/dev")
    assert "user:intern" in members(acme.api("dev"), "admin")
    assert interns_topics() == set()
    assert run(dev, "--tenant acme rbac grant role:admin user:intern").err == acting_in("acme")
    assert "wages" in interns_topics()

    assert "In the namespace acme/dev: Delete role" in run(dev, "role delete any", Exit.USAGE).err
    assert "In the whole tenant acme: Delete user" in run(dev, "user delete intern", Exit.USAGE).err
    assert run(write_profile(acme, tmp_path / "root", acme.broker.admin), "topic create own").err == ""


def test_tenant_means_the_same_in_a_login_and_in_a_path(acme):
    for resource, realm in (("topic:any", "acme/default"), ("cluster", "acme")):
        question = {"action": "describe", "resource": resource}
        for route in ("/v1/authz/explain", "/v1/tenants/acme/authz/explain"):
            assert acme.api(None).get(route, question)["realm"] == realm


def test_rights_that_remain_after_an_acl_are_sought_where_the_acl_was(acme, tmp_path):
    tenant = write_profile(acme, tmp_path / "tenant", acme.account(None))
    acl = "--principal user:uma --resource topic:* --action read --allow"
    run(tenant, f"acl create {acl}")
    run(tenant, f"acl create {acl.replace('*', 'books')}")
    said = run(tenant, f"acl delete {acl} --yes")
    assert "may still READ on topic:books" in said.out + said.err


def test_jwt_acts_in_the_namespace_of_its_extension_on_every_protocol(acme, issuer, tmp_path):
    (jwt := tmp_path / "jwt").write_text(issuer.token("pat", groups=["platform"]))
    jwt.chmod(0o600)
    (rules := tmp_path / "rules.yaml").write_text(json.dumps({"rules": [MASK]}))
    (schema := tmp_path / "s.avsc").write_text('"string"')
    login = {"sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": jwt.as_uri()}
    pat = write_profile(
        acme, tmp_path / "pat", more=login | {"sasl.oauthbearer.extensions": "namespace=acme/prod"}
    )
    root = api_of(acme.broker)

    for line in ("topic create payments", "role grant consumer group:devs", f"rules create -f {rules}"):
        assert run(pat, line).err.startswith(acting_in("acme/prod"))
    assert "payments" in topics(acme, "prod")
    assert ("group:devs" in members(acme.api(), "consumer"), members(root, "consumer")) == (True, set())
    assert [len(api.get("/v1/rules")["rules"]) for api in (acme.api(), root)] == [1, 0]

    assert "would act in the root" in run(pat, f"schema create payments-value {schema}", Exit.REFUSED).err
    assert root.get("/registry/subjects") == []

    assert run(pat, "--tenant acme user create robot --generate").err == acting_in("acme")
    assert acme.api(None).get("/v1/users/robot")["name"] == "robot"


def test_broker_names_the_namespace_of_a_token_and_refuses_an_admin_token_of_another(acme, tmp_path):
    dev, prod = (acme.api(name).post("/v1/tokens", {"name": name})["token"] for name in ("dev", "prod"))
    own = write_profile(acme, tmp_path / "own", Account("token", dev))
    for line in ("topic create drafts", "produce drafts one", "rbac grant role:producer user:ann"):
        assert run(own, line).err == acting_in("acme/dev")
    run(own, "--tenant acme rbac grant role:producer user:eve", Exit.DENIED)

    mixed = write_profile(acme, tmp_path / "mixed", Account("token", dev), more={"admin.token": prod})
    said = run(mixed, "role grant producer user:eve", Exit.REFUSED).err
    assert "acme/dev" in said and "acme/prod" in said and "acting in" not in said
    with pytest.raises(ClientFailed) as refusal, Admin(given=read_properties(mixed), timeout_s=120) as admin:
        admin.grant("producer", "user:eve")
    assert refusal.value.code == FailureCode.REALMS_DIFFER
    assert not any("user:eve" in members(acme.api(name), "producer") for name in ("dev", "prod"))


def test_token_of_the_whole_tenant_does_not_widen_the_grant_of_a_login_in_a_namespace(acme, tmp_path):
    whole = acme.api(None).post("/v1/tokens", {"name": "whole"})["token"]
    of_dev = Account("token", acme.api("dev").post("/v1/tokens", {"name": "narrow"})["token"])
    for account in (of_dev, acme.account("dev")):
        mixed = write_profile(acme, tmp_path / "mixed", account, more={"admin.token": whole})
        for line in ("rbac grant role:consumer user:wim", "role grant consumer user:wim"):
            said = run(mixed, line, Exit.REFUSED).err
            assert "acme/dev" in said and "the whole tenant acme" in said and "acting in" not in said
    assert run(mixed, "--namespace dev rbac grant role:consumer user:wim").err == acting_in("acme/dev")
    assert "user:wim" not in members(acme.api("prod"), "consumer")
    assert run(mixed, "--tenant acme role grant consumer user:wim").err == acting_in("acme")
    assert "user:wim" in members(acme.api("prod"), "consumer")


def test_listener_that_selects_a_namespace_is_named_and_http_does_not_act_elsewhere(acme, tmp_path):
    plain = write_profile(acme, tmp_path / "plain", Account("alice", acme.password), "bound")
    for line in ("topic create orders", "produce orders one"):
        assert run(plain, line).err == acting_in("acme/prod")

    tenant = write_profile(acme, tmp_path / "tenant", acme.account(None), "bound")
    quota = "quota alter --user alice producer_byte_rate=1000000"
    assert "would act in the namespace acme/default" in run(tenant, quota, Exit.REFUSED).err
    assert list(acme.api("default").listing("/v1/quotas")) == []
    assert run(tenant, "role grant readonly user:alice").err == acting_in("acme")

    namesake = Account("alice", acme.password)
    root = api_of(acme.broker)
    root.post("/v1/users", {"name": namesake.user, "password": namesake.password})
    root.post("/v1/roles/admin/members", {"members": ["user:alice"]})
    assert "would act in the root" in run(plain, "role grant readonly user:alice", Exit.REFUSED).err
    assert members(root, "readonly") == set()
    run(write_profile(acme, tmp_path / "root", namesake), "role grant readonly user:alice")
    assert members(root, "readonly") == {"user:alice"}
