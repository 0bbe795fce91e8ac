"""The handover of a stopping node's groups, under the real supervisor."""

from uuid import UUID

import pytest

from rivven.app.coordinator_handover import WAIT_SECONDS
from rivven.cluster.membership.supervisor import PREFERRED_SECONDS
from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.placement import HandOverGroups
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from tests.simulation.membership.world import simulated

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def row(world):
    return world.leader.image.topics[GROUP_TOPIC].rows[0]


@simulated
async def test_preferred_election_does_not_return_the_groups_to_a_node_that_is_about_to_stop(world):
    await world.grow(3)
    await world.leader.submit(CreateTopic(GROUP_TOPIC, UUID(int=1001, version=4), 1, internal=True))
    await world.wait(PREFERRED_SECONDS + 60)
    first = row(world).replicas[0]
    handover = HandOverGroups(first, world.leader.image.nodes.by_id[first].epoch)

    async def hand_over():
        """Returns once the node has its groups back, as it must if it does not stop after all."""
        await world.leader.submit(handover)
        began = world.monotonic()
        await world.until(lambda: row(world).leader == first, "the preferred leader", 90)
        return world.monotonic() - began

    await hand_over()
    await world.wait(PREFERRED_SECONDS / 10 - 2)  # Until just before the next preferred elections.
    assert await hand_over() > WAIT_SECONDS
