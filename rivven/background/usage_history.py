"""Measures the node and its namespaces for the console's overview."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from rivven.background.node import Node
from rivven.core.time_slices import current_time_slice
from rivven.telemetry.usage_history import NODE, STEP_MS, Charts, History


class Recorder:
    """Periodically samples the usage of the node and of each namespace, for the console's charts."""

    def __init__(self, s: Node) -> None:
        self._s = s
        self._history = History(s.clock.now_ms())

    async def run(self) -> None:
        clock, history = self._s.clock, self._history
        while True:
            # Timers may fire a little early, and the row must get the time of the new step.
            await asyncio.sleep((STEP_MS - clock.now_ms() % STEP_MS + 50) / 1000)
            keys = {NODE, *(number for number, meter in self._s.meters.items() if meter.tenant is not None)}
            history.keep_only(keys)
            async for some in current_time_slice().slices(keys, 50):
                for key in some:
                    history.note(key, clock.now_ms(), await self._usage_figures(key))

    async def charts(self, key: int, from_ms: int) -> Charts:
        return self._history.charts(key, from_ms, self._s.clock.now_ms(), await self._usage_figures(key))

    async def _usage_figures(self, key: int) -> Mapping[str, float]:
        if key != NODE:
            return meter.figures() if (meter := self._s.meters.get(key)) else {}
        figures, stored = self._s.metrics.traffic(), 0
        async for some in current_time_slice().slices(list(self._s.replicas), 200):
            stored += sum(partition.log.disk_bytes for partition in some)
        return figures | {"storage": stored}
