"""Traffic and disk use by topic. `topic_ranking` chooses the topics that get a series."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from rivven.telemetry.registry import Registry

TOPICS_SHOWN_MAX = 200
"""The most topics outside tenants that get metric series of their own on a node. All tenants together get as
many again.

Limit (Data rules): topics that one scrape names for the root, and as many for the tenants. Refusal: the
smaller and quieter ones count as `(others)`.
"""


class TopicTraffic:
    """The totals of a topic on this node. Its partitions share them, so a reassignment lowers none."""

    __slots__ = ("fetched_bytes", "produced_bytes", "produced_records")

    def __init__(self) -> None:
        self.produced_bytes = self.produced_records = self.fetched_bytes = 0


class TopicMetrics(Registry):
    """The series by topic. Tenants' topics have separate metrics, which not every reader may see."""

    def __init__(self, *, of_tenants: bool = False) -> None:
        super().__init__()
        name = "rivven_tenant_topic" if of_tenants else "rivven_topic"
        labels = ("tenant", "namespace", "topic") if of_tenants else ("topic",)
        self._columns = (
            self._gauge(f"{name}_log_bytes", "Bytes of a topic's replicas on this node's disk.", labels),
            self._sampled_counter(
                f"{name}_produced_bytes_total", "Bytes that clients and bridges appended.", labels
            ),
            self._sampled_counter(
                f"{name}_produced_records_total", "Records that clients and bridges appended.", labels
            ),
            self._sampled_counter(
                f"{name}_fetched_bytes_total", "Bytes of fetches and share fetches.", labels
            ),
        )
        self._omitted = self._read_gauge(
            f"{name}s_omitted", f"Topics that count as `(others)`, because {TOPICS_SHOWN_MAX} are shown."
        )

    def show(self, rows: Mapping[tuple[str, ...], Sequence[int]], omitted: int) -> None:
        """Replace all series. A row has disk bytes, produced bytes, produced records and fetched bytes."""
        for column, family in enumerate(self._columns):
            for labels, _ in family.children():
                family.forget(*labels)
            for labels, row in rows.items():
                family.labelled(*labels).set(row[column])
        self._omitted.set(omitted)
