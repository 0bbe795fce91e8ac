"""What one test leaves in the fixture's broker, and what the next one finds."""

from __future__ import annotations

import gc
import importlib
import pkgutil
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

import rivven
from rivven.cluster.metadata.image import FAMILIES
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.shards.service import Coordinator
from rivven.testing import Broker, broker_reset
from rivven.types import Operation, ResourceType
from rivven_client.consumer.record_reader import RecordReader, Start
from rivven_client.sync import Admin
from tests.client.other_project import run_tests
from tests.conformance import sharing, streaming
from tests.conformance.client import Client
from tests.conformance.transactional import worst
from tests.shipped.broker import RIVVEN
from tests.shipped.command import execute
from tests.shipped.connection import Account, Connection
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

OUT_OF_REACH = {
    *("Nodes", "Placement", "Holders", "SharedSecrets", "KeyOrders"),  # Only a cluster has them.
    *("UserSettingsFamily", "Roles", "Realms", "Endings", "Marks"),  # Only the Admin API changes them.
    *("WasmModules", "Transforms", "Bridges", "Revocations", "ErasureOrders"),  # The same.
    "RemoteKeys",  # It ends with its topic.
    "Inheritances",  # They go with their topics.
    "KeptLocation",  # The fixture's broker has no region.
}
TOPIC, BROKER, CLIENT_METRICS, GROUP = 2, 4, 16, 32
SETTINGS = [
    (TOPIC, "__consumer_offsets", "retention.ms", "1000"),
    (BROKER, "", "log.retention.ms", "1000"),
    (BROKER, "1", "message.max.bytes", "100000"),
    (CLIENT_METRICS, "all", "interval.ms", "1000"),
    (GROUP, "workers", "share.auto.offset.reset", "earliest"),
]


@pytest.fixture(scope="module")
def running():
    with Broker(topics=["jobs"], tls=True, users={"ann": "pw"}) as broker:
        yield broker


@pytest.fixture
def broker(running):
    gc.collect()  # The clients of the test before end with it.
    running.reset()
    return running


@pytest.fixture
def wire(broker):
    ca = Path(broker.settings_for("confluent")["ssl.ca.location"])
    with Client(Connection(broker.bootstrap_servers, ca, Account("ann", "pw"))) as client:
        yield client


def in_transaction(broker, name, *values):
    producer = Producer(broker.settings_for("confluent") | {"transactional.id": name})
    producer.list_topics("jobs", 30)
    producer.init_transactions(30)
    producer.begin_transaction()
    for value in values:
        producer.produce("jobs", value)
    assert producer.flush(30) == 0
    return producer


def join_groups_of_every_kind(wire):
    who = {"member_id": "m", "subscribed_topic_names": ["jobs"]}
    protocols = [m.JoinGroupRequest.JoinGroupRequestProtocol(name="range", metadata=b"")]
    classic = {"session_timeout_ms": 600_000, "protocol_type": "any", "protocols": protocols}
    for request in (
        m.ShareGroupHeartbeatRequest(group_id="workers", **who),
        m.ConsumerGroupHeartbeatRequest(
            group_id="new", rebalance_timeout_ms=600_000, topic_partitions=[], instance_id="i", **who
        ),
        m.JoinGroupRequest(group_id="static", group_instance_id="i", rebalance_timeout_ms=600_000, **classic),
    ):
        assert worst(sharing.ask(wire, request)) == 0
    sharing.ask(wire, m.JoinGroupRequest(group_id="joining", rebalance_timeout_ms=600_000, **classic))
    assert streaming.Thread(wire, "streams", streaming.part("jobs")).join() == 0
    assert wire.commit("only-offsets", "jobs", 0) == 0


def change_all_metadata(wire):
    wire.create_topic("__mine")
    wire.create_user("bob")
    wire.allow("bob", Operation.READ, ResourceType.TOPIC, "jobs")
    kind = m.IncrementalAlterConfigsRequest
    for resource, name, setting, value in SETTINGS:
        configs = [kind.AlterableConfig(name=setting, value=value)]
        change = kind.AlterConfigsResource(resource_type=resource, resource_name=name, configs=configs)
        assert worst(sharing.ask(wire, kind(resources=[change]))) == 0
    kind = m.AlterClientQuotasRequest
    entity = [kind.EntityData(entity_type="user", entity_name="bob")]
    quota = kind.EntryData(entity=entity, ops=[kind.OpData(key="producer_byte_rate", value=1.0)])
    for request in (kind(entries=[quota]), m.CreateDelegationTokenRequest(max_lifetime_ms=-1)):
        assert worst(sharing.ask(wire, request)) == 0


def seen_by_clients(wire):
    resources = [
        m.DescribeConfigsRequest.DescribeConfigsResource(
            resource_type=resource, resource_name=name, configuration_keys=None
        )
        for resource, name, *_ in SETTINGS
    ]
    acls = m.DescribeAclsRequest(
        resource_type_filter=1,
        resource_name_filter=None,
        pattern_type_filter=1,
        principal_filter=None,
        host_filter=None,
        operation=1,
        permission_type=1,
    )
    topics = wire.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=None)).topics
    return [{topic.name for topic in topics if not topic.is_internal}, wire.values("jobs")] + [
        sharing.ask(wire, request)
        for request in (
            m.ListGroupsRequest(),
            m.ListTransactionsRequest(),
            m.DescribeConfigsRequest(resources=resources),
            m.DescribeClientQuotasRequest(),
            m.DescribeUserScramCredentialsRequest(users=None),
            m.DescribeDelegationTokenRequest(owners=None),
            acls,
        )
    ]


def test_fixture_broker_reset_leaves_no_state_of_any_kind(broker, wire):
    for module in pkgutil.walk_packages(rivven.__path__, "rivven."):
        if module.name.endswith((".service", ".coordinator")):
            importlib.import_module(module.name)
    machines = [kind for kind in Coordinator.__subclasses__() if kind.__module__.startswith("rivven.")]
    families = [family for family in FAMILIES if family not in broker_reset.GOING_ON]
    first = seen_by_clients(wire)
    join_groups_of_every_kind(wire)
    in_transaction(broker, "done", b"1").commit_transaction(30)
    unfinished = in_transaction(broker, "open", b"2")
    consumer = Consumer(broker.settings_for("confluent") | {"group.id": "staged"})
    offsets = [TopicPartition("jobs", 0, 1)]
    unfinished.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 30)
    consumer.close()
    change_all_metadata(wire)
    admin = Admin(**broker.settings_for("rivven"))
    admin.register_schema("jobs-value", '"string"')
    admin.apply_data_rules([{"name": "valid", "topics": ["jobs"], "type": "Validate", "config": {}}])
    # A new family or machine fails here until this test leaves something in it, and `resetting` removes that.
    assert (
        set(broker._send_command("left")["left"])
        == {kind.__name__ for kind in families + machines} - OUT_OF_REACH
    )
    assert broker.reset() == 5
    assert seen_by_clients(wire) == first
    assert streaming.Thread(wire, "workers", streaming.part("jobs")).join() == 0


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_fixture_broker_reset_removes_a_running_consumers_group_and_offsets(broker, wire, protocol):
    wire.produced("jobs", b"1")
    own = {"group.id": "g", "group.protocol": protocol, "auto.offset.reset": "earliest"}
    consumer = Consumer(broker.settings_for("confluent") | own | {"enable.auto.commit": False})
    consumer.subscribe(["jobs"])
    consumer.commit(until(lambda: consumer.poll(0.1)), asynchronous=False)
    assert broker.reset() >= 1
    consumer.close()
    assert wire.committed("g", "jobs").committed_offset == -1


def test_fixture_broker_records_stop_at_the_last_stable_offset(broker, wire, tmp_path):
    file = tmp_path / "client.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in broker.settings_for("confluent").items()))

    def consumed(*options):
        done = execute([RIVVEN, "--command-config", file, "consume", "jobs", "--exit-at-end", *options])
        assert done.returncode == 0, done.stderr
        return done.stdout.split()

    producer = in_transaction(broker, "shop", b"committed")
    for end, value in ((producer.commit_transaction, b"aborted"), (producer.abort_transaction, b"open")):
        end(30)
        assert [record.value for record in broker.records("jobs")] == [b"committed"]
        producer.begin_transaction()
        producer.produce("jobs", value)
        assert producer.flush(30) == 0
    behind = wire.produced("jobs", b"behind")
    assert [record.value for record in broker.records("jobs")] == [b"committed"]
    assert consumed("--from-beginning") == consumed("--from-beginning", "--group", "g") == ["committed"]
    assert wire.commit("g", "jobs", behind) == 0
    assert consumed() == consumed("--offset", str(behind)) == consumed("--group", "g") == []
    following = RecordReader(broker.connection(), ["jobs"], start=Start("latest"))
    producer.commit_transaction(30)
    assert next(iter(following)).value == b"open"
    following.close()
    file.write_text(file.read_text() + "isolation.level=read_uncommitted")
    assert consumed("--from-beginning") == ["committed", "aborted", "open", "behind"]


SCOPES = """
import pytest
from rivven_client.admin.topics import create_topic, list_topics

pytestmark = pytest.mark.rivven(topics=["of-module"])


def names(broker):
    return [topic.name for topic in list_topics(broker.connection())]


@pytest.mark.rivven(topics=["of-class"])
class TestShop:
    @pytest.mark.parametrize("left", [[], ["x0"]])
    def test_shares(self, rivven_broker_class, rivven_broker_module, rivven_broker_session, left):
        brokers = rivven_broker_class, rivven_broker_module, rivven_broker_session
        assert list(map(names, brokers)) == [["of-class", *left], ["of-module", *left], left]
        for broker in brokers:
            create_topic(broker.connection(), f"x{len(left)}", 1, {}, validate_only=False)


def test_others(rivven_broker, rivven_broker_module, rivven_broker_factory):
    assert names(rivven_broker) == ["of-module"]
    assert names(rivven_broker_module) == ["of-module", "x0", "x1"]
    assert names(rivven_broker_factory(topics=["made"])) == ["made"]
"""


@pytest.mark.nightly
def test_broker_fixtures_of_wider_scopes_are_shared_and_stop_with_their_scope(tmp_path):
    run_tests(tmp_path, {"test_shop.py": SCOPES}, "0")


@pytest.mark.slow
def test_fixture_broker_accepts_a_single_string_as_one_topic_or_one_action():
    with Broker(
        topics="orders", users={"ann": "secret"}, allow={"ann": {"topic:orders": "produce"}}
    ) as broker:
        producer, errors = Producer(broker.settings_for("confluent", user="ann")), []
        producer.produce("orders", b"one", on_delivery=lambda error, _: errors.append(error))
        producer.flush(60)
        assert (broker.topics, errors) == ({"orders": 1}, [None])
