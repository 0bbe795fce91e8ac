"""One broker process under a supervisor. Its standard input is a socket on which both send lines of JSON.

The supervisor sends the configuration, and later the queries "health" and "metrics". The process sends
pairs of a name and a value: the answers, "ready", and "members" if it is the first of its machine.
"""

from __future__ import annotations

import asyncio
import atexit
import ctypes
import gc
import json
import logging
import os
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from rivven.app.broker import Broker
from rivven.app.config_source import ConfigOrigin
from rivven.app.processes.per_process_config import has_partitions, has_unsent_audit, stored_node_ids
from rivven.app.processes.process_role import ProcessRole, node_ids, process_index
from rivven.app.serve import run_broker
from rivven.audit.events import AuditEvent
from rivven.cluster.metadata.placement import RemoveNode
from rivven.cluster.metadata.topics import Topics
from rivven.config.load import ConfigError, validate
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.errors import RivvenError
from rivven.http.metrics_exposition import Exposition
from rivven.log.files import OsFiles
from rivven.log.identity import LOCK_NAME
from rivven.peers.credentials import read_section
from rivven.telemetry import configure_logging

_log = logging.getLogger("rivven.processes")

POLL_SECONDS = 0.5
POLLS_PER_LINE = 20
_PR_SET_PDEATHSIG = 1


class SupervisedBroker(Broker):
    """A broker that runs under the process supervisor and answers its health and metrics queries."""

    def __init__(
        self, config: Config, config_path: Path | None, role: ProcessRole, link: socket.socket
    ) -> None:
        super().__init__(config, config_path=config_path)
        self.role = role
        self._link = link
        self._stored: list[int] = []

    async def start(self) -> None:
        reader, self._writer = await asyncio.open_connection(sock=self._link)
        self.services.tasks.spawn(self._answer_supervisor(reader), "questions of the supervisor")
        await _wait_for_lock(self.services.config.data_dir)
        await super().start()
        if self.role.beside is None and await self._remove_drained_nodes():
            self.services.tasks.spawn(self._await_surplus_nodes(), "remove surplus processes")

    def announce(self, facts: dict[str, object]) -> None:
        self._send("ready", facts)

    def _send(self, name: str, value: object) -> None:
        self._writer.write(json.dumps([name, value]).encode() + b"\n")

    async def _answer_supervisor(self, reader: asyncio.StreamReader) -> None:
        s = self.services
        exposition = Exposition(s.metrics)

        async def scrape() -> None:
            await s.metrics.refresh()
            self._send("metrics", exposition.plain())

        with suppress(OSError):
            async for line in reader:
                if json.loads(line) == "metrics":
                    s.tasks.spawn(scrape(), "metrics for the supervisor")  # Probes must not wait for it.
                else:
                    self._send("health", s.health() | {"ready": s.ready(), "live": s.live()})
        os._exit(ExitCode.FORCED)  # The supervisor was killed.

    def _additional_node_ids(self) -> list[int]:
        """Returns this machine's additional node ids. Unregistered nodes are found by their directory."""
        with suppress(StartFailed):  # While the folder cannot be read, the last listing counts.
            self._stored = stored_node_ids(self.services.config)
        return [
            node_id
            for node_id, node in self.services.metadata.image.nodes.by_id.items()
            if node.beside == self.services.config.node.id or (not node.software and node_id in self._stored)
        ]

    async def _remove_drained_nodes(self) -> dict[int, int]:
        """Remove surplus processes that hold no replicas. Returns the replica count of each remaining one."""
        wanted, left = node_ids(self.services.config.node.id, self.role.wanted), {}
        for node_id in set(self._additional_node_ids()).difference(wanted):
            left[node_id] = self.services.metadata.image.of(Topics).replica_counts[node_id]
            if not left[node_id] and self._is_drained(node_id):
                with suppress(RivvenError):
                    await self.services.metadata.submit(RemoveNode(node_id))
                    del left[node_id]
                    resource = f"node:{node_id}"
                    self.services.trail.event(
                        AuditEvent("cluster_change", "remove", resource, principal=f"node:{wanted[0]}")
                    )
        self._send("members", self._additional_node_ids())
        return left

    def _is_drained(self, node_id: int) -> bool:
        config = self.services.config
        try:
            return not has_partitions(config, node_id) and not has_unsent_audit(config, node_id)
        except OSError:
            return False  # That process reports why its folder cannot be read.

    async def _await_surplus_nodes(self) -> None:
        polls = 0
        while left := await self._remove_drained_nodes():
            if polls % POLLS_PER_LINE == 0:
                for node_id, copies in left.items():
                    rest = "emptied its folder partitions, and sent its lines to tenants' audit trails"
                    work = f"handed over {copies} partitions" if copies else rest
                    _log.info("node %d runs until it has %s", node_id, work)
            polls += 1
            await asyncio.sleep(POLL_SECONDS)


async def _wait_for_lock(data_dir: Path) -> None:
    """Waits until the directory's lock is free. A killed process keeps it until its last fsync has ended."""
    path, polls = data_dir / LOCK_NAME, 0
    with suppress(OSError):  # The start says why the directory cannot be used, or creates it.
        while (lock := OsFiles().lock(str(path))) is None:
            if polls % POLLS_PER_LINE == 0:
                _log.warning("data directory %s is in use by another process; waiting for it", data_dir)
            polls += 1
            await asyncio.sleep(POLL_SECONDS)
        lock.release()


def _with_current_secrets(config: Config, path: Path | None, role: ProcessRole) -> Config:
    """Re-read the cluster secrets, which may have been rotated since the supervisor read the file.

    A file that cannot be read is an error, because the older settings may name a secret that was retired.
    """
    if role.alone or config.cluster is None or path is None or not path.is_file():
        return config
    try:
        now = read_section(path)
    except (ValueError, ConfigError) as error:
        raise StartFailed(
            str(error), "correct the configuration, then send SIGHUP to the supervisor", ExitCode.CONFIG
        ) from None
    secrets = {"secret": now.secret, "accepted_secret": now.accepted_secret}
    return config.model_copy(update={"cluster": config.cluster.model_copy(update=secrets)})


def main() -> int:
    gc.disable()  # The server turns it on again once it has started.
    if sys.platform == "linux":  # Unlike the end of the socket, this also ends a process that hangs.
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    link = socket.socket(fileno=os.dup(0))
    with link.makefile("rb") as lines:
        if not (line := lines.readline()):
            return ExitCode.FORCED
    order: dict[str, Any] = json.loads(line)
    sys.argv[0] = order["command"]  # Hints name the command that the user has typed.
    config = validate(order["settings"], "the supervisor", dev=order["dev"])
    path = Path(order["path"]) if order["path"] else None
    handler = configure_logging(config.logging.format, config.logging.level)
    handler.share_stream(node_id=config.node.id)
    role = ProcessRole(**order["role"])

    def make() -> SupervisedBroker:
        broker = SupervisedBroker(_with_current_secrets(config, path, role), path, role, link)
        if source := order.get("source"):  # After an upgrade, the supervisor may be older than this process.
            broker.services.config_source = ConfigOrigin(*source)
        broker.services.machine_processes = max(role.wanted, 1)
        broker.services.machine_binds = order.get("binds", [])
        if role.beside is not None:
            broker.services.position = process_index(role.beside, config.node.id)
        return broker

    try:
        return run_broker(config, make, SupervisedBroker.announce)
    finally:
        handler.close()


if __name__ == "__main__":
    codes: list[int] = []
    # Skip interpreter finalisation, during which Python 3.11 can crash if a daemon thread wakes.
    atexit.register(lambda: os._exit(codes[0]) if codes else None)
    codes.append(main())
    sys.exit(codes[0])
