"""Builds the tracing of requests, if the configuration names a collector."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from rivven import __version__
from rivven.api.api_table import Table
from rivven.cluster.metadata.service import MetadataService
from rivven.config.models import Config
from rivven.core.plugin_lookup import how_to_install
from rivven.core.start_failures import ExitCode, StartFailed

if TYPE_CHECKING:
    from rivven.telemetry.spans import Spans


class Tracing:
    """Traces requests once `traced` is called. Raises StartFailed if OpenTelemetry is needed but missing."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._spans: Spans | None = None
        if config.tracing.endpoint is not None:
            _load_spans()

    def traced(self, table: Table, metadata: MetadataService) -> Table:
        settings = self._config.tracing
        if settings.endpoint is None:
            return table
        from rivven.api.tracing import RequestTracing

        service = {
            "service.name": "rivven",
            "service.version": __version__,
            "service.instance.id": f"{metadata.image.cluster_id}-{metadata.node_id}",
        }
        self._spans = _load_spans()(settings.endpoint, service)

        def should_sample() -> bool:
            return random.random() < settings.sample_ratio  # noqa: S311 - no secret depends on it

        return RequestTracing(self._spans, should_sample).wrap(table)

    async def close(self) -> None:
        if self._spans is not None:
            await self._spans.close()


def _load_spans() -> type[Spans]:
    try:
        from rivven.telemetry.spans import Spans
    except ImportError as error:
        reason = f"tracing: needs the packages of OpenTelemetry: {error}"
        raise StartFailed(reason, how_to_install("tracing"), ExitCode.CONFIG) from None
    return Spans
