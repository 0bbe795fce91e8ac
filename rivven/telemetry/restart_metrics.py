"""The metrics of whether this broker runs what it was given, and would start again."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from rivven.telemetry.registry import Registry

VERDICTS = ("would_start", "would_fail", "unreachable", "unknown")


class RestartMetrics(Registry):
    """The metrics of the restart check and of refused changes. It is a base class of `Metrics`."""

    def watch_restart(self, verdict: Callable[[], str]) -> None:
        def is_current(name: str) -> bool:
            return verdict() == name

        for name in VERDICTS:
            self._restart_verdict.labelled(name).source = partial(is_current, name)

    def watch_refused_changes(self, count: Callable[[], int]) -> None:
        self._changes_refused.source = count

    def _define_restart(self) -> None:
        self._changes_refused = self._read_gauge(
            "rivven_changes_refused",
            "Errors for which a changed secret, certificate, CRL or policy is rejected. The old one stays "
            "in use.",
        )
        self._restart_verdict = self._gauge(
            "rivven_restart_verdict",
            "1 for the latest result of the check whether this broker would start again: would_start, "
            "would_fail, unreachable (a key provider) or unknown.",
            ("verdict",),
        )
