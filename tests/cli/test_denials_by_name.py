"""A denial holds for a subject in any spelling, and commands name the spellings that rules would miss."""

from contextlib import ExitStack

import pytest
from confluent_kafka.admin import AdminClient

from rivven.types import Operation, Permission, ResourceType
from rivven_cli.exits import Exit
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.conformance.bearer import LISTENER
from tests.conformance.client import Client, fresh
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

POLICIES = """
@id("barred") forbid (principal == User::"x509:O = Shop, CN = barred", action, resource == Topic::"open");
@id("mighty") forbid (principal == User::"boss", action, resource);
@id("hopeful") permit (principal == User::"x509:O = Shop, CN = barred", action, resource);
"""
SPELLINGS = ["CN={}, O=Shop", "subject=O = Shop, CN = {}", "/O=Shop/CN={}"]


@pytest.fixture(scope="module")
def broker(tmp_path_factory, authority):
    folder = tmp_path_factory.mktemp("names")
    (folder / "all.cedar").write_text(POLICIES)
    (folder / "roles.yaml").write_text("roles: {}\n")
    mtls = {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl", "tls": authority.required_by(folder)}
    extra = {
        "listeners": [{**LISTENER, "sasl": ["SCRAM-SHA-256"]}, mtls],
        "auth": {**QUICK_LOGINS["auth"], "mtls_mapping": {"prefix": "x509:"}},
        "authorization": {
            "authorizers": ["acl", "rbac", "cedar"],
            "cedar": {"policy_dir": str(folder)},
            "rbac": {"file": str(folder / "roles.yaml")},
            "super_users": ["User:admin", "User:boss"],
        },
    }
    with ShippedBroker(folder, extra=extra).unharmed() as started:
        with Client(started.connection()) as admin:
            admin.create_topic("closed")
            admin.allow("*", Operation.DESCRIBE, ResourceType.TOPIC, admin.create_topic("open"))
        yield started


@pytest.fixture
def rivven(broker):
    return Terminal(broker)


@pytest.fixture
def admin(broker):
    with Client(broker.connection()) as client:
        yield client


def topics_of(broker, certificate):
    client = AdminClient(broker.connection("ssl").with_certificate(certificate).librdkafka())
    return set(client.list_topics(timeout=60).topics)


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_deny_holds_in_a_tools_spelling_and_allow_gains_nothing(broker, rivven, admin, authority, spelling):
    name = fresh("till")
    written, certificate = f"x509:{spelling.format(name)}", authority.issue(name)
    admin.allow(written, Operation.ALL, ResourceType.TOPIC, "closed")
    admin.allow(written, Operation.ALL, ResourceType.TOPIC, "open", permission=Permission.DENY)
    assert topics_of(broker, certificate) == set()
    assert topics_of(broker, authority.issue(name.upper())) == {"open"}
    shown = rivven(f"authz describe 'user:{written}'").out
    assert "DENY" in shown and "closed" not in shown
    assert written in rivven(f"acl list --principal user:x509:CN={name},O=Shop").err
    rivven(f"acl remove --principal 'user:{written}' --yes")
    assert topics_of(broker, certificate) == {"open"}


def test_forbid_holds_in_a_tools_spelling_and_permit_gains_nothing(broker, rivven, authority):
    assert topics_of(broker, authority.issue("barred")) == set()
    assert "policy barred" in rivven("authz describe user:x509:CN=barred,O=Shop").out
    policies = api_of(broker).get("/v1/policies")["items"]
    assert {each["id"] for each in policies if each["warnings"]} == {"hopeful", "mighty"}


@pytest.mark.parametrize("kind", ["role", "acl"])
def test_removing_one_spelling_names_the_other_that_still_allows(broker, rivven, admin, authority, kind):
    written, certificate = f"x509:CN={kind}, O=Shop", authority.issue(kind)
    question = f"--principal 'user:{written}' --resource topic:closed --action consume"
    if kind == "role":
        api_of(broker).post("/v1/roles/consumer/members", {"members": [f"user:{written}"]})
        give, take = (f"role {verb} consumer 'user:{written}'" for verb in ("grant", "revoke"))
    else:
        admin.allow(written, Operation.READ, ResourceType.TOPIC, "closed")
        give, take = f"acl add {question} --allow", f"acl remove {question} --yes"
    rivven(give)
    assert rivven.json(f"authz explain {question}")["allowed"]
    assert f"CN={kind},O=Shop" in rivven(take).err
    assert "closed" in topics_of(broker, certificate)
    rivven(take)
    assert "closed" not in topics_of(broker, certificate)


def test_sessions_are_found_by_any_spelling_of_their_subject(broker, rivven, authority):
    with Client(broker.connection("ssl").with_certificate(authority.issue("live"))) as client:
        client.metadata()
        assert len(rivven.json("session list --principal 'user:x509:CN=live, O=Shop'")) == 1


def test_ending_a_principals_sessions_warns_of_namesakes_in_tenants(broker, rivven, admin):
    tenant = make_tenant(broker, "globex", admin="twin")
    with ExitStack() as stack:
        for connection in tenant.connection(), broker.connection(account=admin.create_user("twin")):
            stack.enter_context(Client(connection)).metadata()
        assert "globex" in rivven("session delete --principal twin --dry-run").err


def test_cluster_action_is_denied_on_every_resource_that_has_it(rivven, admin):
    who = f"user:{admin.create_user().user}"
    rivven(f"role grant admin {who}")
    assert who in rivven("authz who-can CLUSTER_ACTION cluster").out
    [made] = rivven.json(f"acl add --principal {who} --resource * --action ClusterAction --deny")
    assert made["resource_type"] == "cluster"
    assert who not in rivven("authz who-can CLUSTER_ACTION cluster").out


def test_dry_run_of_trim_needs_delete_on_the_topic_itself(broker, rivven, admin):
    account = admin.create_user()
    user, words = Terminal(broker, account), "topic trim open --all"
    rivven(f"acl add --principal user:{account.user} --resource cluster --action * --allow")
    user(f"{words} --yes", Exit.DENIED)
    user(f"{words} --dry-run", Exit.DENIED)
    admin.allow(account.user, Operation.DELETE, ResourceType.TOPIC, "open")
    user(f"{words} --dry-run")
    rivven(f"{words} --dry-run")


@pytest.mark.parametrize("denied", ["token", "owner"])
def test_denial_on_a_token_or_its_owner_hides_the_token(broker, rivven, admin, denied):
    token = api_of(broker).post("/v1/tokens", {"name": "hidden"})["info"]["id"]
    account = admin.create_user()
    rivven(f"role grant admin user:{account.user}")
    web = web_of(broker).as_user(account)
    routes = f"/v1/tokens/{token}", f"/v1/authz/explain?token_id={token}&action=ALTER&resource=cluster"
    assert [web.get(route).status for route in routes] == [200, 200]
    assert web.get("/v1/audit/coverage").json["all_tokens"]
    resource = (ResourceType.USER, "admin") if denied == "owner" else (ResourceType.DELEGATION_TOKEN, token)
    admin.allow(account.user, Operation.ALL, *resource, permission=Permission.DENY)
    assert [web.get(route).status for route in routes] == [403, 403]
    assert token.encode() not in web.get("/v1/tokens").text
    assert not web.get("/v1/audit/coverage").json["all_tokens"]


def test_audit_report_marks_a_super_user_of_the_configuration(broker, admin):
    admin.create_user("boss")
    admin.create_user("clerk")
    with admin_of(broker) as operator:
        rows = operator.audit_report()["users"]
    marks = {row["holder"]: row["name"] for row in rows}
    assert (marks["user:boss"], marks["user:clerk"]) == ("super user", "")


def test_misspelt_user_group_or_member_gets_a_warning(broker, rivven):
    made = api_of(broker).post("/v1/users", {"name": "user:odd", "groups": ["group:temps", "staff"]})
    assert [warning.split()[-1] for warning in made["warnings"]] == ["'odd'?", "'temps'?"]
    rivven("user create ivy --generate")
    rivven("acl add --principal group:blocked --resource topic:open --action * --deny")
    assert "'blocked'?" in rivven("user groups ivy --add Blocked").err
    assert "warning" not in rivven("user groups ivy --add blocked").err
    assert "one group" in rivven("user groups ivy --add blocked,temps").err
    assert "user:ivy?" in rivven("role grant readonly user:Ivy").err
    assert not rivven("role grant readonly user:ivy user:later").err


@pytest.mark.parametrize(
    ("mistake", "subject"),
    [
        ({"principal": "user:admin"}, "user:admin is a super user"),
        ({"resource": "cluster"}, "READ on a cluster"),
        ({"host": "::"}, "address ::"),
    ],
)
def test_deny_that_can_stop_no_request_is_reported(broker, rivven, mistake, subject):
    acl = {"principal": "user:*", "resource": "topic:idle", "action": "READ", **mistake}
    words = " ".join(f"--{name} {value}" for name, value in acl.items())
    assert subject in rivven(f"acl add --deny {words}").err
    assert subject in Visitor(web_of(broker)).do("POST", "/acls", permission="deny", **acl)["unmatched"][0]
    assert broker.logs(subject)


def test_deleting_a_quota_that_is_not_there_gets_a_warning(rivven):
    rivven("quota alter --client-id till producer_byte_rate=1GiB")
    assert "Till" in rivven("quota delete --client-id Till producer_byte_rate").err
    assert not rivven("quota delete --client-id till producer_byte_rate").err


def test_log_names_what_matches_nothing_in_a_tenant_and_in_a_reloaded_roles_file(broker):
    with Client(make_tenant(broker, "acme").connection()) as client:
        client.allow("Alice", Operation.READ, ResourceType.TOPIC, "t", permission=Permission.DENY)
    (broker.directory / "roles.yaml").write_text("roles: {}\nbindings: {readonly: {users: [ADMIN]}}\n")
    assert broker.logs("acme/prod, a Deny for User:Alice")
    assert broker.logs("user:ADMIN")
