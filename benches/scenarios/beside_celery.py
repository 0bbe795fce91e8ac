"""Jobs a second beside Celery on Redis, and what each loses in a crash. The programs are in `benches/queues`.

In a turn, one sender queues jobs while the side's workers are paused. Then they work the backlog off.
"""

from __future__ import annotations

import hashlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from benches.harness.brokers import Rivven
from benches.harness.checkouts import ROOT
from benches.harness.report import Report, number, table
from rivven_client import sync
from rivven_client.admin.groups import target_offsets
from rivven_client.jobs.queues import create_queue
from tests.deployment.programs import CACHE, program, run
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

PROGRAMS = ROOT / "benches/queues"
ROUNDS, PROCESSES, HELD = 3, 2, 32
JOBS_FOR_A_SECOND = 700
"""A backlog has at least this many jobs for each of `--seconds`."""
REDIS = {
    "snapshots only, its default": ((), "all since the last snapshot: minutes, up to an hour"),
    "`appendfsync everysec`": (("--appendonly", "yes", "--appendfsync", "everysec"), "a second or two"),
    "`appendfsync always`": (("--appendonly", "yes", "--appendfsync", "always"), "nothing"),
}
SYNCING_PEER = "Celery on Redis, `appendfsync always`"
HEAD = [
    "queue",
    "worked off, jobs/s",
    "queued one by one, jobs/s",
    "confirmed jobs lost when the server is killed",
    "a power cut loses",
]
METHOD = """{celery} and {redis}, on one machine without TLS. A job has 100 bytes, does nothing, and has no result.
Each side has {processes} worker processes that hold {held} jobs each, and one sender that waits for each confirmation.
Figures are medians of {rounds} interleaved rounds, with their range. The kill is a SIGKILL just after the last confirmation.
The last column follows from when each server syncs, and was not measured.

Celery runs with `task_acks_late`, because by default a worker that dies loses its running jobs. They then come again after its
`visibility_timeout`, an hour by default. Rivven's come again after [30 seconds or two minutes](../docs/use/work-queue.md#long-jobs)."""  # noqa: E501


class Side:
    """A sender and its workers. Each job appends a byte to a file."""

    def __init__(
        self, stack: ExitStack, folder: Path, env: dict[str, str], sender: Sequence, workers: list[Sequence]
    ) -> None:
        self._done, self._log = folder / "done", folder / "log"
        self._done.touch()
        env = {**os.environ, **env, "DONE": str(self._done), "HELD": str(HELD)}
        piped = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._sender = _start(stack, sender, self._log, env=env, **piped)
        self._workers = [_start(stack, each, self._log, env=env) for each in workers]
        self._queued = 0

    def queue(self, seconds: float, at_least: int = 0) -> tuple[int, float]:
        """Pauses the workers. Returns how many jobs were queued, and the rate of those sent one by one."""
        self._signal(signal.SIGSTOP)
        print(seconds, at_least, file=self._sender.stdin, flush=True)
        answer = self._sender.stdout.readline().split()
        assert answer, self._log.read_text()[-3000:]
        self._queued += int(answer[0])
        return int(answer[0]), float(answer[1])

    def turn(self, seconds: float) -> tuple[float, float]:
        """The rates of working and of queueing. The first tenth of the backlog only wakes the workers."""
        count, queueing = self.queue(seconds / 2, round(JOBS_FOR_A_SECOND * seconds))
        self._signal(signal.SIGCONT)
        first, began = self._reach(self._queued - 0.9 * count)
        last, ended = self._reach(self._queued)
        return (last - first) / (ended - began), queueing

    def _reach(self, count: float) -> tuple[int, float]:
        deadline = time.monotonic() + 90
        while (done := self._done.stat().st_size) < count:
            assert time.monotonic() < deadline, self._log.read_text()[-3000:]
            time.sleep(0.002)
        return done, time.monotonic()

    def _signal(self, number: signal.Signals) -> None:
        for worker in self._workers:
            os.killpg(worker.pid, number)


Entry = tuple[Side, Callable[[], int], Callable[[], None], str]
"""A side, how to count the jobs that its server stores, how to crash that, and what a power cut loses."""


def measure(report: Report, directory: Path, seconds: float) -> None:
    python, redis = _celery_python(), Path(program("redis-server"))
    with ExitStack() as stack:
        entries = _on_rivven(stack, directory / "rivven")
        for index, (name, (options, loses)) in enumerate(REDIS.items()):
            found = _on_redis(stack, directory / f"redis-{index}", python, redis, options)
            entries[f"Celery on Redis, {name}"] = *found, loses
        for side, *_ in entries.values():
            side.turn(seconds / 5)  # The processes start and connect.
        turns: dict[str, list[tuple[float, float]]] = {name: [] for name in entries}
        for count in range(ROUNDS):
            for name in list(entries)[:: -1 if count % 2 else 1]:
                turns[name].append(entries[name][0].turn(seconds))
        rows = []
        for name, (side, stored, crash, loses) in entries.items():
            side.queue(0.01, 4 * PROCESSES * HELD)  # The paused workers' last requests take some of these.
            before = stored()
            sent, _ = side.queue(0.1, 200)
            crash()
            lost = min(sent, before + sent - stored())
            rates = [_spread(each) for each in zip(*turns[name], strict=True)]
            rows.append([name, *rates, f"{lost} of the last {sent}", loses])
    method = METHOD.format(
        celery="Celery " + run(python, "-c", "import celery; print(celery.__version__)").strip(),
        redis="Redis " + run(redis, "--version").split()[2].removeprefix("v="),
        processes=PROCESSES,
        held=HELD,
        rounds=ROUNDS,
    )
    report.section("jobs beside Celery", f"{table(HEAD, rows)}\n\n{method}")
    _report_queueing(report, {name: [queueing for _, queueing in rounds] for name, rounds in turns.items()})


def _report_queueing(report: Report, rates: dict[str, list[float]]) -> None:
    """Sets each of our senders beside the Celery that loses as little, round by round."""
    group, case = "queueing beside Celery", "jobs queued one by one, to Celery on a Redis that syncs"
    for name, ours in rates.items():
        if not name.startswith("Celery"):
            ratios = [own / peer for own, peer in zip(ours, rates[SYNCING_PEER], strict=True)]
            report.add(group, name, case, median(ratios), "x")


def _on_rivven(stack: ExitStack, folder: Path) -> dict[str, Entry]:
    server = Rivven(folder).start()
    stack.callback(server.shipped.end)
    address = server.connection("plaintext").bootstrap
    ours = [sys.executable, "on_rivven.py"]
    workers = PROCESSES * [[*ours, "worker"]]
    taskiq = [sys.executable, "-m", "taskiq", "worker", "on_rivven:broker", "--log-level=WARNING"]

    def crash() -> None:
        server.shipped.kill()
        server.start()

    def entry(queue: str, sender: str, workers: list[Sequence]) -> Entry:
        def stored() -> int:
            with sync.Admin(servers=address, tls=False) as admin:
                return sum(target_offsets(admin.connection, [queue], to="latest").values())

        with sync.Admin(servers=address, tls=False) as admin:
            create_queue(admin.connection, queue)
        (folder / queue).mkdir()
        side = Side(stack, folder / queue, {"SERVER": address, "QUEUE": queue}, [*ours, sender], workers)
        return side, stored, crash, "nothing"

    return {
        "Taskiq on Rivven, as shipped": entry("tasks", "kiq", [[*taskiq, f"--workers={PROCESSES}"]]),
        "Rivven's own `Worker`, as shipped": entry("jobs", "send", workers),
        "The same, queued by `sync.Producer`": entry("views", "blocking", workers),
    }


def _on_redis(
    stack: ExitStack, folder: Path, python: Path, redis: Path, options: Sequence[str]
) -> tuple[Side, Callable[[], int], Callable[[], None]]:
    folder.mkdir(parents=True)
    port, running = str(free_port()), []

    def ask(*words: str) -> str:
        command = [redis.with_name("redis-cli"), "-h", "127.0.0.1", "-p", port, *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=30, check=False).stdout.strip()

    def start() -> None:
        command = [redis, "--bind", "127.0.0.1", "--port", port, "--dir", folder, *options]
        running.append(_start(stack, command, folder / "redis.log"))
        until(lambda: ask("llen", "celery").isdigit(), why=(folder / "redis.log").read_text)

    def crash() -> None:
        _kill(running.pop())
        start()

    start()
    worker = [python, "-m", "celery", "-A", "on_celery", "worker", f"--concurrency={PROCESSES}"]
    worker += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    side = Side(stack, folder, {"SERVER": f"127.0.0.1:{port}"}, [python, "on_celery.py"], [worker])
    return side, lambda: int(ask("llen", "celery")), crash


def _start(stack: ExitStack, command: Sequence, log: Path, **how: object) -> subprocess.Popen:
    with log.open("a") as out:
        how = {"stdin": subprocess.DEVNULL, "stdout": out, "stderr": out, **how}
        process = subprocess.Popen(command, cwd=PROGRAMS, start_new_session=True, **how)
    stack.callback(_kill, process)
    return process


def _kill(process: subprocess.Popen) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(30)


def _celery_python() -> Path:
    """Celery has an environment of its own, in the user's cache."""
    lock = PROGRAMS / "requirements.lock"
    folder = CACHE / f"celery-{hashlib.sha256(lock.read_bytes() + sys.version.encode()).hexdigest()[:12]}"
    python = folder / "bin/python"
    if not (folder / "complete").exists():
        run(sys.executable, "-m", "venv", "--clear", folder)
        run(python, "-m", "pip", "install", "--require-hashes", "--no-deps", "-r", lock)
        (folder / "complete").touch()
    return python


def _spread(rates: Sequence[float]) -> str:
    return f"{number(median(rates))} ({number(min(rates))} to {number(max(rates))})"
