"""Keeps the cost of new memory steady for work that writes much: `python reserve.py BYTES`.

A virtual machine's host may take free memory back within two seconds. Using it again then costs ten times
as much, and counts as the CPU time of whoever uses it. Which memory a program gets is chance, except that
Linux hands out first what was freed last. So this process holds used memory, and frees what others take.
"""

from __future__ import annotations

import mmap
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

STEP_BYTES, LEAD_BYTES = 2 << 20, 128 << 20
PAUSE_SECONDS = 0.005


@contextmanager
def reserve(size: int) -> Iterator[None]:
    """For a block that takes so many bytes. Enter it before a meter, which would count the process."""
    command = [sys.executable, "-P", __file__, str(size)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        if not process.stdout.readline():
            raise RuntimeError(f"no reserve of {size} bytes could be taken")
        yield


def _free_bytes() -> int:
    return int(Path("/proc/meminfo").read_text().partition("MemFree:")[2].split()[0]) * 1024


def _hand_out(size: int) -> None:
    """Until the standard input is closed."""
    size = min(size + LEAD_BYTES, _free_bytes() // 2) // STEP_BYTES * STEP_BYTES
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    if Path("/sys/kernel/mm/transparent_hugepage").exists():
        memory.madvise(mmap.MADV_HUGEPAGE)  # Large writes to a file take such pages too.
    for at in range(0, size, mmap.PAGESIZE):
        memory[at] = 1
    wanted, freed = _free_bytes() + LEAD_BYTES, 0
    print("ready", flush=True)
    while not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
        steps = (wanted - _free_bytes()) // STEP_BYTES
        if steps > 0 and freed < size:
            memory.madvise(mmap.MADV_DONTNEED, freed, steps * STEP_BYTES)
            freed += steps * STEP_BYTES


if __name__ == "__main__":
    _hand_out(int(sys.argv[1]))
