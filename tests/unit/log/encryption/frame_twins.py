"""Compares the compiled decryption of a run of frames with its twin in Python."""

from uuid import UUID

from rivven.errors import RivvenError
from rivven.log.encryption.frame_runs import DecryptedBatches, open_frames
from rivven.log.encryption.sealing import (
    FRAME_OVERHEAD_BYTES,
    SEGMENT_HEADER_BYTES,
    DataKey,
    Seal,
    SegmentHeader,
    seal_batch,
    segment_sealer,
)
from rivven.log.segment_scan import BatchDamaged
from rivven.records.batch import patch_offset_and_epoch
from tests.unit.log.harness import batch_of

START = SEGMENT_HEADER_BYTES
UNLIMITED = 2**62


class Twins:
    """One segment's key, with the compiled code and without it."""

    def __init__(self, algorithm, key=bytes(range(32))):
        header = SegmentHeader(algorithm, UUID(int=7), 3, b"i" * 16, b"k" * 16, bytes(60))
        self.compiled = Seal(header, segment_sealer(key, algorithm))
        self.python = Seal(header, DataKey(key, algorithm))
        assert self.compiled.sealer.compiled is not None

    def frames_of(self, batches, position=START):
        frames = bytearray()
        for batch in batches:
            frames += seal_batch(
                self.python.sealer, self.python.header, position + len(frames), memoryview(batch)
            )
        return bytes(frames)

    def compare(self, data, position=START, bytes_max=UNLIMITED, frames_max=UNLIMITED, bound=UNLIMITED):
        """Returns the batches that the compiled code gives by itself."""
        data, limits = memoryview(data), (bytes_max, frames_max, bound)
        expected = _outcome(self.python, data, position, limits)
        assert _outcome(self.compiled, data, position, limits) == expected
        assert _each(self.compiled, data, position) == _each(self.python, data, position)
        # Python would make up for a compiled call that stops early, so that call is judged alone too.
        batches, frames, next_offset = self.compiled.sealer.compiled.open_run(
            data, self.compiled.header.binding, position, *limits
        )
        if isinstance(expected, Damage):
            expected = _outcome(self.python, data[: expected[0] - position], position, limits)
        stored = len(batches) + frames * FRAME_OVERHEAD_BYTES
        left = bytes_max - len(batches), frames_max - frames
        assert (batches, len(batches), stored, next_offset, left) == expected
        return batches


class Damage(tuple):
    """The position and the reason."""


def _outcome(seal, data, position, limits):
    found = DecryptedBatches(*limits)
    try:
        stored = found.add_run(seal, data, position)
    except BatchDamaged as damage:
        return Damage((damage.position, damage.reason))
    left = found.bytes_left, found.frames_left
    return b"".join(found.buffers), found.size, stored, found.next_offset, left


def _each(seal, data, position):
    found = []
    try:
        for batch, header in open_frames(seal, data, position):
            found.append((bytes(batch), header))
    except RivvenError as error:
        found.append((type(error), str(error)))
    return found


def batches_with(sizes, offset=0):
    """Consecutive batches of two records, whose first values have these sizes."""
    batches = [batch_of(bytes([number % 256]) * size, b"second") for number, size in enumerate(sizes)]
    for number, batch in enumerate(batches):
        patch_offset_and_epoch(batch, offset + 2 * number, 5)
    return [bytes(batch) for batch in batches]
