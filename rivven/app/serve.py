"""Running a broker as a process: signals, the ready line, exit codes.

SIGTERM and the first SIGINT drain the broker, and a second SIGINT stops it at once. SIGHUP also drains a
broker that has a terminal; otherwise it reloads the watched files. Both phases of a stop, finishing requests
and closing, have a deadline. The ready line is one JSON object on standard output (or in ``--ready-file``),
written when every listener accepts.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from rivven.app.broker import Broker
from rivven.app.config_changes import ConfigChanges, ReloadReporter
from rivven.app.container_data_marker import remove_container_marker
from rivven.app.event_loop import loop_factory
from rivven.app.host_checks import warn_about_host
from rivven.app.missing_data_check import require_data
from rivven.app.process_tuning import (
    freeze_late_imports,
    freeze_startup_objects,
    raise_descriptor_limit,
)
from rivven.app.reload_result import send_reload_result
from rivven.app.storage import refusing_file_errors
from rivven.app.systemd import notify
from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.config.start_warnings import start_warnings
from rivven.core.allocator import bound_allocator
from rivven.core.plugin_lookup import installed_plugins
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.core.watched_files import reload_all
from rivven_shared.file_owners import with_ownership_hint
from rivven_shared.journal_priorities import is_journal, with_priority
from rivven_shared.symlinks import real_path

_log = logging.getLogger("rivven.app")


def run(
    config: Config,
    *,
    config_path: Path | None = None,
    ready_file: Path | None = None,
    changes: ConfigChanges | None = None,
) -> int:
    """Runs a broker until a signal stops it, and returns the process's exit code."""
    return run_broker(
        config,
        lambda: Broker(config, config_path=config_path),
        lambda _, facts: announce_ready(facts, ready_file),
        changes,
    )


def run_broker[Served: Broker](
    config: Config,
    make: Callable[[], Served],
    ready: Callable[[Served, dict[str, object]], None],
    changes: ConfigChanges | None = None,
) -> int:
    """Runs a broker that the caller has built, like `run`.

    Once the broker serves, `ready` gets its identity and bound addresses. A supervised process has no
    `changes`, because its supervisor names them.
    """
    try:
        with asyncio.Runner(loop_factory=loop_factory(os.environ)) as runner:
            return runner.run(_serve(config, make, ready, changes))
    except StartFailed as failure:
        print_failure(failure)
        return failure.exit_code
    except KeyboardInterrupt:
        return ExitCode.FORCED
    finally:
        drop_unwritable_output()


def drop_unwritable_output() -> None:
    """Redirect a dead stdout or stderr to /dev/null, or Python's last flush would exit with code 120."""
    for descriptor in (1, 2):
        try:
            os.write(descriptor, b"")
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)


def print_failure(failure: StartFailed) -> None:
    """Print the reason and the hint of a failed start to standard error."""
    reason, hint = with_ownership_hint(failure.reason, failure.hint)
    text = f"rivven: {reason}\n  hint: {hint}"
    sys.stderr.write((with_priority(text, "ERROR") if is_journal(sys.stderr) else text) + "\n")


async def _serve[Served: Broker](
    config: Config,
    make: Callable[[], Served],
    ready: Callable[[Served, dict[str, object]], None],
    changes: ConfigChanges | None,
) -> int:
    descriptors = raise_descriptor_limit()
    bound_allocator()
    event_loop = type(asyncio.get_running_loop()).__module__.partition(".")[0]
    _log.debug("the event loop is %s", event_loop)
    broker = make()
    if changes is not None:
        broker.services.config_source = changes.source
    # After the code for keys, the supervisor would end the other processes, which a repair needs.
    require_data(config, ExitCode.KEYS if broker.role.beside is None else ExitCode.DATA_DIRECTORY)
    warn_about_host(
        config, descriptors, SystemClock(), broker.role.wanted or 1, first=broker.role.beside is None
    )
    if broker.role.beside is None:  # The further processes of a machine have the same sections.
        for warning in (*start_warnings(config), *_plugin_warnings(config)):
            _log.warning("%s", warning)
    stop, reloads = broker.stopping, Tasks()
    reporter = ReloadReporter(changes, broker.restarts.check_at_reload)
    install_signals(stop, lambda: reloads.spawn(_reload(broker, reporter), "reload"))
    try:
        started = await _start(broker, stop)
    except BaseException:
        await broker.abort()
        raise
    if not started:
        if broker.failure is None:
            _log.info("stopped before the start was complete")
        _force_exit_after(config.shutdown_timeout_secs)
        await broker.abort()
        return _exit_code(broker)
    if not os.environ.get("RIVVEN_DEV_HOST"):
        remove_container_marker(config.data_dir)
    freeze_startup_objects()
    for line in broker.start_lines:
        sys.stdout.write(line + "\n")
    sys.stdout.flush()
    ready(broker, broker.ready_facts() | {"event_loop": event_loop})
    await broker.start_metrics()
    freeze_late_imports()
    notify(os.environ, "READY=1", "STATUS=serving")
    await stop.wait()
    await reloads.cancel_all()
    notify(os.environ, "STOPPING=1", "STATUS=finishing what is in flight")
    _log.info("stopping: finishing what is in flight")
    if not await broker.drain(config.shutdown_timeout_secs):
        _log.warning("not everything in flight was finished in %s s", config.shutdown_timeout_secs)
    _force_exit_after(config.shutdown_timeout_secs)
    await broker.close()
    return _exit_code(broker)


async def _reload(broker: Broker, reporter: ReloadReporter) -> None:
    refused = await reload_all()  # First, because a revocation must not wait for the slower check.
    send_reload_result(refused, further=1)
    await reporter.report()
    broker.services.restart_check.schedule_soon()


def _exit_code(broker: Broker) -> int:
    if broker.failure is not None:
        raise broker.failure
    return ExitCode.OK


def _force_exit_after(seconds: float) -> None:
    """Ends the process after a deadline, because a disk or a key provider may never answer.

    This needs its own thread: the event loop may hang, and so may the threads that the interpreter waits for
    at exit.
    """

    def force_exit() -> None:
        _log.error("not closed in %s s, given up; the next start recovers", seconds)
        logging.shutdown()
        os._exit(ExitCode.UNFINISHED)

    timer = threading.Timer(seconds, force_exit)
    timer.daemon = True
    timer.start()


def _plugin_warnings(config: Config) -> list[str]:
    installed = installed_plugins()
    if not installed:
        return []
    from rivven.app.plugin_uses import plugin_warnings

    return list(plugin_warnings(config, installed))


async def _start(broker: Broker, stop: asyncio.Event) -> bool:
    """Start the broker; returns False if `stop` is set first. A key provider can take a minute."""
    tasks = Tasks()

    async def cancel_start() -> None:
        await stop.wait()
        limit.reschedule(asyncio.get_running_loop().time())

    try:
        async with asyncio.timeout(None) as limit:
            tasks.spawn(cancel_start(), "signals during the start")
            with refusing_file_errors():
                await broker.start()
    except TimeoutError:
        if not limit.expired():
            raise
        return False
    finally:
        await tasks.cancel_all()
    return True


def announce_ready(facts: dict[str, object], ready_file: Path | None) -> None:
    line = json.dumps(facts)
    # The image sets it, for `rivven server health`. A rehearsal may run in production's container.
    if (health_file := os.environ.get("RIVVEN_HEALTH_FILE")) and "rehearsal" not in facts:
        try:
            _write_line(Path(health_file), line)
        except OSError as error:
            _log.info("the container's health check cannot see this broker: %s", error)
    if ready_file is None:
        sys.stdout.write(line + "\n")
        sys.stdout.flush()
    else:
        _write_line(ready_file, line)


def _write_line(path: Path, line: str) -> None:
    # The write is atomic, because another process may read the file at any moment.
    path = Path(real_path(str(path), may_create=True))
    partial = path.with_name(f".{path.name}.{os.getpid()}")
    partial.write_text(line + "\n", encoding="utf-8")
    partial.replace(path)


def install_signals(stop: asyncio.Event, reload: Callable[[], object]) -> None:
    loop = asyncio.get_running_loop()

    def on_stop_signal() -> None:
        if stop.is_set():
            os._exit(ExitCode.FORCED)
        stop.set()

    def on_sighup() -> None:
        _log.info("SIGHUP: looking at the watched files")
        reload()

    loop.add_signal_handler(signal.SIGTERM, stop.set)
    loop.add_signal_handler(signal.SIGINT, on_stop_signal)
    loop.add_signal_handler(signal.SIGHUP, stop.set if _ends_with_its_terminal() else on_sighup)


def _ends_with_its_terminal() -> bool:
    """Whether SIGHUP means that the terminal was closed and the broker should stop (unlike with `nohup`).

    This is checked at the start, because the terminal is gone when the signal arrives.
    """
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        return False
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True
