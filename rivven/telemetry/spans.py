"""Sends finished spans to an OpenTelemetry collector. Only a broker that traces imports this."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable, Mapping

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import SpanLimits, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from opentelemetry.trace import Link, SpanContext, SpanKind, StatusCode

BATCH_SPANS = 64
"""The spans per export. It is small, because encoding them in Python competes with the event loop."""

TEXT_CHARACTERS_MAX = 256
CLOSE_SECONDS_MAX = 2.0


class Spans:
    """Exports trace spans from a bounded queue, on a thread. Spans are dropped when it is full."""

    def __init__(self, endpoint: str, service: Mapping[str, str]) -> None:
        self._provider = TracerProvider(
            ALWAYS_ON,
            Resource.create(service),
            shutdown_on_exit=False,
            span_limits=SpanLimits(max_attribute_length=TEXT_CHARACTERS_MAX),
        )
        exporter = OTLPSpanExporter(endpoint=endpoint)
        self._provider.add_span_processor(BatchSpanProcessor(exporter, max_export_batch_size=BATCH_SPANS))
        self._tracer = self._provider.get_tracer("rivven")

    def record(
        self,
        name: str,
        start_ns: int,
        attributes: Mapping[str, str | int | list[str]],
        links: Iterable[tuple[int, int]],
    ) -> None:
        """Record a span that ends now. `links` are pairs of a trace id and a span id."""
        span = self._tracer.start_span(
            name,
            kind=SpanKind.SERVER,
            attributes=attributes,
            links=[Link(SpanContext(*ids, is_remote=True)) for ids in links],
            start_time=start_ns,
        )
        if "error.type" in attributes:
            span.set_status(StatusCode.ERROR)
        span.end()

    async def close(self) -> None:
        """Sends the queued trace spans at shutdown.

        A collector that does not answer must not keep the process alive.
        """
        closing = threading.Thread(target=self._provider.shutdown, name="last-spans", daemon=True)
        closing.start()
        await asyncio.to_thread(closing.join, CLOSE_SECONDS_MAX)
