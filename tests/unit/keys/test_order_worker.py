"""A re-encryption at a node that has the keys of a topic but no copy of it, or is busy with other keys."""

from types import SimpleNamespace

import pytest

from rivven.cluster.metadata.key_operations import KeyOrder, KeyOrders
from rivven.keys.cluster.key_operation_runner import OrderWorker
from rivven.keys.operations import KeysBusy
from tests.unit.keys.key_world import TOPIC, World, opens, sealed


async def carry_out(keys, copies) -> list[str]:
    """Return the topics whose rewriting the worker has asked for."""
    orders, rewritten = KeyOrders(), []
    orders.apply(KeyOrder("id", "reencrypt", "orders", TOPIC, members=(1,)), 1)
    topic = SimpleNamespace(name="orders", topic_id=TOPIC)
    image = SimpleNamespace(topics_by_id={TOPIC: topic}, of=lambda _: orders)

    async def reencrypt(name):
        rewritten.append(name)

    async def accept(*_):
        pass

    await OrderWorker(
        local=SimpleNamespace(reencrypt=reencrypt),
        claims=SimpleNamespace(member=1, renew=accept),
        plans=None,
        topic_keys=keys,
        files=None,
        signing=None,
        metadata=SimpleNamespace(image=image, submit=accept, on_commit=lambda _: None),
        replicas=SimpleNamespace(ensure=accept, partitions_of=lambda _: copies),
        trail=SimpleNamespace(event=lambda _: None),
    ).work()
    return rewritten


@pytest.mark.parametrize("returns", [False, True])
async def test_reencryption_on_a_node_without_a_replica_drops_the_old_key_unless_a_replica_arrives(
    returns, monkeypatch
):
    world, segments = World(), []
    async with world.broker() as keys:
        await keys.prepare({TOPIC: ""})
        old, wrap = keys.newest(TOPIC), world.provider.wrap

        def wrap_while_a_copy_arrives(*arguments):
            segments.append(sealed(keys))
            return wrap(*arguments)

        if returns:
            monkeypatch.setattr(world.provider, "wrap", wrap_while_a_copy_arrives)
        rewritten = await carry_out(keys, segments)
    async with world.broker() as keys:
        await keys.prepare({TOPIC: ""})
        assert all(opens(keys, segment) for segment in segments)
        assert keys.newest(TOPIC) != old and keys.older_key_ids(TOPIC) == ({old} if returns else set())
    assert rewritten == (["orders"] if returns else [])


async def test_audit_event_of_a_tenants_order_does_not_name_the_topic_that_holds_it_up():
    orders, events = KeyOrders(), []
    orders.apply(KeyOrder("id", "reencrypt", "@acme/prod.1/orders", TOPIC, members=(1,)), 1)
    topic = SimpleNamespace(name="@acme/prod.1/orders", topic_id=TOPIC)
    image = SimpleNamespace(topics_by_id={TOPIC: topic}, of=lambda _: orders)

    async def refuse(_name):
        raise KeysBusy("the topic @zeta/prod.2/plans is being shredded")

    async def accept(*_):
        pass

    worker = OrderWorker(
        local=SimpleNamespace(reencrypt=refuse),
        claims=SimpleNamespace(member=1, renew=accept),
        plans=None,
        topic_keys=SimpleNamespace(rewriting=tuple),
        files=None,
        signing=None,
        metadata=SimpleNamespace(image=image, on_commit=lambda _: None),
        replicas=SimpleNamespace(ensure=accept, partitions_of=lambda _: [0]),
        trail=SimpleNamespace(event=events.append),
    )
    await worker.work()
    assert [event.reason for event in events] == ["an earlier key operation has not finished"]
    assert "@zeta/prod.2/plans" in worker.problems["id"], "the operator still sees it"
