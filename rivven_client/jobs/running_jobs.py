"""The jobs that run in one worker. Each runs only once at a time, and within its time limit.

A job can be delivered again while its handler still runs, if its lock has expired. The handler is then not
started twice: the newest delivery gets the outcome of the run that is under way. If a slow run has succeeded
already, a later delivery succeeds without running. That is usual after a handler has held the interpreter's
lock: librdkafka fetches on, while nothing renews the job's lock.

A run that passes its limit, or loses its lock, is cancelled if that is possible. If it cannot be cancelled,
or does not end within `CANCEL_S`, it *hangs*: its delivery is reported as failed, but it keeps its slot until
the handler returns.
"""

from __future__ import annotations

import hashlib
import logging
import math
import threading
import time
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from rivven_client.jobs import Job, JobTimedOut

if TYPE_CHECKING:
    from rivven_client.jobs.share_consumer import Report, Start

Cancel = Callable[[Job[Any]], object]
"""Asks a job to end, without waiting."""
TimedOut = Callable[[Job[Any], JobTimedOut], object]
"""Is told of each delivery that fails because its job hangs. It must neither wait nor raise."""

CANCEL_S = 5.0
"""How long a cancelled job may take to end, before it counts as hung."""
SUCCESSES_MAX = 2_000
"""How many slow jobs a worker remembers as done: twice its highest concurrency."""

_now = time.monotonic
_log = logging.getLogger("rivven_client")


class LockExpired(Exception):
    """The outcome of a job's delivery whose lock expired, so that the job was delivered again while its
    handler still runs."""


@dataclass(slots=True)
class _JobRun:
    job: Job[Any]
    """The job as it was passed to the handler."""
    delivery: tuple[Job[Any], Report] | None
    """The job's latest delivery, for which the handler's outcome is reported.

    None once the job counts as hung.
    """
    due: float
    """The time at which the running job is cancelled for its time limit or, if it has been cancelled, at
    which it counts as hung."""
    began: float
    verdict: BaseException | None = None
    """The reason why the worker has cancelled the running job.

    It is reported as the job's outcome, whatever the handler does afterwards.
    """


class JobRuns:
    """Starts the handlers for delivered jobs, and watches their time. Any thread may call it."""

    def __init__(
        self, limit_s: float, start: Start, cancel: Cancel | None, timed_out: TimedOut | None = None
    ) -> None:
        self._timed_out = timed_out
        self.hung = 0
        """How many jobs were reported as failed although their handlers still run.

        Each still counts against the worker's concurrency.
        """
        self.running_on = 0
        """How many accepted jobs still have work in the process, as a Taskiq task has after an early
        acknowledgement. They take no slot, but a suspect is not alone beside them.
        """
        self.slow_s = math.inf
        """The running time from which a job's lock may have expired, so that its success is remembered."""
        self._successes: dict[bytes, int] = {}
        """The delivery in which each slow job has succeeded, by the job's digest, oldest first."""
        self._limit_s, self._start, self._cancel = limit_s, start, cancel
        self._runs: dict[Hashable, _JobRun] = {}
        self._lock = threading.RLock()

    def start(self, jobs: list[Job[Any]], report: Report) -> None:
        """Starts the jobs. One that runs or has succeeded is not started again, and gets that outcome."""
        new, keys = [], {}
        with self._lock:
            for job in jobs:
                if self._has_succeeded(job):
                    report((job, None))
                elif (run := self._runs.get(key := job.identity)) is None:
                    now = _now()
                    self._runs[key] = _JobRun(job, (job, report), now + self._limit_s, now)
                    keys[id(job)] = key
                    new.append(job)
                elif run.delivery is None:
                    why = JobTimedOut("an earlier run of the job still hangs in this worker")
                    self._report_hung(job, report, why)
                else:
                    (earlier, tell), run.delivery = run.delivery, (job, report)
                    tell((earlier, LockExpired("the job runs on, and its next delivery gets the outcome")))
        if new:
            self._start(new, partial(self._on_job_end, keys))

    def _has_succeeded(self, job: Job[Any]) -> bool:
        """Whether an earlier delivery has succeeded here. After a reset of the group, the count restarts."""
        if job.deliveries == 1 or not self._successes:
            return False
        return self._successes.get(_digest(job.identity), math.inf) < job.deliveries

    def _remember_success(self, identity: Hashable, deliveries: int) -> None:
        self._successes[_digest(identity)] = deliveries
        if len(self._successes) > SUCCESSES_MAX:
            del self._successes[next(iter(self._successes))]

    def has(self, job: Job[Any]) -> bool:
        """Whether a handler still runs for any delivery of this job."""
        with self._lock:
            return job.identity in self._runs

    def unfinished(self) -> list[Job[Any]]:
        """The jobs that run, apart from the hung ones, whose deliveries have failed already."""
        with self._lock:
            return [run.job for run in self._runs.values() if run.delivery is not None]

    def has_timed_out(self, job: Job[Any]) -> bool:
        """Whether the running job was cancelled for its time limit."""
        with self._lock:
            run = self._runs.get(job.identity)
            return run is not None and isinstance(run.verdict, JobTimedOut)

    def watch(self) -> None:
        """Cancels the running jobs that have exceeded their time limit. Call it often."""
        with self._lock:
            now = _now()
            for run in [run for run in self._runs.values() if run.due <= now]:
                if run.verdict is None:
                    self._cancel_run(run, JobTimedOut(f"the job has run for more than {self._limit_s:g} s"))
                else:
                    self._mark_hung(run)

    def stop_clock(self, job: Job[Any]) -> None:
        """Suspends a job's time limit, while it waits for something that is not its own work."""
        self._set_deadline(job, math.inf)

    def restart_clock(self, job: Job[Any]) -> None:
        """Counts a job's time limit from now."""
        self._set_deadline(job, _now() + self._limit_s)

    def _set_deadline(self, job: Job[Any], due: float) -> None:
        with self._lock:
            run = self._runs.get(job.identity)
            if run is not None and run.job is job and run.verdict is None:
                run.due = due

    def cancel_job(self, job: Job[Any], why: BaseException) -> None:
        """Cancels a running job if possible, and reports `why` as its outcome.

        Does nothing if the job has been delivered again meanwhile.
        """
        with self._lock:
            run = self._runs.get(job.identity)
            if run is not None and run.verdict is None and run.delivery and run.delivery[0] is job:
                self._cancel_run(run, why)

    def _cancel_run(self, run: _JobRun, why: BaseException) -> None:
        run.verdict = why
        if self._cancel is None:
            self._mark_hung(run)
        else:
            run.due = _now() + CANCEL_S
            self._cancel(run.job)

    def _mark_hung(self, run: _JobRun) -> None:
        assert run.delivery is not None
        (job, report), run.delivery, run.due = run.delivery, None, math.inf
        self.hung += 1
        _log.warning("%s cannot be stopped, so it keeps its slot until it ends", job_name(job))
        self._report_hung(job, report, run.verdict)

    def _report_hung(self, job: Job[Any], report: Report, why: BaseException | None) -> None:
        if self._timed_out is not None and isinstance(why, JobTimedOut):
            self._timed_out(job, why)
        report((job, why))

    def _on_job_end(self, keys: dict[int, Hashable], outcome: tuple[Job[Any], BaseException | None]) -> None:
        job, error = outcome
        with self._lock:
            key = keys.pop(id(job))
            run = self._runs.pop(key)
            if error is None and run.verdict is None and _now() - run.began > self.slow_s:
                self._remember_success(key, job.deliveries)
            elif self._successes and (error is not None or run.verdict is not None):
                # It has run anew after a reset of the group, so the earlier success must not end its retry.
                self._successes.pop(_digest(key), None)
            if run.delivery is None:
                self.hung -= 1
                return
        if run.verdict is not None:
            run.verdict.__cause__, error = error, run.verdict  # The cause shows where the job has waited.
        latest, report = run.delivery
        report((latest, error))


def job_name(job: Job[Any]) -> str:
    return f"job {job.topic}-{job.partition}@{job.offset}"


def _digest(identity: Hashable) -> bytes:
    """Stands for a job's identity, which has the whole record."""
    return hashlib.sha256(repr(identity).encode()).digest()
