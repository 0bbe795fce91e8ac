"""Runs the installed `rivven` command, and other programs, for tests.

Most of a start of `rivven` is spent on imports. On Linux its process is therefore forked from a launcher that
has done them. It runs the installed script and is a child of the test, with its own signals and exit code.
Tests about imports, memory or the command line in /proc carry the mark `no_fork`.
"""

from __future__ import annotations

import ctypes
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Any

from rivven_client.client_thread import in_thread
from tests.isolation import completed

RIVVEN = Path(sys.executable).with_name("rivven")
FORKABLE_NAME = "patched-after-imports"
"""A script of this name may run in a process that has imported Rivven."""

Command = Sequence[str | Path]
Environment = Mapping[str, str] | None

_END_SECONDS_MAX = 60
_PR_SET_CHILD_SUBREAPER = 36
# The interpreter and its libraries read these variables once, so a fork would ignore other values.
_READ_AT_START = ("PYTHON", "LANG", "LC_", "TZ", "LD_", "OPENSSL_")


class Forked:
    """A child process with the methods of `subprocess.Popen` that tests use."""

    def __init__(self, command: Command, pid: int) -> None:
        self.args, self.pid = command, pid
        self.returncode: int | None = None
        self._lock = threading.RLock()

    def poll(self) -> int | None:
        with self._lock:
            if self.returncode is None:
                ended, status = os.waitpid(self.pid, os.WNOHANG)
                self.returncode = os.waitstatus_to_exitcode(status) if ended else None
            return self.returncode

    def wait(self, timeout: float = float("inf")) -> int:
        deadline = time.monotonic() + timeout
        while (code := self.poll()) is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(0.01)
        return code

    def send_signal(self, number: int) -> None:
        with self._lock:
            if self.poll() is None:
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


Process = Forked | subprocess.Popen[bytes]


class Launcher:
    """The test's side of `launcher.py`, which starts at the first use."""

    def __init__(self) -> None:
        self.enabled = False
        """tests/conftest.py sets this for each test. Benchmarks therefore measure real starts."""
        self._environment: dict[str, str] = {}
        self._running: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._lock = threading.Lock()

    def use_environment(self) -> None:
        """Remember the variables before a test changes them."""
        self._environment = dict(os.environ)

    def accepts(self, command: Command, env: Mapping[str, str]) -> bool:
        changed = (name for name, value in env.items() if self._environment.get(name) != value)
        usual = not any(name.startswith(_READ_AT_START) for name in changed)
        program = Path(command[0])
        forkable = program == RIVVEN or program.name == FORKABLE_NAME
        return self.enabled and sys.platform == "linux" and forkable and usual

    def fork(self, command: Command, streams: Sequence[IO[Any]], cwd: Path, env: Mapping[str, str]) -> Forked:
        request = json.dumps([command, cwd, dict(env)], default=os.fsdecode).encode()
        prctl = ctypes.CDLL(None).prctl
        with self._lock:
            self._running = self._running or self._start()
            requests = self._running[1]
            # We adopt orphans only for this moment. Those of killed brokers would stay as our zombies.
            prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
            try:
                socket.send_fds(requests, [request], [stream.fileno() for stream in streams])
                pid = int(requests.recv(32))
                requests.recv(32)
            except BaseException:
                self.close()  # Otherwise the next request could get this one's answer.
                raise
            finally:
                prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
        return Forked(command, pid)

    def close(self) -> None:
        if self._running:
            (process, requests), self._running = self._running, None
            requests.close()
            process.kill()
            sys.stderr.write(process.communicate()[0].decode())

    def _start(self) -> tuple[subprocess.Popen[bytes], socket.socket]:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        command = [sys.executable, "-P", Path(__file__).with_name("launcher.py")]
        with theirs:
            process = subprocess.Popen(
                command, stdin=theirs, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=self._environment
            )
        return process, ours


LAUNCHER = Launcher()


def _start(command: Command, streams: Sequence[IO[Any]], cwd: Path | None, env: Environment) -> Process:
    env = os.environ if env is None else completed(env)
    if LAUNCHER.accepts(command, env):
        return LAUNCHER.fork(command, streams, Path(cwd or ".").absolute(), env)
    return subprocess.Popen(command, stdin=streams[0], stdout=streams[1], stderr=streams[2], cwd=cwd, env=env)


def spawn(command: Command, log: IO[Any], *, cwd: Path | None = None, env: Environment = None) -> Process:
    """Start a program that reads nothing and writes both of its outputs to `log`."""
    with open(os.devnull, "rb") as nothing:
        return _start(command, (nothing, log, log), cwd, env)


def execute(
    command: Command,
    *,
    input: str | bytes | None = None,
    text: bool = True,
    timeout: float = 60,
    check: bool = False,
    cwd: Path | None = None,
    env: Environment = None,
) -> subprocess.CompletedProcess[Any]:
    """Like `subprocess.run` with captured output."""
    form = "t" if text else "b"
    (stdin, feed), (output, stdout), (errors, stderr) = (
        [open(end, mode + form) for end, mode in zip(os.pipe(), "rw", strict=True)]  # noqa: SIM115
        for _ in range(3)
    )
    with stdin, stdout, stderr:
        # Each thread closes its own pipe. An orphan may keep one open, and a `close` would wait for the read.
        fed = in_thread(partial(_feed, feed, input))
        printed = [in_thread(partial(_read, pipe)) for pipe in (output, errors)]
        process = _start(command, (stdin, stdout, stderr), cwd, env)
    try:
        process.wait(timeout)
    finally:
        process.kill()
        code = process.wait(_END_SECONDS_MAX)
    fed.result(_END_SECONDS_MAX)
    done = subprocess.CompletedProcess(command, code, *(each.result(_END_SECONDS_MAX) for each in printed))
    assert code == 0 or not check, done
    return done


def is_stopped(pid: int) -> bool:
    """Whether SIGSTOP has stopped every thread of the process. It is true where there is no /proc."""
    with suppress(FileNotFoundError, ProcessLookupError):  # A thread has just ended.
        threads = Path(f"/proc/{pid}/task").glob("*/stat")
        return all(thread.read_text().rpartition(") ")[2][0] in "TtZ" for thread in threads)
    return False


def _read(pipe: IO[Any]) -> Any:
    with pipe:
        return pipe.read()


def _feed(pipe: IO[Any], data: str | bytes | None) -> None:
    with suppress(BrokenPipeError), pipe:
        if data:
            pipe.write(data)
