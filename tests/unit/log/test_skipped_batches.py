"""What a start has skipped stays checked through later starts and rewrites, and no sound batch is blamed."""

import errno

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import CorruptMessage, StorageFailed
from rivven.log.encryption.reencryption_jobs import copy_part
from rivven.log.erasure.jobs import erase_part
from rivven.log.erasure.record_list import encode_pairs
from rivven.log.erasure.segments import Search, SegmentEraser
from rivven.log.offline.repair import Repair
from rivven.log.resume_point import SKIPPED_NAME
from rivven.log.segment_rewrite import SourceSegment, Target
from rivven.records.batch import Record, build_batch
from rivven.remote.upload_source import read_next_piece
from rivven.testing.files import Fault
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.compacting import COMPACTED, compact
from tests.unit.log.harness import DIRECTORY, NOW, batch_of, broker
from tests.unit.log.offline.repairing import offsets_in
from tests.unit.log.resuming import BATCHES, SEGMENT, SIZE, fill, idle, killed

SKIPPED, COPY = f"{DIRECTORY}/{SKIPPED_NAME}", f"{DIRECTORY}/copy"


def flip(files, position, bit=0x40):
    content = bytearray(files.content(SEGMENT))
    content[position] ^= bit
    files.put(SEGMENT, content)


def keyed(key, size=4000):
    return memoryview(build_batch([Record(0, NOW, b"%02d" % key, bytes(size), ())]))


def skipped_and_closed():
    with broker(killed()) as b:
        b.log.writer.roll(NOW)
        fill(b, BATCHES, 1)
        return b.stop()


def assert_reported(files, offset):
    with broker(files) as b:
        assert b.log.usable()
        with pytest.raises(StorageFailed):
            b.run(b.log.reader.read_from_disk(offset, 1, BATCHES, at_least_one=True))
        assert f"{SEGMENT}, position {offset * SIZE}" in b.log.offline_reason


@pytest.mark.parametrize("position", [100, BATCHES * SIZE - 100], ids=["first", "last"])
def test_damage_that_changes_the_fingerprint_is_reported(position):
    files = skipped_and_closed()
    flip(files, position)
    assert_reported(files, position // SIZE)


def test_repair_of_one_batch_leaves_the_others_checked():
    files = skipped_and_closed()
    flip(files, 20 * SIZE + 500)
    with Repair(files, SEGMENT) as repair:
        repair.losses(10 * SIZE)
        repair.declare_lost()
    assert_reported(files, 20)


def test_full_disk_at_a_start_does_not_end_the_checks():
    with broker(skipped_and_closed()) as b:
        fill(b, BATCHES + 1)
        idle(b)
    files = b.files
    files.faults.append(Fault("write", errno.ENOSPC, SKIPPED_NAME))
    with broker(files) as b:
        assert b.log.usable()
        b.stop()
    assert files.content(SKIPPED) == b""
    flip(files, 20 * SIZE + 500)
    assert_reported(files, 20)


def test_lookup_by_time_in_a_sealed_segment_reports_damage_after_another_start():
    setup = {"config": TopicConfig(encryption_enabled=True), "keys": StaticSegmentKeys(1, 1)}
    with broker(**setup) as b:
        b.commit(*(batch_of(bytes(1000), timestamp=NOW + n) for n in range(BATCHES)))
        idle(b)
    files = b.files
    flip(files, files.content(SEGMENT).index((NOW + 22).to_bytes(8) * 2) + 15, 0x10)
    with broker(files, **setup) as b:
        assert b.log.usable()
        b.stop()
    with broker(files, **setup) as b:
        assert b.log.usable()
        with pytest.raises(StorageFailed):
            b.run(b.log.reader.offset_for_timestamp(NOW + 22, BATCHES))


@pytest.mark.parametrize("replaced", [0, 5], ids=["other fingerprint", "same fingerprint"])
def test_compacted_segment_is_not_taken_for_damaged(replaced):
    with broker(config=COMPACTED) as b:
        b.commit(*(keyed(key, 2000 if key == replaced else 4000) for key in range(10)))
        idle(b)
    with broker(b.files, COMPACTED) as b:
        b.commit(keyed(replaced), keyed(11))
        compact(b, NOW)
        b.stop()
    with broker(b.files, COMPACTED) as b:
        assert offsets_in(b) == [offset for offset in range(12) if offset != replaced]
        assert b.files.exists(SKIPPED) == (replaced == 5)


def reencrypt(files, source, position):
    return copy_part(files, source, position, Target(COPY), position, 1)[0]


def erase(files, source, position):
    fields = 0, BATCHES, SEGMENT, source.size_bytes, None, ()
    return erase_part(fields, position, (COPY, None, None), position, 1, (0, b"", ()), files)[0]


@pytest.mark.parametrize(
    ("offset", "bit"), [(20, 0x10), (20, 1), (BATCHES - 1, 0x40)], ids=["lowered", "raised", "last"]
)
@pytest.mark.parametrize("copy", [reencrypt, erase])
def test_copy_in_parts_refuses_a_damaged_offset(copy, offset, bit):
    files, position = killed(), 0
    flip(files, offset * SIZE + 7, bit)
    source = SourceSegment(0, BATCHES, SEGMENT, BATCHES * SIZE)
    with pytest.raises(CorruptMessage, match=r"position \d+: offset"):
        while position < source.size_bytes:
            position = copy(files, source, position)


def test_compaction_does_not_drop_the_newest_value_for_its_damaged_offset():
    with broker(config=COMPACTED) as b:
        b.commit(*map(keyed, [*range(9), 5]))
        idle(b)
    flip(b.files, 9 * len(keyed(0)) + 7, 8)
    with broker(b.files, COMPACTED) as b, pytest.raises(CorruptMessage, match="offset 1 after 8"):
        compact(b, NOW)


def test_upload_does_not_pass_over_the_batches_behind_a_raised_offset():
    files = killed()
    flip(files, 20 * SIZE + 7, 8)
    with broker(files) as b:
        assert b.run(read_next_piece(b.log, 0, BATCHES, 20 * SIZE)).end_offset == 20
        with pytest.raises(StorageFailed, match="offset 21 after 28"):
            b.run(read_next_piece(b.log, 0, BATCHES, 21 * SIZE))
        assert not b.log.online


def lowered_after_a_clean_stop(offset):
    with broker() as b:
        fill(b)
        files = b.stop()
    flip(files, offset * SIZE + 7, 0x10)
    return files


@pytest.mark.parametrize("offset", range(20, 24))
def test_upload_does_not_begin_behind_a_lowered_offset(offset):
    with broker(lowered_after_a_clean_stop(offset)) as b, pytest.raises(StorageFailed, match="after"):
        b.run(read_next_piece(b.log, offset, BATCHES, BATCHES * SIZE))


@pytest.mark.parametrize("offset", range(20, 24))
def test_erasure_does_not_pass_over_a_listed_record_with_a_lowered_offset(offset):
    search = Search(0, (encode_pairs([(offset, NOW)]),))
    with broker(lowered_after_a_clean_stop(offset)) as b, pytest.raises(CorruptMessage, match="after"):
        eraser = SegmentEraser(None, None, b.clock, None)
        b.run(eraser.find(b.log, b.log.usable().active, search))
