"""The core of both workers: gives free slots to share consumers, so that every fetched job starts at once.

librdkafka's share consumer fetches a fixed number of records, and cannot fetch again until all are
acknowledged. So a worker has several, as members of its group. One member serves all slots while jobs are
quick. When slow or pausing jobs hold it, a member that fits the free slots fetches instead. In a group with
share.jobs.enable, such jobs soon leave their member.

A *slot* is the room for one running job, and a worker has `concurrency` of them. Each is free, reserved for a
member that fetches, or taken by a job. `_reserve_free_slots` reserves a member's whole size before it
fetches, and `_serve` gives back what the fetch did not fill, and then each slot whose job ends.

`JobSlots.run` has one thread and each member has another. `_lock` guards the count of free slots and the list
of members. `jobs.share_consumer` describes the life of a job, and `jobs.crash_suspects` when a job gets the
worker to itself.
"""

from __future__ import annotations

import itertools
import logging
import math
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from rivven_client.admin.groups import JobsInfo, group_from_api
from rivven_client.connection import Connection
from rivven_client.credentials import profile_for
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed, Refused
from rivven_client.fork_and_exit import inherited_client_error, register_after_fork
from rivven_client.formats import Format
from rivven_client.jobs import Job, JobTimedOut, WorkerOptions, check_worker_arguments
from rivven_client.jobs.group import describe_unfinished, finished_up_to, prepare_group, with_admin_api
from rivven_client.jobs.lock_renewal import CoordinatorLink, LockRenewer
from rivven_client.jobs.running_jobs import Cancel, JobRuns, LockExpired, TimedOut, job_name
from rivven_client.jobs.share_consumer import TICK_S, Holding, JobMember, Start, WorkerState

MEMBERS_MAX = 64
FETCH_MAX = 499
"""The most jobs that one share consumer fetches at a time.

The broker obeys max.poll.records exactly only below librdkafka's default of 500.
"""
REFUSED_S = 5.0
"""How long a worker adds no share consumer after the group has refused one."""
CLOSE_S = 10.0
"""How long a stopping worker waits for the brokers.

The locks of jobs that it could not release expire by themselves.
"""
LAST_FETCH_S = 3.0
"""How long a share consumer that closes may still have a fetch under way."""
EMPTY_S = 0.1
"""How often a worker that runs until its queue is empty asks for the backlog."""
QUIET_S = 10.0
"""How long such a worker gets no job before it logs what it waits for. It logs delayed jobs at once."""

_DEFAULT_HANDLERS = (signal.SIG_DFL, signal.default_int_handler)

_now = time.monotonic
_log = logging.getLogger("rivven_client")


class JobSlots:
    """Runs the share consumers of one worker, and divides the worker's concurrency among them.

    `run` blocks, and the consumers' threads share this object.
    """

    def __init__(
        self, topics: Sequence[str], group: str, handler: object, values: Format[Any], options: WorkerOptions
    ) -> None:
        import confluent_kafka

        check_worker_arguments(topics, group, handler, options)
        if not hasattr(confluent_kafka, "ShareConsumer"):
            raise Refused(
                "a worker needs a newer library: pip install 'confluent-kafka>=2.15'", FailureKind.SETTINGS
            )
        self.state = WorkerState(topics, group, values, options, profile_for(options))
        self.concurrency = self._free = options.get("concurrency", 1)
        self.timed_out: TimedOut | None = None
        self.name_of: Callable[[Job[Any]], str] = job_name
        """Names a job in the log."""
        self.defers_handlers = False
        """Whether a signal also stops the worker if the program has a handler for it."""
        self.deferred_signals: set[int] = set()
        """The signals that have arrived, and have not reached the program's handler."""
        self._stop_timeout_s = options.get("stop_timeout_s", 20.0)
        self._members: list[JobMember] = []
        self._members_max = min(2 * self.concurrency + 6, MEMBERS_MAX)
        self._lock = threading.Lock()
        self._fetched_at = self._add_at = 0.0
        self._began = False
        self._abandoning = threading.Lock()
        self._cut_off = False
        self._pid: int | None = None
        self._handlers: dict[int, Any] = {}
        self._signals = itertools.count()
        register_after_fork(self)

    @contextmanager
    def running(self, *signals: int) -> Iterator[None]:
        """A context manager around a worker's run, which may happen only once.

        Inside it, each of `signals` stops the worker, unless the program ignores it or, without
        `defers_handlers`, handles it.
        """
        if self._pid not in (None, os.getpid()):
            raise inherited_client_error("worker")
        if self._pid is not None:
            raise Refused("a worker can be run only once: make a new one", FailureKind.INVALID)
        self._pid = os.getpid()
        if threading.current_thread() is threading.main_thread():
            for number in signals:
                handler = signal.getsignal(number)
                if handler in _DEFAULT_HANDLERS or (self.defers_handlers and callable(handler)):
                    self._handlers[number] = handler
                    signal.signal(number, self._on_signal)
        try:
            yield
        finally:
            self._restore_signals()

    def _on_signal(self, number: int, _frame: object) -> None:
        if self._handlers[number] not in _DEFAULT_HANDLERS:
            self.deferred_signals.add(number)
        self.state.stop(at_once=next(self._signals) > 0)

    def _restore_signals(self) -> None:
        for number, handler in self._handlers.items():
            if signal.getsignal(number) == self._on_signal:
                signal.signal(number, handler)

    def after_fork(self) -> None:
        """Restores the signal handlers, so that a process that a job has forked still ends on SIGTERM."""
        self._restore_signals()

    def run(self, start: Start, cancel: Cancel | None = None, *, until_empty: bool = False) -> None:
        """Passes jobs to `start` until the worker is stopped. Raises what has made it fail."""
        state, self._cancels = self.state, cancel is not None
        self.runs = JobRuns(state.options.get("time_limit_s", math.inf), start, cancel, self.timed_out)
        connection = Connection(state.profile, program="rivven-client")
        try:
            if not state.stopping:
                with connection.operation():
                    state.terms = prepare_group(connection, state.group, state.topics)
                self.runs.slow_s = state.quick_s
                if until_empty:
                    asking = with_admin_api(Connection(state.profile, program="rivven-client"))
                    threading.Thread(
                        target=self._stop_when_empty, args=(asking,), name="rivven-worker", daemon=True
                    ).start()
        finally:
            connection.close()
        if state.terms.renews_locks:
            link = CoordinatorLink(state.profile, state.group, state.terms.lock_s)
            state.renewer = LockRenewer(state, link, self._may_release)
        state.masks.start()
        try:
            while not state.stopping:
                self.runs.watch()
                if self.runs.hung >= self.concurrency:
                    state.fail(JobTimedOut("jobs hang in all slots of the worker: restart its process"))
                with self._lock:
                    if _now() - self._fetched_at > TICK_S:  # Quick jobs end first, and keep their member.
                        self._reserve_free_slots()
                time.sleep(TICK_S)
            self._wait(math.inf, lambda: not state.retiring)
            self._wait(self._stop_timeout_s, lambda: state.abandoned)
        finally:
            self.abandon()
            self._wait(CLOSE_S, lambda: False)
            if self._has_pending_work():
                _log.warning("the worker has stopped without the broker's answer, so jobs may run again")
            if state.renewer is not None:
                state.renewer.close()
            state.masks.close()
        if state.failure is not None:
            raise state.failure

    def abandon(self) -> None:
        """Stops the worker at once, and logs the jobs that this cuts off. Call it before cancelling them."""
        with self._abandoning:
            if self._began and not self._cut_off:
                self._cut_off = True
                for job in self.runs.unfinished():
                    _log.warning("%s is cut off, because the worker stops before its end", self.name_of(job))
        self.state.stop(at_once=True)

    def _has_pending_work(self) -> bool:
        return bool(self._members) or (self.state.renewer is not None and self.state.renewer.busy)

    def _wait(self, seconds: float, enough: Callable[[], bool]) -> None:
        deadline = _now() + seconds
        while self._has_pending_work() and not enough() and _now() < deadline:
            if not self.state.abandoned:
                self.runs.watch()
            time.sleep(TICK_S)

    def _stop_when_empty(self, connection: Connection) -> None:
        """Stops the worker once all jobs of its queue are finished.

        The broker must report the same end offsets twice, because a job may queue another while they are
        being read.
        """
        state, before, began = self.state, None, _now()
        try:
            while not state.stopping:
                ends = None
                try:
                    if (group := group_from_api(connection, state.group)) is not None:
                        ends = finished_up_to(connection, group, state.topics, state.terms)
                        if ends is None:
                            self._warn_of_waiting(group.jobs, began)
                except NotAllowed, Refused:
                    raise
                except ClientFailed as failure:
                    state.warn("cannot tell whether the queue is empty", failure)
                if ends is not None and ends == before:
                    state.stop()
                before = ends
                time.sleep(EMPTY_S if ends is None else TICK_S)
        except BaseException as error:  # noqa: BLE001 - `run` raises it
            state.fail(error)
        finally:
            connection.close()

    def _warn_of_waiting(self, jobs: JobsInfo | None, began: float) -> None:
        is_quiet = _now() - max(began, self._fetched_at) > QUIET_S
        if is_quiet or (jobs is not None and jobs.delayed):
            self.state.warn("the worker waits for unfinished jobs", describe_unfinished(jobs))

    def _reserve_free_slots(self) -> None:
        """Reserves the worker's free concurrency slots for the share consumer whose fetch size fits them
        best.

        Does nothing while another consumer waits for jobs, or holds the guard of a suspect.
        """
        free = self._free - self.runs.hung
        if free <= 0 or self.state.stopping or any(each.guarding for each in self._members):
            return
        idle = [each for each in self._members if each.idle and not each.retired]
        if fetcher := next((each for each in self._members if each.fetching), None):
            if idle and fetcher.unreachable and not fetcher.used:
                fetcher.refused = True  # The broker may take no more connections, while the old ones work.
            return
        best = max((each for each in idle if each.size <= free), key=lambda each: each.size, default=None)
        size = free if free == self.concurrency else 2 ** int(math.log2(free))  # Few sizes, for reuse.
        size = min(size, FETCH_MAX)
        if best is None or best.size < size:
            if len(self._members) < self._members_max and _now() > self._add_at:
                best = JobMember(self.state, size)
                threading.Thread(target=self._serve, args=(best,), name="rivven-worker", daemon=True).start()
                self._members.append(best)
            elif idle and best is None:
                idle[0].retired = True  # It makes room for one that fits.
            elif best is not None and 8 * best.size <= size and len(self._members) >= self._members_max:
                best.retired, best = True, None  # Small members alone could never fill the slots.
        if best is not None:
            self._free -= best.size
            best.idle, best.fetching = False, True
            best.turn.set()

    def _serve(self, member: JobMember) -> None:
        """Runs one share consumer on its thread: fetches jobs, starts them and acknowledges them."""
        try:
            with member:
                self._began = True
                while self._await_turn(member) and (messages := member.fetch()):
                    slots = min(len(messages), member.size)
                    holding = Holding(member, messages, self.runs, self._on_lock_lost)
                    with self._lock:
                        member.fetching, member.used, self._fetched_at = False, True, _now()
                        member.guarding = holding.blocks_fetching
                        self._free += member.size - slots
                    while holding.step(self._may_release, crowded=self._taken_slots() > slots):
                        with self._lock:
                            member.guarding = holding.blocks_fetching
                            self._free += slots - holding.slots
                        slots = holding.slots
                    slots -= holding.detach_running_jobs(self._free_slot)
                    with self._lock:
                        self._free += slots
                        member.idle, member.guarding = True, False
                        self._reserve_free_slots()
        except BaseException as error:  # noqa: BLE001 - `run` raises it
            if self._began and isinstance(error, Refused) and error.kind is FailureKind.SETTINGS:
                member.refused = True  # A certificate may have been replaced before its key.
                self.state.warn("no member can be added", error)
            else:
                self.state.fail(error)
        finally:
            with self._lock:
                self._members.remove(member)
                self._free += member.size if member.fetching else 0
                if member.refused:
                    self._add_at = _now() + REFUSED_S

    def _taken_slots(self) -> int:
        """How many slots are reserved or taken, apart from those of hung jobs, which may never end."""
        with self._lock:
            return self.concurrency - self._free

    def _free_slot(self) -> None:
        with self._lock:
            self._free += 1

    def _on_lock_lost(self, job: Job[Any]) -> None:
        if self._cancels:  # A thread runs on, and its outcome counts if the job comes to this worker again.
            self.runs.cancel_job(job, LockExpired("the job has lost its lock"))

    def _await_turn(self, member: JobMember) -> bool:
        if not member.turn.is_set():
            member.wait_for_turn()
        with self._lock:
            member.turn.clear()
            member.idle = False
            return member.fetching and not self.state.stopping

    def _may_release(self) -> bool:
        """Whether a stopping worker may release its jobs: only once none of its share consumers fetches.

        Such a consumer would get the released jobs again, and use up their deliveries. One that is slow to
        close is not waited for: librdkafka may take longer than `CLOSE_S`, and the jobs would stay locked.
        """
        with self._lock:
            now = _now()
            return not any(
                each.fetching and now - each.closing_since < LAST_FETCH_S for each in self._members
            )
