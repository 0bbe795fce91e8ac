"""Connects the routes for records to the broker. The other modules are imported with the first request."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from rivven.app.services import Services
from rivven.core.fair_share import Ledger

if TYPE_CHECKING:
    from rivven.http.admin.dispatch import AdminDispatch
    from rivven.http.admin.request_checks import AsgiApplication


class RestFeature:
    def __init__(self, s: Services) -> None:
        self._s = s
        # Both ports share these, as they share the memory.
        self._body_bytes = Ledger()
        self._waiting_reads = Ledger()
        self._read_bytes = Ledger()

    def application(
        self, dispatch: AdminDispatch, host_names: Collection[str], *, own_port: bool
    ) -> AsgiApplication:
        """Builds the ASGI application of one port; call it on a thread."""
        from rivven.features.rest.application import build_rest
        from rivven.features.rest.read_pools import ReadPools

        reads = ReadPools(self._waiting_reads, self._read_bytes)
        return build_rest(self._s, dispatch, self._body_bytes, reads, host_names, own_port=own_port)
