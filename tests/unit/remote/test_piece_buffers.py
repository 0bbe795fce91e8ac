"""The reuse of the memory of large pieces."""

import gc
import random

import pytest
from msgspec.structs import replace

from rivven.remote import piece_buffers
from rivven.remote.bucket import Altered
from rivven.remote.piece_buffers import POOLED_BYTES, PieceBuffers
from tests.unit.log.harness import batch_of
from tests.unit.remote.tiers import tiers


def marked(buffers, mark):
    buffer = buffers.take(POOLED_BYTES)
    buffer[0] = mark
    return buffer


def test_buffer_is_reused_only_after_its_last_view_is_gone():
    buffers = PieceBuffers()
    view = memoryview(marked(buffers, 1)[:10]).toreadonly()
    other = marked(buffers, 2)
    assert view[0] == 1
    del view
    assert (buffers.take(POOLED_BYTES + 1)[0], other[0]) == (1, 2)


def test_buffer_returns_from_a_reference_cycle_such_as_that_of_a_traceback():
    buffers = PieceBuffers()
    cycle = [marked(buffers, 1)[:10]]
    cycle.append(cycle)
    del cycle
    gc.collect()
    assert buffers.take(POOLED_BYTES)[0] == 1


def test_pool_keeps_neither_a_buffer_that_was_too_small_nor_a_dropped_one():
    buffers = PieceBuffers()
    marked(buffers, 1)
    larger = buffers.take(3 * POOLED_BYTES)
    assert (len(larger), buffers.take(POOLED_BYTES)[0]) == (3 * POOLED_BYTES, 0)
    marked(buffers, 2)
    buffers.drop_spare()
    assert buffers.take(POOLED_BYTES)[0] == 0


@pytest.fixture
def t(monkeypatch):
    monkeypatch.setattr(piece_buffers, "POOLED_BYTES", 1)
    with tiers() as made:
        yield made


def test_pieces_that_share_a_buffer_get_none_of_each_others_bytes(t):
    batches = [batch_of(random.Random(size).randbytes(size)) for size in range(900, 0, -100)]
    t.broker.commit(*batches)
    t.upload()
    assert [batch[21:] for batch in t.uploaded()] == [batch[21:] for batch in batches]


@pytest.mark.parametrize("change", [lambda whole: whole[:-1], lambda whole: whole + b"\0", lambda _: b""])
def test_intact_copy_in_a_reused_buffer_hides_no_damage(t, change):
    t.write(1)
    t.upload()
    (piece,) = t.pieces()
    t.run(t.remote.download(piece))
    key = t.remote.key(piece)
    t.bucket.objects[key] = change(t.bucket.objects[key])
    with pytest.raises(Altered):
        t.run(t.remote.download(piece))


def test_forged_size_of_a_piece_is_damage_and_gets_no_memory(t):
    t.write(1)
    t.upload()
    (piece,) = t.pieces()
    with pytest.raises(Altered):
        t.run(t.remote.download(replace(piece, size=2**62)))
