"""All that an adapter may ask of its worker, beyond the public `Worker`.

An adapter runs the tasks of a framework, such as Django or Taskiq, as jobs. It stores their results, so it
must know whether a failure is a job's last. Only this module reaches into the worker for it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rivven_client.jobs import Job
from rivven_client.jobs.running_jobs import TimedOut
from rivven_client.jobs.slots import JobSlots


class WorkerControl:
    """An adapter's access to its worker. What concerns jobs is known only once the worker runs.

    `on_timeout` is told of each delivery that fails because its job hangs.
    """

    def __init__(self, slots: JobSlots, *, on_timeout: TimedOut | None = None) -> None:
        self._slots = slots
        self._state = slots.state
        self.concurrency = slots.concurrency
        slots.timed_out = on_timeout

    def survive_exits(self) -> None:
        """Lets `sys.exit` fail only its job. Tasks call code that was written as a command."""
        self._state.fatal_errors = (KeyboardInterrupt,)

    def name_jobs(self, name_of: Callable[[Job[Any]], str]) -> None:
        """Says how the log names a job that a stop cuts off."""
        self._slots.name_of = name_of

    def defer_signal_handlers(self) -> set[int]:
        """Lets a signal stop the worker even if the program has a handler for it.

        Returns a set that collects such signals. The caller raises them again once the worker has run.
        """
        self._slots.defers_handlers = True
        return self._slots.deferred_signals

    @property
    def delivery_limit(self) -> float:
        """The group's limit of deliveries. It is infinite if the worker may not read it."""
        return self._state.terms.deliveries_max

    @property
    def hung_jobs(self) -> int:
        """How many jobs were reported as failed, although their handlers still run."""
        return self._slots.runs.hung

    def is_last_delivery(self, job: Job[Any]) -> bool:
        """Whether the queue would make the job a dead letter if it failed now."""
        return self._state.is_last_delivery(job)

    def ends_if_interrupted(self, job: Job[Any]) -> bool:
        """Whether it is certain that a stop or a lost lock makes the job a dead letter."""
        return self._state.ends_if_interrupted(job)

    def forbid_retry(self, job: Job[Any]) -> None:
        """Makes a failure of this delivery the job's last."""
        self._state.no_retry.add(job.identity)

    def has_timed_out(self, job: Job[Any]) -> bool:
        return self._slots.runs.has_timed_out(job)

    def stop_clock(self, job: Job[Any]) -> None:
        """Suspends the job's time limit."""
        self._slots.runs.stop_clock(job)

    def restart_clock(self, job: Job[Any]) -> None:
        """Counts the job's time limit from now."""
        self._slots.runs.restart_clock(job)

    def begin_background_work(self) -> Callable[[], None]:
        """Counts work that outlasts its job, until the returned function is called on the same thread."""
        runs = self._slots.runs

        def end() -> None:
            runs.running_on -= 1

        runs.running_on += 1
        return end

    def warn(self, text: str, detail: object) -> None:
        """Logs a lasting problem, but limits how often the same `text` is repeated."""
        self._state.warn(text, detail)

    @property
    def has_failed(self) -> bool:
        return self._state.failure is not None

    def fail(self, error: BaseException) -> None:
        """Stops the worker. Its `run` raises the first error."""
        self._state.fail(error)

    def retire(self, error: BaseException | None = None) -> None:
        """Takes no more jobs, and lets the running ones end. Then `run` raises the first error, if any."""
        if error is not None and not self.has_failed:
            self._state.failure = error
        self._state.retire()
