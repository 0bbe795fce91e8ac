"""The metrics of bridges. Their only label is the bridge, so the number of bridges bounds them."""

from __future__ import annotations

from collections.abc import Collection

from rivven.telemetry.registry import Registry


class BridgeMetrics(Registry):
    """Metrics by bridge. Only the controller exposes the gauges, which cover the whole cluster."""

    def __init__(self) -> None:
        super().__init__()
        self._gauges = [
            self._gauge(f"rivven_bridge_{name}", doc, ("bridge",))
            for name, doc in (
                ("paused", "1 while the bridge is paused."),
                ("source_up", "1 while the source of the bridge responds and the consent is valid."),
                (
                    "lag_records",
                    "Offsets at the source that are not copied yet, as last measured."
                    " It is absent instead of 0 while a topic's lag is unknown.",
                ),
                ("stopped_partitions", "Partitions that are stopped, or that their leaders fail to copy."),
                ("skipped", "Topics and groups that match the bridge, but cannot follow the source."),
            )
        ]
        self._bytes = self._counter(
            "rivven_bridge_copied_bytes_total",
            "Bytes that this node has copied from the source.",
            ("bridge",),
        )

    def show(self, bridge: str, paused: bool, up: bool, lag: int | None, stopped: int, skipped: int) -> None:
        for gauge, value in zip(self._gauges, (paused, up, lag, stopped, skipped), strict=True):
            if value is None:
                gauge.forget(bridge)
            else:
                gauge.labelled(bridge).set(int(value))

    def copied(self, bridge: str, size: int) -> None:
        self._bytes.labelled(bridge).inc(size)

    def keep(self, followed: Collection[str], existing: Collection[str]) -> None:
        """Removes outdated metric series: the gauges of bridges that are not in `followed`, and the byte
        counters of those that are not in `existing`.
        """
        for family in self.families():
            kept = existing if family is self._bytes else followed
            for labels, _ in list(family.children()):
                if labels[0] not in kept:
                    family.forget(*labels)
