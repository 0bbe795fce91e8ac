"""Starts the processes of test brokers.

Most of a start is spent on imports. One launcher process therefore imports the broker and forks a new process
for each. It ends when neither a broker nor pytest holds it. `rivven.testing.server` is its program.
"""

from __future__ import annotations

import json
import os
import selectors
import signal
import socket
import subprocess
import sys
import weakref
from contextlib import nullcontext, suppress
from pathlib import Path

LOG_NAME = "log"

START_SECONDS_MAX = 30.0
"""The time limit for a test broker's start. It takes under a second, but CI machines may be overloaded."""

_TUNING = ("RIVVEN_BROKER__", "RIVVEN_LIMITS__", "RIVVEN_LOGGING__", "RIVVEN_SERVER__TLS_ENGINE")
"""The only keys that a test broker takes from variables. The others may be exported for a real broker, and
name its data, keys, bucket, audit trail, directory or ports."""


class _Launcher:
    def __init__(self, log: Path | None) -> None:
        self.requests, theirs = socket.socketpair()
        with theirs, log.open("ab") if log else nullcontext() as output:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", "rivven.testing.server"],
                stdin=theirs.fileno(),
                stdout=output or subprocess.DEVNULL,
                stderr=output,
                start_new_session=True,  # Ctrl-C must reach only the tests, whose teardown needs the broker.
            )
        weakref.finalize(self, _end_launcher, self.process, self.requests)


def _end_launcher(process: subprocess.Popen[bytes], requests: socket.socket) -> None:
    requests.close()
    with suppress(subprocess.TimeoutExpired):
        process.wait(1)  # It first collects the exit codes of its brokers.
    process.kill()
    process.wait()


_launchers = weakref.WeakValueDictionary[int, _Launcher]()
"""The processes that fork test brokers, by the pid of the process that started each.

A forked test process must not use its parent's.
"""


def running_launcher(log: Path | None = None) -> _Launcher:
    """Returns the helper process that forks test brokers, starting it if needed.

    A new one writes its errors to `log`, or else to our standard error.
    """
    launcher = _launchers.get(os.getpid())
    if launcher is None or launcher.process.poll() is not None:
        launcher = _launchers[os.getpid()] = _Launcher(log)
    return launcher


class BrokerProcess:
    """The process of one broker. It reads its configuration from the directory and writes its log there."""

    def __init__(self, directory: Path) -> None:
        (directory / LOG_NAME).touch()
        launcher = running_launcher(directory / LOG_NAME)
        self._launcher: _Launcher | None = launcher
        self._directory = directory
        self._pid = 0
        self.orders, their_orders = socket.socketpair()
        # The broker is not our child, so we learn of its end when this socket closes.
        self._alive, their_alive = socket.socketpair()
        self._alive.settimeout(START_SECONDS_MAX)
        # macOS may discard a socket in flight that no process has open, so these stay open until they arrive.
        self._in_flight = (their_orders, their_alive)
        with suppress(BrokenPipeError):
            socket.send_fds(launcher.requests, [b"."], [their_orders.fileno(), their_alive.fileno()])

    def start(self) -> None:
        """Let the broker start, once its configuration is written. If that fails, `ended` is true."""
        answered = self._await_launcher()
        self._close_sent_sockets()
        if not answered:
            return
        with suppress(OSError, ValueError):
            self._pid = int(self._alive.recv(32))
            self._alive.sendall(json.dumps([str(self._directory), dict(os.environ)]).encode() + b"\n")

    def _await_launcher(self) -> bool:
        """Wait until the broker writes or the launcher ends. False if neither happens in time."""
        assert self._launcher is not None
        with selectors.DefaultSelector() as selector:
            selector.register(self._alive, selectors.EVENT_READ)
            selector.register(self._launcher.requests, selectors.EVENT_READ)  # It only ever reports its end.
            return bool(selector.select(START_SECONDS_MAX))

    def _close_sent_sockets(self) -> None:
        for sent in self._in_flight:
            sent.close()

    def ended(self, wait_s: float = 0) -> bool:
        """Whether the process is gone, or goes within this time."""
        with selectors.DefaultSelector() as selector:
            selector.register(self._alive, selectors.EVENT_READ)
            return not self._pid or bool(selector.select(wait_s))

    def kill(self) -> None:
        """End the process at once. Its data is not kept, so it need not close anything."""
        if not self.ended():
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
            self.ended(START_SECONDS_MAX)
        self._close_sent_sockets()
        self.orders.close()
        self._alive.close()
        self._launcher = None


def fork_on_request(requests: socket.socket) -> tuple[Path, socket.socket]:
    """Runs the launcher's loop. Returns only in a forked child, with its directory and control socket."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel then leaves no zombies.
    while descriptors := socket.recv_fds(requests, 1, 2)[1]:
        if os.fork() == 0:
            requests.detach()
            return _become_broker(*descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
    with suppress(ChildProcessError):
        os.wait()
    os._exit(0)


def _become_broker(orders: int, alive: int) -> tuple[Path, socket.socket]:
    from rivven.config.environment import is_configuration_variable

    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    try:
        os.write(alive, b"%d" % os.getpid())
        with open(alive, "rb", closefd=False) as stream:
            directory, environment = json.loads(stream.readline())
    except OSError, ValueError:  # The test gave up before the start.
        os._exit(0)
    os.environ.clear()
    for name, value in environment.items():
        if name.startswith(_TUNING) or not is_configuration_variable(name):
            os.environ[name] = value
    os.chdir(directory)
    with open(os.devnull, "rb") as nothing, open(LOG_NAME, "ab") as log:
        for number, file in enumerate((nothing, log, log)):
            os.dup2(file.fileno(), number)
    return Path(directory), socket.socket(fileno=orders)
