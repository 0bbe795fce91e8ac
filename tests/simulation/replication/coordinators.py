"""Simulated nodes that also coordinate groups."""

import asyncio
from contextlib import suppress
from uuid import UUID

from rivven.app.groups import GROUP_TOPIC_CONFIGS, open_groups
from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.cluster.peer_interfaces import Call
from rivven.cluster.replication.messages import Hurry, decode_request
from rivven.errors import RivvenError
from rivven.groups.commands import CommitOffsets, OffsetToCommit
from tests.simulation.replication.nodes import World

GROUPS = UUID(int=99)


class Coordinators(World):
    async def started(self, node):
        node.tasks.spawn(self.coordinate(node), "coordinate")

    async def coordinate(self, node):
        await self.until(lambda: GROUP_TOPIC in node.metadata.image.topics)
        node.groups = await open_groups(node.metadata, node.replicas, self, node.tasks)

    async def begin(self, replicas=(1, 2, 3)):
        configs = tuple(GROUP_TOPIC_CONFIGS.items())
        self.decide(CreateTopic(GROUP_TOPIC, GROUPS, -1, -1, ((0, replicas),), configs, internal=True))
        await self.topic()
        await self.until(lambda: all(hasattr(node, "groups") for node in self.up.values()))
        await self.commit("g", 1)
        return self.up[1]

    async def commit(self, group, offset):
        command = CommitOffsets(group, (OffsetToCommit("t", 0, offset, 0, ""),))
        async with asyncio.timeout(30):
            while True:
                await asyncio.sleep(0.05)
                with suppress(RivvenError):
                    return await self.up[self.row(0, GROUP_TOPIC).leader].groups.submit(command)

    def pause(self, node):
        """The node hears nothing, and its followers' fetches wait in its sockets until the event is set."""
        woken, handle = asyncio.Event(), node.handlers[Call.FETCH]

        async def later(peer, request):
            await woken.wait()
            return await handle(peer, request)

        node.deaf = True
        node.serve(Call.FETCH, lambda peer, body: None if is_hurry(body) else later(peer, body))
        return woken


def is_hurry(body):
    return isinstance(decode_request(body), Hurry)
