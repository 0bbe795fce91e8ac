"""Why a group lags: each cause is provoked with confluent-kafka, and a healthy group has none.

All groups are started together, because the broker names some causes only after ten seconds.
"""

import json
import socket
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal, quick_broker, run_command
from tests.conformance.client import Client, fresh, now_ms
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped.apache_kafka import ApacheKafka
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of, make_tenant
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PROTOCOLS = ("classic", "consumer")
SETTINGS = {
    "group.initial.rebalance.delay.ms": 0,
    "group.consumer.min.heartbeat.interval.ms": 200,
    "group.consumer.heartbeat.interval.ms": 200,
}
FILE_MS = 900_000  # The shared members and transactions last through the file, also on a slow machine.
HOUR_MS = 3_600_000


def subscribe(connection, name, protocol, **settings):
    """Returns a member of the group `name` that has read one record of the topic `name`."""
    settings = {"enable_auto_commit": False, "auto_offset_reset": "earliest", "client_id": name} | settings
    consumer = Consumer(connection.librdkafka(group_id=name, group_protocol=protocol, **settings))
    consumer.subscribe([name])
    assert consumer.poll(60).error() is None
    return consumer


def commit(consumer, topic, offset):
    consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)


def create_reader(kafka, name):
    """Returns a new user who may consume the topic `name` in the group `name`."""
    account = kafka.create_user()
    for kind in (ResourceType.GROUP, ResourceType.TOPIC):
        kafka.allow(account.user, Operation.READ, kind, name)
    return account


def fill_for_quota(kafka, name):
    kafka.create_topic(name)
    for _ in range(40):
        kafka.produced(name, bytes(4_000))


def wait_for_cause(api, group, kind):
    """Returns the group's explanation, once it has a cause of this kind."""

    def explained():
        found = api.get(f"/v1/groups/{group}/lag")
        return kind in kinds(found) and found

    return until(explained)


def kinds(found):
    return [cause["kind"] for cause in found["causes"]]


@dataclass
class Site:
    broker: ShippedBroker
    kafka: Client

    def __post_init__(self):
        self.api, self.rivven = api_of(self.broker), Terminal(self.broker)


def start_groups(site, protocol, stack):
    kafka, admin = site.kafka, site.broker.connection()

    def member(story, connection=admin, **settings):
        consumer = subscribe(
            connection, f"{story}-{protocol}", protocol, max_poll_interval_ms=FILE_MS, **settings
        )
        return stack.enter_context(closing(consumer))

    # A marker and an aborted record follow the commit. They count as lag, but no record waits.
    name = kafka.create_topic(f"healthy-{protocol}")
    writer = admin.librdkafka(transactional_id=f"writer-{protocol}", transaction_timeout_ms=FILE_MS)
    producer = stack.enter_context(Producer(writer))
    producer.init_transactions(60)
    for end in (producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        producer.produce(name, b"x")
        producer.flush(60)
        end(60)
    commit(member("healthy"), name, 1)

    name = kafka.create_topic(f"uncommitted-{protocol}", partitions=2)
    kafka.produced(name, b"a", b"b", b"c")
    kafka.produced(name, b"a", b"b", partition=1, timestamps=[now_ms() - HOUR_MS, now_ms()])
    commit(member("uncommitted"), name, 3)

    name = kafka.create_topic(f"blocked-{protocol}")
    kafka.produced(name, b"a")
    producer.begin_transaction()
    stack.callback(producer.abort_transaction, 60)
    producer.produce(name, b"b")
    producer.flush(60)
    commit(member("blocked"), name, 1)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with ExitStack() as stack:
        broker = stack.enter_context(quick_broker(tmp_path_factory.mktemp("lag"), SETTINGS))
        site = Site(broker, stack.enter_context(Client(broker.connection())))
        for protocol in PROTOCOLS:
            start_groups(site, protocol, stack)
        yield site


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_group_without_a_member_is_explained_with_its_deleted_records(site, protocol):
    name = site.kafka.create_topic(partitions=2)
    site.kafka.produced(name, *[b"x"] * 10, timestamps=[now_ms() - HOUR_MS * (10 - n) for n in range(10)])
    site.kafka.produced(name, b"y", partition=1)
    with closing(subscribe(site.broker.connection(), name, protocol)) as consumer:
        commit(consumer, name, 2)
    assert kinds(wait_for_cause(site.api, name, "no_member")) == ["no_member"]
    site.rivven(f"topic trim {name} --partition 0 --offset 6 --yes")
    found = site.rivven.json(f"group describe {name}")
    assert kinds(found) == ["no_member", "records_deleted"]
    assert f"up to 4 in {name}-0" in found["causes"][1]["text"]
    assert [(row["committed"], row["lag"]) for row in found["offsets"]] == [(2, 4), (-1, 1)]
    assert found["offsets"][0]["seconds_behind"] // 3600 == 4, "the age of the oldest record that is kept"
    assert site.broker.metric(f'rivven_consumer_lag_records{{group="{name}"') == found["lag"] == 5


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_topic_that_the_group_no_longer_reads_is_named_until_its_offsets_are_deleted(site, protocol):
    kafka = site.kafka
    name, former = kafka.create_topic(), kafka.create_topic()
    kafka.produced(name, b"a")
    kafka.produced(former, b"a", b"b")
    assert kafka.commit(name, former, 1) == 0
    with closing(subscribe(site.broker.connection(), name, protocol)) as consumer:
        commit(consumer, name, 1)
        (cause,) = wait_for_cause(site.api, name, "not_assigned")["causes"]
        assert f"{former}-0" in cause["text"] and "--delete-offsets" in cause["advice"]
        assert "too slow" not in site.rivven(f"group describe {name}").out
        kind = m.OffsetDeleteRequest
        first = kind.OffsetDeleteRequestPartition(partition_index=0)
        topic = kind.OffsetDeleteRequestTopic(name=former, partitions=[first])
        kafka.call(ApiKey.OFFSET_DELETE, 0, m.OffsetDeleteRequest(group_id=name, topics=[topic]))
        found = site.api.get(f"/v1/groups/{name}/lag")
        assert (found["lag"], found["causes"]) == (0, [])


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_repeated_rebalances_are_named(site, protocol):
    name = site.kafka.create_topic()
    site.kafka.produced(name, b"a")

    def restart_consumer():
        with closing(subscribe(site.broker.connection(), name, protocol)):
            return "rebalances" in kinds(site.api.get(f"/v1/groups/{name}/lag"))

    assert not restart_consumer() and not restart_consumer()
    until(restart_consumer)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_denial_is_named_only_to_those_who_may_see_it_and_until_it_is_fixed(site, protocol):
    kafka = site.kafka
    name = kafka.create_topic()
    kafka.produced(name, b"a", b"b")
    reader, observer = create_reader(kafka, name), kafka.create_user()
    kafka.allow(observer.user, Operation.DESCRIBE, ResourceType.GROUP, name)
    with closing(subscribe(site.broker.connection(account=reader), name, protocol)) as consumer:
        commit(consumer, name, 1)
        denial = f"--deny --principal user:{reader.user} --resource topic:{name} --action READ"
        site.rivven(f"acl create {denial}")
        cause = wait_for_cause(site.api, name, "denial")["causes"][0]
        assert f"user:{reader.user} was denied consume on topic:{name}" in cause["text"]
        assert f"topic:{name}" in site.rivven(cause["command"].removeprefix("rivven ")).out
        assert "denial" in kinds(api_of(site.broker, reader).get(f"/v1/groups/{name}/lag"))

        seen = api_of(site.broker, observer).get(f"/v1/groups/{name}/lag")
        assert (seen["partitions"], seen["causes"], seen["lag"]) == ([], [], None)
        kafka.allow(observer.user, Operation.DESCRIBE, ResourceType.TOPIC, name)
        seen = api_of(site.broker, observer).get(f"/v1/groups/{name}/lag")
        assert seen["lag"] == 1 and reader.user not in str(seen)
        assert "Describe on the cluster" in seen["unchecked"][0]

        site.rivven(f"acl delete {denial} --yes")
        assert "denial" not in kinds(site.api.get(f"/v1/groups/{name}/lag"))


def test_denial_that_keeps_a_group_from_existing_is_named(site):
    name, account = site.kafka.create_topic(), site.kafka.create_user()
    site.kafka.allow(account.user, Operation.READ, ResourceType.TOPIC, name)
    with closing(Consumer(site.broker.connection(account=account).librdkafka(group_id=name))) as consumer:
        consumer.subscribe([name])
        assert consumer.poll(60).error()
    assert f"user:{account.user} was denied" in site.rivven(f"group describe {name}", Exit.NOT_FOUND).err


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_quota_is_named_only_to_those_who_may_see_it(site, protocol):
    kafka, name = site.kafka, fresh()
    fill_for_quota(kafka, name)
    reader, other = create_reader(kafka, name), create_reader(kafka, name)
    site.rivven(f"quota alter --user {reader.user} consumer_byte_rate=4000")
    with closing(subscribe(site.broker.connection(account=reader), name, protocol)):
        cause = wait_for_cause(site.api, name, "quota")["causes"][0]
        assert "consumer_byte_rate" in cause["text"] and reader.user in cause["text"]
        assert "quota" in kinds(api_of(site.broker, reader).get(f"/v1/groups/{name}/lag"))
        seen = api_of(site.broker, other).get(f"/v1/groups/{name}/lag")
        assert "quota" not in kinds(seen) and "DescribeConfigs" in seen["unchecked"][1]


def test_tenant_sees_its_own_causes_and_none_of_a_group_with_the_same_name(site):
    name = fresh()
    slow = make_tenant(site.broker, "slow", quotas={"consumer_byte_rate": 4_000})
    with ExitStack() as stack:
        for tenant in (slow, fast := make_tenant(site.broker, "fast")):
            with Client(tenant.connection()) as kafka:
                fill_for_quota(kafka, name)
            commit(stack.enter_context(closing(subscribe(tenant.connection(), name, "consumer"))), name, 1)
        found = wait_for_cause(slow.api(), name, "quota")
        assert "tenant" in found["causes"][0]["text"] and "@slow" not in str(found)
        (row,) = found["partitions"]
        assert (row["topic"], row["lag"]) == (name, 39)
        assert None not in (row["member"], row["committed_at_ms"], row["seconds_behind"])
        assert "quota" not in kinds(fast.api().get(f"/v1/groups/{name}/lag"))


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_partition_without_a_commit_has_the_same_lag_everywhere(site, protocol):
    name = f"uncommitted-{protocol}"
    assert kinds(wait_for_cause(site.api, name, "no_commits")) == ["no_commits"]
    found = site.rivven.json(f"group describe {name}")
    done, waiting = found["offsets"]
    assert (done["lag"], done["seconds_behind"], bool(done["committed_at_ms"])) == (0, 0, True)
    assert (waiting["committed"], waiting["lag"], waiting["committed_at_ms"]) == (-1, 2, None)
    assert site.api.get(f"/v1/groups/{name}/lag")["partitions"][1]["committed"] is None
    assert waiting["seconds_behind"] >= 3600 and waiting["member"] == found["members"][0]["member"]
    assert f"Cause: The group has never committed in {name}-1" in site.rivven(f"group describe {name}").out

    console = Visitor(web_of(site.broker))
    page = console.get("/group", group=name)
    assert page["causes"] == found["causes"]
    top = site.rivven.json("top --count 1 --interval 0.2")["groups"]
    lags = {
        "command": found["lag"],
        "top": next(row["lag"] for row in top if row["group"] == name),
        "metric": site.broker.metric(f'rivven_consumer_lag_records{{group="{name}"'),
        "console": page["lag"],
        "console's list": console.get("/groups", text=name)["items"][0]["lag"],
        "Admin API": sum(row["lag"] for row in site.api.get(f"/v1/groups/{name}")["offsets"]),
    }
    assert lags == dict.fromkeys(lags, 2)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_open_transaction_is_named_with_its_id_if_the_caller_may_describe_that(site, protocol):
    name = f"blocked-{protocol}"
    (cause,) = wait_for_cause(site.api, name, "open_transaction")["causes"]
    assert cause["command"] == f"rivven transaction describe writer-{protocol}"
    seen = api_of(site.broker, create_reader(site.kafka, name)).get(f"/v1/groups/{name}/lag")
    assert kinds(seen) == ["open_transaction"] and "writer" not in str(seen)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_healthy_group_has_no_cause(site, protocol):
    wait_for_cause(site.api, f"blocked-{protocol}", "open_transaction")  # That group began later.
    found = site.rivven.json(f"group describe healthy-{protocol}")
    assert (found["lag"], found["offsets"][0]["seconds_behind"]) == (3, 0)
    assert (found["causes"], found["unchecked"]) == ([], [])


@pytest.mark.parametrize(("group", "cause"), [("uncommitted", "no_commits"), ("blocked", "open_transaction")])
def test_command_explains_what_it_can_with_only_the_kafka_protocol_and_says_so(site, tmp_path, group, cause):
    login = site.broker.connection().librdkafka_file(tmp_path / "client.properties")
    words = ["--command-config", str(login), "group", "describe", f"{group}-classic"]
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        printed = run_command(["--admin-url", f"https://127.0.0.1:{closed.getsockname()[1]}", *words]).out
    (expected,) = wait_for_cause(site.api, f"{group}-classic", cause)["causes"]
    assert printed.count("Cause:") == 1 and expected["advice"] in printed
    assert "denials, quotas and rebalances are not shown" in printed
    assert "not shown" not in run_command(words).out, (
        "a client's file lacks admin.url, so the broker is asked"
    )


def leave_lag(connection, name, records):
    """Creates a topic and a group of this name, whose lag is `records`."""
    with Client(connection) as kafka:
        kafka.create_topic(name)
        kafka.produced(name, *[b"x"] * records)
        assert kafka.commit(name, name, 0) == 0


def test_typed_broker_of_another_cluster_is_explained_by_its_own_admin_api(site, tmp_path):
    name, own = fresh(), site.broker.connection()
    token = site.rivven.json(f"auth token create --name {name}")["token"]
    (tmp_path / "other").mkdir()
    other = ShippedBroker(tmp_path / "other", settings={"num.partitions": 1})
    other.init()  # Otherwise it is a copy of the first, with the same cluster id.
    with other.unharmed():
        for broker, lag in ((site.broker, 1), (other, 5)):
            leave_lag(broker.connection(), name, lag)
            with Client(broker.connection()) as kafka:
                account = kafka.create_user(name)
                for kind in (ResourceType.GROUP, ResourceType.TOPIC):
                    kafka.allow(name, Operation.READ, kind, name)
        # One file serves both clusters, but its Admin API settings are those of the first.
        login = own.as_user(account).with_mechanism("SCRAM-SHA-256").librdkafka_file(tmp_path / "client.txt")
        (authorities := tmp_path / "both.crt").write_text(
            Path(own.ca).read_text() + Path(other.connection().ca).read_text()
        )
        settings = login.read_text().replace(str(own.ca), str(authorities))
        login.write_text(f"{settings}\nadmin.url={site.broker.admin_url()}\nadmin.token={token}\n")

        def rivven(servers, line):
            where = ["--command-config", str(login), "--bootstrap-server", servers, "--timeout", "60"]
            return json.loads(run_command([*where, *line.split(), "-o", "json"]).out)

        found = rivven(other.connection().bootstrap, f"group describe {name}")
        assert found["lag"] == 5 and found["offsets"][0]["committed_at_ms"]
        assert rivven(other.connection().bootstrap, "whoami")["credential"] == "password"
        same_cluster = f"{own.bootstrap},{own.bootstrap}"
        assert rivven(same_cluster, "whoami")["credential"] == "token", "it holds for its own cluster"

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        where = ["--command-config", str(login), "--bootstrap-server", f"127.0.0.1:{closed.getsockname()[1]}"]
        assert "may be another cluster" in run_command([*where, "whoami"]).err


def test_token_beside_a_client_file_does_not_choose_whose_lag_is_shown(site, tmp_path):
    name, tenant = fresh(), make_tenant(site.broker, "beside")
    leave_lag(site.broker.connection(), name, 1)
    leave_lag(tenant.connection(), name, 5)
    token = site.rivven.json(f"auth token create --name {name}")["token"]
    (tmp_path / "admin.properties").write_text(f"admin.url={site.broker.admin_url()}\nadmin.token={token}\n")
    login = tenant.connection().librdkafka_file(tmp_path / "client.properties")
    words = ["--command-config", str(login), "group", "describe", name, "-o", "json"]
    found = json.loads(run_command(words).out)
    assert found["lag"] == 5 and found["offsets"][0]["committed_at_ms"]


@pytest.mark.cluster
def test_cluster_collects_the_evidence_of_coordinator_and_leader_and_names_a_silent_node(tmp_path):
    with ShippedCluster(tmp_path, settings=SETTINGS) as cluster, cluster.client(1) as kafka:
        name, probe = fresh(), cluster.create_topic(replicas=[[1]])
        with closing(Consumer(cluster.connection().librdkafka(group_id=name))) as consumer:
            commit(consumer, probe, 0)
        coordinator = api_of(cluster[1]).get(f"/v1/groups/{name}")["coordinator"]
        leader, asked = sorted({1, 2, 3} - {coordinator})
        cluster.create_topic(name=name, replicas=[[leader]])
        with cluster.client(leader) as writer:
            for _ in range(40):
                writer.produced(name, bytes(4_000))
        reader, api, rivven = create_reader(kafka, name), api_of(cluster[asked]), Terminal(cluster[asked])
        rivven(f"quota alter --user {reader.user} consumer_byte_rate=4000")
        connection = cluster.connection(account=reader)
        with closing(
            subscribe(connection, name, "classic", fetch_max_bytes=4_000, message_max_bytes=4_000)
        ) as consumer:
            commit(consumer, name, 1)
            found = wait_for_cause(api, name, "quota")
            (row,) = [row for row in found["partitions"] if row["topic"] == name]
            assert None not in row.values() and found["unchecked"] == []
            rivven(f"acl create --deny --principal user:{reader.user} --resource topic:{name} --action READ")
            wait_for_cause(api, name, "denial")
        cluster[leader].stop()
        found = api.get(f"/v1/groups/{name}/lag")
        assert found["lag"] is None and f"node {leader} does not answer" in found["unchecked"][-1]


@pytest.mark.nightly
def test_command_shows_the_same_lag_with_apache_kafka_and_says_what_is_missing(java, tmp_path):
    with ApacheKafka(tmp_path, java.tool_command) as kafka:
        settings = {"bootstrap.servers": kafka.bootstrap, "security.protocol": "PLAINTEXT"}
        (login := tmp_path / "client.properties").touch(0o600)
        login.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))

        def rivven(line):
            return run_command(["--command-config", str(login), *line.split()]).out

        def describe(group):
            found = json.loads(rivven(f"group describe {group} -o json"))
            assert [(row["committed"], row["lag"]) for row in found["offsets"]] == [(1, 1), (-1, 3)]
            assert "denials, quotas and rebalances are not shown" in found["unchecked"][0]
            return kinds(found)

        for name in PROTOCOLS:
            rivven(f"topic create {name} --partitions 2")
            for partition in (0, 1):
                rivven(f"produce {name} --partition {partition} a b c")
            rivven(f"topic trim {name} --partition 0 --offset 2 --yes")
            own = {"group.id": name, "group.protocol": name, "enable.auto.commit": False}
            with closing(Consumer(settings | own | {"auto.offset.reset": "earliest"})) as consumer:
                consumer.subscribe([name])
                assert consumer.poll(60).error() is None
                commit(consumer, name, 1)
                assert describe(name) == ["no_commits", "records_deleted"]
            until(lambda name=name: describe(name) == ["no_member", "records_deleted"])
