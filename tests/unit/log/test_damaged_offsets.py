"""Kafka's checksum leaves out a plain batch's offset, so whatever searches or copies a segment checks it."""

import pytest

from rivven.errors import CorruptMessage, StorageFailed
from rivven.log.encryption.reencryption_jobs import copy_part
from rivven.log.erasure.jobs import erase_part
from rivven.log.erasure.record_list import encode_pairs
from rivven.log.erasure.segments import Search, SegmentEraser
from rivven.log.segment_rewrite import SourceSegment, Target
from rivven.records.batch import Record, build_batch
from rivven.remote.piece_buffers import PieceBuffers
from rivven.remote.upload_source import read_next_piece
from tests.unit.log.compacting import COMPACTED, compact
from tests.unit.log.harness import DIRECTORY, NOW, broker
from tests.unit.log.resuming import BATCHES, SEGMENT, SIZE, fill, idle, killed

COPY = f"{DIRECTORY}/copy"


def flip(files, position, bit=0x40):
    content = bytearray(files.content(SEGMENT))
    content[position] ^= bit
    files.put(SEGMENT, content)


def keyed(key, size=4000):
    return memoryview(build_batch([Record(0, NOW, b"%02d" % key, bytes(size), ())]))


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
        assert b.run(read_next_piece(b.log, 0, BATCHES, 20 * SIZE, PieceBuffers())).end_offset == 20
        with pytest.raises(StorageFailed, match="offset 21 after 28"):
            b.run(read_next_piece(b.log, 0, BATCHES, 21 * SIZE, PieceBuffers()))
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
        b.run(read_next_piece(b.log, offset, BATCHES, BATCHES * SIZE, PieceBuffers()))


@pytest.mark.parametrize("offset", range(20, 24))
def test_erasure_does_not_pass_over_a_listed_record_with_a_lowered_offset(offset):
    search = Search(0, (encode_pairs([(offset, NOW)]),))
    with broker(lowered_after_a_clean_stop(offset)) as b, pytest.raises(CorruptMessage, match="after"):
        eraser = SegmentEraser(None, None, b.clock, None)
        b.run(eraser.find(b.log, b.log.usable().active, search))
