"""The metric of what the health checks have found."""

from __future__ import annotations

from collections.abc import Mapping

from rivven.telemetry.registry import Registry


class HealthMetrics(Registry):
    """The gauge of findings. It is a base class of `Metrics`."""

    def show_findings(self, counts: Mapping[tuple[str, str], int]) -> None:
        """Replaces all series. `counts` are by code and severity."""
        for labels, _ in self._findings.children():
            if labels not in counts:
                self._findings.forget(*labels)
        for labels, count in counts.items():
            self._findings.labelled(*labels).set(count)

    def _define_health(self) -> None:
        self._findings = self._gauge(
            "rivven_findings",
            "Findings in the latest run of each health check. The controller counts those of the whole "
            "cluster.",
            ("code", "severity"),
        )
