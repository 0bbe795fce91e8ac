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
        """Records where a single node's logs end. Call it once they are recovered, and before any write."""
        s = self._s
        if s.cluster is not None or not s.config.serves_rest or not s.replicas:
            return
        from rivven.features.rest.run_history import encode_ends, record_run

        directory, ends = str(s.config.data_dir), encode_ends(s.replicas)
        self._runs = await asyncio.to_thread(record_run, s.storage.files, directory, self._started_ms, ends)

    def application(
        self, dispatch: AdminDispatch, host_names: Collection[str], *, own_port: bool
    ) -> AsgiApplication:
        """Builds the ASGI application of one port; call it on a thread."""
        from rivven.features.rest.application import build_rest
        from rivven.features.rest.read_pools import ReadPools
        from rivven.features.rest.run_history import Run, encode_ends

        runs = self._runs
        if not runs and self._s.cluster is None:  # It has started without partitions.
            runs = [Run(self._started_ms, encode_ends(()))]
        reads = ReadPools(self._waiting_reads, self._read_bytes)
        return build_rest(self._s, dispatch, self._body_bytes, reads, runs, host_names, own_port=own_port)
