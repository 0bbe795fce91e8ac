"""Where processes spend their time, from the samples of Linux's `perf` and of `py-spy`."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise, takewhile
from pathlib import Path
from typing import NamedTuple

PARTS = {
    "kernel": "kernel",
    "libcrypto": "TLS",
    "libssl": "TLS",
    "rivven_raft": "TLS",  # Beside rustls, the wheel's Raft engine takes next to no time.
    "python3": "interpreter",
    "libc.": "libc",
    "loop.": "uvloop",
    "native.": "compiled parts of Rivven",
    "crc32c": "checksums",
}
LIBRARIES, WITH_CALLEES, ALONE = "by library", "of the loop, with callees", "of the loop, alone"
"""The kinds of profile."""
LOOP = "the event loop itself"
_RUNS_THE_LOOP = ("(runners.py)", "(base_events.py)")
_SYSTEM_CALL = "raw_syscalls:sys_enter"
_LINE = re.compile(r"\s*([\d.]+):\s+[0-9a-f]+ (.*) \((.*)\)")


class Hit(NamedTuple):
    """One sample. Its time is that of `time.monotonic`."""

    time: float
    part: str
    function: str


@contextmanager
def _recorded(pids: Iterable[int], event: list[str], fields: str) -> Iterator[list[str]]:
    """The lines of `perf script`. The list is filled when the block has ended."""
    lines: list[str] = []
    control, answer = os.pipe(), os.pipe()
    options = ["-q", "-B", "-N", "--no-bpf-event", *event, "-k", "CLOCK_MONOTONIC", "--delay=-1"]
    options += [f"--control=fd:{control[0]},{answer[1]}", "-p", ",".join(map(str, pids))]
    os.write(control[1], b"enable\n")
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "perf.data")
        with subprocess.Popen(
            ["perf", "record", "-o", path, *options], pass_fds=(control[0], answer[1])
        ) as perf:
            try:
                os.close(answer[1])
                os.read(answer[0], 16)  # It answers when it takes samples, or it ends.
                yield lines
            finally:
                perf.send_signal(signal.SIGINT)
        for descriptor in (*control, answer[0]):
            os.close(descriptor)
        command = ["perf", "script", "-i", path, "-F", fields]
        lines += subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines()


@contextmanager
def profiled(pids: Iterable[int]) -> Iterator[list[Hit]]:
    """The list is filled when the block has ended."""
    hits: list[Hit] = []
    with _recorded(pids, ["-e", "cpu-clock", "-F", "1999"], "time,ip,sym,dso") as lines:
        yield hits
    for found in filter(None, map(_LINE.fullmatch, lines)):
        file = Path(found[3]).name
        part = next((part for word, part in PARTS.items() if word in file), file.partition(".")[0])
        hits.append(Hit(float(found[1]), part, found[2]))


def can_trace() -> bool:
    command = ["perf", "stat", "-e", _SYSTEM_CALL, "true"]
    return (
        bool(shutil.which("perf"))
        and not subprocess.run(command, capture_output=True, check=False).returncode
    )


@contextmanager
def traced(pids: Iterable[int]) -> Iterator[list[Hit]]:
    """Every system call, named if the kernel's headers are installed. The list is filled at the end."""
    hits: list[Hit] = []
    with _recorded(pids, ["-e", _SYSTEM_CALL], "time,trace") as lines:
        yield hits
    headers = "".join(path.read_text() for path in Path("/usr/include").glob("*/asm/unistd_64.h"))
    names = {number: name for name, number in re.findall(r"__NR_(\w+) (\d+)", headers)}
    for moment, number in re.findall(r"([\d.]+): +NR (\d+)", "\n".join(lines)):
        hits.append(Hit(float(moment), "kernel", names.get(number, number)))


@contextmanager
def python_stacks(pid: int, path: Path) -> Iterator[Counter[tuple[str, ...]]]:
    """How often the event loop's thread ran in each stack. The counter is filled when the block has ended."""
    stacks: Counter[tuple[str, ...]] = Counter()
    options = ["--nonblocking", "--threads", "--nolineno", "--rate", "500", "--format", "raw", "-o", path]
    with subprocess.Popen(["py-spy", "record", *options, "-p", str(pid)], stdout=subprocess.PIPE) as spy:
        try:
            spy.stdout.readline()  # It says that it takes samples, or it ends.
            yield stacks
        finally:
            spy.send_signal(signal.SIGINT)
            spy.communicate()
    for line in path.read_text(errors="replace").splitlines() if path.exists() else ():
        stack, _, count = line.rpartition(" ")
        thread, *frames = stack.split(";")
        # A sample that is taken without stopping the process can be garbled.
        if count.isdigit() and frames and (f"({pid})" in thread or "MainThread" in thread):
            stacks[tuple(re.sub(r"\(.*?([^/]*)\)$", r"(\1)", frame) for frame in frames)] += int(count)
    path.unlink(missing_ok=True)


def busiest(stacks: Counter[tuple[str, ...]]) -> tuple[Counter[str], Counter[str]]:
    """Per cent of the samples for each function: with what it calls, and alone."""
    within, alone, calls, total = Counter(), Counter(), Counter(), stacks.total()
    for stack, count in stacks.items():
        frames = list(takewhile(lambda frame: not frame.endswith(_RUNS_THE_LOOP), reversed(stack)))
        share = 100 * count / total
        within.update(dict.fromkeys(frames, share))
        alone[frames[0] if frames else LOOP] += share
        calls.update(dict.fromkeys(pairwise(frames), share))
    # A function whose samples are nearly all those of one callee says nothing of its own.
    for caller in {caller for (_, caller), share in calls.items() if share > 0.9 * within[caller]}:
        del within[caller]
    return within, alone
