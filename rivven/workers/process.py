"""A worker process: runs jobs one after another until its standard input ends. Started by `pool`.

It loops over records so that no thread of the broker has to (one busy thread beside the event loop takes an
echo from 28 µs to 10 ms). A thread watches standard input, so the process ends at once with its broker even
in the middle of a job: an orphan must not go on writing into a data directory that a new broker has opened.
"""

from __future__ import annotations

import contextlib
import os
import queue
import signal
import sys
import threading
import traceback
from importlib import import_module
from typing import BinaryIO

from rivven.core.allocator import bound_allocator
from rivven.workers.jobs import (
    FRAME_BYTES_MAX,
    SYNC_FAILED,
    encode_exception,
    failed_syncs,
    frame,
    length_prefix,
    unframe,
)
from rivven.workers.registry import find_job

REUSED_BLOCK_BYTES = 8 << 20
"""Smaller blocks reuse the memory of earlier jobs, where new memory would cost a fault for each page.

That includes the buffers of 4 MiB with which segments are rewritten.
"""


def main() -> None:
    """Serve jobs from standard input; results go to the original standard output."""
    for number in (
        signal.SIGINT,
        signal.SIGHUP,
    ):  # A terminal's signals are meant for the broker, which ends its workers itself.
        signal.signal(number, signal.SIG_IGN)
    if len(sys.argv) > 1 and (niceness := int(sys.argv[1])):
        # A system call filter may forbid this, and work at the usual priority is better than none.
        with contextlib.suppress(OSError):
            os.nice(niceness)
    bound_allocator(REUSED_BLOCK_BYTES)
    results = os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(2, 1)  # whatever prints goes to the log, not into the pipe
    jobs: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    threading.Thread(target=_receive, args=(sys.stdin.buffer, jobs), name="receive", daemon=True).start()
    while True:
        _write(results, run_job(jobs.get()))


def run_job(request: bytes) -> bytes:
    """Runs one job in a worker process, and returns its framed answer: (True, result) or (False, failure)."""
    module, name, arguments = unframe(request)
    failed_syncs.clear()
    try:
        import_module(module)  # Its package registers the job in this process.
        framed = frame((True, find_job(name)(*arguments)))
    except Exception as error:  # noqa: BLE001 - whatever a job raises is its answer
        answer = encode_exception(error)
        if answer[0] == "unexpected":
            traceback.print_exc()
        framed = frame((False, answer))
    if failed_syncs:
        framed = frame((False, (SYNC_FAILED, encode_exception(failed_syncs[0])[1])))
    return framed


def _receive(stream: BinaryIO, jobs: queue.SimpleQueue[bytes]) -> None:
    """Read jobs on a thread of its own. Only one job runs at a time, so the queue holds at most the next."""
    while True:
        prefix = stream.read(length_prefix.size)
        if len(prefix) < length_prefix.size:
            os._exit(0)
        (length,) = length_prefix.unpack(prefix)
        if length > FRAME_BYTES_MAX:
            os._exit(1)
        body = stream.read(length)
        if len(body) < length:
            os._exit(0)
        jobs.put(body)


def _write(results: BinaryIO, answer: bytes) -> None:
    view = memoryview(answer)
    try:
        while view:
            view = view[results.write(view) :]
    except BrokenPipeError:
        os._exit(0)


if __name__ == "__main__":
    main()
