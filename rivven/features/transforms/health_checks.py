"""The health check for transforms that have lost their offsets, or input that they never read."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.cluster.metadata.transforms import TRANSFORMS_MAX, Transforms
from rivven.core.health_check import health_check
from rivven.features.transforms.start import TransformsFeature
from rivven.http.admin.pagination import PageQuery
from rivven_shared.findings import Finding, FindingCode, Severity

TRANSFORM_LOST_OFFSETS: Final = FindingCode(
    "TRANSFORM_LOST_OFFSETS",
    Severity.WARNING,
    "transform",
    "A Wasm transform's committed offsets have expired or were deleted. It waits until they are set.",
    "set them with `rivven group reset-offsets`",
)
TRANSFORM_SKIPPED_INPUT: Final = FindingCode(
    "TRANSFORM_SKIPPED_INPUT",
    Severity.WARNING,
    "transform",
    "Since a transform's last deployment, records of its input were deleted before it read them.",
    "raise the retention of the input, and deploy it again",
)


@health_check(TRANSFORM_LOST_OFFSETS, TRANSFORM_SKIPPED_INPUT, tenants="namespace", on_request=True)
async def positions(context: CheckContext) -> AsyncIterator[Finding]:
    if not (context.call.realm or context.admin).metadata.image.of(Transforms).by_name:
        return
    from rivven.features.transforms.service import TransformService

    service = TransformService(context.admin, context.feature(TransformsFeature))
    for each in (await service.page_of_transforms(context.call, PageQuery(limit=TRANSFORMS_MAX))).items:
        if each.offsets_lost:
            yield TRANSFORM_LOST_OFFSETS.finding(
                f"its group has lost offsets in {each.input}",
                subject=each.name,
                remedy=(
                    f"set the offsets of the group transform.{each.name} with `rivven group reset-offsets`"
                ),
            )
        if each.newly_skipped:
            yield TRANSFORM_SKIPPED_INPUT.finding(
                f"{each.newly_skipped} input records were deleted before it read them",
                subject=each.name,
                remedy=f"raise the retention of {each.input}; the next deployment clears this warning",
            )
