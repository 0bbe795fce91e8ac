"""What groups make of added partitions, new topics, and members that come back."""

import pytest

from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh
from tests.conformance.member import Member, first_member, listed
from tests.conformance.sharing import Sharer, ask, configure, reset
from tests.conformance.streaming import first_thread, stateful
from tests.conformance.transactional import worst
from tests.shipped.waiting import until

SETTINGS = {
    "group.share.min.session.timeout.ms": 100,
    "group.share.min.heartbeat.interval.ms": 10,
    "group.streams.initial.rebalance.delay.ms": 0,
}


def grow(client, name, count):
    more = m.CreatePartitionsRequest.CreatePartitionsTopic(name=name, count=count, assignments=None)
    assert worst(ask(client, m.CreatePartitionsRequest(topics=[more], timeout_ms=30_000))) == 0


def begun(client, start="latest"):
    """The group has fetched only the first of two partitions. The second has a record that is too old."""
    name = client.create_topic(partitions=2)
    client.produced(name, b"old", partition=1)
    assert configure(client, name, auto_offset_reset=start) == 0
    member = Sharer(client, name)
    until(lambda: member.fetch() == [] and member.progress() == (0, 0))
    return name, member


def add_two(client, name):
    grow(client, name, 4)
    for index in (2, 3):
        client.produced(name, b"%d" % index, partition=index)


def assert_gets_only_the_added(member):
    for index in (3, 2):
        assert member.wait(partitions=(index,)) == [(b"%d" % index, 1)]
    assert member.fetch(partitions=(1,)) == []


def described(client, name):
    kind = m.DescribeShareGroupOffsetsRequest
    (group,) = ask(client, kind(groups=[kind.Group(group_id=name, topics=None)])).groups
    return [each.partition_index for topic in group.topics for each in topic.partitions]


@pytest.mark.medium
@pytest.mark.parametrize("start", ["latest", "by_duration:PT0S"])
@pytest.mark.parametrize("first", ["heartbeat", "fetch", "another member"])
def test_a_share_group_reads_added_partitions_from_their_start(admin, start, first):
    name, member = begun(admin, start)
    add_two(admin, name)
    if first == "heartbeat":
        assert member.beat(member_epoch=member.joined.member_epoch).error_code == 0
    assert_gets_only_the_added(Sharer(admin, name) if first == "another member" else member)


@pytest.mark.medium
@pytest.mark.parametrize("way", ["leaves", "expires", "unsubscribes"])
def test_share_group_reads_partitions_added_while_it_had_no_reader(admin, way):
    name, member = begun(admin)
    if way == "expires":
        assert configure(admin, name, session_timeout_ms=100, heartbeat_interval_ms=10) == 0
        assert member.beat().error_code == 0
        until(lambda: listed(admin, name) == ("share", "Empty"))
        assert configure(admin, name, session_timeout_ms=45_000) == 0
    else:
        fields = {"member_epoch": -1} if way == "leaves" else {"subscribed_topic_names": ["other"]}
        assert member.beat(**fields).error_code == 0
    assert described(admin, name) == [0]
    add_two(admin, name)
    assert_gets_only_the_added(Sharer(admin, name))


def test_share_group_reads_partitions_added_after_an_offset_reset(admin):
    name = admin.create_topic(partitions=2)
    admin.produced(name, b"old", partition=1)
    request = reset(Sharer(admin, admin.create_topic()).names)
    request.group_id = request.topics[0].topic_name = name
    assert worst(ask(admin, request)) == 0
    add_two(admin, name)
    request.topics[0].partitions[0].partition_index = 3
    assert worst(ask(admin, request)) == 0
    assert_gets_only_the_added(Sharer(admin, name))


def test_share_group_assigns_many_added_partitions_over_several_heartbeats(admin):
    name, group = admin.create_topic(), "g" * 32_000
    member = Sharer(admin, name)

    def assigned():
        return len(member.beat(group_id=group).assignment.topic_partitions[0].partitions)

    assert assigned() == 1
    grow(admin, name, 41)
    admin.produced(name, b"last", partition=40)
    assert [assigned(), assigned()] == [33, 41]
    assert member.wait(group_id=group, partitions=(40,)) == [(b"last", 1)]


@pytest.mark.parametrize("first", [first_member, first_thread])
def test_static_group_member_can_rejoin_under_its_old_member_id(admin, first):
    _, member = first(admin, instance_id="i")
    had, epoch = member.partitions, member.epoch
    for _ in range(2):
        assert member.beat(member_epoch=-2) == 0
        for _ in range(2):
            member.assigned = {}
            assert (member.join(), member.partitions, member.epoch) == (0, had, epoch)
    assert member.commit(admin.topic_id(member.group), 0, epoch) == 0


def test_list_groups_state_filter_accepts_both_spellings_of_not_ready(admin):
    assert stateful(admin, name := fresh()).join() == 0
    for state in ("NotReady", "not_ready"):
        assert listed(admin, name, states_filter=[state]) == ("streams", "NotReady")


def with_patterns(*members):
    name = fresh()
    joined = [Member(client, name, subscribed_topic_regex=name + end) for client, end in members]
    assert not any(member.join() for member in joined) and not any(member.beat() for member in joined)
    return name, joined


@pytest.mark.parametrize("other", [".*", "-[0-9]"])
def test_members_with_regex_subscriptions_share_a_new_topic_at_once(admin, other):
    name, (one, two) = with_patterns((admin, ".*"), (admin, other))
    admin.create_topic(f"{name}-1", 4)
    assert (one.beat(), two.beat(), one.beat(), one.epoch) == (0, 0, 0, two.epoch)
    assert (len(one.partitions), sorted(one.partitions + two.partitions)) == (2, [0, 1, 2, 3])


def test_new_topic_is_not_assigned_to_a_regex_member_that_may_not_describe_it(admin, plain, user):
    with Client(plain.as_user(user)) as client:
        admin.allow(user.user, Operation.READ, ResourceType.GROUP, name := fresh())
        mighty, modest = (Member(each, name, subscribed_topic_regex=f"{name}.*") for each in (admin, client))
        assert mighty.join() == modest.join() == 0
        admin.create_topic(name, 4)
        assert mighty.beat() == modest.beat() == mighty.beat() == 0
        assert (mighty.partitions, modest.partitions) == ([0, 1, 2, 3], [])


@pytest.mark.slow
def test_groups_pick_up_added_partitions_and_new_topics_after_a_broker_kill(admin, broker, plain):
    (name, _), (stem, (one, _)) = begun(admin), with_patterns((admin, ".*"), (admin, ".*"))
    add_two(admin, name)
    admin.create_topic(stem, 4)
    broker.kill()
    broker.start()
    with Client(plain) as one.client:
        assert_gets_only_the_added(Sharer(one.client, name))
        assert (one.beat(), len(one.partitions)) == (0, 2)
