"""Streams groups over the wire. Tests that take `either` also run against Apache Kafka."""

import pytest

from rivven.errors import ErrorCode as E
from rivven.groups.streams.topology import StreamsStatus
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType
from tests.cli.operating import Cli
from tests.conformance.client import Client, batch, fresh
from tests.conformance.in_a_namespace import for_the_admin_api
from tests.conformance.member import Member, classic_join, described, listed
from tests.conformance.sharing import configure
from tests.conformance.streaming import (
    Beat,
    Thread,
    converge,
    first_thread,
    internal,
    joining,
    part,
    stateful,
)
from tests.conformance.transactional import Transactional, settled, worst
from tests.shipped.trail import events
from tests.shipped.waiting import until

SETTINGS = {
    "group.streams.max.size": 3,
    "group.streams.min.session.timeout.ms": 100,
    "group.streams.min.heartbeat.interval.ms": 10,
    "group.streams.heartbeat.interval.ms": 50,
    "group.streams.initial.rebalance.delay.ms": 0,
}


@pytest.mark.medium
def test_streams_task_is_reassigned_only_after_its_owner_revoked_it(either):
    name, first = first_thread(either)
    second, old, topic_id = stateful(either, name), first.epoch, either.topic_id(name)
    assert second.join() == 0
    first.wait_for(1)
    assert (second.beat(), second.partitions, first.epoch) == (0, [], old)
    assert listed(either, name, types_filter=["Streams"]) == ("streams", "Reconciling")
    assert first.acknowledge() == second.beat() == 0
    assert sorted(first.partitions + second.partitions) == ["0_0", "0_1"]
    assert (first.beat(), first.answer.active_tasks, first.described().group_state) == (0, None, "Stable")
    assert first.beat(member_epoch=first.epoch + 1) == E.FENCED_MEMBER_EPOCH
    assert first.beat(member_id="other") == E.UNKNOWN_MEMBER_ID

    kept = int(first.partitions[0][-1])
    assert first.commit(topic_id, kept, old) == second.commit(topic_id, 1 - kept, second.epoch) == 0
    assert first.commit(topic_id, 1 - kept, old) == first.offsets(old).error_code == E.STALE_MEMBER_EPOCH
    assert either.commit(name, name, 1) == E.UNKNOWN_MEMBER_ID
    assert Member(either, name, name).join() == worst(described(either, name)) == E.GROUP_ID_NOT_FOUND
    assert classic_join(either, name, name).error_code == E.INCONSISTENT_GROUP_PROTOCOL

    delete = m.DeleteGroupsRequest(groups_names=[name])
    assert worst(settled(either, 2, delete)) == E.NON_EMPTY_GROUP
    assert first.beat(member_epoch=-1, shutdown_application=True) == second.beat() == 0
    assert StreamsStatus.SHUTDOWN_APPLICATION in second.statuses
    assert second.beat(member_epoch=-1) == first.join() == 0
    assert StreamsStatus.SHUTDOWN_APPLICATION not in first.statuses
    assert first.beat(member_epoch=-1) == worst(settled(either, 2, delete)) == 0
    assert (listed(either, name), worst(first.described())) == (None, E.GROUP_ID_NOT_FOUND)


def test_streams_internal_topics_are_sized_from_the_topology(either):
    name, small = fresh(), either.create_topic(partitions=2)
    joined, free, fixed, log = (f"{name}-{suffix}" for suffix in "abcd")
    together = Beat.CopartitionGroup(source_topics=[0], repartition_source_topics=[0])
    thread = Thread(
        either,
        name,
        part(name, writes=[joined, free, fixed]),
        part(small, key="1", reads=[internal(joined)], copartition_groups=[together]),
        part(
            key="2",
            reads=[internal(free), internal(fixed, 4)],
            logs=[internal(log, cleanup_policy="compact")],
        ),
    )
    assert thread.join() == 0 and name in thread.statuses[StreamsStatus.MISSING_SOURCE_TOPICS]
    assert listed(either, name) == ("streams", "NotReady")
    either.create_topic(name, 3)
    thread.wait_for(3 + 2 + 4)
    assert [len(either.describe_topic(each).partitions) for each in (joined, free, fixed, log)] == [
        2,
        3,
        4,
        4,
    ]
    assert either.produce(log, batch(b"v", keys=[None])).error_code == E.INVALID_RECORD
    assert thread.described().topology.subtopologies[2].state_changelog_topics[0].partitions == 4

    unequal = part(name, small, copartition_groups=[Beat.CopartitionGroup(source_topics=[0, 1])])
    for wrong in (unequal, part(name, logs=[internal(log)])):
        other = Thread(either, fresh(), wrong)
        assert other.join() == 0 and StreamsStatus.INCORRECTLY_PARTITIONED_TOPICS in other.statuses


@pytest.mark.medium
def test_streams_group_assigns_standbys_and_endpoints_and_drops_an_expired_member(admin):
    name, first = first_thread(admin, user_endpoint=Beat.Endpoint(host="a", port=65_000))
    second = stateful(admin, name, user_endpoint=Beat.Endpoint(host="b", port=1))
    assert configure(admin, name, "streams", num_standby_replicas=3) == E.INVALID_CONFIG
    assert second.join() == configure(admin, name, "streams", num_standby_replicas=2) == 0
    converge(first, second)
    assert (first.partitions, first.standbys) == (second.standbys, second.partitions) == (["0_0"], ["0_1"])
    assert {
        each.user_endpoint.host: [
            (own.topic, own.partitions) for own in each.active_partitions + each.standby_partitions
        ]
        for each in first.answer.partitions_by_user_endpoint
    } == {"a": [(name, [0]), (name, [1])], "b": [(name, [1]), (name, [0])]}
    known = {"endpoint_information_epoch": first.answer.endpoint_information_epoch}
    assert (first.beat(**known), first.answer.partitions_by_user_endpoint) == (0, None)

    producer = Transactional(admin)
    assert (
        producer.init()
        == producer.send_offset(name, name, 5, member_id=first.id, generation_id=first.epoch)
        == 0
    )
    assert (
        producer.send_offset(name, name, 6, member_id=second.id, generation_id=second.epoch - 1)
        == E.ILLEGAL_GENERATION
    )
    assert producer.end() == configure(admin, name, "streams", session_timeout_ms=100) == second.beat() == 0
    assert configure(admin, name, "streams", session_timeout_ms=60_000) == 0
    until(lambda: first.acknowledge(**known) == 0 and len(first.partitions) == 2)
    assert (first.standbys, len(first.answer.partitions_by_user_endpoint)) == ([], 1)
    until(lambda: admin.committed(name, name).committed_offset == 5)


def test_first_streams_assignment_is_delayed_and_follows_reported_task_offsets(admin):
    name = admin.create_topic(partitions=2)
    assert configure(admin, name, "streams", initial_rebalance_delay_ms=600_000) == 0
    for index in (1, 0):
        thread = Thread(
            admin,
            name,
            part(name),
            task_offsets=[Beat.TaskOffset(subtopology_id="0", partition=index, offset=9)],
        )
        assert (thread.join(), thread.partitions, [*thread.statuses]) == (
            0,
            [],
            [StreamsStatus.ASSIGNMENT_DELAYED],
        )
    for each in thread.described().members:
        assert each.target_assignment.active_tasks[0].partitions == [each.task_offsets[0].partition]


def test_streams_group_handles_static_members_and_topology_updates(admin):
    name, first = first_thread(admin, instance_id="i", process_id="p")
    again, changed, epoch = (
        stateful(admin, name, instance_id="i", process_id="p"),
        Thread(admin, name, part(name)),
        first.epoch,
    )
    assert (again.join(), changed.join()) == (E.UNRELEASED_INSTANCE_ID, E.STREAMS_INVALID_TOPOLOGY_EPOCH)
    assert first.beat(member_epoch=-2) == again.join() == 0
    assert (again.partitions, again.epoch, first.beat(member_epoch=epoch)) == (
        ["0_0", "0_1"],
        epoch,
        E.FENCED_INSTANCE_ID,
    )
    assert again.beat(process_id="q") == E.INVALID_REQUEST
    assert again.beat(member_epoch=-2) == changed.join(**joining(part(name), epoch=1)) == first.join() == 0
    converge(changed, first)
    assert (len(changed.partitions), first.partitions, [*first.statuses]) == (
        2,
        [],
        [StreamsStatus.STALE_TOPOLOGY],
    )
    assert [stateful(admin, name).join() for _ in range(2)] == [0, E.GROUP_MAX_SIZE_REACHED]


def test_stopped_streams_application_can_switch_protocol_and_keeps_its_offsets(admin):
    name, thread = first_thread(admin)
    assert thread.commit(admin.topic_id(name), 0, thread.epoch) == thread.beat(member_epoch=-1) == 0
    classic = classic_join(admin, name, name)
    assert (classic.error_code, listed(admin, name)[0], thread.join()) == (0, "classic", E.GROUP_ID_NOT_FOUND)
    assert worst(settled(admin, 1, m.LeaveGroupRequest(group_id=name, member_id=classic.member_id))) == 0
    assert (thread.join(), len(thread.partitions), admin.committed(name, name).committed_offset) == (0, 2, 7)


INVALID_TOPOLOGIES = {
    "empty": [],
    "reads nothing": [part()],
    "same id": [part("a"), part("b")],
    "read twice": [part("a"), part("a", key="1")],
    "only ASCII": [part("a b")],
    "belongs to the broker": [part("a", logs=[internal("__consumer_offsets")])],
    "states its number": [part("a", logs=[internal("b", 1)])],
    "negative": [part("a", reads=[internal("b", -1)])],
    "no records can reach": [part(reads=[internal("b")], writes=["b"])],
    "copartition": [part("a", copartition_groups=[Beat.CopartitionGroup(source_topics=[-1])])],
    "500 subtopologies": [part(f"t{n}", key=str(n)) for n in range(501)],
    "10000 topics": [part(*map(str, range(10_001)))],
}


def test_streams_group_refuses_invalid_topologies_and_heartbeats(admin):
    thread = Thread(admin, fresh(), part("a"))
    for reason, parts in INVALID_TOPOLOGIES.items():
        assert thread.join(**joining(*parts)) == E.STREAMS_INVALID_TOPOLOGY
        assert reason in thread.answer.error_message
    for fields in (
        {"topology": None},
        {"member_epoch": 1},
        {"member_id": ""},
        {"process_id": None},
        {"process_id": "p" * 256},
        {"rebalance_timeout_ms": -1},
        {"warmup_tasks": None},
        {"active_tasks": [Beat.TaskIds(subtopology_id="0", partitions=[0])]},
        {"client_tags": [Beat.KeyValue()] * 33},
        {"task_offsets": [Beat.TaskOffset()] * 10_001},
        joining(part(source_topic_regex=["a.*"])),
    ):
        assert thread.join(**fields) == E.INVALID_REQUEST, list(fields)
    assert listed(admin, thread.group) is None
    assert thread.join(**joining(part(reads=[internal("huge", 10_001)]))) == 0
    assert "10000 tasks" in thread.statuses[StreamsStatus.INCORRECTLY_PARTITIONED_TOPICS]
    other = Thread(admin, fresh(), part(reads=[internal(fresh(), 1, retention_ms="soon")]))
    assert other.join() == 0 and "retention.ms" in other.statuses[StreamsStatus.MISSING_INTERNAL_TOPICS]


def test_streams_internal_topics_are_created_with_the_members_rights_audit_and_quota(
    admin, broker, plain, user
):
    name, kind = admin.create_topic(partitions=2), m.AlterClientQuotasRequest
    log = f"{name}-log"
    admin.allow(user.user, Operation.READ, ResourceType.GROUP, name)
    admin.allow(user.user, Operation.READ, ResourceType.TOPIC, name)
    with Client(plain.as_user(user)) as client:
        thread = stateful(client, name)
        assert (thread.join(), listed(admin, name)) == (E.TOPIC_AUTHORIZATION_FAILED, None)
        admin.allow(user.user, Operation.READ, ResourceType.TOPIC, log)
        assert (
            thread.join() == 0 and "not authorised" in thread.statuses[StreamsStatus.MISSING_INTERNAL_TOPICS]
        )
        assert admin.describe_topic(log).error_code == E.UNKNOWN_TOPIC_OR_PARTITION
        quota = kind.EntryData(
            entity=[kind.EntityData(entity_type="user", entity_name=user.user)],
            ops=[kind.OpData(key="controller_mutation_rate", value=0.001)],
        )
        assert worst(settled(admin, 1, kind(entries=[quota]))) == 0
        admin.allow(user.user, Operation.CREATE, ResourceType.TOPIC, log)
        thread.wait_for(2)
        assert admin.delete_topic(log) == thread.beat() == 0
        assert "quota" in thread.statuses[StreamsStatus.MISSING_INTERNAL_TOPICS]
        assert [
            (each["principal"], each["result"])
            for each in events(broker)
            if (each["event_type"], each["resource"]) == ("topic_create", f"topic:{log}")
        ] == [(f"user:{user.user}", result) for result in ("intent", "success")]

        admin.revoke_all(user.user)
        admin.allow(user.user, Operation.READ, ResourceType.GROUP, name)
        assert thread.beat() == worst(thread.described()) == E.TOPIC_AUTHORIZATION_FAILED
        assert log not in repr((thread.answer, thread.described()))


@pytest.mark.medium
def test_group_command_shows_streams_groups_to_users_who_may_describe_them(admin, broker, user, tmp_path):
    name, thread = first_thread(admin)
    assert thread.commit(admin.topic_id(name), 0, thread.epoch) == 0
    command = Cli(broker.connection(), broker.admin_url(), tmp_path / "admin")
    row = {"name": name, "group": name, "state": "stable", "kind": "streams"}
    assert row in command.json("group", "list", "--streams")
    shown = command.json("group", "describe", name, "--streams")
    assert (shown["members"][0]["active"], shown["offsets"][0]["committed"]) == (["0_0", "0_1"], 7)
    assert f"the group {name} is reading {name}" in command("topic", "delete", name, "--dry-run").stderr
    assert "no such" in command("group", "describe", "other", "--streams").stderr
    admin.allow(user.user, Operation.DESCRIBE, ResourceType.CLUSTER, "kafka-cluster")
    viewer = Cli(
        broker.connection().as_user(for_the_admin_api(user)), broker.admin_url(), tmp_path / "viewer"
    )
    assert viewer.json("group", "list", "--streams") == []


@pytest.mark.medium
def test_streams_group_members_are_unaffected_by_a_broker_kill(admin, broker, plain):
    name, first = first_thread(admin, client_tags=[Beat.KeyValue(key="zone", value="a")])
    second = stateful(admin, name, user_endpoint=Beat.Endpoint(host="b", port=1))
    assert second.join(shutdown_application=True) == first.beat() == 0
    before = first.described()
    broker.kill()
    broker.start()
    with Client(plain) as client:
        first.client = second.client = client
        assert (first.beat(), second.beat(), first.described()) == (0, 0, before)
        assert first.acknowledge() == second.beat() == 0
        assert (second.partitions, [*first.statuses]) == (["0_1"], [StreamsStatus.SHUTDOWN_APPLICATION])
