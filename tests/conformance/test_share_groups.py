"""Share groups over the wire."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh, read_all
from tests.conformance.in_a_namespace import NO_GROUP_ID
from tests.conformance.member import Member, classic_join, listed
from tests.conformance.settings import set_quotas
from tests.conformance.sharing import (
    ACCEPT,
    GAP,
    REJECT,
    RELEASE,
    RENEW,
    Sharer,
    ask,
    configure,
    delete_offsets,
    queue,
    reset,
)
from tests.conformance.transactional import Transactional, worst
from tests.shipped.trail import wait_for
from tests.shipped.waiting import until

SETTINGS = {
    "group.share.max.size": 3,
    "group.share.max.share.sessions": 4,
    "group.share.record.lock.duration.ms": 600_000,
    "group.share.min.record.lock.duration.ms": 1,
    "group.share.min.session.timeout.ms": 100,
    "group.share.min.heartbeat.interval.ms": 10,
    "offsets.retention.check.interval.ms": 200,
    "log.cleaner.backoff.ms": 200,
}


def test_share_fetch_acquires_ranges_according_to_the_batch_size(admin):
    name = admin.create_topic()
    assert configure(admin, name, auto_offset_reset="earliest") == 0
    for _ in range(5):
        admin.produced(name, b"a", b"b")
    member = Sharer(admin, name)
    assert len(member.wait(batch_size=3)) == 10
    ranges = member.answer.responses[0].partitions[0].acquired_records
    assert [(each.first_offset, each.last_offset) for each in ranges] == [(0, 3), (4, 7), (8, 9)]


@pytest.mark.medium
def test_share_fetch_answers_all_partitions_even_with_many_ranges(admin):
    name, both = admin.create_topic(partitions=2), {"partitions": (0, 1)}
    assert configure(admin, name, auto_offset_reset="earliest") == 0
    for index in (0, 1):
        admin.produced(name, *[b"a", b"b"] * 1_000, partition=index)
    member = Sharer(admin, name)
    assert len(member.wait(max_records=4_000, **both)) == 4_000
    assert (
        member.fetch((0, 1_999, *[ACCEPT, RELEASE] * 1_000), max_records=4_000, **both) == [(b"b", 2)] * 2_000
    )


def test_share_group_with_a_huge_name_is_deleted_in_parts(admin):
    name, group, kind = admin.create_topic(partitions=40), "g" * 32_000, m.AlterShareGroupOffsetsRequest
    topic = kind.Topic(topic_name=name, partitions=[kind.Partition(partition_index=n) for n in range(40)])
    assert worst(ask(admin, kind(group_id=group, topics=[topic]))) == 0
    kind = m.DescribeShareGroupOffsetsRequest
    (found,) = ask(admin, kind(groups=[kind.Group(group_id=group, topics=None)])).groups
    assert len(found.topics[0].partitions) == 40
    assert (worst(ask(admin, m.DeleteGroupsRequest(groups_names=[group]))), listed(admin, group)) == (0, None)


def test_share_group_locks_each_record_for_one_member_and_settles_it_separately(admin):
    _, one, two = queue(admin, b"a", b"b", b"c", b"d", b"e", delivery_count_limit=2)
    assert one.wait(max_records=4, share_acquire_mode=1) == [(b"a", 1), (b"b", 1), (b"c", 1), (b"d", 1)]
    assert (two.fetch(), two.fetch(), two.progress()) == ([(b"e", 1)], [], (0, 5))
    assert two.acknowledge((3, 4, ACCEPT)) == E.INVALID_RECORD_STATE
    assert one.acknowledge((0, 3, ACCEPT, RELEASE, REJECT, RENEW), is_renew_ack=True) == 0
    assert (two.fetch((4, 4, ACCEPT)), two.progress()) == ([(b"b", 2)], (1, 2))
    assert (two.fetch((1, 1, RELEASE)), two.progress()) == ([], (3, 1))
    assert (one.acknowledge(share_session_epoch=-1), two.fetch()) == (0, [(b"d", 2)])


@pytest.mark.medium
def test_parked_share_fetch_gets_a_record_whose_lock_expires(admin):
    _, one, two = queue(admin, b"a", record_lock_duration_ms=100)
    assert (one.wait(), one.answer.acquisition_lock_timeout_ms) == ([(b"a", 1)], 100)
    assert two.fetch(max_wait_ms=60_000) == [(b"a", 2)]
    assert one.acknowledge((0, 0, ACCEPT)) == E.INVALID_RECORD_STATE


def test_share_fetch_of_few_records_gets_only_their_part_of_a_large_batch(admin):
    values = [b"%03d" % number * 100 for number in range(100)]
    _, one, two = queue(admin, *values)
    assert one.wait(max_records=2, share_acquire_mode=1) == [(values[0], 1), (values[1], 1)]
    assert two.fetch(max_records=1, share_acquire_mode=1) == [(values[2], 1)]
    assert [each.offset for each in read_all(two.answer.responses[0].partitions[0].records)] == [2]
    # The records of one fetch need not be neighbours.
    found = one.fetch((0, 1, ACCEPT, RELEASE), max_records=2, share_acquire_mode=1)
    assert found == [(values[1], 2), (values[3], 1)]


def test_share_fetch_of_few_records_gets_all_of_them_however_large_they_are(admin):
    name, one, _ = queue(admin)
    values = [b"%d" % number * 5_000 for number in range(4)]
    for value in values:
        admin.produced(name, value)
    assert one.wait(max_records=3) == [(value, 1) for value in values[:3]]


def test_share_group_bounds_its_unacknowledged_records(admin):
    _, one, two = queue(admin, *[b"x"] * 250, partition_max_record_locks=100)
    assert (len(one.wait(max_records=1)), two.fetch()) == (100, [])
    assert len(one.fetch((1, 99, ACCEPT))) == 99


def test_share_session_rotates_its_partitions_and_can_forget_them(admin):
    name, one, _ = queue(admin, name=admin.create_topic(partitions=2))
    for index in (0, 0, 0, 1, 1):
        admin.produced(name, b"%d" % index, partition=index)
    assert one.wait(partitions=(0, 1), max_bytes=1) + one.fetch(max_records=1) == [(b"0", 1), (b"1", 1)]
    gone = m.ShareFetchRequest.ForgottenTopic(topic_id=one.names.topic_id, partitions=[0])
    assert one.wait(partitions=(), forgotten_topics_data=[gone], min_bytes=1 << 20) == [(b"1", 1)]


@pytest.mark.medium
def test_share_group_fetches_and_acknowledges_70_partitions_at_once(admin):
    (name, one, _), indexes = queue(admin, name=admin.create_topic(partitions=70)), range(70)
    for index in indexes:
        admin.produced(name, b"%d" % index, partition=index)
    found = one.wait(partitions=indexes)
    until(lambda: found.extend(one.fetch()) or len(found) >= 70)
    assert sorted(int(value) for value, _ in found) == list(indexes)
    assert one.acknowledge((0, 0, ACCEPT), partitions=indexes) == 0


@pytest.mark.parametrize(("start", "count"), [("latest", 1), ("by_duration:P1DT1H", 2)])
def test_share_group_starts_where_auto_offset_reset_says(admin, start, count):
    name, one, _ = queue(admin, b"old", auto_offset_reset=start)
    before = one.fetch()
    admin.produced(name, b"new")
    assert before + one.fetch() == [(b"old", 1), (b"new", 1)][-count:]
    for wrong in (
        {"auto_offset_reset": "by_duration:P"},
        {"isolation_level": "x"},
        {"delivery_count_limit": 1},
    ):
        assert configure(admin, name, **wrong) == E.INVALID_CONFIG
    asked = m.DescribeConfigsRequest.DescribeConfigsResource(
        resource_type=32, resource_name=name, configuration_keys=None
    )
    (result,) = ask(admin, m.DescribeConfigsRequest(resources=[asked])).results
    assert {start, "read_uncommitted"} <= {each.value for each in result.configs}


@pytest.mark.parametrize("level", ["read_committed", "read_uncommitted"])
def test_share_group_delivers_transactional_records_by_its_isolation_level(admin, level):
    (name, one, _), producer = queue(admin, isolation_level=level), Transactional(admin)
    assert producer.init() == producer.send(name, b"aborted") == producer.end(commit=False) == 0
    assert producer.send(name, b"kept") == producer.end() == producer.send(name, b"open") == 0
    expected = {2: b"kept"} if level == "read_committed" else {0: b"aborted", 2: b"kept", 4: b"open"}
    assert one.wait() == [(value, 1) for value in expected.values()]
    assert one.acknowledge(*[(offset, offset, ACCEPT) for offset in expected]) == producer.end(False) == 0
    until(lambda: one.fetch() == [] and one.progress() == (6, 0))


@pytest.mark.medium
def test_share_group_moves_past_deleted_records_and_recreated_topics(admin):
    name, one, two = queue(admin, b"a", b"b", b"c", b"d")
    assert one.wait(max_records=2, share_acquire_mode=1) and one.acknowledge((0, 0, RELEASE)) == 0
    kind = m.DeleteRecordsRequest
    topic = kind.DeleteRecordsTopic(name=name, partitions=[kind.DeleteRecordsPartition(offset=3)])
    assert worst(ask(admin, kind(topics=[topic], timeout_ms=30_000))) == 0
    assert (two.wait(), one.acknowledge((1, 1, GAP)), one.progress()) == ([(b"d", 1)], 0, (3, 1))
    assert (admin.delete_topic(name), one.fetch(), worst(one.answer)) == (0, [], E.UNKNOWN_TOPIC_ID)
    admin.create_topic(name)
    told = one.beat(member_epoch=one.joined.member_epoch, subscribed_topic_names=None).assignment
    assert (told.topic_partitions[0].topic_id, one.progress()) == (admin.topic_id(name), (-1, -1))
    assert worst(one.beat(member_epoch=-1)) == worst(two.beat(member_epoch=-1)) == 0
    until(lambda: listed(admin, name) is None)


@pytest.mark.slow
def test_share_group_skips_offsets_removed_by_compaction(admin):
    configs = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0.01"}
    name, one, _ = queue(admin, name=admin.create_topic(**configs))
    admin.produced(name, b"old")
    assert one.wait() and one.acknowledge((0, 0, RELEASE)) == 0
    admin.produced(name, b"old")
    admin.produced(name, b"new")
    until(lambda: admin.produced(name, b"more", keys=[fresh().encode()]) and b"old" not in admin.values(name))
    assert (one.wait(max_records=1), one.progress()[0]) == ([(b"new", 1)], 2)


def test_invalid_share_group_requests_get_their_error_codes(admin):
    name, one, _ = queue(admin, b"a", b"b")
    assert one.acknowledge() == E.INVALID_SHARE_SESSION_EPOCH
    assert one.acknowledge(share_session_epoch=1) == E.SHARE_SESSION_NOT_FOUND
    assert (one.fetch((0, 0, ACCEPT)), worst(one.answer)) == ([], E.INVALID_REQUEST)
    assert one.fetch(member_id="stranger") == []
    one.connect(admin)
    assert one.wait() and one.acknowledge(share_session_epoch=999) == E.INVALID_SHARE_SESSION_EPOCH
    for acks in ([(1, 0, 1)], [(0, 1)], [(0, 0, RENEW)], [(0, 1 << 62, 1)], [(0, 1, 1), (1, 1, 1)]):
        assert one.acknowledge(*acks) == E.INVALID_REQUEST
    assert one.acknowledge(group_id=None) == NO_GROUP_ID
    assert one.acknowledge(member_id="m" * 65) == E.INVALID_REQUEST
    assert worst(one.beat(member_epoch=99)) == E.FENCED_MEMBER_EPOCH
    assert worst(one.beat(member_epoch=1, member_id="stranger")) == E.UNKNOWN_MEMBER_ID
    assert [worst(Sharer(admin, name).joined) for _ in range(2)] == [0, E.GROUP_MAX_SIZE_REACHED]
    assert Member(admin, name, name).join() == admin.commit(name, name, 1) == E.GROUP_ID_NOT_FOUND
    assert classic_join(admin, name, name).error_code == E.INCONSISTENT_GROUP_PROTOCOL
    assert admin.commit(other := fresh("g"), name, 1) == 0
    assert worst(one.beat(group_id=other)) == E.GROUP_ID_NOT_FOUND


def test_share_group_offset_reset_too_large_to_write_is_refused(admin):
    kind, topic = m.AlterShareGroupOffsetsRequest, fresh()
    assert admin.try_create_topic(topic, 600).error_code == 0
    asked = kind.Topic(topic_name=topic, partitions=[kind.Partition(partition_index=n) for n in range(600)])
    assert worst(ask(admin, kind(group_id="g" * 32_000, topics=[asked]))) == E.INVALID_REQUEST
    assert (
        worst(
            ask(
                admin,
                m.DeleteTopicsRequest(
                    topics=[m.DeleteTopicsRequest.DeleteTopicState(name=topic)], timeout_ms=30_000
                ),
            )
        )
        == 0
    )


@pytest.mark.medium
def test_only_an_empty_share_group_can_be_reset_or_deleted(admin):
    name, one, two = queue(admin, b"a", b"b")
    changes = reset(one.names, 1), delete_offsets(one.names), m.DeleteGroupsRequest(groups_names=[name])
    assert one.wait() and listed(admin, name, types_filter=["share"]) == ("share", "Stable")
    assert {worst(ask(admin, change)) for change in changes} == {E.NON_EMPTY_GROUP}
    assert configure(admin, name, session_timeout_ms=100, heartbeat_interval_ms=10) == 0
    assert one.beat().heartbeat_interval_ms == two.beat().heartbeat_interval_ms == 10
    until(lambda: listed(admin, name) == ("share", "Empty"))
    for removal in changes[1:]:
        assert (worst(ask(admin, changes[0])), one.progress()) == (0, (1, 1))
        assert (worst(ask(admin, removal)), one.progress()) == (0, (-1, -1))
    assert listed(admin, name) is None


@pytest.fixture
def reader(admin, plain, user):
    """The name of a queue, a member with exactly the rights that it needs, and the administrator's member."""
    name, one, two = queue(admin)
    for kind in (ResourceType.TOPIC, ResourceType.GROUP):
        admin.allow(user.user, Operation.READ, kind, name)
    with Client(plain.as_user(user)) as one.client:
        yield name, one, two


@pytest.mark.parametrize("lost", [ResourceType.TOPIC, ResourceType.GROUP])
def test_parked_share_fetch_is_denied_when_its_right_is_revoked(admin, reader, lost):
    name, one, two = reader
    with ThreadPoolExecutor() as pool:
        parked = pool.submit(one.fetch, max_wait_ms=60_000)
        until(lambda: two.progress() == (0, 0))
        rule = m.DeleteAclsRequest.DeleteAclsFilter(
            resource_type_filter=lost,
            resource_name_filter=name,
            pattern_type_filter=1,
            principal_filter=None,
            host_filter=None,
            operation=1,
            permission_type=1,
        )
        assert worst(ask(admin, m.DeleteAclsRequest(filters=[rule]))) == 0
        admin.produced(name, b"secret")
        assert parked.result() == []
    code = E.GROUP_AUTHORIZATION_FAILED if lost is ResourceType.GROUP else E.TOPIC_AUTHORIZATION_FAILED
    assert (worst(one.answer), two.wait()) == (code, [(b"secret", 1)])


def test_share_fetches_are_audited_and_count_against_quotas(admin, broker, user, reader):
    (name, one, _), kind = reader, m.AlterClientQuotasRequest
    entry = kind.EntryData(
        entity=[kind.EntityData(entity_type="user", entity_name=user.user)],
        ops=[kind.OpData(key="consumer_byte_rate", value=1000.0)],
    )
    assert worst(ask(admin, kind(entries=[entry]))) == 0
    admin.produced(name, bytes(100_000))
    assert one.wait() and one.answer.throttle_time_ms > 0
    for action, resource in (("consume", f"topic:{name}"), ("join", f"group:{name}")):
        wanted = {"principal": f"user:{user.user}", "resource": resource, "action": action}
        assert wait_for(broker, lambda event, wanted=wanted: wanted.items() <= event.items())


@pytest.mark.parametrize("kind", ["user", "topic"])
def test_share_fetch_gets_no_more_bytes_than_its_quota_allows(admin, user, reader, kind):
    name, one, _ = reader
    set_quotas(admin, ((kind, user.user if kind == "user" else name),), consumer_byte_rate=1000.0)
    for _ in range(3):
        admin.produced(name, bytes(5_000))
    assert len(one.wait()) == 1


@pytest.mark.medium
def test_one_user_cannot_occupy_all_share_sessions(admin, reader):
    name, one, two = reader
    for number in range(5):
        one.fetch(member_id=str(number), share_session_epoch=0)
    assert worst(one.answer) == E.SHARE_SESSION_LIMIT_REACHED
    admin.produced(name, b"a")
    assert two.wait() == [(b"a", 1)]


@pytest.mark.medium
def test_share_group_keeps_acknowledgements_locks_and_counts_across_a_broker_kill(admin, broker, plain):
    name, one, two = queue(admin, b"a", b"b", b"c")
    assert one.wait() and one.acknowledge((1, 2, ACCEPT, RELEASE)) == 0
    admin.produced(name, b"d")
    broker.kill()
    broker.start()
    with Client(plain) as client:
        one.connect(client)
        two.connect(client)
        assert two.wait() == [(b"c", 2), (b"d", 1)]
        assert (one.acknowledge((0, 0, ACCEPT)), one.progress()) == (0, (2, 2))
