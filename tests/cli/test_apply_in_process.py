"""`rivven apply` creates, changes and prunes each kind of resource, in tests that `make quick` can afford."""

import json
from pathlib import Path

import pytest
import yaml

from rivven_cli.exits import Exit
from rivven_client.admin import topics as topic_admin
from tests.cli.in_process import Terminal, quick_broker
from tests.features.data_rules.masks import mask
from tests.shipped.registry import record
from tests.shipped.tenants import api_of

pytestmark = pytest.mark.medium


PASSWORD = "Pw1-4c9e7b20d5a8f3616e0b9d7c"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("apply")) as running:
        yield running


@pytest.fixture
def rivven(broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Terminal(broker)


@pytest.fixture
def apply(rivven):
    """Applies documents, and returns the changes that were made, each as `ACTION KIND`."""

    def applied(*documents, options="", code=Exit.OK):
        Path("wanted.yaml").write_text(yaml.safe_dump_all(documents))
        printed = rivven(f"apply -f wanted.yaml {options} -o json", code)
        changes = json.loads(printed.out)["changes"] if printed.out else []
        return sorted(f"{change['action']} {change['kind']}" for change in changes if change["done"])

    return applied


def names(rivven, route):
    return [item["name"] for item in api_of(rivven.broker).get(route)["items"]]


def test_each_topic_is_compared_with_its_own_settings_across_several_requests(apply, monkeypatch):
    monkeypatch.setattr(topic_admin, "TOPICS_PER_REQUEST", 2)
    topics = [{"name": f"many-{n}", "config": {"retention.ms": f"{n + 1}h"}} for n in range(5)]
    assert apply({"topics": topics}) == ["create topic"] * 5
    assert apply({"topics": topics}) == []
    topics[-1]["config"] = topics[0]["config"].copy()
    assert apply({"topics": topics}) == ["change topic"]


def test_changed_topic_gets_its_partitions_and_settings_and_cannot_shrink(rivven, apply):
    def topics(partitions, **config):
        return {"topics": [{"name": "sized", "partitions": partitions, "config": config}]}

    assert apply(topics(1, **{"segment.bytes": "1GiB"})) == ["create topic"]
    assert apply(topics(2, **{"retention.ms": "1h"})) == ["change topic"]
    assert apply(topics(1), code=Exit.REFUSED) == []
    described = rivven.json("topic describe sized")
    assert len(described["partitions"]) == 2
    assert described["settings"] == {"retention.ms": "3600000"}


def test_user_role_acl_and_quota_are_changed_and_then_pruned(rivven, apply, monkeypatch):
    def rights(group, topic, rate):
        user = {"name": "ann", "password_env": "ANNS_PASSWORD", "iterations": 4096, "groups": [group]}
        return {
            "users": [user],
            "roles": [{"name": "clerks", "permissions": [f"topic:{topic}:consume"], "members": ["user:ann"]}],
            "acls": [{"principal": "user:ann", "resource": "group:clerks", "actions": ["READ"]}],
            "quotas": [{"entity": {"user": "ann"}, "values": {"consumer_byte_rate": rate}}],
        }

    monkeypatch.setenv("ANNS_PASSWORD", PASSWORD)
    apply(rights("day", "letters", "1MiB"), options="--name rights")
    changed = apply(rights("night", "parcels", "2MiB"), options="--name rights")
    assert changed == ["change quota", "change role", "change user"]
    ann = rivven.as_user("ann", PASSWORD)
    explained = ann.json("authz explain --action consume --resource topic:parcels")
    assert (explained["allowed"], explained["groups"]) == (True, ["night"])
    assert "user" in rivven.column("apply --list-sets --name rights", "kind")

    apply({"users": []}, options="--name rights --prune")
    assert "ann" not in names(rivven, "/v1/users")
    assert "clerks" not in names(rivven, "/v1/roles")
    assert "rights" not in rivven.column("apply --list-sets", "name")


def test_deny_acl_and_mask_are_pruned_only_with_allow_delete(rivven, apply):
    denial = {"principal": "user:eve", "resource": "topic:cards", "actions": ["READ"], "permission": "deny"}
    apply({"acls": [denial], "rules": [mask("cards")]}, options="--name guards")
    prune = "--name guards --prune --allow-delete"
    assert apply({"acls": []}, options=f"{prune} masks", code=Exit.REFUSED) == []
    assert apply({"acls": []}, options=f"{prune} denials", code=Exit.REFUSED) == []
    assert apply({"acls": []}, options=f"{prune} masks,denials") == ["delete acl", "delete rule"]
    assert rivven.json("acl list --principal user:eve") == []


def test_incompatible_schema_is_registered_only_as_a_breaking_version(rivven, apply):
    def schemas(*fields, **more):
        order = record({"name": "to", "type": "Address"}, *fields)
        references = [{"name": "Address", "subject": "address"}]
        orders = {"subject": "orders", "schema": order, "references": references, "compatibility": "FULL"}
        return {"schemas": [orders | more, {"subject": "address", "schema": record("city", name="Address")}]}

    apply(schemas(), options="--name schemas")
    assert apply(schemas("price"), options="--name schemas", code=Exit.REFUSED) == []
    apply(schemas("price", breaking=True), options="--name schemas")
    assert rivven.column("schema versions orders", "version") == [1, 2]
    assert rivven.json("schema compatibility orders")["compatibility"] == "FULL"

    apply({"schemas": []}, options="--name schemas --prune --allow-delete schemas")
    assert rivven.json("schema list") == []


def test_queue_gets_its_topics_and_dead_letter_setting_and_is_exported(rivven, apply):
    queues = {"queues": [{"name": "emails"}]}
    assert apply(queues)
    assert apply(queues) == []
    dead_letters = rivven.json("group describe emails")["settings"]["errors.deadletterqueue.topic.name"]
    assert {"emails", dead_letters} <= set(rivven.column("topic list", "name"))
    assert [queue["group"] for queue in rivven.json("export")["queues"]] == ["emails"]


def test_felix_documents_create_change_and_prune_a_tenant_with_a_namespace(rivven, apply):
    def felix(kind, spec, **metadata):
        return {"apiVersion": "felix.io/v1", "kind": kind, "metadata": metadata, "spec": spec}

    def realms(streams):
        quotas = {"quotas": {"max_streams": streams}}
        return felix("Tenant", quotas, name="acme"), felix("Namespace", quotas, name="prod", tenant="acme")

    stream = felix("Stream", {"shards": 2}, name="orders", tenant="acme", namespace="prod")
    created = apply(*realms(5), stream, options="--name realms")
    assert created == ["create namespace", "create tenant", "create topic"]
    assert apply(*realms(7), options="--name realms") == ["change namespace", "change tenant"]
    tenant = rivven.json("tenant describe acme")
    assert (tenant["quotas"]["topics"], tenant["used"]["topics"]) == (7, 1)

    apply({"tenants": []}, options="--name realms --prune --allow-delete tenants")
    rivven("tenant describe acme", Exit.NOT_FOUND)


def test_strimzi_user_logs_in_with_the_password_of_its_secret_and_has_its_acl(rivven, apply):
    password = "Qm7Zt2Xc9Vb4Nk6Lp1Hs8Gd3Fj5Wr0Ya"
    Path("secrets/till").mkdir(parents=True)
    Path("secrets/till/password").touch(0o600)
    Path("secrets/till/password").write_text(password)
    acl = {"resource": {"type": "topic", "name": "pay", "patternType": "prefix"}, "operations": ["Write"]}
    spec = {"authentication": {"type": "scram-sha-512"}, "authorization": {"type": "simple", "acls": [acl]}}
    user = {"apiVersion": "kafka.strimzi.io/v1", "kind": "KafkaUser", "metadata": {"name": "till"}}
    assert apply(user | {"spec": spec}, options="--secrets secrets") == ["create acl", "create user"]
    till = rivven.as_user("till", password)
    assert till.json("authz explain --action WRITE --resource topic:payments")["allowed"]


@pytest.mark.parametrize(
    "options",
    [
        "",
        "-f . --prune",
        "-f . --name a/b",
        "-f . --allow-delete users",
        "--list-sets --recursive",
        "-f . --take-over a",
    ],
)
def test_apply_with_missing_or_conflicting_options_is_a_usage_error(rivven, options):
    assert rivven(f"apply {options}", Exit.USAGE).out == ""


@pytest.mark.slow
def test_prune_names_the_users_and_rights_that_predate_the_set_and_stay(rivven, apply):
    older = {
        "users": [{"name": "olga"}],
        "roles": [{"name": "elders", "permissions": [], "members": ["user:olga"]}],
        "acls": [{"principal": "user:olga", "resource": "group:elders", "actions": ["READ"]}],
    }
    apply(older)
    assert apply(older, options="--name later") == []
    assert apply({"users": []}, options="--name later") == []
    prune = "apply -f wanted.yaml --name later --prune"
    staying = rivven.json(f"{prune} --dry-run")["not_owned"]
    assert [each.split()[0] for each in staying] == ["acl", "member", "role", "user"]
    warned = rivven(prune).err
    assert all(each in warned for each in staying)
    assert "olga" in names(rivven, "/v1/users")
    assert rivven.json(prune)["not_owned"] == []
