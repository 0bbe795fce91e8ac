"""To its clients a namespace is a Kafka cluster of its own. Three of them and the root use the same names."""

import asyncio
import subprocess
from contextlib import ExitStack, closing
from dataclasses import replace

import aiokafka
import kafka
import pytest
from confluent_kafka import Producer

from rivven.api.tenant_settings import BROKER_SETTINGS_SHOWN
from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from tests.conformance import sharing, streaming
from tests.conformance.client import Client, batch, fetch_request, fresh
from tests.conformance.member import Member, configure, described
from tests.conformance.sharing import ask
from tests.conformance.transactional import Transactional, settled, stable_offset, worst
from tests.features.tenants.clients import alter, first, subscribed
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

REALMS = "", "acme/prod", "acme/dev", "zeta/prod"
STORAGE = 10**9


@pytest.fixture(scope="module")
def logins(tmp_path_factory):
    settings = {"auto.create.topics.enable": True, "group.consumer.heartbeat.interval.ms": 500}
    limits = {"tenants": {"topic_limits": {"retention.ms": {"min": 1000, "max": 10**9}}}}
    with ShippedBroker(
        tmp_path_factory.mktemp("broker"), settings=settings, extra=limits
    ).unharmed() as broker:
        acme = make_tenant(broker, "acme", ("prod", "dev"))
        zeta = make_tenant(broker, "zeta", quotas={"storage": STORAGE})
        made = broker.connection(), acme.connection(), acme.connection("dev"), zeta.connection()
        yield dict(zip(REALMS, made, strict=True))


@pytest.fixture(scope="module")
def clients(logins):
    with ExitStack() as stack:
        yield {realm: stack.enter_context(Client(logins[realm])) for realm in REALMS}


@pytest.fixture
def own(clients):
    return clients["acme/prod"]


@pytest.fixture
def name(clients):
    """A topic that every realm has, whose one record says whose it is."""
    name = fresh()
    for realm, client in clients.items():
        client.produced(client.create_topic(name), f"of {realm}".encode())
    return name


def settings_of(client, kind, resource):
    request = m.DescribeConfigsRequest
    asked = request.DescribeConfigsResource(
        resource_type=kind, resource_name=resource, configuration_keys=None
    )
    return ask(client, request(resources=[asked])).results[0]


def test_librdkafka_uses_same_named_transactions_and_groups_in_separate_namespaces(logins, name):
    producers = {realm: Producer(logins[realm].librdkafka() | {"transactional.id": name}) for realm in REALMS}
    for realm, producer in producers.items():
        producer.init_transactions()
        producer.begin_transaction()
        producer.produce(name, f"in {realm}".encode())
        producer.flush()
    for realm, producer in producers.items():
        producer.commit_transaction()
        with subscribed(logins[realm], name, f"^{name}$", "consumer") as consumer:
            assert [first(consumer)[1].decode() for _ in range(2)] == [f"of {realm}", f"in {realm}"]


def test_kafka_python_aiokafka_and_kcat_read_only_their_own_namespace(logins, name, kcat, tmp_path):
    async def with_aiokafka(login, group):
        async with aiokafka.AIOKafkaConsumer(name, **group, **login.aiokafka()) as consumer:
            return (await consumer.getone()).value

    for realm in "acme/prod", "zeta/prod":
        login, expected = logins[realm], f"of {realm}".encode()
        group = {"group_id": name, "auto_offset_reset": "earliest", "enable_auto_commit": False}
        with closing(kafka.KafkaConsumer(name, **group, **login.kafka_python())) as consumer:
            assert next(consumer).value == expected
        assert asyncio.run(with_aiokafka(login, group)) == expected
        command = [kcat, "-F", login.librdkafka_file(tmp_path / "kcat"), "-Cq", "-c1", "-t", name]
        assert subprocess.run(command, capture_output=True, timeout=60, check=True).stdout.strip() == expected


def test_classic_group_in_a_namespace_keeps_offsets_when_moving_to_the_new_protocol(logins, own, name):
    with subscribed(logins["acme/prod"], name, name) as classic:
        assert first(classic) == (name, b"of acme/prod")
        classic.commit(asynchronous=False)
        kind = m.OffsetDeleteRequest
        topic = kind.OffsetDeleteRequestTopic(name=name, partitions=[kind.OffsetDeleteRequestPartition()])
        assert worst(ask(own, kind(group_id=name, topics=[topic]))) == E.GROUP_SUBSCRIBED_TO_TOPIC
        newer = Member(own, name, fresh())
        assert newer.join() == 0
        until(lambda: classic.poll(0.1) is None and described(own, name).group_state == "Stable")
        (member,) = (each for each in described(own, name).members if each.member_id != newer.id)
        assert member.subscribed_topic_names == [name]
        own.produced(name, b"later")
        assert first(classic) == (name, b"later")


def test_pattern_subscription_finds_old_and_new_topics_of_its_own_namespace_only(clients):
    stem = fresh()
    members = {
        realm: Member(client, stem, subscribed_topic_regex=f"{stem}.*") for realm, client in clients.items()
    }
    for realm, member in members.items():
        assert member.join() == 0
        topic_id = clients[realm].topic_id(clients[realm].create_topic(stem + "-new"))
        member.wait_for(1)
        assert list(member.assigned) == [topic_id]


def test_kafka_listings_show_only_names_of_the_callers_namespace(clients):
    made = {realm: fresh() for realm in REALMS}
    for realm, client in clients.items():
        name = client.create_topic(made[realm])
        assert client.commit(name, name, 0) == Transactional(client, name).init() == 0
        assert configure(client, name, session_timeout=50_000) == 0
    for realm, client in clients.items():
        topics = ask(client, m.MetadataRequest(topics=None)).topics
        pages = m.DescribeTopicPartitionsRequest(response_partition_limit=1000)
        matching = m.ListTransactionsRequest(transactional_id_pattern="t.*")
        resources = ask(client, m.ListConfigResourcesRequest()).config_resources
        for listed in (
            [each.name for each in topics],
            [each.name for each in ask(client, pages).topics],
            [each.name for each in ask(client, m.DescribeLogDirsRequest(topics=None)).results[0].topics],
            [each.group_id for each in ask(client, m.ListGroupsRequest()).groups],
            [each.transactional_id for each in ask(client, matching).transaction_states],
            *([each.resource_name for each in resources if each.resource_type == kind] for kind in (2, 32)),
        ):
            assert set(listed) & set(made.values()) == {made[realm]}
        internal = {each.name for each in topics} & {"__consumer_offsets", "__transaction_state"}
        assert bool(internal) == (realm == "")


def test_topic_id_of_another_namespace_is_unknown_even_with_every_right(clients, own, name):
    topic_id, kind = own.topic_id(name), m.DeleteTopicsRequest
    for client in clients[""], clients["acme/dev"]:
        doomed = kind(topics=[kind.DeleteTopicState(name=None, topic_id=topic_id)], timeout_ms=10_000)
        assert worst(ask(client, doomed)) == E.UNKNOWN_TOPIC_ID
    assert own.values(name) == [b"of acme/prod"]


def test_topic_or_group_name_that_imitates_a_tenant_prefix_reaches_no_other_namespace(clients, own, name):
    for number in range(1, 10):
        spelled = f"@acme/prod.{number}/{name}"
        for client in clients[""], clients["zeta/prod"]:
            assert client.describe_topic(spelled).error_code == E.INVALID_TOPIC_EXCEPTION
            assert client.try_create_topic(spelled).error_code == E.INVALID_TOPIC_EXCEPTION
            assert client.commit(spelled, name, 1) == 0
            assert spelled in [each.group_id for each in ask(client, m.ListGroupsRequest()).groups]
    assert own.committed(name, name).committed_offset == -1


def test_offset_commit_cannot_join_a_transaction_of_another_namespace(clients, own, name):
    victim = Transactional(own, name)
    groups = [f"{name}-{number}" for number in range(12)]  # Some of them share a partition with the victim's.
    assert victim.init() == 0
    assert not any(victim.send_offset(group, name, 1) for group in groups)
    other = Transactional(clients["zeta/prod"], name, producer=(victim.id, victim.epoch))
    for group in groups:
        assert worst(settled(other.client, 4, other.offset_request(group, name, 7))) != 0
    assert victim.send_offset(groups[0], name, 2) == victim.end() == 0
    until(lambda: stable_offset(own, groups[0], name) == 2)
    assert {stable_offset(other.client, group, name) for group in groups} == {-1}


def test_name_length_limits_do_not_count_the_namespace_prefix(own):
    topic = own.create_topic(fresh().ljust(249, "n"))
    assert own.try_create_topic(topic + "n").error_code == E.INVALID_TOPIC_EXCEPTION
    assert [own.produce(topic, batch(b"v")).base_offset for _ in range(3)] == [0, 1, 2]
    assert sharing.Sharer(own, topic).joined.error_code == 0
    assert (own.commit("g" * 32_000, topic, 1), own.commit("g" * 32_001, topic, 1)) == (0, E.INVALID_GROUP_ID)
    assert [Transactional(own, "x" * size).init() for size in (1024, 1025)] == [0, E.INVALID_REQUEST]
    assert configure(own, "g" * 1000, session_timeout=50_000) == 0
    assert own.commit("", topic, 1) == E.GROUP_AUTHORIZATION_FAILED


def test_topic_creation_in_a_namespace_behaves_as_in_a_separate_cluster(clients, own):
    name = fresh()
    assert own.metadata(f"{name}.a", auto_create=True).topics[0].error_code == 0
    assert clients["acme/dev"].describe_topic(f"{name}.a").error_code == E.UNKNOWN_TOPIC_OR_PARTITION
    assert clients["acme/dev"].try_create_topic(f"{name}_a").error_code == 0
    for refused in f"{name}_a", "__consumer_offsets", "":
        answer = own.try_create_topic(refused)
        assert answer.error_code == E.INVALID_TOPIC_EXCEPTION
        assert "@" not in answer.error_message


def test_kafka_streams_in_a_namespace_gets_internal_topics_and_messages_without_prefix(clients, own, name):
    log, absent = f"{name}-changelog", fresh()
    thread = streaming.Thread(own, name, streaming.part(name, logs=[streaming.internal(log)]))
    assert thread.join() == 0
    assert "@" not in str(thread.statuses)
    until(lambda: thread.acknowledge() == 0 and thread.partitions == ["0_0"])
    assert thread.described().topology.subtopologies[0].state_changelog_topics[0].name == log
    assert clients[""].describe_topic(log).error_code == E.UNKNOWN_TOPIC_OR_PARTITION
    waiting = streaming.Thread(own, absent, streaming.part(absent))
    assert waiting.join() == 0
    assert f"source topics are missing: {absent}" in waiting.statuses.values()


def test_share_groups_and_share_sessions_are_separate_per_namespace(clients, name):
    sharers = {}
    for realm, client in clients.items():
        assert sharing.configure(client, name, auto_offset_reset="earliest") == 0
        sharers[realm] = sharer = sharing.Sharer(client, name)
        sharer.names = replace(sharer.names, member="same")
        assert sharer.beat().error_code == 0
        assert sharer.wait() == [(f"of {realm}".encode(), 1)]
    for sharer in sharers.values():
        sharer.acknowledge((0, 0, sharing.ACCEPT))
        assert worst(sharer.answer) == 0
        assert sharer.progress() == (1, 0)


def test_a_fetch_session_serves_only_its_namespace(clients, own, name):
    opening = fetch_request(name, 1)
    opening.session_epoch = 0
    going_on = m.FetchRequest(session_id=own.call(ApiKey.FETCH, 12, opening).session_id, session_epoch=1)
    assert clients["acme/dev"].call(ApiKey.FETCH, 12, going_on).error_code == E.FETCH_SESSION_ID_NOT_FOUND
    assert own.call(ApiKey.FETCH, 12, going_on).error_code == 0


def test_each_namespace_has_its_own_cluster_id_that_a_client_may_check(clients, logins):
    ids = {realm: client.metadata().cluster_id for realm, client in clients.items()}
    assert len(set(ids.values())) == len(REALMS)
    assert ask(clients["acme/dev"], m.DescribeClusterRequest(endpoint_type=1)).cluster_id == ids["acme/dev"]
    node_id, software = clients[""].metadata().brokers[0].node_id, {"client_software_name": "a"}

    def expecting(cluster_id):
        request = m.ApiVersionsRequest(
            cluster_id=cluster_id, node_id=node_id, client_software_version="1", **software
        )
        return clients["acme/dev"].call(ApiKey.API_VERSIONS, 5, request).error_code

    assert (expecting(ids["acme/dev"]), expecting(ids["acme/dev"][::-1])) == (0, E.REBOOTSTRAP_REQUIRED)


def test_describe_log_dirs_in_a_namespace_shows_a_fixed_path_sized_by_the_quota(clients, name):
    limited, free = (
        ask(clients[realm], m.DescribeLogDirsRequest(topics=None)).results[0]
        for realm in ("zeta/prod", "acme/prod")
    )
    used = sum(each.partition_size for topic in limited.topics for each in topic.partitions)
    assert (limited.log_dir, limited.total_bytes, limited.usable_bytes) == ("/data", STORAGE, STORAGE - used)
    assert (free.log_dir, free.total_bytes, free.usable_bytes) == ("/data", -1, -1)


def test_cluster_permission_in_one_namespace_does_not_reveal_the_tenants_audit_topic(logins):
    login = logins["acme/prod"]
    with Client(login.as_user(replace(login.account, user="alice@acme/default"))) as alice:
        until(lambda: "__rivven_audit" in str(ask(alice, m.DescribeLogDirsRequest(topics=None))))
        bob = alice.create_user()
        alice.allow(bob.user, Operation.ALL, ResourceType.CLUSTER, CLUSTER_NAME)
    with Client(login.as_user(replace(bob, user=f"{bob.user}@acme/default"))) as client:
        assert ask(client, m.DescribeLogDirsRequest(topics=None)).results[0].topics == []
        assert ask(client, m.ListConfigResourcesRequest(resource_types=[2])).config_resources == []


def test_tenant_cannot_change_broker_settings_or_exceed_operator_topic_limits(clients, own, name):
    node = str(own.metadata().brokers[0].node_id)
    shown = {each.name: each.read_only for each in settings_of(own, 4, node).configs}
    assert shown == dict.fromkeys(BROKER_SETTINGS_SHOWN, True)
    assert alter(own, 4, "", "log.retention.ms", "1") == E.CLUSTER_AUTHORIZATION_FAILED
    assert alter(own, 16, "all", "interval.ms", "1000") == E.CLUSTER_AUTHORIZATION_FAILED
    assert settings_of(own, 16, "all").error_code == E.CLUSTER_AUTHORIZATION_FAILED
    assert alter(own, 2, name, "encryption.key", "other") == E.POLICY_VIOLATION
    assert own.try_create_topic(fresh(), encryption_enabled="true").error_code == E.POLICY_VIOLATION
    codes = [alter(own, 2, name, "retention.ms", value) for value in ("999", "-1", "soon", "100000000")]
    assert codes == [E.POLICY_VIOLATION, E.POLICY_VIOLATION, E.INVALID_CONFIG, 0]
    assert "retention.ms" in own.try_create_topic(fresh(), retention_ms="1").error_message
    assert alter(clients[""], 2, name, "retention.ms", "-1") == 0
