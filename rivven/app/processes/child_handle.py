"""The supervisor's end of one process: it starts the program in `child`, and talks to it."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from rivven.app.config_source import ConfigOrigin
from rivven.app.processes.per_process_config import config_as_plain_data
from rivven.app.processes.process_role import ProcessRole
from rivven.config.models import Config

ANSWER_SECONDS = 3.0
_LINE_BYTES = 1 << 28


class Process:
    """A child broker process, restartable with the same configuration. Each report calls `changed`.

    `binds` are the addresses of the whole machine.
    """

    def __init__(
        self,
        config: Config,
        path: Path | None,
        source: ConfigOrigin | None,
        binds: list[str],
        role: ProcessRole,
        changed: Callable[[], None],
    ) -> None:
        self.node_id = config.node.id
        self.role = role
        self.facts: dict[str, Any] = {}
        """The fields of the child's ready line; empty unless the child is serving."""
        self.members: list[int] = []
        self.restarts = 0
        self.ending = asyncio.Event()
        self.woken = asyncio.Event()
        """An event that is set to retry a child process that is not restarted automatically, or to end it."""
        self._changed = changed
        self._order = {
            "settings": config_as_plain_data(config),
            "dev": config.dev,
            "path": path and str(path),
            "source": source,
            "binds": binds,
            "role": role._asdict(),
            "command": sys.argv[0],
        }
        self._process: asyncio.subprocess.Process | None = None
        self._asked: dict[str, asyncio.Future[Any]] = {}

    async def run(self) -> int:
        """Run the child. Returns its exit code or negated signal. Raises OSError if it cannot start."""
        ours, theirs = socket.socketpair()
        reader, self._writer = await asyncio.open_connection(sock=ours, limit=_LINE_BYTES)
        with closing(self._writer):
            with theirs:
                # The last argument is for people who read `ps`. Ctrl-C must reach only the supervisor.
                self._process = await asyncio.create_subprocess_exec(
                    *(sys.executable, "-P", "-m", "rivven.app.processes.child", f"node-{self.node_id}"),
                    stdin=theirs.fileno(),
                    env={name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"},
                    start_new_session=True,
                )
            if self.ending.is_set():
                self.end()
            self._send(self._order)
            with suppress(OSError, asyncio.IncompleteReadError):
                while True:
                    self._handle_message(*json.loads(await reader.readuntil()))
            self.facts = {}
            for question in list(self._asked):
                self._handle_message(question, None)
            return await self._process.wait()

    def _send(self, value: object) -> None:
        self._writer.write(json.dumps(value).encode() + b"\n")

    def _handle_message(self, name: str, value: Any) -> None:
        if name in self._asked:
            self._asked.pop(name).set_result(value)
            return
        if name == "ready":
            self.facts = value
        elif name == "members":
            self.members = value
        self._changed()

    async def ask(self, question: str) -> Any:
        """Query the child process and return its answer, or None. An unanswered query is not sent again."""
        if not self.facts:
            return None
        if question not in self._asked:
            self._asked[question] = asyncio.get_running_loop().create_future()
            self._send(question)
        done, _ = await asyncio.wait([self._asked[question]], timeout=ANSWER_SECONDS)
        return done.pop().result() if done else None

    def send_signal(self, number: int) -> None:
        # asyncio's `send_signal` could reap the process, and its exit code would be lost.
        if self._process is not None and self._process.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self._process.pid, number)

    def end(self) -> None:
        self.ending.set()
        self.woken.set()
        self.send_signal(signal.SIGTERM)
