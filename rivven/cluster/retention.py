"""The background task that deletes expired segments and producers of all partitions of this node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from rivven.clock import Clock
from rivven.cluster.replicas import Replicas
from rivven.errors import RivvenError
from rivven.log.directory import LogDirectory

_log = logging.getLogger("rivven.log")

SCARCE_SECONDS = 2.0
"""The interval of retention passes while the disk is full, in case an operator has shortened retention."""

WORK_PER_PAUSE = 4_000
"""How many producers and segments a retention pass examines before it yields the event loop."""

WORK_OF_A_PARTITION = 60


async def run_retention(
    replicas: Replicas,
    directory: LogDirectory,
    clock: Clock,
    seconds: float,
    refresh_holds: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Applies retention to all partitions every `seconds`, until cancelled.

    `refresh_holds` tells the logs of unfinished jobs. It also runs at the start, because a tenant's full
    quota applies retention between the passes.
    """
    if refresh_holds is not None:
        await refresh_holds()
    while True:
        end = clock.monotonic() + seconds
        while (left := end - clock.monotonic()) > 0:
            await asyncio.sleep(min(left, SCARCE_SECONDS))
            if not directory.accepting:
                break
        if refresh_holds is not None:
            await refresh_holds()
        await _retention_pass(replicas, clock)


async def _retention_pass(replicas: Replicas, clock: Clock) -> None:
    """Apply retention to every partition once, with pauses for clients."""
    work = 0
    for partition in replicas:
        work += WORK_OF_A_PARTITION
        if (loaded := partition.log.loaded) is not None:
            work += len(loaded.producers) + len(loaded.segments)
        try:
            if partition.online:
                await partition.delete_expired(clock.expiry_ms())
        except RivvenError as error:
            _log.error("retention of %s failed: %s", partition, error)
        if work >= WORK_PER_PAUSE:
            work = 0
            await asyncio.sleep(0)
