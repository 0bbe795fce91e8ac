"""Opens the bucket of `storage.remote`. Only a broker with that section imports this module."""

from __future__ import annotations

import os
from functools import partial
from typing import NamedTuple

from rivven.app.outgoing_work import Work
from rivven.app.services import Services, Stage
from rivven.remote.bucket import Bucket, WrongRegion
from rivven.remote.cache import ReadCache
from rivven.remote.faults import REASONS, BucketFaults
from rivven.remote.opening import open_remote
from rivven.remote.probe import BucketProbe
from rivven.remote.read_only import ReadOnlyBucket


class OpenedBucket(NamedTuple):
    bucket: Bucket
    faults: BucketFaults
    probe: BucketProbe
    cache: ReadCache


def connect_bucket(s: Services) -> Bucket:
    """Creates the bucket client without I/O, so that an outage cannot block the start."""
    assert s.config.storage.remote is not None
    bucket = open_remote(s.config.storage.remote, [*s.config.storage.own_paths(s.config.data_dir).values()])
    s.on_stop(Stage.DATA, bucket.close)
    for reason in REASONS:
        s.metrics.remote_faults(reason, 0)
    return bucket if s.outgoing.allows(Work.BUCKET_WRITES) else ReadOnlyBucket(bucket)


def open_bucket(s: Services) -> OpenedBucket:
    """Creates the bucket client, and starts its probe."""
    config = s.config.storage.remote
    assert config is not None
    bucket = connect_bucket(s)
    faults = BucketFaults(s.metrics.remote_faults)
    probe = BucketProbe(bucket, config.location, faults, s.clock, os.urandom)
    if s.config.region is not None and config.region is not None:
        probe.check_location = partial(_check_location, s, config.region.lower())
    s.tasks.spawn(probe.run(), "probe of the bucket")
    return OpenedBucket(bucket, faults, probe, ReadCache(s.tasks, config.cache_bytes))


def _check_location(s: Services, declared: str, location: str) -> None:
    """Raises WrongRegion unless the bucket is in the declared region. All other residency checks trust that
    declaration, and boto3 would silently follow a redirect.
    """
    if location != declared:
        reason = f"the bucket says that it lies in {location[:64]}, and storage.remote.region is {declared}"
        raise WrongRegion(s.regions.refuse("", "bucket", reason).message)
