"""Simulated nodes with the real backup and its regular check, on a bucket that loses objects."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar, copy_context
from types import SimpleNamespace

from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.bucket_check import Unreported
from rivven.features.tiered_storage.backup.regular_check import RegularCheck
from rivven.features.tiered_storage.backup.restore_preparation import Restoration
from rivven.features.tiered_storage.backup.status_and_verify import RemoteInspection
from rivven.features.tiered_storage.backup.writer import BackupWriter, StoreCopy
from rivven.remote.store import RemoteStore
from tests.simulation.tiering.sites import SECRET, Controller, backed_up_image, values_in
from tests.simulation.tiering.world import TieredWorld

BACKUP_SECONDS = 2
CHECKING = ContextVar("checking", default=None)
"""The id of the node, within the tasks of its check."""


async def _secret():
    return SECRET


def _no_key(_topic_id, _key_id):
    return None


class CheckedWorld(TieredWorld):
    generation = 0

    def __init__(self, seed=0, size=3):
        super().__init__(seed, size, backup=True)

    async def started(self, process):
        store, metadata, tiering = process.store, process.metadata, process.tiering
        writer = BackupWriter(
            store,
            metadata,
            process.replicas,
            Controller(self, process.node_id),
            SimpleNamespace(get=_secret),
            lambda: StoreCopy({}, b'{"kek": "simulated"}', SECRET),
            lambda: 0,
            BACKUP_SECONDS,
        )
        check = writer.check = RegularCheck(
            store, metadata, tiering, writer, _no_key, _secret, BACKUP_SECONDS
        )
        process.check, process.writer, tiering.awaits_check = check, writer, True
        process.inspection = RemoteInspection(store, metadata, tiering, _no_key, _secret, check)
        process.tasks.spawn(writer.run(), "backup")
        context = copy_context()
        context.run(CHECKING.set, process.node_id)
        context.run(check.start, process.tasks)
        await super().started(process)

    async def fill(self, count, size=1200, name="t"):
        """Each record gets a piece of its own."""
        for _ in range(count):
            await self.produce((b"", self.random.randbytes(size)), name=name)
            await self.until(
                lambda: self.leader(name=name).remote.end == self.leader(name=name).log_end_offset
            )

    def lose(self, *keys):
        for key in keys:
            dict.pop(self.objects, key, None)

    def spoil(self, key, position):
        content = bytearray(self.objects[key])
        content[position] ^= 1
        dict.__setitem__(self.objects, key, bytes(content))

    def piece_keys_of(self, name="t"):
        folder = self.folder(name=name)
        return [folder + piece.name for piece in self.objects.pieces[folder]]

    def store_key(self, node):
        return object_format.store_key(0, self.image.nodes.by_id[node].member)

    def refuse_uploads(self):
        """Returns the function that lets pieces through again."""
        put, flowing = self.bucket.put, asyncio.Event()

        async def hanging(key, *more, **conditions):
            if "/0/0" in key:
                await flowing.wait()
            return await put(key, *more, **conditions)

        self.bucket.put = hanging
        return flowing.set

    async def status(self, node=None):
        return await self.up[node or max(self.up)].inspection.status()

    async def status_with(self, condition, node=None, seconds=40):
        for _ in range(2 * seconds):
            if condition(found := await self.status(node)):
                return found
            await asyncio.sleep(0.5)
        raise AssertionError(f"the status stays {found}")

    async def good(self):
        """Waits until everything was checked and uploaded after this call."""
        now_ms = self.now_ms()
        return await self.status_with(
            lambda found: min(found["complete_ms"] or 0, found["checked_ms"] or 0) > now_ms
        )

    async def damaged(self, node=None):
        found = await self.status_with(lambda found: found["damage"], node)
        assert found["complete_ms"] is found["age_seconds"] is None
        return [(each["problem"], each["key"], each["topic"]) for each in found["damage"]]

    async def refusals(self):
        """The keys of the objects for which a restore refuses."""
        image = backed_up_image(self)
        contents = await object_format.read_contents(self.bucket)
        backup = SimpleNamespace(image=image, contents=contents, keys_of=lambda _: [])
        defaults = self.image.broker.topic_defaults(image.broker_configs)
        restoration = Restoration(RemoteStore(self.bucket, Unreported(), self), backup, defaults, ())
        await restoration.survey()
        return [each.key for each in restoration.check.findings if each.problem != "unknown"]

    async def assert_restorable(self, name="t"):
        """The status is good, and the bucket has exactly the records of the leader's log."""
        await self.good()
        assert await self.refusals() == []
        leader = self.leader(name=name)
        stored = values_in(self.objects, backed_up_image(self), leader.topic_id)
        assert stored == {offset: value for offset, (_, value) in (await self.read(leader)).items()}
