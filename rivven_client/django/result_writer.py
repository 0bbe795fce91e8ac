"""Writes a worker's results in the background, so that a failure of the cache never repeats a task.

A job that waited for the cache could pass its time limit, or be released by a stop, and would then run again.
So a job waits only briefly. Its result stays *pending* until it is stored, and a newer one of the same task
replaces it there. At most one thread writes for a task, which keeps its results in order.
"""

from __future__ import annotations

import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from rivven_client.client_thread import in_thread
from rivven_client.django.clients import ResultStore
from rivven_client.django.serialization import StoredError, StoredResult
from rivven_client.failures import ClientFailed, Refused
from rivven_client.jobs.retries import is_retriable
from rivven_client.profile import ProfileError

PENDING_KEPT = 10_000
"""How many results may wait for the cache. Further ones are dropped with a warning."""
PAUSE_S = 1.0

_log = logging.getLogger("rivven_client")


class ResultWriter:
    """A worker's access to results. A job waits at most `patience_s` in a call, and none raises."""

    def __init__(self, store: ResultStore, threads: int, patience_s: float) -> None:
        self._store = store
        self._patience_s = patience_s
        self._pending: dict[str, StoredResult] = {}
        self._changed = threading.Condition()
        self._closed = threading.Event()
        self._threads = ThreadPoolExecutor(threads, thread_name_prefix="rivven-results")

    def latest(self, task_id: str) -> StoredResult | None:
        """Returns what is known of a task's earlier attempts, or None."""
        if (pending := self._pending.get(task_id)) is not None:
            return pending
        with suppress(ClientFailed, ProfileError, TimeoutError):
            return in_thread(partial(self._store.get, task_id)).result(self._patience_s)
        return None

    def save(self, result: StoredResult) -> None:
        """Begins to store a result."""
        task_id = result.call.id
        with self._changed:
            if (pending := self._pending.get(task_id)) is not None:
                if not pending.outdates(result):
                    self._pending[task_id] = result
            elif self._closed.is_set() or len(self._pending) >= PENDING_KEPT:
                _log.warning("a result of task %s is lost, because it cannot wait for the cache", task_id)
            else:
                self._pending[task_id] = result
                self._threads.submit(self._write_pending, task_id)

    def wait_for(self, task_id: str) -> None:
        """Waits briefly until a task's result is stored, so that a crash seldom loses it."""
        with self._changed:
            self._changed.wait_for(lambda: task_id not in self._pending, self._patience_s)

    def close(self, timeout_s: float) -> None:
        """Waits for the pending results, and then gives up on them."""
        with self._changed:
            if not self._changed.wait_for(lambda: not self._pending, timeout_s):
                _log.warning("%d results are lost, because the cache has not taken them", len(self._pending))
            self._closed.set()
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _write_pending(self, task_id: str) -> None:
        warned = False
        while not self._closed.is_set():
            result = self._pending[task_id]
            try:
                self._write(result)
            except (ClientFailed, ProfileError, TypeError, ValueError) as failure:
                if not _is_permanent(failure):
                    if not warned:
                        _log.warning("the result of task %s waits for the cache: %s", task_id, failure)
                    warned = True
                    self._closed.wait(PAUSE_S)
                    continue
                _log.warning("a result of task %s is lost: %s", task_id, failure)
            with self._changed:
                if self._pending[task_id] is result:
                    del self._pending[task_id]
                    self._changed.notify_all()
                    return

    def _write(self, result: StoredResult) -> None:
        if result.status != "SUCCESSFUL" and self._is_outdated(result):
            return
        try:
            self._store.put(result)
        except (Refused, TypeError, ValueError) as refusal:
            if result.finished_at is None or not _is_permanent(refusal):
                raise
            self._store.put(_without_content(result, refusal))

    def _is_outdated(self, result: StoredResult) -> bool:
        try:
            stored = self._store.get(result.call.id)
        except Refused as refusal:
            if is_retriable(refusal):
                raise
            return False  # The cache may have evicted the key from its index.
        return stored is not None and stored.outdates(result)


def _is_permanent(error: Exception) -> bool:
    """Whether another attempt would fail too: the cache refuses the result, or JSON cannot hold it."""
    return isinstance(error, (Refused, TypeError, ValueError)) and not is_retriable(error)


def _without_content(result: StoredResult, refusal: Exception) -> StoredResult:
    """A failure in place of a result that cannot be stored, so that nobody waits for it forever."""
    error = StoredError(
        "builtins.ValueError", f"the task has run, but its result cannot be stored: {refusal}"
    )
    call = replace(result.call, args=[], kwargs={})
    return replace(result, call=call, status="FAILED", errors=(error,), return_value=None)
