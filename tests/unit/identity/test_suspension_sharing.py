"""A node polls the others for suspensions only if the cluster can have any."""

import asyncio
from types import SimpleNamespace

import pytest

from rivven.cluster.questions import Replies
from rivven.identity.providers.suspension_sharing import ListSuspensions, SuspensionSharing
from rivven.identity.removed_principals import Departure

SUSPENDED = Departure("User:ann", frozenset({"id"}), {"token"}, cause="provider")


@pytest.mark.parametrize(
    ("can_look_up", "suspensions", "polling"),
    [(False, [], set()), (True, [], {1, 2}), (False, [SUSPENDED], {1, 2})],
)
async def test_nodes_poll_only_if_one_has_a_provider_or_a_suspension(can_look_up, suspensions, polling):
    asking = set()

    def node(node_id, can_look_up, suspensions):
        async def ask_all(question):
            asking.add(node_id)
            if not isinstance(question, ListSuspensions):
                return Replies({}, {})
            return Replies({key: each.answer(question) for key, each in nodes.items()}, {})

        departures = SimpleNamespace(
            can_look_up=can_look_up, suspensions=lambda: suspensions, learn=lambda *_, **__: None
        )
        return SuspensionSharing(departures, SimpleNamespace(node_id=node_id, ask_all=ask_all))

    nodes = {1: node(1, can_look_up, suspensions), 2: node(2, False, [])}
    await nodes[2].catch_up(nodes.keys)
    asking.clear()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each.run(0)) for each in nodes.values()]
        for _ in range(20):
            await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
    assert asking == polling
