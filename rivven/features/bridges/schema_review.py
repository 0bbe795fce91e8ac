"""Puts the schemas that a bridge copies through the review of data rules, as if somebody registered them."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.cluster.metadata.registry.records import CopySchemas
from rivven.errors import ErrorCode, RivvenError
from rivven.features.bridges.mirroring_audit import CopyAudit
from rivven.rules.weakened_masks import SchemaVerdict
from rivven.text import visible

_log = logging.getLogger("rivven.rules")


class CopyReview(NamedTuple):
    judge: Callable[[str, CopySchemas], Awaitable[SchemaVerdict]]
    audit: CopyAudit
    bridge: Bridge

    async def admit_schemas(self, command: CopySchemas) -> SchemaVerdict:
        """Returns what the schemas do to masks. Raises POLICY_VIOLATION if they may not be copied."""
        verdict = await self.judge(self.bridge.realm, command)
        if verdict.refusal and verdict.lifted:
            mask = verdict.lifted[0]
            raise RivvenError(
                f"a schema would lift the protected mask {mask.rule}: {mask.shows};"
                f" `rivven schema import --lift {mask.rule}` copies it",
                ErrorCode.POLICY_VIOLATION,
            )
        if verdict.refusal:
            raise RivvenError(verdict.refusal, ErrorCode.POLICY_VIOLATION)
        return verdict

    def report_copied(self, verdict: SchemaVerdict) -> None:
        for mask in verdict.lifted:
            self.audit.record_lifted_mask(
                self.bridge, f"a copied schema has lifted the mask {mask.rule}: {mask.shows}"
            )
        for warning in verdict.warnings:
            _log.warning("bridge %s: after a copied schema, %s", self.bridge.name, visible(warning))
