"""`rivven apply` and `rivven export` against the shipped broker."""

from __future__ import annotations

import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from rivven_client.admin.security import Rule
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client, fresh
from tests.conformance.deleting import protect
from tests.dev.runbook import blocks
from tests.shipped import trail
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute, spawn
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as, without_acting_line

pytestmark = pytest.mark.slow

MANUAL = Path(__file__).resolve().parents[2] / "docs" / "operate" / "apply.md"
_, SHOP = blocks(MANUAL, "The first file")[0]
_, DOCUMENTS = blocks(MANUAL.parents[1] / "reference/apply.md", "Tenant, Namespace and Stream")[0]
PASSWORD = "Canary-pass 71!"
EXTRA = {"storage": {"encryption": {"enabled": True}}, "auth": {"scram": {"iterations": 4096}}}
EVERYTHING = ("--prune", "--allow-delete", "topics,tenants,masks,denials")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with PlainLoginBroker(tmp_path_factory.mktemp("apply"), extra=EXTRA) as started:
        yield started


@pytest.fixture
def admin(broker):
    with admin_of(broker) as opened:
        yield opened


def run(broker, content, *words, code=0, account=None, password=PASSWORD):
    text = content if isinstance(content, str) else json.dumps(content)
    environment = {**os.environ, "TREASURER_PASSWORD": password}
    done = rivven_as(broker, account, "apply", "-f", "-", *words, input=text, env=environment)
    assert done.returncode == code, done.stdout + done.stderr
    assert password not in done.stdout + done.stderr
    return done.stdout + without_acting_line(done.stderr)


def changes(broker, content, *words, **options):
    found, _ = json.JSONDecoder().raw_decode(run(broker, content, *words, "-o", "json", **options))
    return [f"{each['action']} {each['kind']} {each['name']}" for each in found["changes"]]


def topics(admin):
    return {topic.name for topic in admin.topics()}


def one_of_each(name):
    return {
        "topics": [{"name": name}],
        "users": [{"name": name}],
        "roles": [{"name": name, "permissions": [], "members": [f"user:{name}"]}],
        "acls": [
            {"principal": f"user:{name}", "resource": f"group:{name}*", "actions": ["DESCRIBE_CONFIGS"]}
        ],
        "quotas": [{"entity": {"user": name, "client-id": None}, "values": {"producer_byte_rate": "1MiB"}}],
        "rules": [{"name": name, "topics": [name], "type": "Validate"}],
        "namespaces": [{"name": f"{name}/prod"}],
        "tenants": [{"name": name}],
    }


def test_documented_apply_file_is_idempotent_and_can_be_changed(broker, admin):
    shown = run(broker, SHOP, "--name", "shop", "--dry-run")
    assert "+ topic chargebacks\n    partitions: 3\n    config.retention.ms: 604800000\n" in shown
    assert "chargebacks" not in topics(admin)
    assert "7 created" in run(broker, SHOP, "--name", "shop")
    trail.wait_for(
        broker, lambda event: "user:treasurer" in json.dumps(event) and "user_change" in event.values()
    )
    with Client(broker.connection()) as client:
        client.produced("chargebacks", b'{"card":"4111"}')
    treasurer = Account("treasurer", PASSWORD)
    read = rivven_as(broker, treasurer, "consume", "chargebacks", "--from-beginning", "--exit-at-end")
    assert read.stdout == '{"card":"****"}\n'

    index = api_of(broker).get("/v1/metadata")["metadata"]["index"]
    assert run(broker, SHOP, "--name", "shop", "--prune") == "no changes, 7 unchanged\n"
    assert api_of(broker).get(f"/v1/metadata/changes?since={index}&wait=0")["items"] == []

    changed = SHOP.replace("partitions: 3, config: {retention.ms: 7d}", "partitions: 4, config: {}")
    shown = run(broker, changed.replace("[card]", "[card, cvc]"), password="Another-pass 72!")
    assert (
        "~ topic chargebacks\n    partitions: 3 -> 4\n    config.retention.ms: 604800000 -> (unset)\n"
        in shown
    )
    assert "retention.ms" not in admin.topic("chargebacks").settings
    assert api_of(broker, Account("treasurer", "Another-pass 72!")).get("/v1/whoami")["groups"] == ["finance"]
    assert "never have fewer" in run(broker, SHOP, code=16)

    for weaker, kind in (("[card]", "[cvc]"), "masks"), (("[finance]", "[]"), "denials"):
        assert f"--allow-delete {kind}" in run(broker, changed.replace(*weaker), code=16)
    refusal = run(broker, "topics: []", "--name", "shop", "--prune", code=16)
    assert "--allow-delete denials --allow-delete masks --allow-delete topics" in refusal
    with Client(broker.connection()) as client:
        assert protect(client, "chargebacks", "always") == 0
        assert "deletion.protection" in run(broker, "topics: []", "--name", "shop", *EVERYTHING, code=16)
        assert protect(client, "chargebacks", "none") == 0
    assert "7 deleted" in run(broker, "topics: []", "--name", "shop", *EVERYTHING)
    assert "chargebacks" not in topics(admin)


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ({"users": [{"name": "admin", "enabled": "no"}]}, "the last administrator"),
        ({"topics": [{"name": "taken", "namespace": "first/default", "replicas": 3}]}, "lower replicas"),
        (
            {
                "rules": [
                    {
                        "name": "a",
                        "topics": ["a"],
                        "type": "MaskField",
                        "config": {"patterns": [{"name": "a", "regex": "("}]},
                    }
                ]
            },
            "config.patterns",
        ),
        ({"topics": [{"name": "a", "config": {"retention.sm": "1"}}]}, "did you mean retention.ms?"),
        ({"topics": [{"name": "a.b"}, {"name": "a_b"}]}, "collides"),
        ({"topics": [{"name": "a", "namespace": "none/such"}]}, "there is no namespace"),
        (
            {
                "namespaces": [{"name": "first/x", "quotas": {"partitions": 3}}],
                "topics": [{"name": name, "namespace": "first/x", "partitions": 2} for name in "ab"],
            },
            "first/x would have 4 partitions, and its quota is 3",
        ),
        ({"users": [{"name": "a", "password_env": "NOT_SET"}]}, "there is no password"),
        ({"roles": [{"name": "admin", "permissions": []}]}, "built-in"),
        ({"quotas": [{"entity": {"ip": "here"}, "values": {"connection_creation_rate": 1}}]}, "IP address"),
    ],
)
def test_apply_command_with_an_error_anywhere_in_the_file_changes_nothing(broker, admin, fault, reason):
    if "taken" not in topics(admin):
        admin.create_topic("taken")
    first = {"tenants": [{"name": "first"}]}
    assert reason in run(broker, f"{json.dumps(first)}\n---\n{json.dumps(fault)}", code=16)
    assert "first" not in {tenant["name"] for tenant in admin.tenants()}


def test_apply_command_prunes_only_resources_created_under_the_same_ownership_label(broker, admin):
    api, sets = api_of(broker), {name: one_of_each(name) for name in ("own", "adopted", "other", "anew")}
    run(broker, sets["adopted"])
    run(broker, sets["other"], "--name", "other")
    run(broker, "\n---\n".join(map(json.dumps, sets.values())), "--name", "mine")
    admin.delete_topic("anew")
    admin.delete_user("anew")
    admin.delete_role("anew")
    admin.remove_rules(principal="User:anew")
    admin.set_quota({"user": "anew", "client-id": None}, producer_byte_rate=None)
    api.put(
        "/v1/rules", {"rules": [each for each in api.get("/v1/rules")["rules"] if each["name"] != "anew"]}
    )
    admin.delete_tenant("anew")
    assert len(changes(broker, sets["anew"])) == 9
    broker.restart()
    assert "see --prune" in run(broker, "users: []", "--name", "mine")
    pruned = changes(broker, "users: []", "--name", "mine", *EVERYTHING)
    assert len(pruned) == 9
    assert all("own" in each for each in pruned)
    assert {each["set"] for each in api_of(broker).listing("/v1/marks")} == {"other"}


@pytest.mark.nightly
def test_applying_an_export_changes_nothing_locally_and_recreates_it_on_another_broker(
    broker, admin, tmp_path
):
    odd = {
        "topics": [{"name": name, "config": {"retention.ms": "6.048e+08"}} for name in ("no", "010", "1e3")]
    }
    run(broker, odd | {"roles": [{"name": "readonly", "members": ["group:Ops: night"]}]})
    admin.add_rules(Rule("User:a", "10.0.0.1", "group", "x*", "literal", "all", "deny"))
    exported = rivven_as(broker, None, "export", check=True).stdout
    assert "password" not in exported
    assert {"no", "010", "1e3"} <= {topic["name"] for topic in yaml.safe_load(exported)["topics"]}
    assert changes(broker, exported) == []
    with ShippedBroker(tmp_path, extra=EXTRA) as second:
        run(second, exported)
        assert rivven_as(second, None, "export", check=True).stdout == exported


def test_killed_apply_can_be_rerun_and_owns_everything_it_created(broker, admin, tmp_path):
    names = {f"killed-{number}" for number in range(30)}
    content = {"topics": [{"name": name} for name in sorted(names)]}
    (tmp_path / "f.json").write_text(json.dumps(content))
    settings = broker.connection().librdkafka_file(tmp_path / "client.properties")
    command = [RIVVEN, "--command-config", settings, "--admin-url", broker.admin_url(), "apply"]
    with (tmp_path / "log").open("wb") as log:
        process = spawn([*command, "-f", tmp_path, "--name", "killed"], log)
    try:
        broker.until(lambda: names & topics(admin))
    finally:
        process.kill()
        process.wait()
    with ThreadPoolExecutor() as threads:
        words = ("-f", tmp_path, "--name", "killed")
        both = [threads.submit(execute, [*command, *words]) for _ in range(2)]
    assert {each.result().returncode for each in both} <= {0, 14}
    run(broker, content, "--name", "killed")
    assert names <= topics(admin)
    assert len(changes(broker, "topics: []", "--name", "killed", *EVERYTHING)) == len(names)


def test_apply_command_step_is_refused_after_a_concurrent_apply_with_the_same_ownership_label(broker):
    api, name = api_of(broker), fresh()
    step = {"set": name, "after": 0, "marks": {f"topic::{name}": "claimed"}}
    assert api.post("/v1/marks", step) == {"revision": 1}
    with pytest.raises(ClientFailed, match="another `rivven apply`"):
        api.post("/v1/marks", step)
    with admin_of(broker) as admin:
        admin.create_topic(name)
    assert changes(broker, "topics: []", "--name", name, *EVERYTHING) == []


def test_apply_command_acts_only_with_the_callers_permissions(broker, admin):
    admin.put_user("maker", PASSWORD)
    admin.create_role("makers", {"topic:made-*": ["create", "describe"], "cluster": ["describe"]})
    admin.grant("makers", "user:maker")
    maker, allowed = Account("maker", PASSWORD), {"topics": [{"name": "made-1"}]}
    run(broker, allowed | {"users": [{"name": "friend"}]}, account=maker, code=12)
    run(broker, allowed, "--name", "makers", account=maker, code=12)
    assert "made-1" not in topics(admin)
    run(broker, allowed, account=maker)
    with pytest.raises(ClientFailed, match="not allowed"):
        api_of(broker, maker).post("/v1/users/admin/password/compare", {"password": PASSWORD})


def test_tenant_administrator_can_use_the_apply_command_within_its_tenant(broker, admin):
    tenant = make_tenant(broker, "inside")
    more = "\n---\nnamespaces: [{name: dev}]\ntopics: [{name: trial, namespace: dev}]"
    as_alice = {"account": tenant.account()}
    assert "9 created" in run(broker, SHOP + more, "--name", "shop", **as_alice)
    assert "trial" not in topics(admin)
    assert changes(broker, tenant.rivven("export", check=True).stdout, **as_alice) == []
    assert "only the operator" in run(
        broker, "tenants: [{name: inside, display_name: x}]", code=16, **as_alice
    )
    assert "last administrator" in run(broker, "users: [{name: alice, enabled: false}]", code=16, **as_alice)
    tenant.api().delete("/v1/users/treasurer")
    tenant.api().post("/v1/users", {"name": "treasurer"})
    assert "8 deleted" in run(broker, "topics: []", "--name", "shop", *EVERYTHING, **as_alice)
    assert tenant.api().get("/v1/users/treasurer")["enabled"]


@pytest.mark.nightly
def test_apply_command_lets_the_last_administrator_hand_over_but_not_remove_itself(broker):
    tenant = make_tenant(broker, "handed")
    successor = {
        "users": [{"name": "bob", "password_env": "TREASURER_PASSWORD"}, {"name": "alice", "enabled": False}],
        "roles": [{"name": "admin", "members": ["user:bob"]}],
    }
    run(broker, successor, "--name", "admins", account=tenant.account(None))
    bob = Account("bob@handed", PASSWORD)
    assert "last administrator" in run(
        broker, "users: []", "--name", "admins", "--prune", code=16, account=bob
    )


@pytest.mark.nightly
def test_apply_command_refuses_to_give_the_last_administrator_a_role_denied_cluster_access(tmp_path):
    denial = {"principal": "role:frozen", "resource": "cluster", "actions": ["ALTER"], "permission": "deny"}
    content = {
        "users": [{"name": "bob", "password_env": "TREASURER_PASSWORD"}, {"name": "admin", "enabled": False}],
        "roles": [{"name": "admin", "members": ["user:bob"]}, {"name": "frozen", "permissions": []}],
        "acls": [denial],
    }
    with ShippedBroker(tmp_path) as alone:
        run(alone, content)
        joining = {"roles": [{"name": "frozen", "members": ["user:bob"]}]}
        assert "last administrator" in run(alone, joining, code=16, account=Account("bob", PASSWORD))
        refusal = run(alone, DOCUMENTS, code=16, account=Account("bob", PASSWORD))
        assert "leave out key and key_rotation_days (in a Tenant, spec.encryption)" in refusal


def test_apply_command_warns_of_settings_that_may_delete_records(broker):
    def shown(config, *words):
        return run(broker, {"topics": [{"name": "kept", "config": config}]}, *words)

    shown({"retention.ms": -1, "retention.bytes": "1GiB"})
    diff = shown({"retention.bytes": "2GiB", "cleanup.policy": "compact,delete"}, "--dry-run")
    assert (
        "warning: the topic kept loses no record now, but keeps less, because cleanup.policy goes from delete"
        " to compact,delete and retention.ms goes from no limit to 7 d\n"
    ) in diff


def check_documents(broker, replicas):
    documents = DOCUMENTS.replace("replication_factor: 3", f"replication_factor: {replicas}")
    assert len(changes(broker, documents, "--name", "acme")) == 3
    assert changes(broker, documents, "--name", "acme") == []
    api = api_of(broker)
    tenant = api.get("/v1/tenants/acme-corp")
    assert tenant["quotas"] == {"topics": 1000, "producer_record_rate": 100_000, "storage": 1 << 40}
    assert (tenant["key"], tenant["key_rotation_days"]) == ("tenant-key-acme-v1", 90)
    assert api.get("/v1/tenants/acme-corp/namespaces/production")["display_name"] == "Production"
    longer = documents.replace("7d", "8d")
    assert "apply it as USER@acme-corp/production" in run(broker, longer, code=16)
    api.post("/v1/tenants/acme-corp/recover-admin", {"password": PASSWORD})
    account = Account("admin@acme-corp/production", PASSWORD)
    assert changes(broker, longer, account=account) == ["change topic orders"]
    with admin_of(broker, account) as inside:
        topic = inside.topic("orders")
    assert [len(partition.replicas) for partition in topic.partitions] == [replicas] * 4
    wanted = {
        "retention.ms": 8 * 86_400_000,
        "retention.bytes": 25 << 30,
        "min.insync.replicas": replicas // 2 + 1,
    }
    assert {name: int(topic.settings[name]) for name in wanted} == wanted


def test_apply_command_creates_tenant_namespace_and_stream_documents_on_a_single_node(broker):
    check_documents(broker, 1)


@pytest.mark.nightly
@pytest.mark.cluster
def test_apply_command_creates_tenant_namespace_and_stream_documents_in_a_cluster(tmp_path):
    with ShippedCluster(tmp_path, extra=EXTRA) as cluster:
        check_documents(cluster[2], 3)
