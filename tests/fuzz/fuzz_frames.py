"""Coverage-guided fuzzing of the compiled decryption of frames (atheris, libFuzzer's arguments).

`test_fuzz_frames.py` builds the package with AddressSanitizer, and runs this script on it.

An input has the limits of a call, and then bytes. These are tried as stored frames. A fuzzer cannot forge a
tag, so they are also cut into batches and encrypted first. The compiled code must agree with its twin.
"""

import sys
from pathlib import Path
from struct import Struct

if __name__ == "__main__":
    import atheris

    sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from rivven.log.encryption.sealing import ALGORITHMS
from rivven.records.batch import CONTROL, HEADER_BYTES
from tests.unit.log.encryption.frame_twins import START, Twins, batches_with

LIMITS = Struct(">BIHBq")
"""The algorithm, the position, the most bytes and frames, and the upper bound."""
TWINS = [Twins(algorithm) for algorithm in ALGORITHMS.values()]
SAMPLES = [
    LIMITS.pack(number, START, 1000, 9, 100) + data
    for number, twins in enumerate(TWINS)
    for data in (twins.frames_of(batches_with((0, 20))), b"".join(batches_with((0, 20, 3))))
]


def as_batches(data):
    """Cuts bytes where their length fields say, and corrects those that do not fit."""
    while len(data) >= HEADER_BYTES:
        batch = bytearray(data[: max(HEADER_BYTES, 12 + int.from_bytes(data[8:12]))])
        batch[8:12] = (len(batch) - 12).to_bytes(4)
        batch[0] &= 0x7F  # Python would take over where an offset falls below the range of 64 bits.
        batch[16] = 2
        batch[22] &= ~CONTROL  # Encrypting a marker parses its record.
        data = data[len(batch) :]
        yield bytes(batch)


def exercise(data):
    if len(data) < LIMITS.size:
        return
    algorithm, position, *limits = LIMITS.unpack_from(data)
    twins, rest = TWINS[algorithm % len(TWINS)], data[LIMITS.size :]
    twins.compare(rest, position, *limits)
    batches = list(as_batches(rest))
    assert b"".join(batches).startswith(twins.compare(twins.frames_of(batches, position), position, *limits))


if __name__ == "__main__":
    atheris.Setup(sys.argv, exercise)
    atheris.Fuzz()
