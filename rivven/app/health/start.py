"""Connects the health checks to a node. Nothing else of them is imported before their first use."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from typing import TYPE_CHECKING

from rivven.api.health_question import RunChecks
from rivven.app.process_tuning import freeze_late_imports
from rivven.app.services import Services, Stage
from rivven.core.tasks import Tasks

if TYPE_CHECKING:
    from rivven.app.health.registry import HealthRegistry
    from rivven.http.admin.services import AdminServices
    from rivven_shared.findings import Finding

FIRST_RUN_SECONDS = 10.0
"""The time from the first scrape to the first regular run. A node that has just started catches up in it."""

INTERVAL_SECONDS = 30.0
REST_FACTOR = 10
"""After a regular run, the checks rest at least this many times as long as the run took."""


class Health:
    """A node's health checks, on the event loop. `features` has each feature's object as an attribute."""

    def __init__(self, s: Services, admin: Callable[[], AdminServices], features: object) -> None:
        self._services = s
        self._admin = admin
        self._features = features
        self._tasks = Tasks()
        self._loading = asyncio.Lock()
        self._registry: HealthRegistry | None = None
        self._is_scraped = False

    def start(self) -> None:
        s = self._services
        s.questions.add(RunChecks.answered_by(self._answer_node))
        s.metrics.refreshers.append(self._note_scrape)
        s.on_stop(Stage.REQUESTS, self._tasks.cancel_all)

    async def findings(self, question: RunChecks) -> list[Finding]:
        """Runs the checks of the whole cluster for a reader."""
        return await (await self._load()).of_cluster(question)

    async def _answer_node(self, question: RunChecks) -> list[Finding]:
        return await (await self._load()).of_this_node(question)

    async def _note_scrape(self) -> None:
        """A scrape only shows what earlier runs have counted. The first one starts the regular runs."""
        if self._registry is not None:
            self._services.metrics.show_findings(self._registry.counts.totals())
        if not self._is_scraped and self._services.accepting:
            self._is_scraped = True
            # In the scrape's context, the task would keep that request and its connection alive.
            contextvars.Context().run(self._tasks.spawn, self._run_regularly(), "health checks")

    async def _run_regularly(self) -> None:
        s = self._services
        await asyncio.sleep(FIRST_RUN_SECONDS)
        registry = await self._load()
        while s.accepting:
            began = s.clock.monotonic()
            await registry.run_regular_checks()
            await asyncio.sleep(max(INTERVAL_SECONDS, REST_FACTOR * (s.clock.monotonic() - began)))

    async def _load(self) -> HealthRegistry:
        async with self._loading:
            if self._registry is None:
                self._registry = await asyncio.to_thread(self._build, self._admin())
                freeze_late_imports()
            return self._registry

    def _build(self, admin: AdminServices) -> HealthRegistry:
        """Runs on a thread, so that no client waits for the imports."""
        from rivven.app.health.context import NodeParts
        from rivven.app.health.discovery import all_checks
        from rivven.app.health.registry import HealthRegistry

        return HealthRegistry(all_checks(), NodeParts(self._services, admin, self._features), self._tasks)
