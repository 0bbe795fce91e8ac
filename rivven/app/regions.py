"""Refuses to start a node that lies in another region than its cluster, or whose bucket lies outside."""

from __future__ import annotations

from typing import NamedTuple

from rivven.app.metadata import configured_location
from rivven.app.services import Services
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.regions import BucketMisplaced, KeptLocation, check_location, region_violation
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.errors import RivvenError


class RegionRefusal(NamedTuple):
    """Why a node may not serve, and what the audit trail names as refused."""

    resource: str
    failure: StartFailed


async def claim_region(s: Services) -> None:
    """Check the node's and bucket's regions, before any topic data is stored. Raises StartFailed."""
    location, image = configured_location(s.config), s.metadata.image
    if refusal := region_refusal(s.config, image):
        s.regions.refuse("", refusal.resource, refusal.failure.reason)
        raise refusal.failure
    if s.cluster is None and location != image.of(KeptLocation).location:
        try:
            await s.metadata.submit(location)
        except RivvenError as error:
            reason = f"the region cannot be stored: {error}"
            raise StartFailed(reason, "make room on the disk", ExitCode.STORAGE) from None


def region_refusal(config: Config, image: MetadataImage) -> RegionRefusal | None:
    location, node_id = configured_location(config), config.node.id
    try:
        check_location(image, node_id, location)
    except BucketMisplaced as error:
        return _build_refusal(config, "bucket", error.message)
    except RivvenError as error:
        return _build_refusal(config, f"node:{node_id}", error.message)
    if location.bucket is not None and (
        why := region_violation(location.bucket, config.region_settings.permitted, "this cluster")
    ):
        return _build_refusal(config, "bucket", f"the {_kind(config)} {why}")
    return None


def _kind(config: Config) -> str:
    return "bucket" if config.storage.remote is None else config.storage.remote.kind


def _build_refusal(config: Config, resource: str, reason: str) -> RegionRefusal:
    hint = "correct cluster.region; to change the cluster's region, name the old one in cluster.former_region"
    if resource == "bucket":
        hint = f"take a {_kind(config)} in a permitted region, and name that in storage.remote.region"
    code = ExitCode.CLUSTER if config.cluster else ExitCode.CONFIG
    return RegionRefusal(resource, StartFailed(reason, hint, code))
