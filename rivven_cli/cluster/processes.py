"""Runs the nodes of `rivven cluster dev` as child processes, and shows the events in their logs."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

import click

from rivven_cli.exits import CommandFailed, Exit

POLL_SECONDS = 0.1
QUIET_SECONDS = 20
"""Starting nodes warn while they await each other. Their logs are shown only if start-up takes this long."""


class _Node:
    """One node of `rivven cluster dev`, run as a child process.

    Its files lie beside its data directory, and `said` keeps a log event from being printed twice.
    """

    def __init__(self, directory: Path, said: dict[str, float]) -> None:
        self._said = said
        self._directory = directory
        self._ready_file = directory.with_suffix(".ready")
        self.log = directory.with_suffix(".log")
        self.start()

    def start(self) -> None:
        self.ready = False
        self._ended_at: float | None = None
        self._ready_file.unlink(missing_ok=True)
        command = [sys.executable, "-P", "-m", "rivven", "server", "--data-dir", str(self._directory)]
        command += [
            "--config",
            str(self._directory.with_suffix(".yaml")),
            "--ready-file",
            str(self._ready_file),
        ]
        with self.log.open("ab") as log:
            self._shown = log.tell()
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)  # noqa: S603 - our own command

    def supervise(self, restart_after: float, *, quiet: bool) -> None:
        """Prints the node's new log events, and restarts its process if that has exited.

        A process that has failed is not restarted, because it would fail again.
        """
        code = self.process.poll()
        if code is not None or not quiet:
            self._show_log()
        if code is None:
            if not self.ready and self._ready_file.exists():
                self.ready = True
                self._print_event(f"serves, as process {self.process.pid}")
        elif self._ended_at is None:
            self._ended_at = time.monotonic()
            self._print_event(
                f"ended with code {code}" if code > 0 else f"ended; it starts again in {restart_after:g} s"
            )
        elif code <= 0 and time.monotonic() >= self._ended_at + restart_after:
            self.start()

    def skip_log(self) -> None:
        self._shown = self.log.stat().st_size

    def _show_log(self) -> None:
        with self.log.open("a+b") as log:
            log.seek(self._shown)
            *lines, _ = log.read().split(b"\n")
        for line in lines:
            self._shown += len(line) + 1
            text = line.decode(errors="replace")
            match text.split(maxsplit=3):
                case [_, "DEBUG" | "INFO" | "WARNING" | "ERROR" as level, logger, event]:
                    now = time.monotonic()
                    repeated = now < self._said.get(event, 0) + 2  # Several nodes log the same event.
                    if not repeated and (logger == "rivven.cluster" or level in ("WARNING", "ERROR")):
                        self._said[event] = now
                        self._print_event(event)
                case _:
                    self._print_event(text)

    def _print_event(self, event: str) -> None:
        click.echo(f"{time.strftime('%H:%M:%S')}  {self._directory.name}  {event}")


def run_nodes(directories: list[Path], welcome: list[str], restart_after: float) -> None:
    """Runs the development cluster's nodes until a signal arrives, and returns once all have ended.

    Raises CommandFailed if they cannot start.
    """
    signals: list[int] = []
    nodes: list[_Node] = []
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda received, _frame: signals.append(received))
    try:
        said, quiet_until = dict[str, float](), time.monotonic() + QUIET_SECONDS
        nodes.extend(_Node(directory, said) for directory in directories)
        while not signals:
            for node in nodes:
                node.supervise(restart_after, quiet=bool(welcome) and time.monotonic() < quiet_until)
            failed = [node for node in nodes if (node.process.returncode or 0) > 0]
            for node in failed:
                # The cluster can do without a node that was removed from it.
                if failed == nodes or (welcome and node.process.returncode != Exit.CLUSTER):
                    hint = (
                        "--port N takes other ports"
                        if node.process.returncode == Exit.ADDRESS
                        else f"see {node.log}"
                    )
                    raise CommandFailed(
                        f"the process of {node.log.stem} cannot run", hint, node.process.returncode
                    )
            if welcome and all(node.ready or node in failed for node in nodes):
                click.echo("\n".join(["", *welcome, ""]))
                welcome = []
                for node in nodes:
                    node.skip_log()
            time.sleep(POLL_SECONDS)
    finally:
        for node in nodes:
            node.process.terminate()
        for node in nodes:
            node.process.send_signal(signal.SIGCONT)  # The user may have stopped one to see what happens.
            node.process.wait()
