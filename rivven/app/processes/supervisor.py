"""Runs the processes of a machine as one service: it starts, restarts and stops them, and passes on signals.

The first process starts first, and says which others the metadata knows. Those run too, even if fewer are
wanted, until the first has removed them. So the supervisor stores nothing, and may be killed at any moment.

Once a data directory has the folder `processes`, every broker that runs on it holds that folder's lock. So a
supervised process can wait for its own lock: the holder is a killed process or a tool, never a broker.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
from contextlib import ExitStack, suppress
from pathlib import Path

from rivven.app import serve
from rivven.app.broker import Broker
from rivven.app.config_changes import ConfigChanges, ReloadReporter
from rivven.app.first_start import require_bootstrap_user
from rivven.app.founding import Founds, when_empty
from rivven.app.missing_data_check import require_data
from rivven.app.processes import per_process_config
from rivven.app.processes.child_handle import Process
from rivven.app.processes.metrics import MachineMetrics
from rivven.app.processes.process_role import ProcessRole, node_ids
from rivven.app.raft_engine import require_engine
from rivven.app.reload_result import send_reload_result
from rivven.app.storage import is_new
from rivven.app.systemd import notify
from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.config.processes import PROCESSES_NAME
from rivven.core.start_failures import FINAL_CODES, ExitCode, StartFailed, address_failure
from rivven.core.tasks import Tasks, wait_for_event
from rivven.log.files import Lock, OsFiles
from rivven.log.identity import DirectoryRefused, lock_directory
from rivven.server.listener import bind_sockets
from rivven_keys.key_file import make_directory
from rivven_keys.provider import KeyProviderError

_log = logging.getLogger("rivven.processes")

FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS = 0.25, 30.0
STEADY_SECONDS = 60.0
"""After a process has run for this long, its restart backoff is reset."""
HEAD_START_SECONDS = 4.0
"""How much earlier than the first process the others stop, as they may need its vote to deregister."""

_MISCONFIGURED = (ExitCode.CONFIG, ExitCode.ADDRESS, ExitCode.NO_CREDENTIALS, ExitCode.KEYS)


def run(config: Config, *, config_path: Path | None, ready_file: Path | None, changes: ConfigChanges) -> int:
    """Serve until a signal, and return the exit code."""
    try:
        if not per_process_config.needs_supervisor(config):
            return _run_only_process(config, config_path, ready_file, changes)
        require_engine()
        gc.enable()  # The command has turned it off for the start.
        return asyncio.run(ProcessSupervisor(config, config_path, ready_file, changes).run())
    except StartFailed as failure:
        serve.print_failure(failure)
        return failure.exit_code
    finally:
        serve.drop_unwritable_output()


def _run_only_process(
    config: Config, config_path: Path | None, ready_file: Path | None, changes: ConfigChanges
) -> int:
    own = per_process_config.as_only_process(config)
    if config.cluster is None and own.cluster is not None:
        per_process_config.use_new_secret()

    def make() -> Broker:
        broker = Broker(own, config_path=config_path)
        broker.role = ProcessRole(alone=config.cluster is None)
        return broker

    lock = _lock_machine(config.data_dir)
    try:
        return serve.run_broker(own, make, lambda _, facts: serve.announce_ready(facts, ready_file), changes)
    finally:
        lock.release()


def _lock_machine(data_dir: Path) -> Lock:
    """Takes the lock of the folder `processes`. Raises StartFailed if another broker runs."""
    folder = data_dir / PROCESSES_NAME
    try:
        if not os.path.lexists(folder):  # A broker that has started without it holds only the other lock.
            lock_directory(OsFiles(), str(data_dir)).release()
        return lock_directory(OsFiles(), str(folder))
    except DirectoryRefused as error:
        raise StartFailed(error.message, error.hint, ExitCode.DATA_DIRECTORY) from None


class ProcessSupervisor:
    """Starts, restarts and stops the broker processes of one machine. An instance runs only once."""

    def __init__(
        self, config: Config, config_path: Path | None, ready_file: Path | None, changes: ConfigChanges
    ) -> None:
        self._config = config
        self._config_path = config_path
        self._ready_file = ready_file
        self._changes = changes
        self._reporter = ReloadReporter(changes, None)
        self._reloads = Tasks()
        self._wanted = node_ids(config.node.id, config.processes.count or 1)
        self._clock = SystemClock()
        self._tasks = Tasks()
        self._kept: dict[Process, asyncio.Task[None]] = {}
        self._stop = asyncio.Event()
        self._failure: StartFailed | None = None
        self._code = 0
        self._all_launched = False
        self._announced: list[dict[str, object]] = []
        self._metrics = MachineMetrics(config.metrics.bind, self._active_processes, self._is_serving)
        self._metrics_address = ""
        self._binds: list[str] = []

    def _active_processes(self) -> list[Process]:
        return [process for process in self._kept if not process.ending.is_set()]

    def _is_serving(self) -> bool:
        return bool(self._announced) and not self._stop.is_set()

    async def run(self) -> int:
        """Supervise the processes until they stop, and return the exit code. Raises StartFailed."""
        serve.install_signals(self._stop, self._forward_sighup)
        self._try_addresses()
        config = self._config
        require_data(config)
        if config.cluster and is_new(config) and when_empty(config) is Founds.AT_ONCE:
            require_bootstrap_user(
                config, self._config_path, has_user=False
            )  # Before the lock leaves its file.
        lock = _lock_machine(config.data_dir)
        if self._config.cluster is None:
            per_process_config.use_new_secret()
        self._launch(self._wanted[0])
        if self._metrics_address:
            await self._metrics.start()
        await self._stop.wait()
        await self._reloads.cancel_all()
        notify(os.environ, "STOPPING=1", "STATUS=finishing what is in flight")
        await self._stop_all()
        await self._metrics.stop()
        lock.release()
        if self._failure is not None:
            raise self._failure
        return self._code if self._code >= 0 else ExitCode.UNFINISHED

    def _try_addresses(self) -> None:
        """Bind each address once, to report a port in use before the data directory is changed."""
        configs = per_process_config.wanted_configs(self._config)
        name, bind = "metrics", self._config.metrics.bind
        try:
            with ExitStack() as held:
                if self._config.metrics.enabled:
                    self._metrics_address = str(self._metrics.bind())
                    self._binds += [bind, self._metrics_address]
                for config in configs:
                    for listener, bind in per_process_config.listen_addresses(config):
                        name = f"{listener} of node {config.node.id}"
                        self._binds.append(bind)
                        for sock in bind_sockets(bind):
                            held.enter_context(sock)
        except OSError as error:
            raise address_failure(name, bind, error) from None

    def _launch(self, node_id: int) -> None:
        machine, first = self._config, self._wanted[0]
        beside = None if node_id == first else first
        role = ProcessRole(machine.cluster is None, len(self._wanted), beside, node_id not in self._wanted)
        config = per_process_config.config_of_node(machine, node_id)
        if beside is not None and config.audit.enabled and (trail := config.audit.file_path(config.data_dir)):
            make_directory(OsFiles(), str(trail.parent))
        process = Process(
            config, self._config_path, self._changes.source, self._binds, role, self._on_process_change
        )
        self._kept[process] = self._tasks.spawn(self._supervise(process), f"node {node_id}")

    def _on_process_change(self) -> None:
        if self._stop.is_set():
            return
        try:
            self._sync_with_first_process()
            self._announce_ready()
        except StartFailed as failure:
            self._failure = failure
        except (OSError, KeyProviderError) as error:
            self._failure = StartFailed(
                str(error),
                "repair the file or directory that the error names, or move it away and keep it",
                ExitCode.DATA_DIRECTORY,
            )
        if self._failure is not None:
            self._stop.set()

    def _sync_with_first_process(self) -> None:
        first, *further = self._active_processes()
        if first.facts and not self._all_launched:
            self._all_launched = True
            for node_id in set(per_process_config.stored_node_ids(self._config)).difference(first.members):
                self._archive_directories(node_id)
            for node_id in sorted({*self._wanted[1:], *first.members}):
                self._launch(node_id)
        for process in further:
            if process.role.surplus and process.node_id not in first.members:
                process.end()

    def _announce_ready(self) -> None:
        facts = [process.facts for process in self._active_processes()]
        if not all(facts) or facts == self._announced:
            return
        each = [{key: own[key] for key in ("pid", "node_id", "listeners", "admin", "peers")} for own in facts]
        line = facts[0] | {"pid": os.getpid(), "metrics": self._metrics_address, "processes": each}
        if not self._announced:
            serve.announce_ready(line, self._ready_file)
        elif self._ready_file is not None:
            with suppress(OSError):  # A full disk must not end the others.
                serve.announce_ready(line, self._ready_file)
        self._announced = facts
        notify(os.environ, "READY=1", "STATUS=serving")

    def _archive_directories(self, node_id: int) -> None:
        kept = per_process_config.archive_directories(self._config, node_id, self._clock.now_ms())
        _log.info("node %d is removed; what it has left is in %s", node_id, ", ".join(kept) or "no directory")

    async def _supervise(self, process: Process) -> None:
        pause, node_id = FIRST_PAUSE_SECONDS, process.node_id
        while not process.ending.is_set() and not self._stop.is_set():
            began = self._clock.monotonic()
            process.woken.clear()
            try:
                code = await process.run()
            except OSError as error:
                _log.error("node %d cannot be started: %s", node_id, error)
                code = ExitCode.UNEXPECTED
            if self._stop.is_set() or self._is_fatal(process, code):
                # A process that SIGTERM killed had no handler yet, so it had opened nothing.
                removed = process.role.surplus and code == ExitCode.CLUSTER
                self._code = self._code or (0 if removed or code == -signal.SIGTERM else code)
                if not self._stop.is_set():
                    _log.error("node %d has ended with code %d, so all processes end", node_id, code)
                self._stop.set()
            elif code in FINAL_CODES and code != ExitCode.CLUSTER and not process.ending.is_set():
                # The others go on serving. A refusal by the cluster is left out, because `cluster replace`
                # lifts it from elsewhere, and only another start finds that out.
                _log.error("node %d has ended with code %d; fix that, then send SIGHUP", node_id, code)
                notify(os.environ, f"STATUS=node {node_id} has ended with code {code:d}")
                await process.woken.wait()
                process.restarts += 1
            elif not process.ending.is_set():
                pause = FIRST_PAUSE_SECONDS if self._clock.monotonic() - began > STEADY_SECONDS else pause
                how = f"with code {code:d}" if code >= 0 else f"by signal {-code}"
                _log.error("node %d has ended %s; it starts again in %g s", node_id, how, pause)
                notify(os.environ, f"STATUS=node {node_id} has ended {how}")
                await wait_for_event(process.ending, pause)
                pause = min(2 * pause, LONGEST_PAUSE_SECONDS)
                process.restarts += 1
        if not self._stop.is_set():
            try:
                self._archive_directories(node_id)
            except OSError as error:
                _log.error("%s", error)

    def _is_fatal(self, process: Process, code: int) -> bool:
        """Whether one process's exit stops all.

        A damaged additional process does not, as repair needs the others.
        """
        if process.role.beside is None:
            refused = not self._announced and code in FINAL_CODES
            return not self._all_launched or refused or code == ExitCode.CLUSTER
        return not self._announced and code in _MISCONFIGURED

    def _forward_sighup(self) -> None:
        serving = sum(bool(process.facts) for process in self._active_processes())
        send_reload_result([], further=serving + 1)
        self._reloads.spawn(self._reporter.report(), "check the configuration")
        for process in self._active_processes():
            if process.facts:  # A process that is starting may have no SIGHUP handler yet.
                process.send_signal(signal.SIGHUP)
            else:
                process.woken.set()

    async def _stop_all(self) -> None:
        first, *further = self._kept
        for process in further:
            process.end()
        if further:
            await asyncio.wait([self._kept[process] for process in further], timeout=HEAD_START_SECONDS)
        first.end()
        await asyncio.wait(self._kept.values(), timeout=2 * self._config.shutdown_timeout_secs + 5)
        for process in self._kept:
            process.send_signal(signal.SIGKILL)
        await self._tasks.wait_all()
