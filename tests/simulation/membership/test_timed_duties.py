"""What the controller, and no other node, does for the features when a wait is over."""

import asyncio
from types import SimpleNamespace
from uuid import uuid4

import pytest

from rivven.background.topic_purge import GracePeriods
from rivven.cluster.metadata.commands import CreateTopic, DeleteTopic
from rivven.cluster.metadata.erasure_orders import ErasureOrder, ErasureStatus, StartErasure
from rivven.cluster.metadata.mirrors.bridges import Bridge, Bridges
from rivven.features.bridges.controller import BridgeFollower
from rivven.features.bridges.runtime import LiveBridges
from rivven.features.erasure.schedule import ErasureSchedule
from rivven.features.tiered_storage.backup.writer import BackupWriter, members_of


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


IN_CHARGE = SimpleNamespace(node_id=1, controller=1, leased=True)
WITHOUT_LEASE = SimpleNamespace(node_id=1, controller=1, leased=False)
OTHER_NODE = SimpleNamespace(node_id=1, controller=2, leased=True)


@pytest.mark.parametrize("membership", [IN_CHARGE, WITHOUT_LEASE, OTHER_NODE])
def test_only_a_controller_with_a_lease_cleans_the_backup_every_ten_minutes(controller, membership):
    class Writer(BackupWriter):
        """Has no bucket."""

        def __init__(self):
            self._membership, self._metadata = membership, node
            self._store = SimpleNamespace(writable=True, clock=node)
            self._cleaned = members_of(node.image), 0

        async def _try_upload(self, *, stopped):
            return node.monotonic() < 600 or node.monotonic() > 605

        async def _end_round(self, *, stopped):
            pass

        async def _delete_outdated_objects(self):
            cleaned.append(round(node.monotonic()))

    node, cleaned = controller(), []
    writer = Writer()
    for moment in (599, 601, 606):
        node.wait_until(moment)
        node.loop.run_until_complete(writer.upload_changes())
    assert cleaned == ([606] if membership is IN_CHARGE else [])


@pytest.mark.parametrize("membership", [WITHOUT_LEASE, OTHER_NODE])
def test_bridge_is_checked_every_five_seconds_while_its_node_is_the_controller_with_a_lease(
    controller, monkeypatch, membership
):
    async def check(_):
        checks.append(round(node.monotonic()))

    monkeypatch.setattr(BridgeFollower, "_sync_round", check)

    def nothing(*_):
        pass

    node, checks = controller(), []
    node.image.of(Bridges).by_name["b"] = Bridge("b", uuid4(), "source.invalid:1", "source", {}, ("t",))
    metadata, kept = SimpleNamespace(image=node.image, node_id=1), SimpleNamespace(keep=nothing)
    nodes, metrics = SimpleNamespace(findings={}), SimpleNamespace(bridges=kept)
    services = SimpleNamespace(metadata=metadata, tasks=node.tasks, membership=IN_CHARGE, metrics=metrics)
    parts = SimpleNamespace(metadata=metadata, clock=node, nodes=nodes, losses=kept, copy_review=nothing)
    bridges = SimpleNamespace(_s=services, _parts=parts, nodes=nodes, _changed=asyncio.Event())
    node.run(LiveBridges._run_followers(bridges))
    node.wait(6)
    services.membership = membership
    node.wait(5)
    assert checks == [0, 5]
