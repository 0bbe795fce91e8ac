"""The offline tools on a directory whose write-ahead log waits for its replay, whole or damaged."""

from __future__ import annotations

import dataclasses
import itertools
import random

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.checkpoint import CHECKPOINT_NAME, ENDS_NAME
from rivven.log.identity import DirectoryRefused
from rivven.log.offline.dump import dump_segment
from rivven.log.offline.repair import Repair
from rivven.log.offline.verify import verify
from rivven.log.offline.wal_overlay import ReplayedFiles, replayed_view
from rivven.log.partition_notes import NOTES_NAME
from rivven.log.wal_format import PAGE_BYTES
from rivven.log.wal_inspection import inspect_wal
from rivven.testing.files import CrashFiles, PowerCut
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import DIRECTORY, ROOT, batch_of, broker
from tests.unit.log.logged import (
    WAL_PATHS,
    contents,
    crashed,
    damage_frames,
    directory_of,
    flip,
    has_wal,
    logging_broker,
    want_wal,
)
from tests.unit.log.offline.repairing import offsets_in, repaired, segments

kinds = pytest.mark.parametrize(
    ("config", "keys"),
    [(TopicConfig(), None), (TopicConfig(encryption_enabled=True), StaticSegmentKeys())],
    ids=["plain", "sealed"],
)


def planned(files: CrashFiles, path: str = ROOT) -> tuple[list[tuple[int, int]], dict[str, int]]:
    """The ranges of offsets that are lost, and those from which each doubtful partition may have had more."""
    before = contents(files)
    with Repair(files, path) as repair:
        lost = [(loss.part.first_offset, loss.part.next_offset) for loss in repair.losses(None)]
    assert contents(files) == before, "looking changes nothing"
    return lost, {doubt.path: doubt.first_offset for doubt in repair.doubts}


def served(files: CrashFiles, **kwargs) -> list[int]:
    with broker(files, **kwargs) as b:
        assert b.log.online and b.open(1).online
        offsets = offsets_in(b)
    report = verify(files, ROOT)
    assert not report.damaged, report.findings
    return offsets


@kinds
def test_log_verify_and_dump_see_records_that_only_the_wal_has(config, keys) -> None:
    files = crashed(config=config, keys=keys)
    before = contents(files)
    for path, records in ((ROOT, 8), (DIRECTORY, 5), (segments(files)[0], None)):
        report = verify(files, path)
        reasons = " ".join(finding.reason for finding in report.findings)
        assert not report.damaged and records in (None, report.records)
        assert "6 frames" in reasons and "bytes are only in the write-ahead log" in reasons
    view = replayed_view(files, DIRECTORY)
    dumped = [batch.header.base_offset for path in segments(files) for batch in dump_segment(view, path)]
    assert dumped == [0, 1, 2, 3, 4] and contents(files) == before


def test_log_verify_reports_an_unreplayed_wal_but_no_damage_after_a_process_kill() -> None:
    [finding] = verify(crashed(power_lost=False), ROOT).findings
    assert finding.path == ROOT and "wait for a start" in finding.reason and not finding.damage


def test_offline_log_tools_do_not_read_the_wal_of_a_running_broker() -> None:
    with logging_broker() as b:
        want_wal(b)
        b.commit(batch_of(b"logged"))
        assert replayed_view(b.files, DIRECTORY) is None and verify(b.files, DIRECTORY).findings == []


def test_in_memory_wal_replay_overlay_reads_like_a_real_file_with_the_same_writes() -> None:
    files, chance = CrashFiles(), random.Random(1)
    for _ in range(20):
        content = chance.randbytes(chance.randrange(3 * PAGE_BYTES))
        files.put("/viewed", content)
        files.put("/written", content)
        draft, real = ReplayedFiles(files, "").open("/viewed", "write"), files.open("/written", "write")
        for _ in range(4):
            part, at = chance.randbytes(chance.randrange(1, 6000)), chance.randrange(6 * PAGE_BYTES)
            assert draft.write((part,), at) == real.write((part,), at) and draft.size() == real.size()
            size, at = chance.randrange(5 * PAGE_BYTES), chance.randrange(8 * PAGE_BYTES)
            assert draft.read(size, at) == real.read(size, at)
        assert files.content("/viewed") == content


@kinds
@pytest.mark.parametrize("path", [ROOT, DIRECTORY])
def test_log_repair_replays_an_intact_wal_and_loses_nothing(config, keys, path: str) -> None:
    files = crashed(config=config, keys=keys)
    assert planned(files, path) == ([], {}) and repaired(files, path) == [] and not has_wal(files)
    files.crash(random.Random(1))
    assert served(files, config=config, keys=keys) == [0, 1, 2, 3, 4]


@kinds
def test_lost_wal_frame_loses_only_its_own_records(config, keys) -> None:
    files = crashed(config=config, keys=keys)
    damage_frames(files, 2)
    [found] = [each for each in verify(files, ROOT).findings if each.path == WAL_PATHS[0]]
    assert found.damage and found.position == 3 * PAGE_BYTES
    assert planned(files) == ([(2, 3)], {})
    repaired(files)
    assert served(files, config=config, keys=keys) == [0, 1, 3, 4]


@pytest.mark.medium
@kinds
@pytest.mark.parametrize("segment_bytes", [450, 600, 750, 10_000])
def test_log_repair_reports_each_missing_record_whichever_wal_frames_are_lost(
    config, keys, segment_bytes: int
) -> None:
    config = dataclasses.replace(config, segment_bytes=segment_bytes)
    count = len(inspect_wal(crashed(config=config, keys=keys), ROOT).frames)
    for frames in itertools.combinations_with_replacement(range(count - 1), 2):
        files = crashed(config=config, keys=keys)
        damage_frames(files, *set(frames))
        with Repair(files, ROOT) as repair:
            parts = [loss.part for loss in repair.losses(None) if loss.path.startswith(DIRECTORY)]
            repair.declare_lost()
        named = {offset for part in parts for offset in range(part.first_offset, part.next_offset)}
        end = next((doubt.first_offset for doubt in repair.doubts if doubt.path == DIRECTORY), 5)
        offsets = served(files, config=config, keys=keys)
        assert offsets == sorted(set(range(end)) - named) and len(offsets) >= 5 - len(set(frames))


def test_lost_wal_frame_loses_nothing_if_the_segment_has_its_records() -> None:
    files = crashed(power_lost=False)
    damage_frames(files, 2)
    assert planned(files) == ([], {}) and repaired(files) == []
    assert served(files) == [0, 1, 2, 3, 4]


def test_wal_repair_reports_a_partition_that_may_have_lost_its_tail_and_bumps_its_leader_epoch() -> None:
    files = crashed()
    damage_frames(files, 3)
    assert planned(files) == ([], {directory_of(1): 2})
    repaired(files)
    assert served(files) == [0, 1, 2, 3, 4]
    with broker(files) as b:
        assert (b.log.leader_epoch, b.open(1).leader_epoch, b.open(1).log_end_offset) == (0, 1, 2)


@pytest.mark.parametrize("harm", ["header", "missing", "missing with durable-ends"])
def test_lost_wal_file_marks_every_partition_as_possibly_incomplete(harm: str) -> None:
    files = crashed()
    if harm == "header":
        flip(files, WAL_PATHS[0], 20)
    else:
        files.remove(WAL_PATHS[0])
    if harm.endswith(ENDS_NAME):
        files.remove(f"{ROOT}/{ENDS_NAME}")
    assert verify(files, ROOT).damaged and verify(files, DIRECTORY).damaged
    assert planned(files) == ([], {directory_of(0): 1, directory_of(1): 1})
    repaired(files)
    assert served(files) == [0]


def test_log_repair_of_one_partition_is_refused_while_the_shared_wal_is_damaged() -> None:
    files = crashed()
    damage_frames(files, 2)
    with pytest.raises(ValueError, match=f"repair {ROOT} first"):
        planned(files, DIRECTORY)


def test_log_repair_accepts_a_log_start_offset_before_the_damaged_wal_is_repaired() -> None:
    files = crashed()
    damage_frames(files, 2)
    files.remove(f"{ROOT}/{CHECKPOINT_NAME}")
    for directory in map(directory_of, (0, 1)):
        files.remove(f"{directory}/{NOTES_NAME}")
        with Repair(files, directory) as repair:
            repair.set_log_start(0)
            assert repair.losses(None) == []
            repair.declare_lost()
    assert planned(files) == ([(2, 3)], {})


@pytest.mark.medium
def test_interrupted_wal_repair_never_lets_the_broker_serve_a_log_with_a_hole() -> None:
    """The hole lies in a closed segment, of which recovery may read only the end."""
    config = TopicConfig(segment_bytes=600)
    for operation in itertools.count(1):
        files = crashed(config=config)
        damage_frames(files, 0)
        files.cut_power_at = files.operations + operation
        try:
            repaired(files)
            break
        except PowerCut:
            files.crash(random.Random(operation))
        try:
            with broker(files, config):
                pass
        except DirectoryRefused:
            repaired(files)
        assert served(files, config=config) == [0, 2, 3, 4]
    assert operation > 10 and len(segments(files)) > 1


@pytest.mark.parametrize(("frame", "online"), [(2, [False, True]), (3, [True, False])])
def test_cluster_node_keeps_replicas_offline_that_may_have_lost_wal_records(frame: int, online) -> None:
    files = crashed(member=True)
    damage_frames(files, frame)
    with Repair(files, ROOT) as repair:
        repair.losses(None)
        repair.declare_lost()
    assert list(repair.fenced) == [directory_of(online.index(False))]
    for _ in range(2):
        with broker(files) as b:
            b.directory.become_replicated()
            assert [b.open(number).online for number in (0, 1)] == online
            b.stop()
    repaired(files, directory_of(online.index(False)))  # It was the only replica in sync.
    with broker(files) as b:
        b.directory.become_replicated()
        assert b.open(0).online and b.open(1).online


def test_log_repair_skips_a_damaged_replica_that_was_set_aside() -> None:
    files = crashed(member=True)
    files.make_directory(f"{DIRECTORY}.damaged")
    assert repaired(files) == [] and not has_wal(files)
