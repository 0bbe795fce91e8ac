"""The time and memory of compacting one encrypted partition with ten million keys, beside another commit.

    python -m benches.scenarios.many_keys COMMIT

Each side runs its passes in a process of its own, without a broker, with the default size of the key map.
That process runs this file on the side's code, so only `main` may import the harness.
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from uuid import UUID

from rivven.log.compaction.cleaning_pass import CompactionPass, PassSettings
from rivven.log.files import OsFiles
from rivven.log.segment_rewrite import SegmentWriter, SourceSegment, Target, target_cipher
from rivven.records.batch import HEADER_BYTES, Record, assemble_batch, build_batch, parse_header
from rivven.testing.segment_keys import StaticSegmentKeys

KEYS = 10_000_000
BUFFER_BYTES = 128 << 20
VALUE_BYTES = 100
BATCH_RECORDS = 125
SEGMENT_BATCHES = 8000
UPDATED_EVERY = 10
"""The keys of every tenth batch are written a second time."""


def main() -> None:
    from benches.harness.checkouts import OURS, candidate_of

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("beside", metavar="COMMIT", nargs="?", help="also measure this commit or checkout")
    parser.add_argument("--keys", type=int, default=KEYS)
    given = parser.parse_args()
    program = f"import runpy; runpy.run_path({__file__!r})['measure']({given.keys})"
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory:
        others = [candidate_of(given.beside, Path(directory, "beside"))] if given.beside else []
        for side in (OURS, *others):
            print(f"{side.name}: ", end="", flush=True)
            subprocess.run([sys.executable, "-c", program], cwd=side.checkout, check=True)


def measure(keys: int) -> None:
    """Writes the partition, compacts all of it, and prints the cost."""
    batches = range(keys // BATCH_RECORDS)
    updated = batches[::UPDATED_EVERY]
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory:
        segments = _write(directory, [*batches, *updated])
        began, cpu_began = time.monotonic(), time.process_time()
        passes, removed = _compact(segments)
        seconds, cpu_seconds = time.monotonic() - began, time.process_time() - cpu_began
    if removed != len(updated) * BATCH_RECORDS:
        raise RuntimeError(f"compaction removed {removed} records")
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    print(f"{passes} passes, {seconds:.1f} s, {cpu_seconds:.1f} s of CPU time, at most {peak} MiB")


def _target(path: str) -> Target:
    keys = StaticSegmentKeys()
    header, _ = keys.create(UUID(int=1), 0)
    return Target(path, header.encode(), keys.export(header))


def _write(directory: str, numbers: list[int]) -> list[SourceSegment]:
    """Writes a batch for each number. Equal numbers give equal keys."""
    model = build_batch([Record(n, 1, b"########-%d" % n, bytes(VALUE_BYTES)) for n in range(BATCH_RECORDS)])
    header, body = parse_header(model), model[HEADER_BYTES:]
    segments, offset = [], 0
    for start in range(0, len(numbers), SEGMENT_BATCHES):
        base, target = offset, _target(f"{directory}/{offset}.log")
        writer = SegmentWriter(OsFiles().open(target.path, "new"), target_cipher(target))
        for number in numbers[start : start + SEGMENT_BATCHES]:
            records = body.replace(b"########", b"%08d" % number)
            writer.add(assemble_batch(header._replace(base_offset=offset), records))
            offset += BATCH_RECORDS
        segments.append(SourceSegment(base, offset, target.path, writer.finish(), target.key))
    return segments


def _compact(segments: list[SourceSegment]) -> tuple[int, int]:
    """Returns the number of passes, and of removed records."""
    passes = removed = first_dirty = 0
    end = segments[-1].end_offset
    while first_dirty < end:
        work = CompactionPass(OsFiles(), PassSettings(1, 0, BUFFER_BYTES, {}, os.urandom(32)))
        first_dirty = work.map_keys(segments, first_dirty, end).end_offset
        for index, segment in enumerate(segments):
            if segment.base_offset >= first_dirty:
                break
            target = _target(f"{segment.path}.cleaned")
            result = work.rewrite([segment], target)
            assert result is not None, "the pass has no time limit"
            removed += result.records_removed
            if result.changed:
                os.replace(target.path, segment.path)
                segments[index] = replace(segment, size_bytes=result.size_bytes, key=target.key)
        work.close()
        passes += 1
    return passes, removed


if __name__ == "__main__":
    main()
