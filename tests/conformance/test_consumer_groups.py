"""Groups of the new protocol over the wire. Tests that take `either` also run against Apache Kafka."""

from uuid import uuid4

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh
from tests.conformance.in_a_namespace import NO_GROUP_ID
from tests.conformance.member import Member, classic_join, configure, described, first_member, listed
from tests.conformance.transactional import Transactional, settled, stable_offset, worst
from tests.shipped.trail import events
from tests.shipped.waiting import until

SETTINGS = {
    "group.consumer.max.size": 3,
    "group.consumer.min.session.timeout.ms": 100,
    "group.consumer.min.heartbeat.interval.ms": 10,
}


def test_consumer_group_reassigns_a_partition_only_after_its_owner_revoked_it(either):
    name, first = first_member(either)
    second, old, (topic_id,) = Member(either, name, name), first.epoch, first.assigned
    assert second.join() == 0
    first.wait_for(2)
    assert (second.beat(), second.partitions, first.epoch) == (0, [], old)
    assert listed(either, name, types_filter=["Consumer"]) == ("consumer", "Reconciling")
    assert listed(either, name, types_filter=["classic"]) is None
    assert first.acknowledge() == second.beat() == 0
    assert sorted(first.partitions + second.partitions) == [0, 1, 2, 3]
    group = described(either, name)
    assert (group.group_state, group.assignor_name, group.group_epoch) == ("Stable", "uniform", old + 1)
    assert (first.beat(), first.answer.assignment, first.answer.heartbeat_interval_ms) == (0, None, 5_000)

    assert first.beat(member_epoch=old) == first.beat(member_epoch=old + 2) == E.FENCED_MEMBER_EPOCH
    assert first.acknowledge(member_epoch=old) == first.commit(topic_id, first.partitions[0], old) == 0
    assert (
        first.commit(topic_id, second.partitions[0], old)
        == first.offsets(old).error_code
        == E.STALE_MEMBER_EPOCH
    )
    assert first.commit(topic_id, 0, first.epoch, 8, name) == E.UNSUPPORTED_VERSION
    assert (
        first.commit(uuid4(), 0, first.epoch)
        == worst(first.offsets(first.epoch, uuid4()))
        == E.UNKNOWN_TOPIC_ID
    )
    (topic,) = first.offsets(first.epoch).topics
    assert (topic.topic_id, topic.partitions[0].committed_offset) == (topic_id, 7)


@pytest.mark.medium
def test_consumer_group_can_be_changed_by_a_non_member_only_when_empty(either):
    name, member = first_member(either)
    delete, kind = m.DeleteGroupsRequest(groups_names=[name]), m.OffsetDeleteRequest
    topics = [kind.OffsetDeleteRequestTopic(name=name, partitions=[kind.OffsetDeleteRequestPartition()])]
    assert worst(settled(either, 0, kind(group_id=name, topics=topics))) == E.GROUP_SUBSCRIBED_TO_TOPIC
    assert (either.commit(name, name, 1), worst(settled(either, 2, delete))) == (
        E.UNKNOWN_MEMBER_ID,
        E.NON_EMPTY_GROUP,
    )
    assert worst(settled(either, 6, m.DescribeGroupsRequest(groups=[name]))) == E.GROUP_ID_NOT_FOUND
    assert (member.beat(member_epoch=-1), member.epoch, listed(either, name)) == (
        0,
        -1,
        ("consumer", "Empty"),
    )
    assert either.commit(name, name, 1) == worst(settled(either, 2, delete)) == 0
    assert (described(either, name).error_code, stable_offset(either, name, name)) == (
        E.GROUP_ID_NOT_FOUND,
        -1,
    )


@pytest.mark.medium
def test_static_member_gets_its_partitions_back_after_rejoining(either):
    name, first = first_member(either, instance_id="i", server_assignor="range")
    second, epoch = Member(either, name, **first.fields), first.epoch
    assert second.join() == E.UNRELEASED_INSTANCE_ID
    assert first.beat(member_epoch=-2) == second.join() == 0
    assert (second.epoch, second.partitions, described(either, name).assignor_name) == (
        epoch,
        [0, 1, 2, 3],
        "range",
    )
    assert first.beat(member_epoch=epoch) == E.FENCED_INSTANCE_ID
    remove = m.LeaveGroupRequest(
        group_id=name, members=[m.LeaveGroupRequest.MemberIdentity(group_instance_id="i")]
    )
    assert (worst(settled(either, 5, remove)), second.beat()) == (0, E.UNKNOWN_MEMBER_ID)


def test_consumer_group_member_that_does_not_revoke_partitions_is_removed(either):
    name, first = first_member(either, rebalance_timeout_ms=50)
    second = Member(either, name, name)
    assert second.join() == 0
    until(lambda: first.beat() == E.UNKNOWN_MEMBER_ID)
    second.wait_for(4)


def test_invalid_consumer_group_joins_are_refused(either):
    member = Member(either, fresh(), "t")
    wrong = {"group_id": "", "member_id": "", "instance_id": " ", "rack_id": "", "member_epoch": -2}
    wrong |= {"rebalance_timeout_ms": -1, "topic_partitions": None, "subscribed_topic_names": None}
    for field, value in wrong.items():
        assert member.join(**{field: value}) == (NO_GROUP_ID if field == "group_id" else E.INVALID_REQUEST), (
            field
        )
    assert member.join(server_assignor="sticky") == E.UNSUPPORTED_ASSIGNOR
    assert member.join(subscribed_topic_regex="(") == E.INVALID_REGULAR_EXPRESSION
    assert listed(either, member.group) is None
    assert classic_join(either, member.group, protocol_type="connect").error_code == 0
    assert member.join() == E.GROUP_ID_NOT_FOUND


def test_empty_group_can_change_its_protocol_type_and_keeps_its_offsets(either):
    name, member = first_member(either)
    assert classic_join(either, name, protocol_type="connect").error_code == E.INCONSISTENT_GROUP_PROTOCOL
    assert member.commit(*member.assigned, 0, member.epoch) == member.beat(member_epoch=-1) == 0
    joined = classic_join(either, name, name)
    assert (joined.leader, listed(either, name)[0]) == (joined.member_id, "classic")
    assert worst(settled(either, 2, m.LeaveGroupRequest(group_id=name, member_id=joined.member_id))) == 0
    assert (member.join(), listed(either, name)[0], stable_offset(either, name, name)) == (0, "consumer", 7)


def test_transactional_offset_commit_is_fenced_by_the_member_epoch(either):
    name, member = first_member(either)
    producer = Transactional(either)
    assert producer.coordinator() and producer.init() == 0
    for member_id, epoch, code in (
        ("other", member.epoch, E.UNKNOWN_MEMBER_ID),
        (member.id, member.epoch - 1, E.ILLEGAL_GENERATION),
        (member.id, member.epoch, 0),
        ("", -1, 0),
    ):
        assert producer.send_offset(name, name, 3, member_id=member_id, generation_id=epoch) == code
    assert producer.end() == 0
    until(lambda: stable_offset(either, name, name) == 3)


def test_consumer_group_settings_are_validated_applied_and_listed(either):
    name, member = first_member(either)
    for wrong in ({"session_timeout": 60_001}, {"heartbeat_interval": "x"}, {"other": 1}):
        assert configure(either, name, **wrong) == E.INVALID_CONFIG
    assert configure(either, name, heartbeat_interval=6_000) == 0
    until(lambda: member.beat() == 0 and member.answer.heartbeat_interval_ms == 6_000)
    keys = ["consumer.heartbeat.interval.ms", "consumer.session.timeout.ms"]
    asked = m.DescribeConfigsRequest.DescribeConfigsResource(
        resource_type=32, resource_name=name, configuration_keys=keys
    )
    (result,) = settled(either, 4, m.DescribeConfigsRequest(resources=[asked])).results
    assert {(each.value, each.config_source) for each in result.configs} == {("6000", 8), ("45000", 5)}
    resources = settled(either, 1, m.ListConfigResourcesRequest(resource_types=[32])).config_resources
    assert name in [each.resource_name for each in resources]
    assert configure(either, name, heartbeat_interval=None) == 0
    until(lambda: member.beat() == 0 and member.answer.heartbeat_interval_ms == 5_000)


def test_a_silent_member_is_removed_after_its_groups_timeout(admin):
    name, member = first_member(admin)
    assert configure(admin, name, session_timeout=100) == E.INVALID_CONFIG
    assert configure(admin, name, session_timeout=100, heartbeat_interval=10) == member.beat() == 0
    until(lambda: listed(admin, name) == ("consumer", "Empty"))
    assert member.beat() == E.UNKNOWN_MEMBER_ID


def test_consumer_groups_enforce_limits_on_members_subscriptions_and_id_length(admin):
    name, member = first_member(admin)
    assert [Member(admin, name).join() for _ in range(3)] == [0, 0, E.GROUP_MAX_SIZE_REACHED]
    assert classic_join(admin, name).error_code == E.GROUP_MAX_SIZE_REACHED
    assert [member.join(subscribed_topic_names=["t"] * size) for size in (20_000, 20_001)] == [
        0,
        E.INVALID_REQUEST,
    ]
    assert [member.join(subscribed_topic_regex="t" * size) for size in (4_096, 4_097)] == [
        0,
        E.INVALID_REGULAR_EXPRESSION,
    ]
    assert [configure(admin, "g" * size, session_timeout=50_000) for size in (1_000, 1_001)] == [
        0,
        E.INVALID_REQUEST,
    ]


def test_group_member_is_assigned_only_topics_that_it_may_describe(admin, plain, user):
    name = fresh()
    secret, public = admin.create_topic(f"{name}-secret", 4), f"{name}-public"
    admin.allow(user.user, Operation.READ, ResourceType.GROUP, name)
    admin.allow(user.user, Operation.READ, ResourceType.TOPIC, public)
    with Client(plain.as_user(user)) as client:
        mighty, modest = (Member(each, name, subscribed_topic_regex=f"{name}-.*") for each in (admin, client))
        assert modest.join(subscribed_topic_names=[secret]) == E.TOPIC_AUTHORIZATION_FAILED
        assert modest.join() == mighty.join() == 0
        assert (modest.partitions, mighty.partitions) == ([], [0, 1, 2, 3])
        assert worst(described(client, name)) == E.TOPIC_AUTHORIZATION_FAILED
        assert secret not in repr(described(client, name))
        assert configure(client, name, session_timeout=50_000) == E.GROUP_AUTHORIZATION_FAILED
        admin.create_topic(public)
        assert (modest.beat(), modest.assigned) == (0, {admin.topic_id(public): [0]})

        assert mighty.beat(member_epoch=-1) == 0
        joined = classic_join(client, name, secret)
        sync = m.SyncGroupRequest(
            group_id=name, generation_id=joined.generation_id, member_id=joined.member_id
        )
        assert settled(client, 3, sync).assignment == bytes(10)
        admin.revoke_all(user.user)
        admin.allow(user.user, Operation.READ, ResourceType.GROUP, name)
        assert (modest.beat(), modest.assigned) == (0, {})


def test_group_settings_and_denials_are_audited_and_heartbeats_count_for_quotas(admin, broker, plain, user):
    name, kind = fresh(), m.AlterClientQuotasRequest
    replace = m.AlterConfigsRequest
    configs = [replace.AlterableConfig(name="consumer.session.timeout.ms", value="50000")]
    resource = replace.AlterConfigsResource(resource_type=32, resource_name=name, configs=configs)
    assert worst(settled(admin, 2, replace(resources=[resource]))) == 0
    changes = [each for each in events(broker) if each["event_type"] == "config_change"]
    assert [each["result"] for each in changes if each["resource"] == f"group:{name}"] == [
        "intent",
        "success",
    ]
    admin.allow(user.user, Operation.READ, ResourceType.GROUP, name)
    with Client(plain.as_user(user)) as client:
        assert Member(client, name, name).join() == E.TOPIC_AUTHORIZATION_FAILED
        until(lambda: f"topic:{name}" in [each["resource"] for each in events(broker)])
        quota = kind.EntryData(
            entity=[kind.EntityData(entity_type="user", entity_name=user.user)],
            ops=[kind.OpData(key="request_percentage", value=0.01)],
        )
        assert worst(settled(admin, 1, kind(entries=[quota]))) == 0
        member = Member(client, name)
        until(lambda: member.join() == 0 and member.answer.throttle_time_ms)


def test_consumer_group_assignment_follows_changes_of_the_topic(admin):
    name, member = first_member(admin)
    more = m.CreatePartitionsRequest.CreatePartitionsTopic(name=name, count=5, assignments=None)
    assert worst(settled(admin, 3, m.CreatePartitionsRequest(topics=[more], timeout_ms=10_000))) == 0
    assert (member.beat(), len(member.partitions)) == (0, 5)
    assert admin.delete_topic(name) == 0
    admin.create_topic(name)
    assert (member.beat(), member.acknowledge(), member.assigned) == (0, 0, {admin.topic_id(name): [0]})


@pytest.mark.medium
def test_consumer_group_members_are_unaffected_by_a_broker_kill(admin, broker, plain):
    name, first = first_member(admin)
    second = Member(admin, name, subscribed_topic_regex=name)
    assert second.join() == first.beat() == configure(admin, name, heartbeat_interval=77) == 0
    before = described(admin, name)
    broker.kill()
    broker.start()
    with Client(plain) as client:
        first.client = second.client = client
        assert (first.beat(), second.beat(), described(client, name)) == (0, 0, before)
        assert first.acknowledge() == second.beat() == 0
        assert (len(second.partitions), second.answer.heartbeat_interval_ms) == (2, 77)


@pytest.mark.nightly
def test_apache_kafka_can_read_rivvens_consumer_group_records(admin, broker, java):
    name, _ = first_member(admin)
    assert classic_join(admin, name, name).error_code == 0
    topic_id = str(admin.topic_id("__consumer_offsets"))
    segments = [str(path) for path in broker.directory.rglob("*.log") if topic_id in str(path)]
    done = java.tool(
        "org.apache.kafka.tools.DumpLogSegments", "--offsets-decoder", "--files", ",".join(segments)
    )
    assert done.returncode == 0 and "Error" not in done.stdout + done.stderr, done.stderr
    for text in (
        '"epoch":3',
        '"assignmentEpoch":3,"assignmentTimestamp":1',
        '"classicMemberMetadata":null',
        '"sessionTimeoutMs":600000,"supportedProtocols":[{"name":"range"',
        '"partitions":[0,1,2,3],"assignmentEpochs":[2,2,2,2]',
    ):
        assert any(name in line and text in line for line in done.stdout.splitlines()), text
