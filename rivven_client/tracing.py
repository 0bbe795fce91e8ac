"""Records in traces: OpenTelemetry's context travels in their headers. Needs the package opentelemetry-api.

Which spans are kept, and where they go, is up to the program's own set-up of OpenTelemetry.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from rivven_client.failures import FailureKind, Refused
from rivven_client.producer.core import Headers
from rivven_client.records import Record
from rivven_shared.extras import CLIENT_PACKAGES, MissingExtra, importing


class ClientTracing:
    """Makes a span for each record that is sent or processed."""

    def __init__(self) -> None:
        try:
            with importing("tracing", CLIENT_PACKAGES):
                from opentelemetry import propagate, trace
        except MissingExtra as error:
            raise Refused(f"tracing: {error}", FailureKind.SETTINGS) from None
        self._trace, self._propagate = trace, propagate
        self._tracer = trace.get_tracer("rivven_client")

    @contextmanager
    def sending(self, topic: str, headers: Headers | None) -> Iterator[Headers]:
        """Opens a span for one send, and yields the headers with the trace context added."""
        with self._span(f"send {topic}", self._trace.SpanKind.PRODUCER, topic, "send"):
            context: dict[str, str] = {}
            self._propagate.inject(context)
            own = headers.items() if isinstance(headers, Mapping) else headers or ()
            yield [*own, *((name, value.encode()) for name, value in context.items())]

    @contextmanager
    def processing(self, record: Record[Any]) -> Iterator[None]:
        """Opens a span for processing a record, in the trace in which the record was sent."""
        context = {name: (value or b"").decode("utf-8", "replace") for name, value in record.headers}
        kind = self._trace.SpanKind.CONSUMER
        with self._span(
            f"process {record.topic}", kind, record.topic, "process", self._propagate.extract(context)
        ):
            yield

    def _span(self, name: str, kind: Any, topic: str, operation: str, context: Any = None) -> Any:
        attributes = {
            "messaging.system": "kafka",
            "messaging.destination.name": topic,
            "messaging.operation.type": operation,
        }
        return self._tracer.start_as_current_span(name, context=context, kind=kind, attributes=attributes)
