"""Destructive work that the controller, and no other node, begins when a wait is over."""

from types import SimpleNamespace
from uuid import uuid4

import pytest

from rivven.background.topic_purge import GracePeriods
from rivven.cluster.metadata.commands import CreateTopic, DeleteTopic
from rivven.cluster.metadata.erasure_orders import ErasureOrder, ErasureStatus, StartErasure
from rivven.features.erasure.schedule import ErasureSchedule


@pytest.mark.parametrize(
    ("wait_s", "own_wait_s", "age_s", "due_s"),
    [
        pytest.param(9000, 0, 1000, 8000, id="the order's wait"),
        pytest.param(5000, 9000, 1000, 8000, id="the controller's longer wait"),
        pytest.param(9000, 0, 20_000, 3600, id="an hour after a start"),
        pytest.param(100, 0, 20_000, 100, id="a shorter wait after a start"),
    ],
)
def test_controller_starts_an_erasure_after_its_wait_and_holds_it_after_a_start(
    controller, wait_s, own_wait_s, age_s, due_s
):
    async def submit_all(commands):
        started.extend(commands)

    node, started = controller(), []
    requested_ms = node.now_ms() - age_s * 1000
    node.machine.apply(ErasureOrder("0-a", "", "ann", "ann", (), wait_s * 1000, requested_ms=requested_ms))
    node.machine.apply(ErasureStatus("0-a"))
    metadata = SimpleNamespace(
        image=node.image, broker_number=lambda name: own_wait_s * 1000, submit_all=submit_all
    )
    node.run(ErasureSchedule(metadata, node, lambda: node.leads, print, started_at=0).run())
    node.wait(0.6)
    node.wait_until(due_s - 0.5)
    node.leads = False
    node.wait(1.5)
    assert started == []
    node.leads = True
    node.wait(0.6)
    assert set(started) == {StartErasure("0-a")}


def test_controller_purges_a_deleted_topic_when_its_grace_period_is_over(controller, monkeypatch):
    async def enough_room(_):
        return None

    monkeypatch.setattr(GracePeriods, "_min_bytes_to_free", enough_room)
    node, topic_id = controller(), uuid4()
    node.do(CreateTopic("orders", topic_id, 1))
    node.do(DeleteTopic(topic_id, grace_ms=100_000))
    metadata = SimpleNamespace(image=node.image, node_id=1, submit=node.submit)
    membership, trail = SimpleNamespace(controller=1), SimpleNamespace(record=lambda event: None)
    node.run(
        GracePeriods(SimpleNamespace(metadata=metadata, clock=node, membership=membership, trail=trail)).run()
    )
    node.wait(0.6)
    node.wait_until(99.5)
    membership.controller = 2
    node.wait(1.5)
    assert topic_id in node.image.topics_by_id
    membership.controller = 1
    node.wait(0.6)
    assert topic_id not in node.image.topics_by_id
