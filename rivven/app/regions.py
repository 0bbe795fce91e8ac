"""Refuses to start a node that lies in another region than its cluster, or whose bucket lies outside."""

from __future__ import annotations

from rivven.app.metadata import location_of
from rivven.app.services import Services
from rivven.cluster.metadata.regions import BucketMisplaced, KeptLocation, check_location
from rivven.core.failures import ExitCode, StartFailed
from rivven.errors import RivvenError


async def claim_region(s: Services) -> None:
    """Check the node's and bucket's regions, before any topic data is stored. Raises StartFailed."""
    location, node_id, image = location_of(s.config), s.config.node.id, s.metadata.image
    try:
        check_location(image, node_id, location)
    except BucketMisplaced as error:
        raise _refused(s, "bucket", error.message) from None
    except RivvenError as error:
        raise _refused(s, f"node:{node_id}", error.message) from None
    if location.bucket is not None and (reason := s.regions.refusal("", location.bucket, "the bucket")):
        raise _refused(s, "bucket", reason)
    if s.cluster is None and location != image.of(KeptLocation).location:
        try:
            await s.metadata.submit(location)
        except RivvenError as error:
            reason = f"the region cannot be stored: {error}"
            raise StartFailed(reason, "make room on the disk", ExitCode.STORAGE) from None


def _refused(s: Services, resource: str, reason: str) -> StartFailed:
    s.regions.refuse("", resource, reason)
    hint = "correct cluster.region; to change the cluster's region, name the old one in cluster.former_region"
    if resource == "bucket":
        hint = "take a bucket in a permitted region, and name that in storage.remote.region"
    return StartFailed(reason, hint, ExitCode.CLUSTER if s.cluster else ExitCode.CONFIG)
