"""Which records, topics, settings and groups are on the list of a fail-over's losses, and the lag."""

from types import SimpleNamespace
from uuid import uuid4

import pytest
from msgspec.structs import replace

from rivven.clock import SystemClock
from rivven.cluster.metadata.commands import AlterTopicConfigs, ConfigChange, CreateTopic
from rivven.cluster.metadata.mirrors.bridges import (
    DELETED,
    TRUNCATED,
    WHOLE_TOPIC,
    Bridges,
    CreateBridge,
    MirrorGap,
    MoveBridge,
    StopMirror,
)
from rivven.features.bridges import mirror_lag
from rivven.features.bridges.expired_records import consumer_positions, list_expired
from rivven.features.bridges.loss_assessment import LossAssessor, SourceView
from rivven.features.bridges.loss_rules import list_group_losses, list_topic_losses
from rivven.features.bridges.losses import Cause, Loss, format_note
from rivven.features.bridges.mirror_lag import (
    find_copy_ends,
    list_missing_records,
    measure_mirrors,
    mirrors_by_name,
    total_lag,
)
from rivven.features.bridges.mirror_plan import SourceTopic
from rivven.features.bridges.mirroring import MirrorReport
from rivven.features.bridges.node_calls import BridgeFindings, LocalGroup
from rivven.features.bridges.source_metadata import SourceGroups
from tests.unit.cluster.metadata.bridging import ID, THEIRS, WEST, follow, run

ORDERS = SourceTopic(THEIRS, 1)


@pytest.fixture
def mirrored(machine):
    run(machine, CreateBridge(WEST))
    follow(machine, orders=ORDERS)
    return machine.image.topics["orders"].topic_id


def assess(machine, found, *, source_end=10, problem="", problems=()):
    """Returns the lag, and the causes by name, of a mirror that has ten records."""
    image = machine.image
    bridge = image.of(Bridges).by_name["west"]
    report = MirrorReport(image.topics["orders"].topic_id, 0, 10, -1, 0, problem, False, True)
    ends = {} if source_end is None else {("orders", 0): source_end}
    rows = measure_mirrors(bridge, image, {("orders", 0): (1, report)}, ends)
    mirrors = mirrors_by_name(bridge, image)
    losses = [
        *list_topic_losses(bridge, found, image, image.broker.topic_defaults({}), dict(problems)),
        *list_missing_records(rows, mirrors, forced=False, source_answers=True),
    ]
    return total_lag(rows, mirrors, losses), {(each.name, each.cause) for each in losses}


def test_level_mirror_names_nothing_and_one_that_is_behind_names_its_partition(machine, mirrored):
    assert assess(machine, {"orders": ORDERS}) == (0, set())
    assert assess(machine, {"orders": ORDERS}, source_end=15) == (5, {("orders-0", Cause.LAGGING_PARTITIONS)})


@pytest.mark.parametrize(
    ("found", "more", "name", "cause"),
    [
        ({}, {}, "orders", Cause.TOPICS_NOT_FOLLOWING),
        ({"orders": SourceTopic(uuid4(), 1)}, {}, "orders", Cause.TOPICS_NOT_FOLLOWING),
        ({"orders": SourceTopic(THEIRS, 2)}, {}, "orders", Cause.TOPICS_NOT_FOLLOWING),
        ({"orders": ORDERS}, {"problems": {"orders": "masked"}}, "orders", Cause.TOPICS_NOT_FOLLOWING),
        ({"orders": ORDERS, "orders-new": ORDERS}, {}, "orders-new", Cause.TOPICS_NOT_FOLLOWING),
        ({"orders": ORDERS, "orders-local": ORDERS}, {}, "orders-local", Cause.EXISTING_TOPICS),
        ({"orders": ORDERS}, {"problem": "the disk is full"}, "orders-0", Cause.UNMEASURED_PARTITIONS),
        ({"orders": ORDERS}, {"source_end": None}, "orders-0", Cause.UNMEASURED_PARTITIONS),
    ],
)
def test_topic_that_is_not_being_copied_is_named_and_leaves_the_lag_unknown(
    machine, mirrored, found, more, name, cause
):
    run(machine, CreateTopic("orders-local", uuid4(), 1))
    assert assess(machine, found, **more) == (None, {(name, cause)})


def test_ended_mirror_has_no_lag_only_while_the_source_lacks_its_topic(machine, mirrored):
    run(machine, StopMirror(mirrored, WHOLE_TOPIC, "the topic was deleted at the source"))
    incomplete = "orders", Cause.INCOMPLETE_PARTITIONS
    assert assess(machine, {}) == (None, {incomplete})
    run(machine, MoveBridge("west", ID, "following", accept_gaps=("orders",)))
    assert assess(machine, {}) == (0, {incomplete})
    anew = {"orders": SourceTopic(uuid4(), 1)}
    assert assess(machine, anew) == (None, {incomplete, ("orders", Cause.TOPICS_ENDED)})


def test_source_that_ends_before_a_paused_mirror_is_named(machine, mirrored):
    assert assess(machine, {"orders": ORDERS}, source_end=7) == (0, set())
    run(machine, MoveBridge("west", ID, "paused"))
    named = {("orders-0", Cause.UNMEASURED_PARTITIONS)}
    assert assess(machine, {"orders": ORDERS}, source_end=7) == (None, named)


def test_own_settings_that_a_mirror_does_not_get_are_named_until_they_are_set_here(machine, mirrored):
    own = {"flush.ms": "7", "compression.type": "none", "delete.retention.ms": "-1", "encryption.key": "k"}
    found = {"orders": SourceTopic(THEIRS, 1, own | {"flush.messages": "3"}, overridden=frozenset(own))}
    replaced = {("orders", Cause.TOPIC_SETTINGS_APPROXIMATED)}
    left = replaced | {("orders", Cause.TOPIC_SETTINGS_NOT_COPIED)}
    assert assess(machine, found) == (0, left | {("orders", Cause.TOPIC_SETTINGS_PENDING)})
    follow(machine, **found)
    assert assess(machine, found) == (0, left)
    run(machine, AlterTopicConfigs("orders", (ConfigChange("flush.ms", 0, "7"),)))
    assert assess(machine, found) == (0, replaced)


def causes_of_group(machine, local, **more):
    """The group has the offset 40 in partition 0 at the source."""
    groups = SourceGroups({"g": {("orders", 0): (40, "")}}, selected={"g"}, **more)
    losses = list_group_losses(groups, {"g": local} if local else {}, mirrors_by_name(WEST, machine.image))
    return {each.cause for each in losses}


@pytest.mark.parametrize(
    ("offsets", "cause"),
    [
        ([(0, 40, True)], None),
        ([(0, 30, True)], None),
        ([(0, 40, False)], None),
        ([], Cause.GROUPS_PENDING),
        ([(0, 50, True)], Cause.GROUPS_PENDING),
        ([(0, 41, False)], Cause.GROUPS_AHEAD_HERE),
        ([(0, 40, True), (1, 5, False)], Cause.GROUPS_AHEAD_HERE),
    ],
)
def test_group_is_named_if_it_would_skip_a_record(machine, mirrored, offsets, cause):
    local = LocalGroup(False, [("orders", *each) for each in offsets])
    assert causes_of_group(machine, local) == {cause} - {None}


def test_group_is_named_if_its_offsets_cannot_be_copied_or_trusted(machine, mirrored):
    level = LocalGroup(False, [("orders", 0, 40, True)])
    assert causes_of_group(machine, None) == {Cause.GROUPS_REFUSED}
    assert causes_of_group(machine, LocalGroup(True, level.offsets)) == {Cause.GROUPS_ACTIVE_HERE}
    assert causes_of_group(machine, level, elsewhere={"g": {"other"}}) == {Cause.GROUPS_PARTLY_COPIED}
    run(machine, MirrorGap(mirrored, 0, "truncated", 30, 50))
    assert causes_of_group(machine, level) == {Cause.GROUPS_TRUNCATED}


def test_tenant_is_not_told_which_other_topics_its_group_reads_at_the_source():
    groups = SourceGroups({"g": {("orders", 0): (40, "")}}, selected={"g"}, elsewhere={"g": {"neighbours"}})
    note = format_note([*list_group_losses(groups, {"g": LocalGroup(False, [("orders", 0, 40, True)])}, {})])
    assert "g (in neighbours)" in note.for_operator and not note.for_tenant


async def test_source_that_goes_away_during_a_look_leaves_its_last_known_ends(machine, mirrored):
    image = machine.image
    bridge = replace(image.of(Bridges).by_name["west"], groups=())
    metadata = SimpleNamespace(image=image, topic_defaults=image.broker.topic_defaults({}))
    survey = SimpleNamespace(
        topics={"orders": ORDERS},
        all_topics={"orders"},
        followed_topics=lambda _: {"orders"},
        key_tokens=None,
    )
    known = {}
    assessor = LossAssessor(metadata, SimpleNamespace(known=known), SystemClock())
    assessor.learn(bridge, SourceView(survey, {("orders", 0): 15}), BridgeFindings())
    cut_short = SourceView(survey, {}, failure="the connection was closed")
    assert assessor.learn(bridge, cut_short, BridgeFindings(known=known["west"])).ends == {}

    last = await assessor.recall(bridge, known["west"], {}, answers=False)
    assert last.ends == {("orders", 0): 15}
    assert [each.cause for each in last.losses if each.name == bridge.address] == [Cause.SOURCE_SILENT]


def test_group_lacks_the_expired_offsets_from_its_lowest_position_at_the_source_or_in_its_copy(
    machine, mirrored
):
    at = {"below-both": 1, "old-copy": 9, "tried-here": 9, "level": 8}
    groups = SourceGroups({name: {("orders", 0): (offset, "")} for name, offset in at.items()})
    local = {
        "old-copy": LocalGroup(False, [("orders", 0, 6, True)]),
        "tried-here": LocalGroup(False, [("orders", 0, 6, False)]),
    }
    bridge, positions = machine.image.of(Bridges).by_name["west"], [*consumer_positions(groups, local)]
    losses = list_expired(bridge, machine.image, {("orders", 0): range(4, 8)}, positions)
    assert {each.name: each.detail for each in losses} == {
        "below-both": "offsets 4 to 7 of orders-0",
        "old-copy": "offsets 6 to 7 of orders-0",
    }


async def test_source_that_does_not_tell_a_log_start_leaves_the_expired_records_listed(machine, mirrored):
    async def no_offsets(_names):
        return {}

    image = machine.image
    bridge = replace(image.of(Bridges).by_name["west"], groups=())
    metadata = SimpleNamespace(image=image, topic_defaults=image.broker.topic_defaults({}))
    survey = SimpleNamespace(
        topics={"orders": ORDERS},
        all_topics={"orders"},
        followed_topics=lambda _: {"orders"},
        key_tokens=None,
        start_offsets=no_offsets,
        source=None,
    )
    known, ends = {}, {("orders", 0): 10}
    assessor = LossAssessor(metadata, SimpleNamespace(known=known), SystemClock())
    earlier = Loss(Cause.COMPACTED_EXPIRED, "orders-0", "offsets 0 to 2")
    assessor.learn(bridge, SourceView(survey, ends, expired=[earlier]), BridgeFindings())

    view, report = SourceView(survey, ends), MirrorReport(mirrored, 0, 10, 10, 0, "", False, True, start=3)
    await assessor._compare_starts(bridge, view, {("orders", 0): (1, report)})
    losses = assessor.learn(bridge, view, BridgeFindings(known=known["west"])).losses
    assert earlier in losses and Cause.SOURCE_PARTLY_SILENT in {each.cause for each in losses}


def copy_ends(machine, **reported):
    """Returns where the copy ended of a mirror that has ten offsets."""
    image = machine.image
    report = MirrorReport(image.topics["orders"].topic_id, 0, 10, -1, 0, "", True, True, **reported)
    return find_copy_ends(image.of(Bridges).by_name["west"], image, {("orders", 0): (1, report)})


def test_copy_ends_where_the_first_transaction_began_that_the_promotion_has_aborted(machine, mirrored):
    assert copy_ends(machine) == {"orders": (10,)}
    assert copy_ends(machine, aborted=[7], aborted_from=4) == {"orders": (4,)}
    assert copy_ends(machine, aborted=[7]) == {"orders": (None,)}


@pytest.mark.parametrize(
    ("event", "facts", "end"),
    [
        (StopMirror, (0, f"{DELETED} 10 to 14"), 10),
        (MirrorGap, (0, "deleted", 3, 5), 10),
        (StopMirror, (0, TRUNCATED), None),
        (MirrorGap, (0, "truncated", 3, 5), None),
        (StopMirror, (WHOLE_TOPIC, "the topic was made anew at the source"), None),
    ],
)
def test_copy_has_no_end_if_the_source_has_other_records_at_its_offsets(machine, mirrored, event, facts, end):
    run(machine, event(mirrored, *facts))
    assert copy_ends(machine) == {"orders": (end,)}


def test_promotion_stores_the_ends_of_a_limited_number_of_topics(machine, mirrored, monkeypatch):
    ends = copy_ends(machine, aborted=[7])
    monkeypatch.setattr(mirror_lag, "COPY_ENDS_TOPICS_MAX", 0)
    assert copy_ends(machine) is None
    run(machine, MoveBridge("west", ID, "closing", forced=True))
    run(machine, MoveBridge("west", ID, "promoted", copy_ends=ends))
    assert machine.image.of(Bridges).by_name["west"].copy_ends == {"orders": (None,)}
