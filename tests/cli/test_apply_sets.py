"""Several sets of `rivven apply` on one broker, and what `rivven export` says that it leaves out."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource

from rivven_cli.exits import Exit
from rivven_client.admin.groups import alter_group
from tests.cli.in_process import Terminal, quick_broker
from tests.features.data_rules.masks import mask
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

PRUNE = "--prune --allow-delete topics,namespaces,masks"
NOTHING = {"topics": []}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("sets")) as running:
        yield running


@pytest.fixture(scope="module")
def acme(broker):
    return make_tenant(broker, "acme")


@pytest.fixture
def rivven(broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Terminal(broker)


def apply(rivven, name, document, options=PRUNE, code=Exit.OK):
    Path("wanted.json").write_text(json.dumps(document))
    return rivven(f"apply -f wanted.json --name {name} {options}", code)


def topics(rivven):
    return {each["name"] for each in api_of(rivven.broker, rivven.account).listing("/v1/topics")}


def test_prune_keeps_the_topics_of_a_listed_queue(rivven):
    letters = {"name": "dlq.mails", "config": {"errors.deadletterqueue.group.enable": True}}
    apply(rivven, "shop", {"topics": [{"name": "mails"}, letters, {"name": "unused"}]})
    apply(rivven, "shop", {"queues": [{"name": "mails"}]})
    assert topics(rivven) & {"mails", "dlq.mails", "unused"} == {"mails", "dlq.mails"}

    wider = {"queues": [{"name": "mails", "partitions": 2}]}
    assert "the set shop" in apply(rivven, "intruder", wider, code=Exit.REFUSED).err


def test_topic_is_handed_over_with_its_acl_and_keeps_its_mask_meanwhile(rivven):
    acl = {"principal": "user:ana", "resource": "topic:invoices", "actions": ["READ"]}
    shared = {"topics": [{"name": "invoices"}], "acls": [acl]}
    apply(rivven, "platform", shared | {"rules": [mask("invoices")]})
    apply(rivven, "billing", shared)
    printed = apply(rivven, "platform", NOTHING, f"{PRUNE} -o json")
    result = json.loads(printed.out)
    assert result["changes"] == []
    needed = {each["kind"]: each["sets"] for each in result["needed_by_others"]}
    assert needed == {kind: ["billing"] for kind in ("topic", "acl", "rule")}
    assert "the set billing" in printed.err

    assert "did you mean platform?" in apply(rivven, "billing", shared, "--take-over plattform").err
    assert "2 to take over" in apply(rivven, "billing", shared, "--take-over platform --dry-run").out
    assert rivven.json("apply --list-sets --name billing") == []
    assert "2 taken over" in apply(rivven, "billing", shared, "--take-over platform").out
    assert "1 deleted" in apply(rivven, "platform", NOTHING).out
    assert "invoices" in topics(rivven)
    assert "2 deleted" in apply(rivven, "billing", NOTHING).out
    assert "invoices" not in topics(rivven)


def test_role_of_another_set_is_changed_only_by_taking_it_over(broker, rivven):
    def team(topic, member):
        return {
            "roles": [{"name": "readers", "permissions": [f"topic:{topic}:consume"], "members": [member]}]
        }

    def readable():
        return [each["resource"] for each in api_of(broker).get("/v1/roles/readers")["permissions"]]

    marketing, payroll = team("clicks", "user:intern"), team("salaries", "user:clerk")
    apply(rivven, "marketing", marketing)
    apply(rivven, "guests", {"roles": [{"name": "readers", "members": ["user:guest"]}]})
    for options in ("--dry-run", "--take-over guests"):
        assert "--take-over marketing" in apply(rivven, "payroll", payroll, options, Exit.REFUSED).err
    assert readable() == ["topic:clicks"]

    assert "user:intern" in apply(rivven, "payroll", payroll, "--take-over marketing").out
    assert "the set payroll" in apply(rivven, "marketing", marketing, code=Exit.REFUSED).err
    assert readable() == ["topic:salaries"]
    assert "the set payroll" in rivven("apply -f wanted.json").err
    assert readable() == ["topic:clicks"]


def test_pruned_user_keeps_the_membership_that_the_files_still_list(broker, rivven):
    roles = {"roles": [{"name": "movers", "permissions": [], "members": ["user:max"]}]}
    apply(rivven, "moving", roles | {"users": [{"name": "max"}]})
    apply(rivven, "moving", roles)
    assert "max" not in [each["name"] for each in api_of(broker).listing("/v1/users")]
    assert [each["member"] for each in api_of(broker).listing("/v1/roles/movers/members")] == ["user:max"]


def test_sets_of_a_tenant_and_of_its_namespace_see_each_other(rivven, acme):
    in_tenant, in_dev = (replace(rivven, account=acme.account(each)) for each in (None, "dev"))
    apply(in_tenant, "base", {"namespaces": [{"name": "dev"}], "users": [{"name": "svc", "groups": ["a"]}]})
    app = {"topics": [{"name": "trials"}], "users": [{"name": "svc", "groups": ["b"]}]}
    assert "the set base of acme" in apply(in_dev, "app", app, code=Exit.REFUSED).err
    apply(in_dev, "app", app, "--take-over base")
    assert "the set app of acme/dev" in apply(in_tenant, "base", NOTHING).err
    assert topics(in_dev) == {"trials"}
    assert in_tenant.column("apply --list-sets --name base", "kind") == ["namespace"]


def test_export_names_the_settings_that_a_file_cannot_hold(broker, rivven):
    retention = ConfigEntry("log.retention.ms", "-1", incremental_operation=AlterConfigOpType.SET)
    with admin_of(broker) as admin:
        [(number, _), *_] = admin.cluster().nodes
        node = ConfigResource("broker", str(number), incremental_configs=[retention])
        admin.connection.read(lambda client: client.incremental_alter_configs([node])[node])
        alter_group(admin.connection, "unjoined", {"share.auto.offset.reset": "earliest"})
        admin.set_compatibility("FULL")
    api_of(broker).post("/v1/tokens", {"name": "nightly"})
    told = rivven("export").err
    for subject in ("log.retention.ms=-1", "group unjoined", "compatibilityLevel", "token nightly"):
        assert subject in told
    assert "may also" not in told


def test_exports_name_a_tenant_wide_member_of_a_namespaces_role(rivven, acme):
    api = acme.api(None)
    policy = {"subject": "role:shipping", "object": "stream:acme/prod/orders", "action": "stream.subscribe"}
    api.post("/v1/tenants/acme/rbac/policies", policy)
    api.post("/v1/tenants/acme/rbac/groupings", {"user": "user:bob", "role": "role:shipping"})
    for namespace in (None, "prod"):
        told = replace(rivven, account=acme.account(namespace))("export").err
        assert "user:bob of shipping" in told
        assert "may also" not in told
