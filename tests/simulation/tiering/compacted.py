"""A compacted topic beside the history. Its backup must give a reader the table that each replica gives."""

from __future__ import annotations

from contextlib import suppress

from rivven.errors import RivvenError
from rivven.records.batch import parse_header, read_records
from tests.simulation.replication.nodes import table


class CompactedBackup:
    def __init__(self, world, *, unclean):
        self.world, self.random, self.unclean = world, world.random, unclean

    async def begin(self, sealed):
        settings = {
            "encryption_enabled": str(sealed).lower(),
            "min_insync_replicas": 1 if self.unclean else 2,
        }
        await self.world.topic((1, 3, 4), name="c", cleanup_policy="compact", **settings)

    def step(self):
        world, random = self.world, self.random
        for node, process in world.up.items():
            if (copy := world.copy(node, name="c")) is None:
                continue
            with suppress(RivvenError):
                if copy.leads:
                    value = random.choice((None, random.randbytes(10), random.randbytes(1000)))
                    world.append(copy, (b"%d" % random.randrange(15), value))
            if random.random() < 0.1 and "compact" not in {task.get_name() for task in process.tasks._tasks}:
                process.tasks.spawn(self.compact(copy), "compact")

    async def compact(self, copy):
        with suppress(RivvenError, OSError):
            await self.world.compact(copy.log)
            await self.world.compact(copy.log)

    async def check(self):
        world, folder = self.world, self.world.folder(name="c")
        leader = world.leader(name="c")
        await world.until(lambda: leader.remote.log and leader.remote.end == leader.log_end_offset)
        stored = {}
        for piece in world.objects.pieces[folder]:
            for batch in world.batches_in(folder, piece):
                stored |= {
                    each.offset: (each.key, each.value)
                    for each in read_records(batch, 0, parse_header(batch))
                }
        await world.whole()
        for node in world.row(name="c").replicas:
            found = table(await world.read(world.copy(node, name="c")))
            assert found == table(stored), f"the backup of a compacted topic differs from node {node}"
