"""Audit events at a bridge's target: state changes, and each minute the mirrored bytes and offsets."""

from __future__ import annotations

import asyncio
import logging
from typing import Final
from uuid import UUID

from rivven.audit.events import RESIDENCY, SUCCESS, AuditEvent, Fact
from rivven.audit.trail import AuditTrail
from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.telemetry.bridge_metrics import BridgeMetrics
from rivven.text import visible

_log = logging.getLogger("rivven.bridges")

AUDIT_SECONDS: Final = 60.0


class CopyAudit:
    """Writes the audit events of bridges. Each node audits the partitions that it has mirrored."""

    def __init__(self, trail: AuditTrail, metrics: BridgeMetrics) -> None:
        self._trail, self._metrics = trail, metrics
        self._copied: dict[tuple[UUID, str, int], tuple[Bridge, int, int, int]] = {}

    def record_copy(self, bridge: Bridge, topic: str, index: int, first: int, end: int, size: int) -> None:
        """Records that the offsets from `first` to below `end` were appended to a mirror."""
        key = bridge.bridge_id, topic, index
        _, earlier, _, before = self._copied.get(key, (bridge, first, end, 0))
        self._copied[key] = bridge, min(first, earlier), end, before + size
        self._metrics.copied(bridge.name, size)

    def record_change(self, bridge: Bridge, action: str, result: str = SUCCESS, reason: str = "") -> None:
        """Audits a change of a bridge. All actions but `problem` and `gap` follow an operator's request."""
        facts: dict[str, Fact] = (
            {"operator": True} if bridge.realm and action not in ("problem", "gap") else {}
        )
        self._write(bridge, "bridge_change", action, facts, result, reason)

    def record_gap(self, bridge: Bridge, text: str) -> None:
        _log.warning("bridge %s: %s", bridge.name, visible(text))
        self.record_change(bridge, "gap", SUCCESS, text)

    def record_lifted_mask(self, bridge: Bridge, reason: str) -> None:
        """Logs and audits that a bridge's source cluster has removed a data mask which the mirror topic had
        inherited from it.
        """
        _log.warning("bridge %s: %s", bridge.name, visible(reason))
        self._write(bridge, "bridge_change", "lift", {}, SUCCESS, reason)

    def record_taken_secret(self, bridge: Bridge, text: str) -> None:
        _log.info("bridge %s: %s", bridge.name, text)
        self._write(bridge, "bridge_change", "take-secret", {}, SUCCESS, text)

    def flush(self) -> None:
        copied, self._copied = self._copied, {}
        for (_, topic, index), (bridge, first, end, size) in copied.items():
            offsets = {"first_offset": first, "last_offset": end - 1, "bytes": size}
            self._write(
                bridge,
                RESIDENCY,
                "bridge-copy",
                {"topic": strip_namespace_prefix(topic), "partition": index, **offsets},
            )

    async def run(self) -> None:
        try:
            while True:
                await asyncio.sleep(AUDIT_SECONDS)
                self.flush()
        finally:
            self.flush()

    def _write(
        self,
        bridge: Bridge,
        kind: str,
        action: str,
        facts: dict[str, Fact],
        result: str = SUCCESS,
        reason: str = "",
    ) -> None:
        tenant, _, namespace = bridge.realm.partition("/")
        details = {"source_cluster": bridge.source_cluster, "source_region": bridge.source_region, **facts}
        self._trail.event(
            AuditEvent(
                kind,
                action,
                f"bridge:{bridge.name}",
                result,
                reason=reason,
                tenant=tenant,
                namespace=namespace,
                details=details,
            )
        )
