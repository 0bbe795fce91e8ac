"""A transform's position: its offsets do not expire, their loss is noticed, and each gap counts once."""

from uuid import UUID

import pytest
from msgspec import convert, json

from rivven.cluster.metadata.forwarding import pack, unpack
from rivven.cluster.metadata.topics import TopicCreated
from rivven.cluster.metadata.transforms import (
    INPUTS_KEPT,
    DeleteTransform,
    Deployed,
    Deployment,
    NoteInput,
    ReportTransform,
    Transform,
    Transforms,
)
from rivven.groups import commands as c
from rivven.groups.groups import GroupMachine
from rivven.groups.settings import GroupSettings
from rivven.machine.state_machine import Moment
from rivven_shared.transform_positions import KnownPosition, has_lost_offsets
from tests.simulation.groups.consumer_world import new_image
from tests.unit.moments import DAY_MS, TODAY_MS

DEPLOYMENT = {"name": "t", "module": "m", "version": 1, "sha256": "0", "input": "in", "outputs": ["out"]}
DEPLOYMENT |= {"dead_letter": None, "on_error": "stop", "start": "earliest", "deployer": "a"}
DEPLOYMENT |= dict.fromkeys(("fuel", "memory_bytes", "output_bytes", "timeout_ms"), 1)


@pytest.fixture
def image():
    made = new_image()
    made.apply(TopicCreated("in", UUID(int=1), 2, {}, False))
    made.apply(Transform("t", 0, Deployed(convert(DEPLOYMENT, Deployment), "token", made_token=False), 0))
    return made


def change(image, command, day=0):
    """Decides a command as the controller does, to which another node has forwarded it."""
    events, _ = image.of(Transforms).decide(unpack(pack(command)), image, TODAY_MS + day * DAY_MS)
    for event in events:
        image.apply(event)
    return image.of(Transforms).by_name.get("t")


def test_offsets_of_a_transform_expire_only_a_retention_after_its_deletion(image):
    machine = GroupMachine(GroupSettings(retention_ms=7 * DAY_MS), lambda: image)
    groups = ("transform.t", "transform.other", "my.transform.t")

    def ask(command, day):
        date_ms = TODAY_MS + day * DAY_MS
        outcome = machine.decide(command, 0, Moment(1 + day * DAY_MS, date_ms, date_ms))
        for event in outcome.events + outcome.volatile:
            machine.apply(event)

    def kept_on(day):
        ask(c.ExpireOffsets(groups), day)
        return [group for group in groups if machine.offsets_of(group)]

    for group in groups:
        ask(c.CommitOffsets(group, (c.OffsetToCommit("in", 0, 42, 0, ""),)), 0)
    assert kept_on(100) == ["transform.t"]
    change(image, DeleteTransform("t"), 100)
    assert kept_on(106) == ["transform.t"]
    assert kept_on(107) == []


def test_a_snapshot_keeps_when_a_transform_was_deleted_and_its_partitioner(image):
    change(image, DeleteTransform("t"))
    restored = Transforms()
    for event in image.of(Transforms).events():
        restored.apply(event, 1)
    assert (restored.deleted_ms, restored.partitioner_of("t")) == ({"t": TODAY_MS}, "crc32")


def test_each_deleted_offset_counts_once_however_often_it_is_reported(image):
    def skipped_after(topic_id, *gap):
        return change(image, NoteInput("t", "in", topic_id, gap=gap)).skipped

    assert skipped_after("a", 0, 2, 5) == skipped_after("a", 0, 2, 5) == 3
    assert skipped_after("a", 0, 2, 7) == 5
    assert skipped_after("a", 1, 0, 1) == 6
    assert skipped_after("recreated", 0, 0, 2) == 8
    transform = image.of(Transforms).get("t")
    assert convert(json.decode(json.encode(transform)), Transform, str_keys=True) == transform
    assert unpack(pack(transform)) == transform


def test_transform_remembers_that_it_had_offsets_in_its_last_inputs(image):
    assert image.of(Transforms).get("t").known_position is None
    assert change(image, ReportTransform("t", 0, "committed")).known_position == ("", None)
    change(image, NoteInput("t", "in", "a", 2))
    assert change(image, NoteInput("t", "in", "a", 1)).known_position == ("a", 2)
    assert change(image, NoteInput("t", "in", "recreated", 1)).known_position == ("recreated", 1)
    for number in range(INPUTS_KEPT + 1):
        transform = change(image, NoteInput("t", f"in-{number}", str(number), 1))
    assert len(transform.inputs) == INPUTS_KEPT


@pytest.mark.parametrize(
    ("known", "committed", "is_lost"),
    [
        (None, [], False),
        (KnownPosition("a", 2), [0, 1], False),
        (KnownPosition("a", 2), [0], True),
        (KnownPosition("a", 2), [], True),
        (KnownPosition("a", 0), [], False),
        (KnownPosition("former", 2), [], False),
        (KnownPosition("", None), [], True),
        (KnownPosition("", None), [1], False),
    ],
)
def test_missing_offsets_are_a_loss_unless_the_input_is_known_to_be_new(known, committed, is_lost):
    assert has_lost_offsets(known, "a", committed) == is_lost
