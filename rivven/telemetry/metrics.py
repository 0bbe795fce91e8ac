"""Every metric of the broker, in one object that the composition root passes to the components.

Components call its methods as observers, and each is O(1). Those for connections and requests are here; the
others are in security_metrics and storage_metrics. It renders nothing (http.metrics_exposition does) and
knows no protocol: the API names are passed in.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, Literal

from rivven.telemetry.bridge_metrics import BridgeMetrics
from rivven.telemetry.clock_metrics import ClockMetrics
from rivven.telemetry.control_metrics import ControlMetrics
from rivven.telemetry.health_metrics import HealthMetrics
from rivven.telemetry.instruments import LABEL_VALUES_MAX, Counter, Histogram
from rivven.telemetry.lag_metrics import LagMetrics
from rivven.telemetry.loop_stalls import STALL_BUCKETS, LoopStalls
from rivven.telemetry.membership_metrics import MembershipMetrics
from rivven.telemetry.registry import AnyFamily
from rivven.telemetry.replication_metrics import ReplicationMetrics
from rivven.telemetry.restart_metrics import RestartMetrics
from rivven.telemetry.security_metrics import SecurityMetrics
from rivven.telemetry.source_metrics import SourceMetrics
from rivven.telemetry.storage_metrics import StorageMetrics
from rivven.telemetry.topic_metrics import TopicMetrics
from rivven.telemetry.transaction_metrics import TransactionMetrics
from rivven.telemetry.transform_metrics import TransformMetrics

RULE_SERIES_MAX: Final = LABEL_VALUES_MAX - 1
"""Limit (Data rules): pairs of topic and rule in one metric. Refusal: the series that was idle longest is
dropped."""

OTHER_RULES: Final = ("*", "*")

RequestPath = Literal["fast", "general"]
"""How a request was served: from its bytes (`api.fast_paths`), or decoded and by its handler."""


class Metrics(
    ClockMetrics,
    HealthMetrics,
    RestartMetrics,
    ControlMetrics,
    MembershipMetrics,
    SecurityMetrics,
    ReplicationMetrics,
    StorageMetrics,
    TransactionMetrics,
):
    """The broker's metrics. They belong to the event loop."""

    def __init__(self, api_names: Mapping[int, str] | None = None) -> None:
        super().__init__()
        self._api_names = dict(api_names or {})
        self.of_tenants: Callable[[], list[AnyFamily]] = list
        """Builds the metrics that name tenants, which not every reader may see."""
        self.tenants_public = False
        """Whether the unauthenticated metrics listener exposes the tenants' metrics."""
        self.refreshers: list[Callable[[], Awaitable[None]]] = []
        self.lag = LagMetrics()
        self.bridges = BridgeMetrics()
        self.tenant_lag: LagMetrics | None = None
        self.sources = SourceMetrics()
        self.tenant_sources: SourceMetrics | None = None
        self.transforms = TransformMetrics()
        self.tenant_transforms: TransformMetrics | None = None
        self.topics = TopicMetrics()
        self.tenant_topics: TopicMetrics | None = None
        self._define_network()
        self._define_requests()
        self._define_security()
        self._define_storage()
        self._define_replication()
        self._define_transactions()
        self._define_loop()
        self._define_membership()
        self._define_control()
        self._define_clock()
        self._define_restart()
        self._define_health()
        for part in (self.topics, self.lag, self.bridges, self.sources, self.transforms):
            self._families.update((family.name, family) for family in part.families())

    async def refresh(self) -> None:
        """Measure what takes time or needs other nodes. A scrape awaits this first."""
        for refresher in self.refreshers:
            await refresher()

    # --- what components report -----------------------------------------------------------------------------

    def connection_opened(self, listener: str) -> None:
        """Counts a connection that a listener has accepted."""
        self._accepted.labelled(listener).value += 1
        self._open.labelled(listener).add(1)

    def connection_closed(self, listener: str) -> None:
        """Counts the end of an accepted connection."""
        self._open.labelled(listener).add(-1)

    def connection_refused(self, listener: str) -> None:
        """Counts a connection that a limit has refused before it was counted as open."""
        self._refused.labelled(listener).value += 1

    def received(self, size: int) -> None:
        """Counts the bytes received from a client, including the protocol's framing."""
        self.received_bytes.value += size

    def sent(self, size: int) -> None:
        """Counts the bytes sent to a client."""
        self.sent_bytes.value += size

    def answered(self, api_key: int, seconds: float) -> None:
        """Counts an answered request and its latency, which runs from receiving its last byte to queuing its
        response.
        """
        (self._by_key.get(api_key) or self._request_seconds(api_key)).observe(seconds)

    def took_path(self, api_key: int, path: RequestPath) -> None:
        """Count a Produce or a Fetch by the path that has served it."""
        counter = self._by_path.get((api_key, path))
        if counter is None:
            counter = self._by_path[api_key, path] = self._paths.labelled(self._api(api_key), path)
        counter.value += 1

    def denied(self, api_key: int) -> None:
        """Counts a request, or a part of one, that was refused by authorisation."""
        self._denied.labelled(self._api(api_key)).value += 1

    def throttled(self, quota: str, seconds: float) -> None:
        """Counts that a client was throttled because of a quota."""
        self._throttled.labelled(quota).value += 1
        self._throttled_seconds.labelled(quota).value += seconds

    def failed(self, api_key: int) -> None:
        """Counts a request that ended in an unexpected exception."""
        self._failed.labelled(self._api(api_key)).value += 1

    def produced(self, records: int, size: int) -> None:
        """Counts the records that were appended for a producer."""
        self.produced_records.value += records
        self.produced_bytes.value += size

    def fetched(self, size: int) -> None:
        """Counts the bytes of record batches that were returned to a consumer."""
        self.fetched_bytes.value += size

    def rule_applied(self, result: str, records: int) -> None:
        """Count records that a data rule withheld, refused or warned about."""
        self._ruled.labelled(result).value += records

    def rule_matched(self, labels: tuple[str, str], records: int, matches: int) -> None:
        """Count the records that a data rule has seen, and its matches in them.

        `labels` are topic and rule.
        """
        if labels != OTHER_RULES:
            # A new series replaces the one that was idle longest, such as that of a deleted topic or rule.
            if labels not in self._rule_series and len(self._rule_series) >= RULE_SERIES_MAX:
                idle, _ = self._rule_series.popitem(last=False)
                self._rule_seen.forget(*idle)
                self._rule_matches.forget(*idle)
            self._rule_series[labels] = None
            self._rule_series.move_to_end(labels)
        self._rule_seen.labelled(*labels).value += records
        self._rule_matches.labelled(*labels).value += matches

    def pii_found(self, pattern: str, action: str, count: int) -> None:
        """Counts a detection of personal data in produced records."""
        self._pii.labelled(pattern, action).value += count

    def client_pushes(self, result: str, count: int) -> None:
        """Count clients' metrics pushes that were sent to the collector, or were lost."""
        self._client_pushes.labelled(result).value += count

    def watch_memory(
        self, requests: Callable[[], float], responses: Callable[[], float], tails: Callable[[], float]
    ) -> None:
        """Sets the functions that supply the memory metrics: the bytes of requests and responses in flight,
        and of the cache of the newest batches.
        """
        self._hot_tail.source = tails
        self._request_memory.source = requests
        self._response_memory.source = responses

    def traffic(self) -> dict[str, float]:
        """The counters of all clients together, and their open connections."""
        return {
            "produced_records": self.produced_records.value,
            "produced_bytes": self.produced_bytes.value,
            "fetched_bytes": self.fetched_bytes.value,
            "requests": sum(latency.count for _, latency in self._latency.children()),
            "connections": sum(gauge.value for _, gauge in self._open.children()),
        }

    # --- definitions ----------------------------------------------------------------------------------------

    def _define_network(self) -> None:
        listener = ("listener",)
        self._open = self._gauge("rivven_connections", "Connections open now.", listener)
        self._accepted = self._counter("rivven_connections_accepted_total", "Connections accepted.", listener)
        self._refused = self._counter(
            "rivven_connections_refused_total", "Connections rejected by a limit.", listener
        )
        self.received_bytes = self._counter("rivven_received_bytes_total", "Bytes from clients.").labelled()
        self.sent_bytes = self._counter("rivven_sent_bytes_total", "Bytes to clients.").labelled()
        self._request_memory = self._gauge(
            "rivven_request_memory_bytes", "Memory held by requests in flight."
        ).labelled()
        self._response_memory = self._gauge(
            "rivven_response_memory_bytes", "Memory held by responses in flight."
        ).labelled()
        self._hot_tail = self._gauge(
            "rivven_hot_tail_bytes", "Memory held by the newest batches, for consumers at the tail."
        ).labelled()

    def _define_requests(self) -> None:
        self._latency = self._histogram(
            "rivven_request_seconds", "Time from a request's last byte to its response.", ("api",)
        )
        self._failed = self._counter(
            "rivven_requests_failed_total", "Requests that failed with an unexpected error.", ("api",)
        )
        self._by_key: dict[int, Histogram] = {}
        self._paths = self._counter(
            "rivven_request_paths_total",
            "Produce and Fetch requests, by path: fast (recognized by their bytes) or general (decoded).",
            ("api", "path"),
        )
        self._by_path: dict[tuple[int, RequestPath], Counter] = {}
        self.produced_records = self._counter("rivven_produced_records_total", "Records appended.").labelled()
        self.produced_bytes = self._counter(
            "rivven_produced_bytes_total", "Bytes of batches appended."
        ).labelled()
        self.fetched_bytes = self._counter(
            "rivven_fetched_bytes_total", "Bytes of batches fetched."
        ).labelled()
        self.dead_letters = self._counter(
            "rivven_dead_letters_total", "Dead letters written for the share groups of this coordinator."
        ).labelled()
        self.dead_letters_blocked = self._read_gauge(
            "rivven_dead_letters_blocked", "Dead letters of groups whose last attempt to write them failed."
        )
        self._throttled = self._counter(
            "rivven_requests_throttled_total",
            "Requests whose clients were throttled, by quota.",
            ("quota",),
        )
        self._throttled_seconds = self._counter(
            "rivven_throttled_seconds_total",
            "Seconds for which clients were throttled, by quota.",
            ("quota",),
        )
        self._client_pushes = self._counter(
            "rivven_client_metrics_pushes_total",
            "Pushes of clients' metrics: sent, invalid, failed at the collector, or dropped by a full queue.",
            ("result",),
        )
        self._pii = self._counter(
            "rivven_pii_findings_total",
            "Personal data found in writes. A pattern that is not built in counts as custom.",
            ("pattern", "action"),
        )
        self._ruled = self._counter(
            "rivven_rule_records_total",
            "Records that data rules withheld from a reader, rejected, or warned about.",
            ("result",),
        )
        self._rule_seen = self._counter(
            "rivven_rule_seen_records_total",
            "Records that a data rule has seen. The rules of all tenants count together as `*`.",
            ("topic", "rule"),
        )
        self._rule_matches = self._counter(
            "rivven_rule_matches_total",
            "Values that a mask has selected, matches of a rule's patterns, and payloads that were invalid.",
            ("topic", "rule"),
        )
        self._rule_series: OrderedDict[tuple[str, str], None] = OrderedDict()
        self._denied = self._counter(
            "rivven_requests_denied_total",
            "Requests that authorization denied in whole or in part.",
            ("api",),
        )

    def _define_loop(self) -> None:
        self.stalls = LoopStalls(
            self._histogram(
                "rivven_loop_stall_seconds", "How late the event loop came to a timer.", bounds=STALL_BUCKETS
            ).labelled()
        )
        self._gauge(
            "rivven_loop_stall_p999_seconds", "99.9th percentile of loop stalls since start."
        ).labelled().source = self.stalls.p999
        self._gauge("rivven_loop_stall_max_seconds", "Longest loop stall since start.").labelled().source = (
            lambda: self.stalls.longest
        )
        self.loop_stall_cause = self._gauge(
            "rivven_loop_stall_cause_seconds", "Longest stalls since start by what was running.", ("cause",)
        )
        self.stalls.on_cause = lambda cause, seconds: self.loop_stall_cause.labelled(cause).set(seconds)

    def _api(self, api_key: int) -> str:
        return self._api_names.get(api_key, "other")

    def _request_seconds(self, api_key: int) -> Histogram:
        histogram = self._latency.labelled(self._api(api_key))
        if api_key in self._api_names:  # unknown keys share one instrument and must not grow the cache
            self._by_key[api_key] = histogram
        return histogram
