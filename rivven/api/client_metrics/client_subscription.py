"""The state of one client's metrics subscription (KIP-714), kept by its connection. It does no I/O."""

from __future__ import annotations

import math
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from uuid import UUID

from rivven.cluster.metadata.client_metrics import DEFAULT_INTERVAL_MS, INTERVAL, METRICS


@dataclass(slots=True)
class ClientInstance:
    """One client instance's telemetry subscription. Its times are seconds of the monotonic clock."""

    id: UUID
    basis: object = None
    """The set of all metrics subscriptions from which `matching` was last selected."""
    matching: Sequence[Mapping[str, str]] = ()
    subscription_id: int = 0
    interval_ms: int = 0
    ask_from: float = -math.inf
    push_from: float = -math.inf
    terminated: bool = False

    def subscribe(self, basis: object, matching: Sequence[Mapping[str, str]]) -> None:
        self.basis, self.matching = basis, matching
        intervals = (int(each.get(INTERVAL, DEFAULT_INTERVAL_MS)) for each in matching)
        self.interval_ms = min(intervals, default=DEFAULT_INTERVAL_MS)
        # Every node computes the same id, so a client can go on pushing over another connection.
        self.subscription_id = zlib.crc32(f"{self.id}{self.metrics()}{self.interval_ms}".encode()) >> 1
        self.ask_from = self.push_from = -math.inf

    def metrics(self) -> list[str]:
        prefixes = {prefix for each in self.matching for prefix in each[METRICS].split(",")}
        return ["*"] if "*" in prefixes else sorted(prefixes)
