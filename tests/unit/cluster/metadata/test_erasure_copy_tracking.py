"""The notes of transforms and bridges in erasure orders keep the controller's work and commits bounded."""

from fnmatch import fnmatchcase
from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata import erasure_copy_tracking
from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.erasure_orders import (
    ErasedRange,
    ErasedTopic,
    ErasureOrder,
    ErasureOrders,
    OrderErasure,
)
from rivven.cluster.metadata.transforms import (
    DeleteTransform,
    Deployed,
    Deployment,
    ReportTransform,
    Transform,
)
from rivven.config.broker_settings import broker_defaults
from rivven.log.erasure import record_list
from rivven.machine.journal_frames import payload_of
from rivven.machine.replicated_runner import ENTRY_BYTES_MAX
from rivven.types import Consent
from rivven_shared.erasure_caveats import OrderCaveats
from tests.unit.cluster.metadata.token_world import DAY, issue


@pytest.fixture
def machine():
    return MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))


def do(machine, command):
    events = machine.decide(command, 0, 1).events
    for event in events:
        machine.apply(event)
    return events


def erasable_topic(machine, number, records=1):
    name, topic_id = f"t{number}", UUID(int=number + 1)
    do(machine, CreateTopic(name, topic_id, 1, configs=(("erasure.enable", "true"),)))
    packed = record_list.encode_pairs((offset, 5) for offset in range(records))
    return ErasedTopic(name, topic_id, (ErasedRange(0, 0, records, packed),))


def place_orders(machine, count, topics):
    for number in range(count):
        do(machine, OrderErasure(ErasureOrder(f"0-{number}", "", "user:a", "User:a", tuple(topics), DAY)))


def add_transform(machine, name, source, output):
    deployment = Deployment(
        name=name,
        module="m",
        version=1,
        sha256="0",
        input=source,
        outputs=(output,),
        dead_letter=None,
        on_error="stop",
        start="latest",
        deployer="a",
        **dict.fromkeys(("fuel", "memory_bytes", "output_bytes", "timeout_ms"), 1),
    )
    transform = Transform(name, 0, Deployed(deployment, "token", made_token=False), 0)
    machine.apply(transform)
    return transform


def notes_by_order(machine):
    orders = machine.image.of(ErasureOrders).orders.values()
    return [OrderCaveats.from_sentences(order.copies).search_again for order in orders]


@pytest.mark.slow
def test_transform_can_be_deleted_under_the_largest_orders_and_each_order_admits_it(machine):
    place_orders(machine, 42, [erasable_topic(machine, 0, records=20_000)])
    add_transform(machine, "brief", "t0", "out")
    events = do(machine, DeleteTransform("brief"))
    assert len(payload_of([machine.encode(event) for event in events])) <= ENTRY_BYTES_MAX
    notes = notes_by_order(machine)
    assert "the transforms that read t0" in notes[0][0] and "part of the wait" in notes[-1][0]
    assert all(len(each) == 1 for each in notes)


def test_report_of_a_transforms_state_rewrites_no_order(machine):
    place_orders(machine, 1, [erasable_topic(machine, 0)])
    add_transform(machine, "job", "t0", "out")
    assert [type(event) for event in do(machine, ReportTransform("job", 0, "started"))] == [Transform]


def test_new_deployment_of_a_transform_notes_the_former_one(machine):
    place_orders(machine, 1, [erasable_topic(machine, 0)])
    former = add_transform(machine, "job", "t0", "out")
    moved = replace(former.current, deployment=replace(former.current.deployment, input="other"))
    [order] = erasure_copy_tracking.note_ending_copiers([replace(former, current=moved)], machine.image)
    assert "the transforms that read t0" in order.copies[0]


def test_consent_is_compared_once_with_each_topic_however_many_orders_reach_it(machine, monkeypatch):
    topics = [erasable_topic(machine, number) for number in range(10)]
    place_orders(machine, 10, topics)
    for topic in topics:
        add_transform(machine, f"from-{topic.name}", topic.name, "hub")
    do(machine, issue("id", consent=Consent("west", "", ("h*",))))
    compared = []

    def counting(name, pattern):
        compared.append(name)
        return fnmatchcase(name, pattern)

    monkeypatch.setattr(erasure_copy_tracking, "fnmatchcase", counting)
    do(machine, DeleteTransform("from-t0"))
    assert sorted(compared) == ["hub", *(topic.name for topic in topics)]
    assert all("the mirrors with records of" in notes[-1] for notes in notes_by_order(machine))
