"""Where processes spend their time, from the samples of Linux's `perf`."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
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
SHOWN = ("interpreter", "kernel", "TLS", "libc")
"""The parts that get a column of their own in the results."""
_LINE = re.compile(r"\s*([\d.]+):\s+[0-9a-f]+ (.*) \((.*)\)")


class Hit(NamedTuple):
    """One sample. Its time is that of `time.monotonic`."""

    time: float
    part: str
    function: str


@contextmanager
def profiled(pids: Iterable[int], path: Path) -> Iterator[list[Hit]]:
    """The list is filled when the block has ended."""
    hits: list[Hit] = []
    options = ["-q", "-B", "-N", "-e", "cpu-clock", "-F", "1999", "-k", "CLOCK_MONOTONIC", "-o", path]
    control, answer = os.pipe(), os.pipe()
    options += ["--delay=-1", f"--control=fd:{control[0]},{answer[1]}", "-p", ",".join(map(str, pids))]
    os.write(control[1], b"enable\n")
    with subprocess.Popen(["perf", "record", *options], pass_fds=(control[0], answer[1])) as perf:
        try:
            os.close(answer[1])
            os.read(answer[0], 16)  # It answers when it takes samples, or it ends.
            yield hits
        finally:
            perf.send_signal(signal.SIGINT)
    for descriptor in (*control, answer[0]):
        os.close(descriptor)
    command = ["perf", "script", "-i", path, "-F", "time,ip,sym,dso"]
    for line in subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines():
        if found := _LINE.fullmatch(line):
            file = Path(found[3]).name
            part = next((part for word, part in PARTS.items() if word in file), file.partition(".")[0])
            hits.append(Hit(float(found[1]), part, found[2]))
    path.unlink(missing_ok=True)
