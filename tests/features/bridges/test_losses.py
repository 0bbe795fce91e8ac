"""A bridge's status, a dry run and a promotion tell the same list of what a fail-over loses."""

from __future__ import annotations

import json
import shlex

import pytest
from confluent_kafka import OFFSET_STORED
from confluent_kafka.admin import ConfigResource, ConfigSource

from rivven.errors import ErrorCode
from rivven.features.bridges.serving.hidden_names import HIDDEN_KEY
from rivven.features.bridges.serving.schemas import SCHEMAS_KEY
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cli.in_process import Terminal
from tests.conformance.client import Client
from tests.dev.runbook import blocks
from tests.dev.transcript import assert_shown, parse_steps
from tests.features.bridges.following import PAGE, fill, numbered, until_told
from tests.features.bridges.sites import PATIENT, Site, told_to_bridge
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.registry import RegistryHttp, record, user_with
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow

WEEK_MS = 7 * 86_400_000
IN_PART = "may not see in full"
UNKNOWN = "it is unknown whether"
READS_ALL = {
    "cluster": ["alter", "describe"],
    "topic:*": ["consume", "describe_configs"],
    "group:*": ["describe"],
}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("source")) as broker:
        yield Site(broker)


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("target")).patch(PATIENT) as broker:
        yield Site(broker)


def login_file(source, name, topics, groups=("*",)):
    file = source.allow(name, topics, groups).librdkafka_file(source.node.directory / f"{name}.properties")
    return shlex.quote(str(file))


def named(answer):
    return {(each["kind"], each["name"]) for each in answer["losses"]}


def reason_of(answer, name):
    [reason] = [each["reason"] for each in answer["losses"] if each["name"] == name]
    return reason


def until_named(target, bridge, expected):
    return target.until_status(bridge, lambda status: status["partitions"] and named(status) == expected)


def test_groups_that_would_skip_records_are_named_before_the_promotion_and_move_once_mended(source, target):
    rivven = Terminal(target.node)
    source.create("orders", retention_ms=WEEK_MS, segment_ms=WEEK_MS)
    fill(source, "orders", 0, 100)
    for group in ("billing", "shipping", "reports"):
        source.commit(group, "orders", 40)
    narrow = login_file(source, "narrow", ["orders"], ["shipping", "reports"])
    created = rivven(f"bridge create from-central --from {narrow} --topics orders --groups billing,shipping")
    assert "billing" in created.err and "shipping" not in created.err
    target.until(lambda: target.committed("shipping") == {("orders", 0): 40})
    target.commit("shipping", "orders", 100)  # Somebody tries the consumer here.
    source.commit("shipping", "orders", 50)

    three = {("group", name) for name in ("billing", "shipping", "reports")}
    status = target.until_status("from-central", lambda status: status["copied_groups"] == 0)
    assert named(status) == three and set(status["group_problems"]) == {"billing", "shipping"}
    assert "orders-0 has 100 here and 50 there" in reason_of(status, "shipping")
    for flags in ("", "--force"):
        assert rivven.json(f"bridge promote from-central --dry-run {flags}")["losses"] == status["losses"]
    [step] = parse_steps(blocks(PAGE, "See what a fail-over would lose")[0][1])
    printed = rivven(step.command.removeprefix("rivven "))
    assert_shown(step.shown, printed.err + printed.out)

    assert "*" in rivven("bridge alter from-central --groups *").err
    target.until_status("from-central", lambda status: ("group", "*") in named(status))
    rivven(f"bridge alter from-central --from {login_file(source, 'wide', ['orders'])}")
    rivven("group delete shipping --yes")
    until_named(target, "from-central", set())

    # A group that loses its permission stays known by its name.
    rivven(f"bridge alter from-central --from {narrow}")
    until_named(target, "from-central", {("group", "*"), ("group", "billing")})
    rivven(f"bridge alter from-central --from {login_file(source, 'wide-again', ['orders'])}")
    promoted = rivven.json("bridge promote from-central")
    assert (promoted["losses"], promoted["note"], promoted["lag"]) == ([], "", 0)
    for group, offset in (("billing", 40), ("shipping", 50)):
        assert target.read("orders", 1, group=group, start=OFFSET_STORED) == numbered(offset, offset + 1)

    [settings] = target.admin_call("describe_configs", [ConfigResource("topic", "orders")])
    own = {name for name, each in settings.items() if each.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value}
    assert {"retention.ms", "segment.ms"} <= own and "max.message.bytes" not in own


def test_hidden_topic_and_deleted_mirror_are_copied_again_and_never_count_as_level(source, target):
    rivven = Terminal(target.node)
    source.create("events")
    fill(source, "events", 0, 5)
    login = login_file(source, "events", ["events"], ["readers"])
    rivven(f"bridge create events --from {login} --topics events* --groups readers")
    target.caught_up("events")

    rivven(f"bridge alter events --from {login_file(source, 'blind', ['other'])}")
    until_told(target, "events", "may not see it", stopped=True)
    assert "end here" in rivven("bridge resume events --accept-gaps events").err
    status = target.status("events")
    assert status["lag"] is None and ("topic", "events") in named(status)
    target.until(lambda: target.node.metric('rivven_bridge_skipped{bridge="events"') == 1)
    assert 'rivven_bridge_lag_records{bridge="events"' not in target.node.metrics()
    fill(source, "events", 5, 10)
    rivven(f"bridge alter events --from {login}")
    assert target.read("events", 10) == numbered(0, 10)

    rivven("bridge pause events")
    target.admin_call("delete_topics", ["events"])
    asked = [m.MetadataRequest.MetadataRequestTopic(name=name) for name in ("events", "unrelated")]
    with Client(target.served.connection()) as client:
        answer = client.call(
            ApiKey.METADATA, 12, m.MetadataRequest(topics=asked, allow_auto_topic_creation=True)
        )
    codes = {each.name: each.error_code for each in answer.topics}
    assert codes == {"events": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "unrelated": ErrorCode.NONE}
    status = target.status("events")
    assert status["lag"] is None and named(status) == {("topic", "events"), ("topic", "events*")}
    rivven("bridge resume events")
    target.caught_up("events")
    assert target.read("events", 10) == numbered(0, 10)

    rivven("bridge pause events")
    fill(source, "events", 10, 17)
    assert "events-0 (7 of 17 offsets)" in rivven("bridge promote events --force").err
    status = target.status("events")
    assert status["lag"] is None and named(status) == {("records", "events-0"), ("topic", "events*")}
    assert "events-0" in status["note"]


def test_without_the_source_the_list_has_what_was_last_known_also_after_a_restart(target, tmp_path):
    with ShippedBroker(tmp_path) as broker:
        lost = Site(broker)
        lost.create("payments", flush_ms=7)
        lost.create("refunds")
        fill(lost, "payments", 0, 5)
        lost.commit("ledger", "payments", 2)
        for group in ("tried", "deleted", "untouched"):
            lost.commit(group, "payments", 1)
        selected = "--topics payments --groups tried,deleted,untouched"
        Terminal(target.node)(f"bridge create lost --from {login_file(lost, 'all', ['*'])} {selected}")
        lasting = {("topic", "refunds"), ("group", "ledger"), ("setting", "payments")}
        until_named(target, "lost", lasting)
        Terminal(target.node)("bridge pause lost")
        fill(lost, "payments", 5, 8)
        until_named(target, "lost", lasting | {("records", "payments-0")})
    silent = "records", target.status("lost")["address"]
    target.commit("tried", "payments", 4)
    Terminal(target.node)("group delete deleted --yes")
    lasting.add(("group", "tried"))

    dry_run = Terminal(target.node).json("bridge promote lost --force --dry-run")
    assert named(dry_run) >= lasting | {silent}
    assert "3 of 8 offsets" in reason_of(dry_run, "payments-0")
    assert "last known" in reason_of(dry_run, silent[1])
    assert "payments-0 has 4" in reason_of(dry_run, "tried") and "none here" in reason_of(dry_run, "deleted")
    assert ("group", "untouched") not in named(dry_run)

    altered = Terminal(target.node)("bridge alter lost --topics payments,late*")
    assert UNKNOWN in altered.err and "late*" in altered.err
    assert UNKNOWN in reason_of(target.status("lost"), "late*")

    target.node.restart()
    with Client(target.served.connection()) as client:  # It waits until the group is loaded.
        assert client.committed("tried", "payments").committed_offset == 4
    promoted = Terminal(target.node).json("bridge promote lost --force")
    assert named(promoted) >= lasting | {silent, ("records", "payments-0")}
    assert promoted["lag"] is None and target.status("lost")["losses"] == promoted["losses"]
    fill(target, "payments", 5, 6)


def namespaces(source, target, tenant):
    """A namespace at each site, so that a test has topics, groups and a registry to itself."""
    return [Site(site.served, make_tenant(site.served, tenant).account()) for site in (source, target)]


def test_pattern_beyond_the_consent_is_named_when_it_is_set_and_before_the_promotion(
    source, target, tmp_path
):
    here, _ = namespaces(source, target, "shop")
    rivven = Terminal(target.node)
    for topic in ("sales", "wages-secret"):
        here.create(topic)
    login = login_file(here, "shop", ["sales*"])
    create = f"bridge create shop --from {login} --into shop/prod --groups *"
    assert "wages*" in rivven(f"{create} --topics sales*,wages* --dry-run").err
    assert not rivven(f"{create} --topics sales*").err
    assert not target.caught_up("shop")["losses"]

    altered = rivven("bridge alter shop --topics sales*,wages*,fees").err
    assert IN_PART in altered and "wages*" in altered and "fees" in altered and "sales" not in altered
    rivven("bridge alter shop --topics sales*")
    file = tmp_path / "bridges.yaml"
    entries = [
        {"name": "shop", "topics": ["sales*", "wages*"]},
        {"name": "later", "topics": ["wages*"], "into": "later/prod", "source_file": login},
    ]
    realms = {"tenants": [{"name": "later"}], "namespaces": [{"name": "later/prod"}]}
    file.write_text(json.dumps({**realms, "bridges": entries}))
    applied = rivven(f"apply -f {file}")
    assert "wages*" in applied.out.partition(IN_PART)[2]
    assert IN_PART in applied.err.partition("the bridge later")[2]

    # The console asks so.
    target.until(lambda: named(api_of(target.node).get("/v1/bridges/shop?ask_source=false")))
    for command in ("describe shop", "promote shop --dry-run", "promote shop"):
        answer = rivven.json(f"bridge {command}")
        assert named(answer) == {("topic", "wages*")} and IN_PART in reason_of(answer, "wages*")
        assert "secret" not in json.dumps(answer)


def deny_by_acls(broker, giver, _directory):
    deny = f"acl create --principal User:{giver.user} --action * --deny --resource"
    Terminal(broker)(f"{deny} topic:hr-secret")
    Terminal(broker)(f"{deny} group:hr-secret --pattern prefixed")


def write_forbids(directory, user, *resources):
    policies = (
        f'@id("no-{number}") forbid(principal == User::"{user}", action, resource == {resource});\n'
        for number, resource in enumerate(resources)
    )
    (directory / "new").write_text("".join(policies))
    (directory / "new").replace(directory / "hr.cedar")


def deny_by_cedar(_broker, giver, directory):
    write_forbids(directory, giver.user, 'Topic::"hr-secret"', 'ConsumerGroup::"hr-secret-readers"')


@pytest.mark.parametrize("deny", [deny_by_acls, deny_by_cedar])
def test_denial_inside_a_pattern_names_the_pattern_and_not_what_it_hides(target, tmp_path, deny):
    (policies := tmp_path / "policies").mkdir()
    write_forbids(policies, "admin", 'Topic::"unrelated"')
    engines = {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(policies)}}
    extra = {"authorization": {**engines, "super_users": ["User:admin"]}}
    with ShippedBroker(tmp_path / "source", extra=extra) as broker:
        operator, giver, rivven = Site(broker), user_with(broker, READS_ALL), Terminal(target.node)
        operator.create("hr-secret")
        operator.commit("hr-secret-readers", "hr-secret", 0)
        consent = Site(broker, giver).allow("hr", ["hr-*", "open*"], ["hr-*", "open*"])
        login = consent.librdkafka_file(tmp_path / "hr.properties")
        create = f"bridge create {deny.__name__} --from {login}"
        selected = "--topics hr-*,open* --groups hr-*,open*"
        assert not rivven(f"{create} {selected} --dry-run").err

        deny(broker, giver, policies)
        everything = {"topics": ["*"], "groups": ["*"]}
        broker.until(lambda: json.loads(told_to_bridge(consent, HIDDEN_KEY)) == everything)
        # No pattern of a bridge or a consent can spell out a name: a hit and a miss get the same answer.
        hit, miss = (rivven(f"{create} --topics hr-{letter}* --dry-run").err for letter in "sx")
        assert UNKNOWN in hit and hit.replace("hr-s*", "hr-x*") == miss
        for letter in "sx":
            guess = Site(broker, giver).allow(f"guess-{letter}", [f"hr-{letter}*"], [f"hr-{letter}*"])
            assert json.loads(told_to_bridge(guess, HIDDEN_KEY)) == everything
        whole = Site(broker, giver).allow("whole", ["*"], ["*"]).librdkafka_file(tmp_path / "all.properties")
        assert IN_PART in rivven(f"bridge create whole --from {whole} --topics * --dry-run").err

        created = rivven(f"{create} {selected}").err
        assert created.count(UNKNOWN) == 2 and "hr-*" in created
        promoted = rivven.json(f"bridge promote {deny.__name__}")
        assert named(promoted) == {(kind, name) for kind in ("topic", "group") for name in ("hr-*", "open*")}
        assert "secret" not in created + json.dumps(promoted)


@pytest.mark.cluster
@pytest.mark.timeout(240)
def test_every_node_of_the_source_is_asked_for_the_groups_that_it_hides(target, tmp_path):
    with ShippedCluster(tmp_path / "source") as cluster:
        operator, giver = Site(cluster), user_with(cluster[1], READS_ALL)
        operator.create("shared")
        login = Site(cluster, giver).allow("teams", ["shared"], ["*"]).librdkafka_file(tmp_path / "login")
        rivven, at_source = Terminal(target.node), Terminal(cluster[1])
        rivven(f"bridge create teams --from {login} --topics shared --groups *")
        until_named(target, "teams", set())
        # These groups have their coordinators on all three nodes. One is hidden at a time.
        for group in (f"team{number}-secret" for number in range(9)):
            operator.commit(group, "shared", 0)
            denial = f"--principal User:{giver.user} --action * --deny --resource group:{group}"
            at_source(f"acl create {denial}")
            cluster[1].until(lambda: ("group", "*") in named(rivven.json("bridge describe teams")))
            at_source(f"acl delete {denial} --yes")
            cluster[1].until(lambda: ("group", "*") not in named(rivven.json("bridge describe teams")))


def test_tenant_is_not_told_of_names_that_others_have(source, target):
    first, _ = namespaces(source, target, "first")
    second = Site(source.served, make_tenant(source.served, "second").account())
    second.create("theirs")
    second.commit("their-readers", "theirs", 0)
    for site in (first, source):
        assert json.loads(told_to_bridge(site.allow("whole", ["*"]), HIDDEN_KEY)) == {
            "topics": [],
            "groups": [],
        }


def test_deleted_groups_withdrawn_schemas_and_registry_settings_are_listed_until_mended(source, target):
    here, there = namespaces(source, target, "replay")
    rivven = Terminal(target.node)
    here.create("orders")
    fill(here, "orders", 0, 10)
    for group in ("indexer", "steady"):
        here.commit(group, "orders", 10)
    here.begin_share_group("workers", "orders")
    optional = {"name": "b", "type": "long", "default": 0}
    with (
        RegistryHttp(source.served, here.account) as theirs,
        RegistryHttp(target.served, there.account) as ours,
    ):
        for schema in (record("a"), record("a", optional)):
            theirs.register("orders-value", schema)
        theirs.register("shop.Gone", record("a", name="Gone"))
        theirs.register("secret-value", record("a", name="Secret"))
        target.bridge("replay", here, ["orders"], into="replay/prod")
        target.until_status("replay", lambda status: status["copied_groups"] == 3 and not status["losses"])
        there.commit("only-here", "orders", 5)

        changes = [
            ("DELETE", "/subjects/orders-value/versions/2"),
            ("DELETE", "/subjects/shop.Gone"),
            ("DELETE", "/subjects/shop.Gone?permanent=true"),
            ("PUT", "/config/orders-value", {"compatibility": "FULL_TRANSITIVE"}),
            ("PUT", "/config", {"compatibility": "NONE"}),
        ]

        def change(site, registry):
            for method, url, *body in changes:
                registry.request(method, url, json=next(iter(body), None)).raise_for_status()
            site.admin_call("delete_consumer_groups", ["indexer", "workers"])

        theirs.ask("PUT", "/config/secret-value", {"compatibility": "FULL"})
        change(here, theirs)
        dry_run = rivven.json("bridge promote replay --dry-run")
        assert named(dry_run) == {
            *(
                ("group", "indexer"),
                ("group", "workers"),
                ("schema", "orders-value"),
                ("schema", "shop.Gone"),
            ),
            *(("setting", "orders-value"), ("setting", "the registry")),
        }
        summary = " ".join(dry_run["loss_summary"])
        assert all(each in summary for each in ("orders-0 has 10", "version 2", "FULL_TRANSITIVE", "=NONE"))
        assert "secret" not in told_to_bridge(here.allow("again", ["orders"]), SCHEMAS_KEY)

        change(there, ours)
        assert rivven.json("bridge promote replay")["losses"] == []
        assert ours.read("/subjects/orders-value/versions") == [1] and not there.committed("indexer")


def test_new_schema_at_the_source_is_no_problem_of_the_bridge(source, target):
    here, there = namespaces(source, target, "calm")
    here.create("orders")
    target.bridge("calm", here, ["orders"], into="calm/prod")
    target.caught_up("calm")
    with RegistryHttp(source.served, here.account) as registry:
        # The second schema comes just after a round, so its record waits for a whole one.
        for count, subject in enumerate(("shop.Paid", "orders-value"), 1):
            registry.register(subject, record("a", name=f"Record{count}"))
            fill(here, "orders", count - 1, count)
            assert there.read("orders", count) == numbered(0, count)
    assert "bridge calm:" not in target.node.logged()
