"""Stores the results and the progress of Taskiq's tasks in a cache."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

from rivven_client.cache_client import Cache
from rivven_client.failures import ClientFailed, FailureKind, Refused
from rivven_client.jobs.retries import is_retriable
from rivven_client.taskiq.sender import login_of, with_remedy
from rivven_client.taskiq.task_runs import CURRENT_RUN, QueueBroker
from rivven_shared.extras import CLIENT_PACKAGES, importing

with importing("taskiq", CLIENT_PACKAGES):
    import taskiq
    from taskiq import TaskiqResult
    from taskiq.depends.progress_tracker import TaskProgress
    from taskiq.exceptions import ResultGetError

PAUSES_S = (0.5, 1, 2, 4, 8)
"""The pauses between attempts to reach the cache of task results.

Together they outlast a change of leader.
"""
SAVING_PAUSES_S = (*PAUSES_S, *[8] * 13)
"""The pauses between attempts to store a result: two minutes, because giving up makes the task run again."""


_log = logging.getLogger("rivven_client")


class CachedResults(taskiq.AsyncResultBackend[Any]):
    """Taskiq's result backend, which stores task results and progress in a Rivven cache.

    If no cache is configured, reads fail, because Taskiq's default backend would report a success.
    """

    def __init__(self, broker: QueueBroker, name: str | None) -> None:
        self._broker, self._name = broker, name
        self._cache: Cache[bytes] | None = None

    async def shutdown(self) -> None:
        cache, self._cache = self._cache, None
        if cache is not None:
            await cache.close()

    async def check_writable(self) -> None:
        """Raises if results cannot be written to the cache.

        Without this check, a wrong name or a missing right would make every task run again and again.
        """
        if self._name is not None:
            await self._call_cache(lambda cache: cache.delete("check"))

    async def set_result(self, task_id: str, result: TaskiqResult[Any]) -> None:
        if self._name is None:
            return
        run = CURRENT_RUN.get()
        # The time limit would repeat a finished task for the cache's outage.
        with run.pause_time_limit() if run is not None and run.executed else nullcontext():
            await self._save(task_id, result)

    async def _save(self, task_id: str, result: TaskiqResult[Any]) -> None:
        try:
            await self._put(f"result:{task_id}", result, SAVING_PAUSES_S)
        except (Refused, TypeError, ValueError) as error:  # Another run would return the same.
            if is_retriable(error):
                raise
            _log.warning("the result of task %s cannot be stored: %s", task_id, error)
            why = ValueError(f"the task has run, but its result cannot be stored: {error}")
            await self._put(f"result:{task_id}", failure_result(why), SAVING_PAUSES_S)

    async def is_result_ready(self, task_id: str) -> bool:
        return await self._get(f"result:{task_id}") is not None

    async def get_result(self, task_id: str, with_logs: bool = False) -> TaskiqResult[Any]:
        if (found := await self._get(f"result:{task_id}")) is None:
            raise ResultGetError
        return TaskiqResult.model_validate(found)

    async def set_progress(self, task_id: str, progress: TaskProgress[Any]) -> None:
        await self._put(f"progress:{task_id}", progress)

    async def get_progress(self, task_id: str) -> TaskProgress[Any] | None:
        found = await self._get(f"progress:{task_id}")
        return None if found is None else TaskProgress.model_validate(found)

    async def _put(
        self, key: str, model: TaskiqResult[Any] | TaskProgress[Any], pauses_s: Sequence[float] = PAUSES_S
    ) -> None:
        content = self._broker.serializer.dumpb(model.model_dump(mode="json"))
        await self._call_cache(partial(Cache.put, key=key, value=content), pauses_s)

    async def _get(self, key: str) -> Any:
        content = await self._call_cache(lambda cache: cache.get(key))
        return None if content is None else self._broker.serializer.loadb(content)

    async def _call_cache[Answer](
        self, call: Callable[[Cache[bytes]], Awaitable[Answer]], pauses_s: Sequence[float] = PAUSES_S
    ) -> Answer:
        if self._name is None:
            raise Refused(
                "this Taskiq broker stores no results: name a cache with results=", FailureKind.SETTINGS
            )
        cache = self._cache = self._cache or Cache(self._name, **login_of(self._broker.options))
        try:
            for pause_s in pauses_s:
                try:
                    return await call(cache)
                except ClientFailed as failure:
                    if not is_retriable(failure):
                        raise
                await asyncio.sleep(pause_s)
            return await call(cache)
        except Refused as refusal:
            raise with_remedy(refusal, f"rivven cache create {self._name} --ttl 1d") from None


def failure_result(error: BaseException) -> TaskiqResult[Any]:
    return TaskiqResult(is_err=True, return_value=None, execution_time=0, error=error)
