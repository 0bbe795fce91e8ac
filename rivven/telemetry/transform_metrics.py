"""The metrics of transforms. They come from the metadata, so every node has the same values."""

from __future__ import annotations

from collections.abc import Mapping
from heapq import nlargest

from rivven.telemetry.instruments import LABEL_VALUES_MAX
from rivven.telemetry.registry import Registry


class TransformMetrics(Registry):
    """Tenants' transforms have a separate metric, which not every reader may see."""

    def __init__(self, *, of_tenants: bool = False) -> None:
        super().__init__()
        prefix = "rivven_tenant_transform" if of_tenants else "rivven_transform"
        self._skipped = self._sampled_counter(
            f"{prefix}_skipped_records_total",
            "Input records that a transform has passed over, because they were deleted before it read them.",
            ("tenant", "namespace", "transform") if of_tenants else ("transform",),
        )

    def show(self, skipped: Mapping[tuple[str, ...], int]) -> None:
        """Replaces all series with these counts, given by their labels. If too many, the highest stay."""
        for labels, _ in self._skipped.children():
            self._skipped.forget(*labels)
        for labels in nlargest(LABEL_VALUES_MAX, skipped, key=skipped.__getitem__):
            self._skipped.labelled(*labels).set(skipped[labels])
