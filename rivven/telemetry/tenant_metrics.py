"""The usage of namespaces as metrics. They are built anew for each scrape, and label no topic or group."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from rivven.telemetry.instruments import LABEL_VALUES_MAX
from rivven.telemetry.registry import Registry

FIGURES: Final[Mapping[str, tuple[str, str]]] = {
    "produced_bytes": ("produced_bytes_total", "Bytes of batches appended."),
    "produced_records": ("produced_records_total", "Records appended."),
    "fetched_bytes": ("fetched_bytes_total", "Bytes of batches fetched."),
    "requests": ("requests_total", "Kafka requests."),
    "request_seconds": ("request_seconds_total", "Time that the event loop worked on them."),
    "mutations": ("mutations_total", "Partitions that requests have created or deleted."),
    "throttled_seconds": ("throttled_seconds_total", "Seconds clients were told to be silent."),
    "refusals": ("refusals_total", "Batches, logins, groups and ids that a quota refused."),
    "storage": ("storage_bytes", "Bytes of the partitions that the node leads."),
    "connections": ("connections", "Kafka connections that have logged in."),
    "groups": ("groups", "Groups that the node coordinates."),
    "transactional_ids": ("transactional_ids", "Transactional ids that the node coordinates."),
}
"""Each value of a namespace's usage meter, with the suffix of its metric's name and its description."""

OTHERS: Final = "(others)"
"""The label under which all namespaces beyond the bound are added up. No tenant can have this name."""


class TenantMetrics(Registry):
    """Usage metrics by tenant or namespace, with at most `LABEL_VALUES_MAX` label sets."""

    def __init__(self, labels: tuple[str, ...]) -> None:
        super().__init__()
        self._labels = labels
        self._rows = 0
        self._by_figure = {
            figure: (self._sampled_counter if name.endswith("_total") else self._gauge)(
                f"rivven_tenant_{name}", text, labels
            )
            for figure, (name, text) in FIGURES.items()
        }

    def add(self, values: tuple[str, ...], figures: Mapping[str, float]) -> None:
        self._rows += 1
        if self._rows >= LABEL_VALUES_MAX:
            values = (OTHERS,) * len(self._labels)
        for figure, family in self._by_figure.items():
            family.labelled(*values).add(figures.get(figure, 0))
