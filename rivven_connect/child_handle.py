"""The runner's handle on a child process. They exchange JSON lines; the first is the child's job."""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import fields
from types import TracebackType
from typing import Any, Final, Self

from msgspec import json

from rivven_client.profile import Profile

ENVIRONMENT: Final = (
    "JOURNAL_STREAM",
    "LANG",
    "LC_ALL",
    "LD_LIBRARY_PATH",
    "PYTHONDONTWRITEBYTECODE",
    "PYTHONPYCACHEPREFIX",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "TMPDIR",
)
"""The only environment variables that a child inherits, apart from those that a source's config names."""

STOP_S: Final = 10.0
"""How long a stopping child may take to finish its transaction and leave its consumer group."""

PAUSE_S_MIN, PAUSE_S_MAX = 0.5, 30.0

Message = dict[str, Any]


class ConnectChild:
    """A child process. Use it on one thread: Linux kills the child when the thread that started it ends."""

    def __init__(self, order: Message, variables: Iterable[str] = ()) -> None:
        kept = {name: os.environ[name] for name in (*ENVIRONMENT, *variables) if name in os.environ}
        self._process = subprocess.Popen(  # noqa: S603 - a module of our own
            [sys.executable, "-P", "-m", "rivven_connect.child", order["kind"], order["name"]],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=kept | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
            process_group=0,  # Ctrl-C reaches only the runner, which stops its children in order.
        )
        self.pid = self._process.pid
        self.ended = False
        self._rest = b""
        self.send(order)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        with suppress(BrokenPipeError):
            self._process.__exit__(kind, error, trace)
        self._process.wait()

    def send(self, message: Message) -> None:
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # `receive` detects that the child has exited.
            self._process.stdin.write(json.encode(message) + b"\n")
            self._process.stdin.flush()

    def receive(self, wait_s: float) -> list[Message]:
        """Returns the child's messages since the last call, waiting up to `wait_s` for output."""
        assert self._process.stdout is not None
        if not select.select([self._process.stdout], [], [], wait_s)[0]:
            return []
        read = os.read(self._process.stdout.fileno(), 1 << 20)
        self.ended = not read
        *lines, self._rest = (self._rest + read).split(b"\n")
        return [json.decode(line) for line in lines]

    def stop(self, seconds: float = STOP_S) -> list[Message]:
        """Sends SIGTERM, and kills the child after `seconds`. Returns the child's remaining messages."""
        self._process.terminate()
        said, deadline = [], time.monotonic() + seconds
        while not self.ended and time.monotonic() < deadline:
            said += self.receive(0.1)
        self._process.kill()
        return said

    @property
    def code(self) -> int:
        return self._process.wait()

    @property
    def describe_exit(self) -> str:
        if self.code < 0:
            return f"its process was ended: {signal.strsignal(-self.code)}"
        return f"its process ended with exit code {self.code}"


class RestartPauses:
    """Exponential backoff between restarts. It resets once a process has run for twice `PAUSE_S_MAX`."""

    def __init__(self) -> None:
        self._pause_s = 0.0
        self._start = time.monotonic()

    def next(self) -> float:
        lasted = time.monotonic() - self._start > 2 * PAUSE_S_MAX
        self._pause_s = PAUSE_S_MIN if lasted else min(max(2 * self._pause_s, PAUSE_S_MIN), PAUSE_S_MAX)
        self._start = time.monotonic() + self._pause_s
        return self._pause_s


def plain_profile(profile: Profile) -> Message:
    """Returns the keyword arguments from which a child process rebuilds this `Profile`."""
    arguments = {each.name: getattr(profile, each.name) for each in fields(profile)}
    del arguments["jwt_source"]  # A callback cannot be sent, and no profile from a file has one.
    return arguments | {"settings": dict(profile.settings)}
