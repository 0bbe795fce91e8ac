"""The access report of `rivven server` names what keeps somebody out, and what stored settings need."""

import json
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
from confluent_kafka import AcknowledgeType, Consumer, KafkaError, ShareConsumer, TopicPartition

from rivven_client.admin.security import Rule
from rivven_client.failures import ClientFailed, FailureKind
from tests.conformance.client import Client
from tests.features.caches.web import web
from tests.features.data_rules.masks import mask
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

POLICY = '@id("secret-name") forbid(principal in Role::"interns", action, resource == Topic::"plans");'
DEAD_LETTERS = {
    "errors.deadletterqueue.topic.name": "dlq.jobs",
    "errors.deadletterqueue.copy.record.enable": "true",
    "share.auto.offset.reset": "earliest",
}
FOR_DEAD_LETTERS = {"topic:jobs": ["consume"], "topic:dlq.jobs": ["produce"], "group:workers": ["alter"]}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    policies = tmp_path_factory.mktemp("policies")
    (policies / "all.cedar").write_text(POLICY)
    authorization = {
        "authorizers": ["acl", "rbac", "cedar"],
        "cedar": {"policy_dir": str(policies)},
        "super_users": ["User:admin"],
        "allow_everyone_if_no_acl_found": True,
    }
    extra = {"authorization": authorization, "tenants": {"policy_dir": str(policies)}}
    with PlainLoginBroker(tmp_path_factory.mktemp("needed"), extra=extra).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def admin(broker):
    with admin_of(broker) as admin:
        yield admin


def user_with(admin, name, permissions, realm=""):
    """Makes a user with a role of the same name."""
    password = admin.api.post("/v1/users", {"name": name})["password"]
    admin.create_role(name, permissions)
    admin.grant(name, f"user:{name}")
    return Account(name + realm, password)


def topic_acl(principal, topic, permission="allow", pattern="literal"):
    return Rule(principal, "*", "topic", topic, pattern, "read", permission)


def report_until_now(admin):
    """Returns a report that has all requests so far."""
    now = datetime.now(UTC)

    def complete():
        report = admin.audit_report()
        return datetime.fromisoformat(report["until"]) > now and report

    return until(complete)


def quiet_report(admin):
    """Returns the report of a period that begins after all requests so far."""
    report_until_now(admin)  # A report has the waiting counts written.
    since = datetime.now(UTC)
    report_until_now(admin)
    return admin.audit_report(since=since)


def rows_of(report, *holders):
    rows = report["grants"] + report["tokens"] + report["users"]
    return {
        f"{row['holder']} {row['name'].partition(' (')[0]}".strip(): row
        for row in rows
        if row["holder"] in holders
    }


def states(rows):
    return {name: row["state"] for name, row in rows.items()}


def first_message(broker, topic, account=None):
    settings = {"group.id": "rivven-cli-no-group", "enable.auto.commit": False}
    with closing(Consumer(broker.connection(account=account).librdkafka() | settings)) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        return consumer.poll(60)


def test_membership_is_needed_while_a_deny_or_a_forbid_names_its_role(broker, admin):
    admin.create_topic("salaries", partitions=1)
    eve = user_with(admin, "eve", {"topic:sal*": ["consume"]})
    for role in "contractors", "interns", "harmless":
        admin.create_role(role, {"topic:handbook": ["consume"]})
        admin.grant(role, "user:eve", "group:agency")
    admin.add_rules(topic_acl("Role:contractors", "salaries", "deny"))
    assert first_message(broker, "salaries", eve).error().code() == KafkaError.TOPIC_AUTHORIZATION_FAILED

    report = quiet_report(admin)
    rows = rows_of(report, "user:eve", "group:agency", "role:contractors")
    for member in "user:eve", "group:agency":
        assert [
            rows[f"{member} role:{role}"]["state"] for role in ("contractors", "interns", "harmless")
        ] == [*("needed", "needed", "unused")]
        assert "DENY READ on TOPIC 'salaries'" in rows[f"{member} role:contractors"]["note"]
        assert "secret-name" in rows[f"{member} role:interns"]["note"]
    assert rows["user:eve"]["state"] == "needed"
    permission = rows["role:contractors consume on topic:handbook"]
    assert (permission["state"], "deleting the role" in permission["note"]) == ("unused", True)

    admin.remove_rules(principal="Role:contractors")
    assert rows_of(quiet_report(admin), "user:eve")["user:eve role:contractors"]["state"] == "unused"


def test_last_acls_of_a_resource_are_needed_where_a_resource_without_one_is_open(admin):
    admin.add_rules(
        *(topic_acl("User:one", name) for name in ("alone", "shared", "eu-orders", "denied")),
        topic_acl("User:two", "shared"),
        topic_acl("User:two", "eu-", pattern="prefixed"),
        topic_acl("User:three", "denied", "deny"),
        Rule("User:one", "*", "group", "eu-readers", "literal", "read", "allow"),
    )
    rows = rows_of(quiet_report(admin), "user:one", "user:two")
    assert {name.split(" on ")[1].removesuffix(" from *"): state for name, state in states(rows).items()} == {
        "TOPIC 'alone' for User:one": "needed",
        "TOPIC 'shared' for User:one": "needed",
        "TOPIC 'shared' for User:two": "needed",
        "TOPIC prefixed 'eu-' for User:two": "needed",
        "GROUP 'eu-readers' for User:one": "needed",
        "TOPIC 'eu-orders' for User:one": "unused",
        "TOPIC 'denied' for User:one": "unused",
    }


def test_dead_letter_is_written_after_its_writers_unused_rights_are_revoked(broker, admin):
    admin.create_topic("jobs", partitions=1)
    admin.create_topic("dlq.jobs", partitions=1, settings={"errors.deadletterqueue.group.enable": "true"})
    admin.add_rules(*(topic_acl("User:nobody", topic, "deny") for topic in ("jobs", "dlq.jobs")))
    with admin_of(broker, user_with(admin, "writer", FOR_DEAD_LETTERS)) as writer:
        writer.alter_group("workers", DEAD_LETTERS)

    rows = rows_of(quiet_report(admin), "user:writer", "role:writer")
    assert rows.pop("role:writer alter on group:workers")["state"] == "unused"
    assert list(states(rows).values()) == ["needed"] * 4
    assert all("dead letters of the group workers" in row["note"] for row in rows.values())

    kept = [
        {"resource": name, "actions": FOR_DEAD_LETTERS[name]} for name in ("topic:jobs", "topic:dlq.jobs")
    ]
    admin.api.put("/v1/roles/writer", {"permissions": kept})
    with Client(broker.connection()) as client:
        client.produced("jobs", b"a bad job")
    settings = broker.connection().librdkafka(group_id="workers") | {"share.acknowledgement.mode": "explicit"}
    with ShareConsumer(settings) as consumer:
        consumer.subscribe(["jobs"])
        [job] = until(lambda: list(consumer.poll(1)), 120)
        consumer.acknowledge(job, AcknowledgeType.REJECT)
        consumer.commit_sync()
    assert first_message(broker, "dlq.jobs").value() == b"a bad job"


def test_rights_tokens_and_users_of_transforms_bridges_and_sources_are_named_as_needed(broker, admin):
    for topic in "in", "out", "bad":
        admin.create_topic(topic, partitions=1)
    import_module(admin, guests.copy(), "copy")
    needs = {
        "the transform copy": {
            "topic:in": ["consume"],
            "topic:out": ["produce"],
            "topic:bad": ["produce"],
            "group:transform.copy": ["consume", "alter"],
            "transactional-id:transform.*": ["produce"],
        },
        "the bridge eu": {"topic:in": ["consume", "DESCRIBE_CONFIGS"]},
        "the source shop": {"topic:shop.*": ["produce"], "transactional-id:connect.shop": ["produce"]},
    }
    spare = {"transactional-id:spare": ["produce"]}
    accounts = [user_with(admin, name.split()[1], rights | spare) for name, rights in needs.items()]
    with admin_of(broker, accounts[0]) as deployer:
        deployer.deploy_transform(
            "copy", input="in", outputs=["out"], on_error="dead_letter", dead_letter="bad"
        )
    with admin_of(broker, accounts[1]) as giver:
        giver.allow_bridge("eu", topics=["in"])
    with admin_of(broker, accounts[2]) as runner:
        runner.api.post("/v1/sources/shop/reports", {"runner": "one", "state": "ended"})

    report = quiet_report(admin)
    for name, rights in needs.items():
        who = name.split()[1]
        rows = rows_of(report, f"user:{who}", f"role:{who}")
        assert rows.pop(f"role:{who} produce on transactional-id:spare")["state"] == "unused"
        assert len(rows) == len(rights) + 2 + (who != "source")  # The user, its membership, and a token.
        assert {(row["state"], row["note"][: len(name)]) for row in rows.values()} == {("needed", name)}

    admin.delete_transform("copy")
    admin.revoke_bridge_consent("eu")
    admin.api.delete("/v1/sources/shop")
    rows = rows_of(quiet_report(admin), "role:transform", "role:bridge", "role:source")
    assert set(states(rows).values()) == {"unused"}


def test_tenants_report_names_its_own_needs_and_nothing_of_other_tenants_or_the_operator(broker, admin):
    acme, zeta = make_tenant(broker, "acme"), make_tenant(broker, "zeta")
    with acme.admin() as owner, zeta.admin() as neighbour:
        with admin_of(broker, user_with(owner, "clerk", FOR_DEAD_LETTERS, "@acme/prod")) as clerk:
            clerk.alter_group("workers", DEAD_LETTERS)
        for tenant in owner, neighbour:
            for name in "temps", "interns":
                user_with(tenant, name, {"topic:handbook": ["consume"]})
        user_with(neighbour, "clerk", FOR_DEAD_LETTERS)
        owner.add_rules(topic_acl("Role:temps", "wages", "deny"), topic_acl("User:temps", "not-open"))
        reports = quiet_report(owner), quiet_report(neighbour)
    names = [f"user:{name} role:{name}" for name in ("clerk", "temps", "interns")]
    ours, theirs = (states(rows_of(each, "user:clerk", "user:temps", "user:interns")) for each in reports)
    assert [ours[name] for name in names] == ["needed", "needed", "needed"]
    assert [theirs[name] for name in names] == ["unused", "unused", "needed"]
    assert ours["user:temps ALLOW READ on TOPIC 'not-open' for User:temps from *"] == "unused"
    assert "secret-name" not in json.dumps(reports)
    of_the_root = json.dumps(list(admin.api.listing("/v1/audit/needs")))
    assert not any(word in of_the_root for word in ("clerk", "wages"))


def test_needs_are_shown_only_to_whoever_may_describe_the_cluster(broker, admin):
    admin.add_rules(Rule("User:auditor", "*", "cluster", "kafka-cluster", "literal", "describe", "allow"))
    auditor, stranger = (
        user_with(admin, name, {"topic:none": ["consume"]}) for name in ("auditor", "stranger")
    )
    admin.add_rules(topic_acl("Role:stranger", "wages", "deny"))
    done = rivven_as(broker, auditor, "audit", "report", "--json")
    assert (
        rows_of(json.loads(done.stdout), "user:stranger")["user:stranger role:stranger"]["state"] == "needed"
    )
    with admin_of(broker, stranger) as own, pytest.raises(ClientFailed) as refused:
        own.api.get("/v1/audit/needs")
    assert refused.value.kind is FailureKind.DENIED


def test_role_of_a_group_is_used_if_it_covers_what_a_user_did_before_joining(broker, admin):
    admin.create_topic("moved", partitions=1)
    job = Account("job", admin.api.post("/v1/users", {"name": "job"})["password"])
    admin.add_rules(Rule("User:job", "*", "topic", "moved", "literal", "write", "allow"))
    admin.create_role("team", {"topic:moved": ["produce"], "topic:never": ["produce"]})
    admin.grant("team", "group:team")
    with Client(broker.connection(account=job)) as client:
        client.produced("moved", b"a job")
    assert rivven_as(broker, None, "user", "groups", "job", "--add", "team").returncode == 0
    admin.remove_rules(principal="User:job")
    assert states(rows_of(report_until_now(admin), "group:team", "role:team")) == {
        "group:team role:team": "used",
        "role:team produce on topic:moved": "used",
        "role:team produce on topic:never": "unused",
    }


def test_right_to_unmask_is_used_by_a_reader_of_a_masked_topic_without_records(broker, admin):
    admin.create_topic("quiet", partitions=1)
    admin.add_data_rules([mask("quiet") | {"name": "of-quiet"}])
    rights = {"topic:quiet": ["consume"], "rule:of-quiet": ["unmask"]}
    with Client(broker.connection(account=user_with(admin, "poller", rights))) as client:
        assert not client.fetch("quiet", 0, max_wait_ms=0).error_code
    with Client(broker.connection(account=user_with(admin, "looker", rights))) as client:
        assert not client.describe_topic("quiet").error_code
    found = states(rows_of(report_until_now(admin), "role:poller", "role:looker"))
    assert [found[f"role:{who} unmask on rule:of-quiet"] for who in ("poller", "looker")] == [
        "used",
        "unused",
    ]


def test_registry_request_counts_once_and_cache_request_also_for_its_produce_or_fetch(broker, admin):
    admin.create_cache("counted", timedelta(hours=1), partitions=1)
    rights = {"topic:cache.counted": ["produce", "consume"], "topic:typed": ["produce"]}
    with web(broker, user_with(admin, "caller", rights)) as http:
        key = "/v1/caches/counted/key"
        answers = [
            *(http.put(key, content=b"value") for _ in range(5)),
            http.put(f"{key}?ttl=2h", content=b"outlives the cache"),
            *(http.get(key), http.delete(key), http.get(key)),
            http.post("/registry/subjects/typed-value/versions", json={"schema": '"string"'}),
        ]
        assert [each.status_code for each in answers] == [204] * 5 + [422, 200, 204, 404, 200]
        admin.add_rules(topic_acl("User:caller", "cache.counted", "deny"))
        assert http.get(key).status_code == 403
    rows = [row for row in report_until_now(admin)["topics"] if row["principal"] == "user:caller"]
    assert {row["topic"]: (row["wrote"], row["read"], row["refused"]) for row in rows} == {
        "cache.counted": (7 + 6, 2 + 1, 1),  # The refused PUT and the miss relay nothing.
        "typed": (1, 0, 0),
    }


def test_delegate_keeps_what_it_passes_on_and_a_tenants_report_needs_its_administrator(broker):
    with make_tenant(broker, "ship").admin() as owner:
        rights = {
            "topic:ship-*": ["rbac.assignment.manage"],
            "topic:ship-a": ["consume"],
            "topic:b": ["consume"],
        }
        lead = user_with(owner, "lead", rights, "@ship/prod")
        owner.grant("readonly", "user:lead")
        found = states(rows_of(quiet_report(owner), "role:lead"))
    assert [found[f"role:lead consume on topic:{name}"] for name in ("ship-a", "b")] == ["needed", "unused"]
    refused = rivven_as(broker, lead, "audit", "report")
    assert (refused.returncode, "ALTER on the whole tenant" in refused.stderr) == (12, True)
