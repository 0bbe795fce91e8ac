"""The metric of whether this broker would start again."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from rivven.telemetry.registry import Registry

VERDICTS = ("would_start", "would_fail", "unreachable", "unknown")


class RestartMetrics(Registry):
    """The metric of the restart check. It is a base class of `Metrics`."""

    def watch_restart(self, verdict: Callable[[], str]) -> None:
        def is_current(name: str) -> bool:
            return verdict() == name

        for name in VERDICTS:
            self._restart_verdict.labelled(name).source = partial(is_current, name)

    def _define_restart(self) -> None:
        self._restart_verdict = self._gauge(
            "rivven_restart_verdict",
            "1 for the latest answer to whether this broker would start again: would_start, would_fail,"
            " unreachable (a key provider) or unknown.",
            ("verdict",),
        )
