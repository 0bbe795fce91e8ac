"""The registry of metrics by name, shared by the code that defines, updates and renders them.

A plain container. It knows no metric by name (metrics, security_metrics and storage_metrics define them) and
renders none (http.metrics_exposition does).
"""

from __future__ import annotations

from rivven.telemetry.instruments import LATENCY_BUCKETS, Counter, Gauge, Histogram, MetricFamily

AnyFamily = MetricFamily[Counter] | MetricFamily[Gauge] | MetricFamily[Histogram]


class Registry:
    """Holds metric families in the order of their definition."""

    def __init__(self) -> None:
        self._families: dict[str, AnyFamily] = {}

    def families(self) -> list[AnyFamily]:
        """Every metric, in the order defined."""
        return list(self._families.values())

    def gauge_value(self, name: str, *labels: str) -> float | None:
        """The value of one series of a gauge, or None if this node does not have that series."""
        gauge = dict(self._families[name].children()).get(labels)
        return gauge.value if isinstance(gauge, Gauge) else None

    def _counter(self, name: str, doc: str, labels: tuple[str, ...] = ()) -> MetricFamily[Counter]:
        family = MetricFamily(name, doc, "counter", Counter, labels)
        self._families[name] = family
        return family

    def _gauge(self, name: str, doc: str, labels: tuple[str, ...] = ()) -> MetricFamily[Gauge]:
        family = MetricFamily(name, doc, "gauge", Gauge, labels)
        self._families[name] = family
        return family

    def _histogram(
        self, name: str, doc: str, labels: tuple[str, ...] = (), bounds: tuple[float, ...] = LATENCY_BUCKETS
    ) -> MetricFamily[Histogram]:
        family = MetricFamily(name, doc, "histogram", lambda: Histogram(bounds), labels)
        self._families[name] = family
        return family

    def _sampled_counter(self, name: str, doc: str, labels: tuple[str, ...] = ()) -> MetricFamily[Gauge]:
        """Define a counter family whose values are set or read from a source, not incremented here."""
        family = MetricFamily(name, doc, "counter", Gauge, labels)
        self._families[name] = family
        return family

    def _read_counter(self, name: str, doc: str) -> Gauge:
        """Define an unlabelled counter that is read from a source, and return its instrument."""
        return self._sampled_counter(name, doc).labelled()

    def _read_gauge(self, name: str, doc: str) -> Gauge:
        """Define an unlabelled gauge, and return its instrument."""
        return self._gauge(name, doc).labelled()
