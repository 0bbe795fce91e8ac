"""The rules for a classic group's offsets: who may commit, which topic owns them, and when they expire."""

from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_names import soft_deleted_name
from rivven.cluster.metadata.topic_state import FormerName
from rivven.cluster.metadata.topics import TopicCreated, TopicRenamed
from rivven.errors import ErrorCode as E
from rivven.groups import offsets
from rivven.groups.commands import CommitOffsets
from rivven.groups.events import CommittedOffset, OffsetRemoved, OffsetStaged, OffsetStored
from rivven.groups.group import Group, GroupState, Member
from rivven.groups.settings import NAME_BYTES_MAX, GroupSettings
from rivven.machine.state_machine import Moment
from rivven.shards.transactional_records import ProducerEpoch
from tests.simulation.groups.consumer_world import subscription

PRODUCER = ProducerEpoch(7, 0)
WITH_MEMBERS = (GroupState.PREPARING, GroupState.COMPLETING, GroupState.STABLE)
A, B, GONE = (UUID(int=number) for number in (1, 2, 3))


def member(name, *subscriptions):
    protocols = tuple((f"assignor{number}", each) for number, each in enumerate(subscriptions))
    return Member(name, None, "", "", 1, 1, protocols)


def group_in(state, *members, protocol_type="consumer", group_id="g"):
    by_id = {each.member_id: each for each in members}
    return Group(group_id, state, 3, protocol_type, state_since_ms=500, members=by_id)


def check(group, generation=-1, member_id="", instance_id=None, group_id="g", **more):
    return offsets.check_commit(
        CommitOffsets(group_id, (), generation, member_id, instance_id, **more), group
    )


def test_group_without_members_takes_only_commits_from_outside_any_generation():
    empty = group_in(GroupState.EMPTY)
    for group in (None, empty):
        assert check(group) is check(group, -1, "gone", "i") is check(group, producer=PRODUCER) is E.NONE
        assert check(group, group_id="g" * (NAME_BYTES_MAX + 1)) is E.INVALID_GROUP_ID
    for generation in (0, 3):
        assert check(None, generation) is E.ILLEGAL_GENERATION
        assert check(None, generation, knows_missing_groups=True) is E.GROUP_ID_NOT_FOUND
        assert check(empty, generation) is check(empty, generation, "gone") is E.UNKNOWN_MEMBER_ID


@pytest.mark.parametrize("producer", [None, PRODUCER], ids=["plain", "transactional"])
@pytest.mark.parametrize("state", WITH_MEMBERS)
def test_group_with_members_takes_commits_only_from_a_member_of_its_generation(state, producer):
    group = group_in(state, member("a"), member("b"))
    group.statics["i"] = "b"

    def answer(*sender):
        return check(group, *sender, producer=producer)

    # A transaction's offsets were read before the rebalance, and its old requests cannot name a member.
    accepted = E.REBALANCE_IN_PROGRESS if state is GroupState.COMPLETING and not producer else E.NONE
    assert answer(3, "a") is answer(3, "b", "i") is accepted
    assert answer() is (E.NONE if producer else E.UNKNOWN_MEMBER_ID)
    assert {answer(generation, "a") for generation in (-1, 0, 2, 4)} == {E.ILLEGAL_GENERATION}
    for stranger in ((3, "c"), (-1, "c"), (3, ""), (0, ""), (3, "a", "j"), (-1, "", "j"), (-1, "", "")):
        assert answer(*stranger) is E.UNKNOWN_MEMBER_ID, stranger
    assert answer(3, "a", "i") is answer(-1, "", "i") is E.FENCED_INSTANCE_ID


@pytest.mark.parametrize(("letter", "most"), [("x", 15), ("é", 7), ("\ud800", 5), ("😀", 3)], ids=ascii)
def test_metadata_of_an_offset_is_limited_in_bytes(letter, most):
    settings = GroupSettings(offset_metadata_bytes_max=15)
    assert [offsets.metadata_fits(letter * count, settings) for count in (most, most + 1)] == [True, False]


def test_group_subscribes_to_the_topics_of_all_its_members_and_assignors_unless_one_is_unreadable():
    def topics(*members, **more):
        return offsets.subscribed_topics(group_in(GroupState.STABLE, *members, **more), MetadataImage())

    first, second = member("a", subscription("ab"), subscription("bc")), member("b", subscription("de"))
    assert topics(first, second, member("c", subscription(""))) == set("abcde")
    assert topics(first, member("c", subscription("e"), b"?"), second) is None
    assert topics(first, second, protocol_type="connect") is None


def test_group_of_a_tenant_subscribes_to_the_topics_of_its_namespace():
    image = MetadataImage()
    image.realms.last_number = 7
    group = group_in(GroupState.STABLE, member("a", subscription("ab")), group_id="@acme/prod.7/g")
    assert offsets.subscribed_topics(group, image) == {"@acme/prod.7/a", "@acme/prod.7/b"}


def test_retention_spares_what_members_may_need_and_counts_from_when_the_last_one_left():
    def retained(*given, **more):
        return offsets.retained_topics(group_in(*given, **more), MetadataImage())

    reader = member("a", subscription("ab"))
    assert retained(GroupState.EMPTY, protocol_type=None) == (set(), None)
    assert retained(GroupState.EMPTY) == retained(GroupState.EMPTY, protocol_type="connect") == (set(), 500)
    assert [retained(state, reader) for state in WITH_MEMBERS] == [
        (None, None),
        (None, None),
        ({"a", "b"}, None),
    ]
    assert retained(GroupState.STABLE, reader, protocol_type="connect") == (None, None)


def committed(topic_id=None, offset=10, commit_ms=1_000, expire_ms=-1):
    return CommittedOffset(offset, 2, "", commit_ms, expire_ms, topic_id=topic_id)


def topic_id_events(table, pending=None):
    """The topics `a` and `b` exist, and `b` was once deleted under the name `former`."""
    image = MetadataImage()
    image.apply(TopicCreated("a", A, 4, {}, False))
    image.apply(TopicCreated("former", B, 4, {}, False))
    image.apply(TopicRenamed(B, "b", (FormerName("former", 1),)))
    staged = {
        key: [OffsetStaged(PRODUCER, OffsetStored("g", *key, committed(each, 99))) for each in topic_ids]
        for key, topic_ids in (pending or {}).items()
    }
    return list(offsets.topic_id_events("g", table, staged, image))


def test_each_offset_is_matched_with_its_topic_on_its_own():
    table = {
        "former": {0: committed(GONE), 1: committed(B)},
        soft_deleted_name("c", GONE): {0: committed(GONE)},
        "unknown": {0: committed(), 1: committed(GONE)},
        "a": {0: committed(A), 1: committed(GONE), 2: committed(offset=12), 3: committed(A)},
    }
    assert topic_id_events(table) == [
        OffsetRemoved("g", "unknown", 1),
        OffsetRemoved("g", "a", 1),
        OffsetStored("g", "a", 2, committed(A, 12)),
    ]


def test_offsets_of_topics_that_have_swapped_names_both_survive():
    table = {"a": {1: committed(B, 11)}, "b": {1: committed(A, 12)}}
    assert topic_id_events(table) == [
        OffsetRemoved("g", "a", 1),
        OffsetRemoved("g", "b", 1),
        OffsetStored("g", "b", 1, committed(B, 11)),
        OffsetStored("g", "a", 1, committed(A, 12)),
    ]


def test_matching_topic_ids_commits_no_open_transaction_and_drops_one_only_by_its_newest_offset():
    misplaced, removed = {"a": {1: committed(B)}}, OffsetRemoved("g", "a", 1)
    for key in (("a", 1), ("b", 1)):
        assert topic_id_events(misplaced, {("a", 0): [A], key: [B], ("a", 2): [A]}) == [removed]
    moved = OffsetStored("g", "b", 1, committed(B))
    assert topic_id_events(misplaced, {("a", 0): [A], ("b", 0): [B]}) == [removed, moved]
    assert topic_id_events({}, {("a", 1): [GONE, GONE, A], ("a", 2): [None]}) == []
    assert topic_id_events(
        {"a": {1: committed(A)}}, {("a", 0): [A], ("a", 1): [A, A, GONE], ("a", 2): [A]}
    ) == [removed]


def expired(table, expiry_ms, keep=frozenset(), since=None):
    """With a retention of 100 ms. The date is far ahead of the time that counts for expiry."""
    found, future = offsets.expired_offsets(table, keep, since, 100, {}, Moment(7, 90_000, expiry_ms))
    assert not future
    return found


def test_offsets_expire_in_every_topic_that_is_neither_kept_nor_restorable():
    old = {0: committed(), 1: committed(commit_ms=1_001), 2: committed()}
    table = {"kept": old, "a": old, soft_deleted_name("c", GONE): old, "b": old, "kept too": old}
    assert expired(table, 1_100, {"kept", "kept too"}) == [("a", 0), ("a", 2), ("b", 0), ("b", 2)]
    assert expired(table, 1_100, None) == []


@pytest.mark.parametrize(
    ("since", "ends_ms"),
    [(None, [1_030, 1_100, 1_150]), (1_020, [1_030, 1_120, 1_150]), (2_000, [1_030, 2_100, 2_100])],
)
def test_each_offset_expires_by_its_own_retention_or_after_its_commit_and_the_last_member(since, ends_ms):
    table = {"a": {0: committed(expire_ms=1_030), 1: committed(), 2: committed(commit_ms=1_050)}}
    for index, end_ms in enumerate(ends_ms):
        assert ("a", index) not in expired(table, end_ms - 1, since=since)
        assert ("a", index) in expired(table, end_ms, since=since)


def test_offsets_dated_in_the_future_expire_each_one_retention_after_a_sweep_has_noticed_it():
    """The clock is in doubt throughout, so nothing expires by its date."""
    table = {"a": {0: committed(commit_ms=5_001), 1: committed(commit_ms=5_000)}, "b": {}}
    noted = {}

    def sweep(steady_ms):
        nonlocal noted
        found, noted = offsets.expired_offsets(table, set(), None, 100, noted, Moment(steady_ms, 5_000, 0))
        return found

    assert sweep(0) == []
    table["b"][0] = table["a"][2] = table["a"][3] = table["a"][0]
    assert sweep(30) == []
    table["a"][3] = replace(table["a"][3], commit_ms=5_002)
    assert [sweep(ms) for ms in (60, 99, 100)] == [[], [], [("a", 0)]]
    del table["a"][0]
    assert [sweep(ms) for ms in (129, 130)] == [[], [("a", 2), ("b", 0)]]
    assert sweep(170) == [("a", 3)]
