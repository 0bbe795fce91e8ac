"""Connects the routes for records to the broker. The other modules are imported at their first use."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING

from rivven.app.services import Services
from rivven.core.fair_share import Ledger

if TYPE_CHECKING:
    from rivven.features.rest.run_history import Run
    from rivven.http.admin.dispatch import AdminDispatch
    from rivven.http.admin.request_checks import AsgiApplication


class RestFeature:
    def __init__(self, s: Services) -> None:
        self._s = s
        # Both ports share these, as they share the memory.
        self._body_bytes = Ledger()
        self._waiting_reads = Ledger()
        self._read_bytes = Ledger()
        self._started_ms = s.clock.now_ms()
        self._runs: list[Run] = []

    async def start(self) -> None:
        """Notes where the logs end. Call it with recovered logs and current metadata, before any write."""
        s = self._s
        is_stored = s.config.serves_rest and bool(s.replicas)
        if s.cluster is None and not is_stored:
            return
        from rivven.features.rest.run_history import EndsSince, begin_run, record_run

        run = begin_run(s.clock.now_ms(), s.replicas, s.metadata.image.topics_by_id, s.config.node.id)
        if is_stored:
            self._runs = await asyncio.to_thread(record_run, s.storage.files, str(s.config.data_dir), run)
        else:
            self._runs = [run]  # Other nodes may serve the routes.
        s.questions.add(EndsSince.answered_by(lambda question: question.answer(self._runs)))

    def application(
        self, dispatch: AdminDispatch, host_names: Collection[str], *, own_port: bool
    ) -> AsgiApplication:
        """Builds the ASGI application of one port; call it on a thread."""
        from rivven.features.rest.application import build_rest
        from rivven.features.rest.read_pools import ReadPools
        from rivven.features.rest.run_history import begin_run

        runs = self._runs
        if not runs:  # A single node has started without partitions.
            runs = [begin_run(self._started_ms, (), {}, self._s.config.node.id)]
        reads = ReadPools(self._waiting_reads, self._read_bytes)
        return build_rest(self._s, dispatch, self._body_bytes, reads, runs, host_names, own_port=own_port)
