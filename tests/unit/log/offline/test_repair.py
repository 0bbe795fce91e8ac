"""Giving up what is lost: the rest is served again, nothing moves, and what is given up stays told."""

from __future__ import annotations

import dataclasses
import random

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.checkpoint import CHECKPOINT_NAME, ENDS_NAME
from rivven.log.compaction.cleaning_pass import CompactionPass, PassSettings
from rivven.log.compaction.swap import PreparedSegment, cleaned_path
from rivven.log.encryption.sealing import _FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES, SegmentKeys
from rivven.log.identity import DirectoryLocked
from rivven.log.offline.repair import Repair
from rivven.log.offline.verify import verify
from rivven.log.partition_notes import NOTES_NAME
from rivven.log.segment_rewrite import SourceSegment, Target
from rivven.log.segment_rewrite_keys import source_job_fields
from rivven.log.segment_scan import BatchDamaged
from rivven.testing.files import CrashFiles
from tests.effort import examples
from tests.unit.log.harness import DIRECTORY, ROOT, TOPIC, batch_of, broker
from tests.unit.log.offline.repairing import KINDS, PLAIN, kinds, offsets_in, repaired, segments

COUNT = 20
SIZE = len(batch_of(b"000" * 10))


def filled(config: TopicConfig, keys: SegmentKeys | None, *, clean: bool = False) -> CrashFiles:
    with broker(config=config, keys=keys) as b:
        for number in range(COUNT):
            b.commit(batch_of(b"%03d" % number * 10))
        b.threads.advance(10)
        return b.stop(clean=clean)


def served(files: CrashFiles, config: TopicConfig, keys: SegmentKeys | None) -> list[int]:
    """The offsets a consumer gets after a start, also after another crash, a clean stop and an append."""
    offsets: list[list[int]] = []
    for clean in (False, True, True):
        with broker(files=files, config=config, keys=keys) as b:
            offsets.append(offsets_in(b))
            assert b.log.online and b.log.log_end_offset == COUNT
            b.stop(clean=clean)
    assert offsets[0] == offsets[1] == offsets[2]
    report = verify(files, ROOT)
    assert not report.damaged, report.findings
    with broker(files=files, config=config, keys=keys) as b:
        assert b.commit(batch_of(b"new"))[0].base_offset == COUNT
        b.stop(clean=False)
    with broker(files=files, config=config, keys=keys) as b:
        assert offsets_in(b) == [*offsets[0], COUNT]
    return offsets[0]


@pytest.mark.medium
@kinds
@pytest.mark.parametrize("clean", [True, False])
def test_log_repair_of_one_damaged_batch_loses_only_that_batch(
    config: TopicConfig, keys: SegmentKeys, clean: bool
) -> None:
    lost = set()
    for number in range(len(segments(filled(config, keys)))):
        files = filled(config, keys, clean=clean)
        path = segments(files)[number]
        content = bytearray(files.content(path))
        content[-70] ^= 1
        files.put(path, bytes(content))
        [loss] = repaired(files)
        assert loss.path == path and loss.part.next_offset - loss.part.first_offset == 1
        assert files.content(path) == bytes(content), "no byte moves"
        assert served(files, config, keys) == [n for n in range(COUNT) if n != loss.part.first_offset]
        lost.add(loss.part.first_offset)
    assert len(lost) > 3


@kinds
@pytest.mark.parametrize("number", [0, 1, -1])
@pytest.mark.parametrize("left_bytes", [None, 100], ids=["removed", "shortened"])
def test_log_repair_after_a_clean_stop_lets_the_next_start_serve_a_partition_that_lost_bytes(
    config: TopicConfig, keys: SegmentKeys, number: int, left_bytes: int | None
) -> None:
    files = filled(config, keys, clean=True)
    path = segments(files)[number]
    if left_bytes is None:
        files.remove(path)
    else:
        files.put(path, files.content(path)[:left_bytes])
    [loss] = repaired(files)
    lost = range(loss.part.first_offset, loss.part.next_offset)
    assert served(files, config, keys) == [n for n in range(COUNT) if n not in lost]


@pytest.mark.parametrize(("number", "batch_at"), [(0, 0), (-1, SEGMENT_HEADER_BYTES + _FRAME_HEADER_BYTES)])
def test_flipped_leader_epoch_is_found_in_both_parts_of_a_log_that_was_encrypted_later(
    number: int, batch_at: int
) -> None:
    config, keys = KINDS[1]
    with broker(files=filled(PLAIN, None, clean=True), config=config, keys=keys) as b:
        b.commit(batch_of(b"encrypted"))
        files = b.stop(clean=True)
    assert not verify(files, ROOT).damaged
    path = segments(files)[number]
    content = bytearray(files.content(path))
    content[batch_at + 15] ^= 1
    files.put(path, bytes(content))
    assert [finding.path for finding in verify(files, ROOT).findings if finding.damage] == [path]


@pytest.mark.medium
@kinds
def test_log_repair_of_a_missing_segment_loses_only_its_offsets(
    config: TopicConfig, keys: SegmentKeys
) -> None:
    for number in range(len(segments(filled(config, keys)))):
        files = filled(config, keys)
        files.remove(segments(files)[number])
        with broker(files=files, config=config, keys=keys) as b:
            assert not b.log.online
        [loss] = repaired(files)
        assert "are missing" in loss.reason
        lost = range(loss.part.first_offset, loss.part.next_offset)
        assert served(files, config, keys) == [n for n in range(COUNT) if n not in lost]


@kinds
@pytest.mark.parametrize("number", [0, 1, -1])
def test_log_repair_drops_the_offsets_of_a_named_segment_without_changing_its_file(
    config: TopicConfig, keys: SegmentKeys, number: int
) -> None:
    files = filled(config, keys)
    path = segments(files)[number]
    before = files.content(path)
    [loss] = repaired(files, path)
    assert files.content(path) == before
    lost = range(loss.part.first_offset, loss.part.next_offset)
    assert served(files, config, keys) == [n for n in range(COUNT) if n not in lost]


def test_log_repair_drops_an_encrypted_segment_whose_header_is_damaged() -> None:
    config, keys = KINDS[1]
    files = filled(config, keys)
    path = segments(files)[1]
    files.put(path, files.content(path)[:70] + b"?" + files.content(path)[71:])
    [loss] = repaired(files)
    assert (loss.part.start, loss.part.end) == (0, files.size(path))
    assert len(served(files, config, keys)) == COUNT - (loss.part.next_offset - loss.part.first_offset)


@kinds
def test_log_repair_drops_an_intact_batch_that_the_operator_names_by_position(
    config: TopicConfig, keys: SegmentKeys
) -> None:
    files = filled(config, keys)
    path = segments(files)[1]
    start = 0 if keys is None else 128
    [loss] = repaired(files, path, start)
    assert served(files, config, keys) == [n for n in range(COUNT) if n != loss.part.first_offset]
    with pytest.raises(BatchDamaged), Repair(files, path) as repair:
        repair.losses(start + 1)


def test_compaction_removes_the_byte_ranges_that_log_repair_marked_as_lost() -> None:
    files = filled(PLAIN, None)
    path = segments(files)[1]
    content = files.content(path)
    files.put(path, content[:-5] + b"?" + content[-4:])
    repaired(files)
    config = dataclasses.replace(PLAIN, cleanup_policy=("compact",))
    with broker(files=files, config=config) as b:
        b.log.usable()
        b.threads.advance(10)
        view = b.log.cleanable(b.clock.ms)
        assert view is not None
        sources = source_job_fields(files, None, TOPIC, 0, view.segments[:3])
        compaction = CompactionPass(files, PassSettings(b.clock.ms, 0, 1 << 16, {}, bytes(16)))
        group = [SourceSegment(*fields) for fields in sources]
        compaction.map_keys(group, 0, view.segments[2].end_offset)
        target = cleaned_path(DIRECTORY, 0, "ab")
        cleaned = compaction.rewrite(group, Target(target))
        compaction.close()
        prepared = PreparedSegment(0, view.segments[2].end_offset, cleaned.size_bytes, -1, target)
        assert b.run(b.log.replace_segments([segment.base_offset for segment in group], prepared))
        assert b.log.usable().notes.lost_ranges == ()
        expected = offsets_in(b)
        files = b.stop(clean=False)
    with broker(files=files, config=config) as b:
        assert b.log.online and offsets_in(b) == expected


@pytest.mark.medium
def test_log_repair_always_recovers_a_randomly_damaged_partition() -> None:
    for seed in range(examples(150)):
        random_ = random.Random(seed)
        config, keys = random_.choice(KINDS)
        files = filled(config, keys)
        for _ in range(random_.randint(1, 3)):
            path = random_.choice(segments(files))
            content = bytearray(files.content(path))
            at = random_.randrange(len(content))
            kind = random_.choice(("flip", "offset", "zeros", "shorter", "gone"))
            if kind == "flip":
                content[at] ^= 1 << random_.randrange(8)
            elif kind == "offset" and keys is None:  # no checksum covers it
                content[at // SIZE * SIZE + random_.randrange(8)] ^= 1 << random_.randrange(8)
            elif kind == "zeros":
                content[at : at + 300] = bytes(len(content[at : at + 300]))
            elif kind == "shorter":
                del content[at:]
            if kind == "gone":
                files.remove(path)
            else:
                files.put(path, bytes(content))
        repaired(files)
        with broker(files=files, config=config, keys=keys) as b:
            assert b.log.online, (seed, b.log.offline_reason)
            assert b.log.log_end_offset == COUNT, seed
            found = offsets_in(b)
            assert found == sorted(set(found)), seed


def test_log_repair_lets_the_operator_supply_a_lost_log_start_offset() -> None:
    files = filled(PLAIN, None)
    files.remove(f"{ROOT}/{CHECKPOINT_NAME}")
    files.remove(f"{DIRECTORY}/{NOTES_NAME}")
    with Repair(files, ROOT) as repair, pytest.raises(ValueError, match="--log-start"):
        repair.losses(None)
    with Repair(files, DIRECTORY) as repair:
        repair.set_log_start(3)
        assert repair.losses(None) == []
        repair.declare_lost()
    with broker(files=files, config=PLAIN) as b:
        assert b.log.online and b.log.log_start_offset == 3


def test_log_repair_is_refused_while_a_broker_runs() -> None:
    with broker() as b, pytest.raises(DirectoryLocked):
        Repair(b.files, ROOT)


@kinds
def test_log_repair_deletes_the_bytes_saved_by_recovery_truncation_only_on_request(
    config: TopicConfig, keys: SegmentKeys
) -> None:
    files = filled(config, keys)
    last = segments(files)[-1]
    files.put(last, files.content(last) + b"torn")
    for _ in range(3):
        with broker(files=files, config=config, keys=keys) as b:
            assert b.log.disk_bytes > b.log.size_bytes
            b.stop(clean=True)
    with Repair(files, ROOT) as repair:
        assert repair.losses(None) == []
        assert repair.truncated_bytes == len(b"torn") + (0 if keys is None else SEGMENT_HEADER_BYTES)
        repair.remove_cut_files()
        assert repair.truncated_bytes == 0
    with broker(files=files, config=config, keys=keys) as b:
        assert b.log.disk_bytes == b.log.size_bytes
        assert offsets_in(b) == list(range(COUNT))


def test_log_repair_of_one_partition_does_not_recreate_a_lost_synced_offsets_file() -> None:
    files = filled(PLAIN, None)
    files.remove(f"{ROOT}/{ENDS_NAME}")
    assert not verify(files, ROOT).damaged
    with Repair(files, DIRECTORY) as repair:
        assert repair.losses(None) == []
        repair.remove_cut_files()
    assert not files.exists(f"{ROOT}/{ENDS_NAME}")
