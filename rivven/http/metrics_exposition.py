"""Renders the metrics in the Prometheus text format 0.0.4, or in OpenMetrics 1.0.0 on request.

A collector translates telemetry's plain instruments when a scrape comes; nothing is counted here. Imported
only when the metrics listener starts: prometheus-client is not needed to serve Kafka clients.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import generate_latest
from prometheus_client.openmetrics import exposition as openmetrics
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry

from rivven.clock import SystemClock
from rivven.telemetry.instruments import Counter, Gauge, Histogram, MetricFamily
from rivven.telemetry.metrics import Metrics
from rivven.telemetry.registry import AnyFamily
from rivven.text import label_text

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
OPENMETRICS_CONTENT_TYPE = "application/openmetrics-text; version=1.0.0; charset=utf-8"

_TEXT = ("text/plain", "0.0.4")
_OPENMETRICS = ("application/openmetrics-text", "1.0.0")


class MetricsCollector(Collector):
    """Passes the current values of the metric families to prometheus-client."""

    def __init__(self, families: Callable[[], list[AnyFamily]]) -> None:
        self._families = families

    def collect(self) -> Iterator[Metric]:
        return map(_to_prometheus_metric, self._families())


class _OwnProcess(ProcessCollector):
    def _boot_time(self) -> float:
        """Returns the boot time without /proc/stat, which systemd's ProcSubset can hide."""
        since_boot = getattr(time, "CLOCK_BOOTTIME", None)  # Only Linux has it, and only Linux has /proc.
        return (
            0 if since_boot is None else round(SystemClock().now_ms() / 1000 - time.clock_gettime(since_boot))
        )


class Exposition:
    """Renders one broker's metrics. It has its own registry, so brokers in one process do not collide.

    `tenants` says whether the reader may see the tenants' metrics. None is a reader without a login.
    """

    def __init__(self, metrics: Metrics, *, tenants: bool | None = None) -> None:
        def families() -> list[AnyFamily]:
            if not (metrics.tenants_public if tenants is None else tenants):
                return metrics.families()
            parts = (
                metrics.tenant_topics,
                metrics.tenant_lag,
                metrics.tenant_sources,
                metrics.tenant_transforms,
            )
            named = [family for part in filter(None, parts) for family in part.families()]
            return metrics.families() + metrics.of_tenants() + named

        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(MetricsCollector(families))
        _OwnProcess(registry=self._registry)

    def render(self) -> bytes:
        """All metrics, those of the process (memory, descriptors, processor time) included."""
        return generate_latest(self._registry)

    def answer(self, accept: str) -> tuple[str, bytes]:
        """Content type and metrics in the format that a request's Accept header wants."""
        return render_for_accept(self._registry, accept)

    def plain(self) -> list[object]:
        """All metrics as values that JSON can carry to another process."""
        return [
            (family.name, family.documentation, family.type, [sample[:3] for sample in family.samples])
            for family in self._registry.collect()
        ]


def render_families(families: list[AnyFamily]) -> bytes:
    return generate_latest(MetricsCollector(lambda: families))


def render_for_accept(collector: Collector, accept: str) -> tuple[str, bytes]:
    if wants_openmetrics(accept):
        return OPENMETRICS_CONTENT_TYPE, openmetrics.generate_latest(collector)  # type: ignore[no-untyped-call]
    return CONTENT_TYPE, generate_latest(collector)


def wants_openmetrics(accept: str) -> bool:
    """Whether an Accept header (RFC 9110 12.5.1) names OpenMetrics and does not rank plain text higher."""
    liked = {_TEXT: (-1, 0.0), _OPENMETRICS: (-1, 0.0)}  # how exactly a range names it, and its quality
    for entry in accept.lower().split(","):
        kind, *parameters = (part.strip() for part in entry.split(";"))
        given = {
            name.strip(): value.strip(' "')
            for name, _, value in (parameter.partition("=") for parameter in parameters)
        }
        for offered in liked:
            exactness = _media_range_specificity(kind, given.get("version"), offered)
            if exactness > liked[offered][0]:
                liked[offered] = (exactness, _parse_quality(given.get("q", "1")))
    return liked[_OPENMETRICS][1] > 0 and liked[_OPENMETRICS][1] >= liked[_TEXT][1]


def _media_range_specificity(kind: str, version: str | None, offered: tuple[str, str]) -> int:
    """How specifically a media range matches a format, or -1 if it does not. Wildcards match only text."""
    if kind == offered[0]:
        return 2 if version is None else 3 if version == offered[1] else -1
    return {"*/*": 0, "text/*": 1}.get(kind, -1) if offered == _TEXT else -1


def _parse_quality(text: str) -> float:
    try:
        return min(max(float(text), 0.0), 1.0)
    except ValueError:
        return 0.0


def _to_prometheus_metric(
    family: MetricFamily[Counter] | MetricFamily[Gauge] | MetricFamily[Histogram],
) -> Metric:
    labels = list(family.labels)
    if family.kind == "histogram":
        histograms = HistogramMetricFamily(family.name, family.doc, labels=labels)
        for values, child in family.children():
            if isinstance(child, Histogram):
                histograms.add_metric(_sanitize_labels(values), _cumulative_buckets(child), child.total)
        return histograms
    if family.kind == "counter":
        counters = CounterMetricFamily(family.name, family.doc, labels=labels)
        for values, child in family.children():
            if isinstance(child, Counter | Gauge):  # A gauge stands for a total that is kept elsewhere.
                counters.add_metric(_sanitize_labels(values), child.value)
        return counters
    gauges = GaugeMetricFamily(family.name, family.doc, labels=labels)
    for values, child in family.children():
        if isinstance(child, Gauge):
            gauges.add_metric(_sanitize_labels(values), child.value)
    return gauges


def _sanitize_labels(values: Sequence[str]) -> list[str]:
    """Label values without secrets, and safe for terminals. The format itself escapes too little."""
    return [label_text(value) for value in values]


def _cumulative_buckets(histogram: Histogram) -> list[tuple[str, float]]:
    """Buckets as Prometheus counts them: everything up to each limit, the last limit is infinite."""
    buckets: list[tuple[str, float]] = []
    seen = 0
    for bound, count in zip((*map(str, histogram.bounds), "+Inf"), histogram.counts, strict=True):
        seen += count
        buckets.append((bound, seen))
    return buckets
