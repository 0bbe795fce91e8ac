"""A node's last upload while the other nodes stop too: how it dates the backup, and what it warns of."""

from __future__ import annotations

import asyncio

import pytest

from rivven.cluster.metadata.commands import AlterTopicConfigs, ConfigChange
from rivven.cluster.tiering.remote_log_view import RemotePart
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.leaderless_partitions import UploadedEnds
from rivven.features.tiered_storage.backup.writer import BackupWriter, StoreCopy
from rivven.features.tiered_storage.service import Tiering
from tests.simulation.tiering.refusals import no_quorum, refuse_pieces
from tests.simulation.tiering.sites import SECRET, Controller
from tests.simulation.tiering.world import TieredWorld

SNAPSHOT, HEARTBEAT = object_format.snapshot_key(0), object_format.heartbeat_key(0, 3)


@pytest.fixture(autouse=True)
def _no_threads_and_no_news_of_uploads(monkeypatch):
    async def at_once(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr("asyncio.to_thread", at_once)
    monkeypatch.setattr(RemotePart, "learn_end", lambda _part, _end: None)


class Secret:
    async def get(self):
        return SECRET


class StoppingWorld(TieredWorld):
    """The test starts the backup's rounds, and stops that of node 3."""

    def __init__(self):
        super().__init__(size=3, backup=True)

    def writer_of(self, node_id):
        node = self.up[node_id]
        return BackupWriter(
            node.store,
            node.metadata,
            node.replicas,
            Controller(self, node_id),
            Secret(),
            lambda: StoreCopy({}, b'{"kek": "simulated"}', SECRET),
            lambda: 0,
            600,
        )

    async def prepare(self, replicas, *, is_uploaded=True):
        """Returns a time after the acknowledgement of a record, which came after the last round."""
        self.writer = self.writer_of(3)
        await self.topic(replicas, min_insync_replicas=2)
        await self.until(lambda: all(node.store.writable for node in self.up.values()))
        await self.writer.upload_changes()
        await asyncio.sleep(0.1)
        if not is_uploaded:
            refuse_pieces(self)
        await self.produce((b"key", b"value"))
        await self.until(lambda: not is_uploaded or (self.head() and self.head().end == 1))
        await asyncio.sleep(0.1)
        return self.now_ms()

    async def leave(self, node):
        await self.up[node].fence.stop()
        self.up[node].submit = no_quorum  # Or the simulated node would register again.
        self.fence(node)
        await asyncio.sleep(0.1)

    def during(self, method, key, action):
        """Holds the bucket's next such request back until `action` is done."""
        request = getattr(self.bucket, method)

        async def delayed(found, *more, **conditions):
            if found == key:
                setattr(self.bucket, method, request)
                await action()
            return await request(found, *more, **conditions)

        setattr(self.bucket, method, delayed)

    async def stop_backup(self):
        """Returns the time up to which node 3's last heartbeat vouches for the backup."""
        node = self.up[3]
        ends = UploadedEnds(node.replicas, node.store, node.tiering)
        await ends.read()
        await self.writer.stop(5, ends.read)
        return (await object_format.read_contents(self.bucket)).heartbeats[HEARTBEAT].led_complete_ms


def test_metadata_change_during_the_last_upload_does_not_date_the_backup_back():
    async def scenario(world):
        async def change():
            world.decide(AlterTopicConfigs("t", (ConfigChange("retention.ms", 0, "86400000"),)))
            await asyncio.sleep(0.1)

        acknowledged_ms = await world.prepare((3, 2))
        await world.leave(3)
        await world.writer_of(1).upload_changes()  # So node 3 has no snapshot to upload.
        world.during("get", SNAPSHOT, change)
        assert await world.stop_backup() >= acknowledged_ms

    StoppingWorld().run(scenario)


@pytest.mark.parametrize("is_uploaded", [True, False])
@pytest.mark.parametrize("key", [SNAPSHOT, pytest.param(HEARTBEAT, marks=pytest.mark.medium)])
def test_follower_whose_leader_goes_during_its_last_upload_warns_only_of_missing_records(
    caplog, key, is_uploaded
):
    async def scenario(world):
        acknowledged_ms = await world.prepare((2, 3), is_uploaded=is_uploaded)
        await world.leave(3)
        world.during("put", key, lambda: world.leave(2))
        complete_ms = await world.stop_backup()
        assert world.row().leader < 0 and 3 in world.row().synced
        assert ("may lack offsets 0 to 0 of t-0" in caplog.text) is not is_uploaded
        if key == SNAPSHOT:  # The other heartbeat still waits for node 2.
            assert (complete_ms >= acknowledged_ms) is is_uploaded

    StoppingWorld().run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize("is_uploaded", [True, False])
@pytest.mark.parametrize("replicas", [(2, 3), (2, 3, 1)], ids=["last leader", "with a successor"])
def test_node_that_leads_for_a_moment_of_its_stop_counts_what_the_former_leader_has_uploaded(
    monkeypatch, caplog, replicas, is_uploaded
):
    async def scenario(world):
        acknowledged_ms = await world.prepare(replicas, is_uploaded=is_uploaded)
        await world.up[3].tiering.flush_for_stop()
        monkeypatch.setattr(Tiering, "_take_over_manifest", lambda *_: asyncio.Event().wait())
        await world.leave(2)
        await world.until(lambda: world.copy(3) in world.up[3].tiering.led)
        await world.leave(3)
        assert (await world.stop_backup() >= acknowledged_ms) is is_uploaded
        assert ("may lack" in caplog.text) is (not is_uploaded and world.row().leader < 0)

    StoppingWorld().run(scenario)
