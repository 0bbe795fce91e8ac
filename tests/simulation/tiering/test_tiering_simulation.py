"""A tiered log on real nodes answers as its untiered twin does, whatever happens to nodes and bucket."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress

import pytest
from msgspec.structs import replace

from rivven.cluster.tiering import replica_bootstrap
from rivven.cluster.tiering.remote_log_view import RemotePart
from rivven.log.producer_snapshots import encode_snapshot
from rivven.log.producers import Producers
from rivven.remote import remote_log, upload_source
from rivven.remote.bucket import NoVerdict
from rivven.remote.manifest_writer import HeadWriter
from rivven.remote.remote_log import RemoteLog
from rivven.remote.store import FENCE_KEY, RemoteStore
from rivven.testing.bucket import FakeBucket
from tests.seeds import seeds
from tests.simulation.clocks import believe_every_machine
from tests.simulation.log.logged import with_wal_everywhere
from tests.simulation.tiering.history import History
from tests.simulation.tiering.single import SingleWorld
from tests.simulation.tiering.world import TieredWorld

SEEDS = seeds(3)


@pytest.fixture(autouse=True)
def _days_take_seconds(monkeypatch):
    monkeypatch.setattr("rivven.remote.manifest_writer.DELETE_DELAY_SECONDS", 2)
    monkeypatch.setattr("rivven.remote.manifest_writer.SWEEP_INTERVAL_MS", 3000)
    monkeypatch.setattr("rivven.remote.extents.EXTENT_BYTES", 3000)
    monkeypatch.setattr("rivven.remote.cache.OVERHEAD_BYTES", 1000)
    monkeypatch.setattr("rivven.remote.cache.IN_USE_SECONDS", 0.03)
    monkeypatch.setattr("rivven.remote.piece.BLOCK_BYTES", 1500)
    monkeypatch.setattr("rivven.remote.store.REMEMBERED_BYTES_MAX", 2000)
    monkeypatch.setattr("rivven.features.tiered_storage.service.RETRY_SECONDS_MAX", 1)


def live(seed, kind=TieredWorld):
    world = kind(seed, backup=seed % 4 >= 2)
    world.run(History(world, seed).run)


@pytest.mark.nightly_variants
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_tiered_log_matches_its_untiered_twin_in_a_cluster_under_faults(seed):
    live(seed)


@pytest.mark.nightly_variants
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_tiered_log_matches_its_untiered_twin_on_a_single_node_under_faults(seed):
    live(seed, SingleWorld)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_tiered_log_with_a_wal_matches_its_untiered_twin_under_faults(seed, monkeypatch):
    replayed = with_wal_everywhere(monkeypatch, seed)
    live(seed, (TieredWorld, SingleWorld)[seed // 4 % 2])
    assert seed or replayed


async def _no_producers(log, offset):
    return encode_snapshot(Producers(1))


async def _counted_twice(log, offset):
    return log.size_bytes if offset < log.committed_end else 0


async def _nothing(*_):
    pass


def _unconditional(put, *, fence):
    """Drop the conditions of the fence's writes, or those of all others. Each fault has its own complaint."""

    def put_regardless(bucket, key, body, **conditions):
        return put(bucket, key, body, **({} if (key == FENCE_KEY) == fence else conditions))

    return put_regardless


def _unconfirmed(write):
    async def write_unless_it_is_a_sweep(writer, head):
        if not writer.taken or head.swept_ms == writer.head.swept_ms:
            await write(writer, head)
        writer.head = replace(writer.head, swept_ms=head.swept_ms)

    return write_unless_it_is_a_sweep


def _hopeful(put_if):
    async def put_and_ignore_silence(store, key, content, etag):
        with suppress(NoVerdict):
            return await put_if(store, key, content, etag)
        return etag

    return put_and_ignore_silence


def _unless_compacted(must_check):
    return lambda part, epoch: must_check(part, epoch) and not part._partition.log.config.compacted


def _up_to(end):
    return lambda log: log.usable() and end(log)


WITHOUT_A_RULE = {
    "segments wait for their upload": (RemotePart, "end", property(lambda _: 1 << 40), "no tier"),
    "heads are written conditionally": (
        FakeBucket,
        "put",
        _unconditional(FakeBucket.put, fence=False),
        "an earlier leader|went back|is missing",
    ),
    "the fence is written conditionally": (
        FakeBucket,
        "put",
        _unconditional(FakeBucket.put, fence=True),
        "fence: superseded",
    ),
    "a later epoch fences": (HeadWriter, "_check", lambda *_: None, "an earlier leader|went back|is missing"),
    "silence is no success": (
        RemoteStore,
        "put_if",
        _hopeful(RemoteStore.put_if),
        "no tier|missing|altered|was deleted|too early",
    ),
    "only committed batches go up": (
        remote_log,
        "uploadable_end",
        _up_to(lambda log: log.durable_end),
        "differ|diverged|the log lacks",
    ),
    "only stable batches go up": (
        remote_log,
        "uploadable_end",
        _up_to(lambda log: log.committed_end),
        "differ",
    ),
    "footers name aborts": (upload_source, "overlapping_aborts", lambda *_: [], "committed records differ"),
    "an unclean leader reads the head first": (
        RemotePart,
        "must_check",
        lambda *_: False,
        "diverged|the log lacks",
    ),
    "an unclean leader downloads a compacted log": (
        RemotePart,
        "must_check",
        _unless_compacted(RemotePart.must_check),
        "diverged",
    ),
    "a log must continue the bucket's": (RemoteLog, "fits", lambda _: True, "the log lacks|differ"),
    "a new replica gets the producers": (
        replica_bootstrap,
        "producer_snapshot_at",
        _no_producers,
        "stored twice",
    ),
    "retention counts each byte once": (remote_log, "bytes_from", _counted_twice, "too early"),
    "DeleteRecords saves its start": (RemoteLog, "advance_start", _nothing, "no tier|are back"),
    "objects outlive their entries": (
        HeadWriter,
        "_schedule_deletion",
        lambda own, keys: own.doomed.append((0, keys)),
        "under its readers",
    ),
    "a sweep confirms its head": (
        HeadWriter,
        "_write",
        _unconfirmed(HeadWriter._write),
        "listed object|is missing",
    ),
    "unlisted objects are swept": (HeadWriter, "sweep", _nothing, "garbage"),
}
"""What to replace, and the complaint that must follow."""


@pytest.mark.slow
@pytest.mark.nightly_variants
@pytest.mark.timeout(1800)  # Some rules are missed only after dozens of seeds.
@pytest.mark.parametrize("rule", WITHOUT_A_RULE)
def test_tiering_simulation_detects_each_disabled_safety_rule(monkeypatch, rule):
    *switch, complaint = WITHOUT_A_RULE[rule]
    monkeypatch.setattr(*switch)
    with pytest.raises(AssertionError, match=complaint):
        for seed in range(150):
            live(seed)


@pytest.mark.nightly
@pytest.mark.parametrize("kind", [TieredWorld, SingleWorld])
def test_tiering_simulation_fails_if_a_wrong_clock_is_trusted(monkeypatch, kind):
    believe_every_machine(monkeypatch)
    with pytest.raises(AssertionError, match=r"too early|stored twice"):
        for seed in range(1, 150, 5):  # These have a retention.ms.
            live(seed, kind)


@pytest.mark.medium
@pytest.mark.parametrize("with_the_rule", [True, False])
def test_records_that_a_power_cut_could_lose_are_not_uploaded(with_the_rule, monkeypatch):
    async def scenario(world):
        await world.topic((1,), remote_storage_enable="true", flush_messages=20, flush_ms=3_600_000)
        leader, log = world.leader(), world.leader().log
        await leader.wait_committed(world.append(leader, (b"key", bytes(7000))))  # Enough for an object.
        await asyncio.sleep(2)
        assert (log.durable_end, log.committed_end) == (0, 1)
        assert not (world.head() and world.head().end), "the bucket is ahead of the disk"
        await log.writer.flush()
        await world.until(lambda: world.head() and world.head().end == 1)

    if not with_the_rule:
        monkeypatch.setattr(remote_log, "uploadable_end", _up_to(lambda log: log.committed_end))
    with nullcontext() if with_the_rule else pytest.raises(AssertionError, match="ahead of the disk"):
        SingleWorld(0, backup=False).run(scenario)
