"""The compiled code decrypts exactly what Python does, and leaves every judgement to it."""

import os
import random
import subprocess
import sys
from itertools import accumulate
from pathlib import Path
from types import ModuleType

import pytest

from rivven.log.batch_search import JOINED_BYTES_MAX
from rivven.log.encryption import sealing
from rivven.log.encryption.frame_runs import (
    AHEAD_BYTES,
    UNCOUNTED_BYTES,
    DecryptedBatches,
    decrypt_frame_at,
    open_frames,
)
from rivven.log.encryption.sealing import ALGORITHMS, FRAME_OVERHEAD_BYTES, FrameRefused, Seal, segment_sealer
from rivven.log.segment_scan import BatchDamaged
from rivven.records.batch import HEADER_BYTES, CorruptBatch, Record, assemble_batch, build_batch, parse_header
from rivven.records.control import Marker, build_marker
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.seeds import seeds
from tests.unit.log.encryption.frame_twins import START, UNLIMITED, Twins, batches_with
from tests.unit.log.harness import TOPIC

needs_the_package = pytest.mark.cluster
SEEDS = seeds(3)
SIZES = (0, 1, 15, 16, 17, 200, 3900, 4100, 20_000)


@pytest.fixture(params=ALGORITHMS.values(), ids=ALGORITHMS)
def twins(request):
    return Twins(request.param)


@needs_the_package
def test_whole_frames_give_their_batches_also_markers_and_empty_ones(twins):
    batches = batches_with(SIZES)
    batches.append(bytes(build_marker(9, 1, Marker(True, 3), 1000)))
    batches.append(bytes(assemble_batch(parse_header(batches[0])._replace(record_count=0), b"")))
    assert twins.compare(twins.frames_of(batches)) == b"".join(batches)
    assert twins.compare(b"") == b""


@needs_the_package
def test_run_ends_exactly_at_each_limit(twins):
    batches = batches_with((5, 300, 0, 40), offset=100)
    frames = twins.frames_of(batches)
    for count, size in enumerate(accumulate(map(len, batches)), 1):
        for name, limit in {"bytes_max": size, "frames_max": count, "bound": 100 + 2 * count}.items():
            assert twins.compare(frames, **{name: limit}) == b"".join(batches[:count])
            assert twins.compare(frames, **{name: limit - 1}) == b"".join(batches[: count - 1])


@needs_the_package
def test_run_that_is_cut_anywhere_gives_its_whole_frames(twins):
    batches = batches_with((5, 30))
    frames, first = twins.frames_of(batches), len(batches[0]) + FRAME_OVERHEAD_BYTES
    for end in range(len(frames)):
        assert twins.compare(frames[:end]) == (batches[0] if end >= first else b"")


@needs_the_package
def test_no_changed_byte_of_a_batch_is_returned(twins):
    batches = batches_with((5, 30, 5))
    frames, first = twins.frames_of(batches), len(batches[0]) + FRAME_OVERHEAD_BYTES
    outside_the_batch = (5, 6, 7, 12, 13, 14, 15)  # The frame's padding and its CRC.
    for at in range(len(batches[1]) + FRAME_OVERHEAD_BYTES):
        changed = bytearray(frames)
        changed[first + at] ^= 1 << at % 8
        assert twins.compare(changed) == b"".join(batches if at in outside_the_batch else batches[:1])


@needs_the_package
def test_frame_opens_only_at_its_position_in_its_segment_and_with_its_key(twins):
    frames, header = twins.frames_of(batches_with((5,))), twins.python.header
    assert twins.compare(frames, START + 1) == b""
    assert Twins(header.algorithm, bytes(32)).compare(frames) == b""
    other = header._replace(partition=4).binding
    assert twins.compiled.sealer.compiled.open_run(frames, other, START, *[UNLIMITED] * 3) == (b"", 0, 0)


@needs_the_package
@pytest.mark.parametrize("seed", SEEDS)
def test_compiled_code_and_its_twin_agree_on_random_runs(twins, seed):
    chance = random.Random(seed)
    for _ in range(60):
        offset, position = chance.choice((0, 2**31, 2**61)), chance.choice((START, 2**31, 2**40))
        batches = batches_with(chance.choices(SIZES, k=chance.randint(1, 8)), offset)
        frames = bytearray(twins.frames_of(batches, position))
        for _ in range(chance.choice((0, 0, 1, 3))):
            at = chance.randrange(len(frames) if chance.random() < 0.5 else 100)
            frames[at : at + 1] = chance.randbytes(chance.choice((0, 1, 1, 1, 4)))
        if chance.random() < 0.3:
            del frames[chance.randrange(len(frames)) :]
        limits = chance.randrange(50_000), chance.randrange(9), offset + chance.randrange(18)
        found = twins.compare(frames, position, *(chance.choice((each, UNLIMITED)) for each in limits))
        assert b"".join(batches).startswith(found)


@needs_the_package
def test_batches_are_yielded_one_by_one_across_runs_and_beyond_the_size_of_a_run(twins):
    batches = batches_with((AHEAD_BYTES // 3,) * 4 + (AHEAD_BYTES + 1, 5))
    found = open_frames(twins.compiled, memoryview(twins.frames_of(batches)), START)
    assert list(found) == [(batch, parse_header(batch)) for batch in batches]


@needs_the_package
def test_compiled_code_refuses_arguments_that_it_cannot_read_safely(twins):
    key, binding = twins.compiled.sealer.compiled, twins.compiled.header.binding
    for data, given in ((memoryview(bytes(400))[::2], binding), (b"", binding[1:])):
        with pytest.raises(ValueError, match=r"contiguous|binding"):
            key.open_run(data, given, START, 1, 1, 1)
    for secret, algorithm in ((bytes(31), 1), (bytes(32), 3)):
        with pytest.raises(ValueError, match=r"32 bytes|algorithm"):
            type(key)(secret, algorithm)


@pytest.fixture(params=["python", pytest.param("compiled", marks=needs_the_package)])
def seal(request):
    """One of the twins alone, for what a comparison cannot show: both run the same Python around it."""
    header = StaticSegmentKeys(1).create(TOPIC, 0)[0]
    cipher = segment_sealer if request.param == "compiled" else sealing.DataKey
    return Seal(header, cipher(bytes(32), header.algorithm))


def frames_of(seal, batches):
    """Returns the frames, and the position of each in its segment."""
    positions = list(accumulate((len(batch) + FRAME_OVERHEAD_BYTES for batch in batches), initial=START))
    frames = [
        sealing.seal_batch(seal.sealer, seal.header, at, memoryview(batch))
        for at, batch in zip(positions, batches, strict=False)
    ]
    return memoryview(bytearray().join(frames)), positions


def test_read_of_several_runs_keeps_their_order_and_shares_its_limits_among_them(seal):
    sizes = 5, JOINED_BYTES_MAX, 7, 9, JOINED_BYTES_MAX, 11
    # As after a compaction, the offsets have gaps within the batches and between them.
    batches = [
        bytes(build_batch([Record(offset, 0, b"k", bytes(size), ())], base_offset=offset - number))
        for number, (offset, size) in enumerate(zip(range(109, 169, 10), sizes, strict=True))
    ]
    frames, positions = frames_of(seal, batches)
    for count, size in enumerate(accumulate(map(len, batches), initial=0)):
        for limits in (
            (size, 9, 200),
            (50_000, count, 200),
            (50_000, 9, 100 + 10 * count),
            (50_000, 9, 109 + 10 * count),
        ):
            found, position = DecryptedBatches(*limits), START
            # The first run ends within a frame, and the last one is empty.
            for end in (positions[2] - 1, positions[5], positions[6], positions[6]):
                position += found.add_run(seal, frames[position - START : end - START], position)
            assert b"".join(found.buffers) == b"".join(batches[:count])
            assert (found.size, position) == (size, positions[count])
            assert found.next_offset == (100 + 10 * count if count else 0)


@pytest.mark.parametrize("forged", [False, True])
def test_frame_that_does_not_open_is_damage_at_its_own_position_and_a_forgery_is_told_apart(seal, forged):
    batches = batches_with((5, 30, 5))
    frames, positions = frames_of(seal, batches)
    second = frames[positions[1] - START : positions[2] - START]
    if forged:
        second[:] = sealing.seal_batch(seal.sealer, seal.header, START, memoryview(batches[1]))
    else:
        second[-1] ^= 1
    for read in (
        lambda: DecryptedBatches(*[UNLIMITED] * 3).add_run(seal, frames, START),
        lambda: decrypt_frame_at(seal, positions[1], second),
    ):
        with pytest.raises(BatchDamaged, match="its key" if forged else "CRC") as damage:
            read()
        assert damage.value.position == positions[1]
    found = open_frames(seal, frames, START)
    assert next(found)[0] == batches[0]
    with pytest.raises(FrameRefused):
        next(found)


def test_run_ends_before_a_frame_whose_lengths_disagree_or_cannot_hold_a_batch(seal):
    batches = batches_with((5, 30, 5))
    frames, positions = frames_of(seal, batches)
    first, size = positions[1] - START, positions[2] - positions[1]
    too_small = HEADER_BYTES + FRAME_OVERHEAD_BYTES - 1
    for frame_bytes, by_its_batch in ((size - 1, size), (size + 1, size), (too_small, too_small)):
        frames[first + 8 : first + 12] = frame_bytes.to_bytes(4)
        frames[first + 24 : first + 28] = (by_its_batch - UNCOUNTED_BYTES).to_bytes(4)
        found = DecryptedBatches(*[UNLIMITED] * 3)
        assert (found.add_run(seal, frames, START), b"".join(found.buffers)) == (first, batches[0])


def test_frames_are_opened_one_by_one_up_to_one_that_is_cut_short(seal):
    batches = batches_with((5, 30, 7))
    frames, _ = frames_of(seal, batches)
    assert [batch for batch, _ in open_frames(seal, frames, START)] == batches
    found = open_frames(seal, frames[:-1], START)
    assert [next(found)[0], next(found)[0]] == batches[:2]
    with pytest.raises(CorruptBatch, match="cut short"):
        next(found)


@pytest.mark.parametrize("package", [None, ModuleType("rivven_raft")], ids=["missing", "older"])
def test_python_decrypts_alone_if_the_package_cannot(package, monkeypatch):
    monkeypatch.setitem(sys.modules, "rivven_raft", package)
    monkeypatch.setattr(sealing, "_compiled_key_type", sealing._compiled_key_type.__wrapped__)
    seal = Seal(StaticSegmentKeys(1).create(TOPIC, 0)[0], segment_sealer(bytes(32), 1))
    [batch] = batches_with((5,))
    frame = sealing.seal_batch(seal.sealer, seal.header, START, memoryview(batch))
    assert list(open_frames(seal, memoryview(frame), START)) == [(batch, parse_header(batch))]
    assert seal.sealer.compiled is None


HOLD_A_KEY = """
import os, sys
from rivven_raft import FrameKey

key = bytearray(32)
os.readv(0, [key])
compiled = FrameKey(key, int(sys.argv[1]))
key[:] = bytes(32)
frames, binding = map(bytes.fromhex, sys.argv[2:])
print(compiled.open_run(frames, binding, 128, 9000, 10, 10)[1], flush=True)
os.read(0, 1)
del compiled
print(flush=True)
os.read(0, 1)
"""


def copies_in_memory(pid, secret):
    found = 0
    with open(f"/proc/{pid}/mem", "rb") as memory:
        for addresses, modes, *_ in map(str.split, Path(f"/proc/{pid}/maps").read_text().splitlines()):
            start, end = (int(each, 16) for each in addresses.split("-"))
            if modes.startswith("rw"):
                found += os.pread(memory.fileno(), end - start, start).count(secret)
    return found


@needs_the_package
@pytest.mark.skipif(sys.platform != "linux", reason="it reads a process's memory through /proc")
@pytest.mark.parametrize("algorithm", ALGORITHMS.values(), ids=ALGORITHMS)
def test_dropped_key_leaves_the_memory_of_the_compiled_code(algorithm, monkeypatch):
    # Otherwise the loader saves the CPU's registers at a function's first call, which may hold a key.
    monkeypatch.setenv("LD_BIND_NOW", "1")
    key = os.urandom(32)
    twins = Twins(algorithm, key)
    given = twins.frames_of(batches_with((5, 300, 2000))).hex(), twins.python.header.binding.hex()
    command = [sys.executable, "-c", HOLD_A_KEY, str(algorithm), *given]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as child:
        child.stdin.write(key)
        assert child.stdout.readline() == b"3\n"
        assert copies_in_memory(child.pid, key[:16])
        child.stdin.write(b".")
        assert child.stdout.readline() == b"\n"
        assert [copies_in_memory(child.pid, half) for half in (key[:16], key[16:])] == [0, 0]
