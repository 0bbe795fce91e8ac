"""The region and data residency keys of the section `cluster`. A single node takes them too. Values only."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, Field, model_validator

from rivven.config.value_types import Strict
from rivven.text import REGIONS_MAX, checked_region

Region = Annotated[str, AfterValidator(checked_region)]


class ResidencyConfig(Strict):
    """Data residency: whether this cluster's data may go to other regions, and to which."""

    allow_cross_region: bool = Field(
        default=False,
        description="Whether a bucket, or the other end of a bridge, may be in another region.",
    )
    allowed_regions: list[Region] = Field(
        default=[],
        max_length=REGIONS_MAX,
        description="Regions that allow_cross_region permits, including the cluster's own; empty: all.",
    )


class RegionConfig(Strict):
    """The region that this node is in, and the data residency settings."""

    region: Region | None = Field(
        default=None, description="The region of all nodes, such as eu-central-1; stored in the metadata."
    )
    former_region: Region | None = Field(
        default=None, description="The previous cluster.region; set it while changing the region."
    )
    data_residency: ResidencyConfig | None = Field(
        default=None,
        description="Limits the regions of buckets and bridges. Without it, only tenants' regions apply.",
    )

    @model_validator(mode="after")
    def _check_region_allowed(self) -> RegionConfig:
        if self.data_residency is not None:
            if self.region is None:
                raise ValueError("data_residency needs cluster.region")
            if self.region not in (self.data_residency.allowed_regions or [self.region]):
                raise ValueError(f"data_residency.allowed_regions must include the region {self.region}")
        return self

    @property
    def permitted(self) -> tuple[str, ...]:
        """The regions in which data may be stored. Empty means any region."""
        if self.data_residency is None or self.region is None:
            return ()
        if not self.data_residency.allow_cross_region:
            return (self.region,)
        return tuple(sorted(set(self.data_residency.allowed_regions)))
