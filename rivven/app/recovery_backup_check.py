"""Compares the survivor of a lost majority with the backup, for `rivven cluster recover`. It only reads.

The cluster replaces the token in the bucket's object `fence` whenever it changes the backup, and commits that
token in its metadata first. So a survivor that does not know the token has missed a part of the backup.
"""

from __future__ import annotations

import asyncio
from typing import Final

from msgspec import json

from rivven.cluster.metadata.bucket_fencing_token import BucketFence
from rivven.cluster.metadata.image import MetadataImage
from rivven.config.storage import RemoteConfig
from rivven.core.start_failures import StartFailed
from rivven.remote.bucket import BucketError
from rivven.remote.opening import open_remote
from rivven.remote.store import FENCE_KEY, OWNER_BYTES_MAX, FenceMark

ANSWER_SECONDS: Final = 10.0


class NotCompared(Exception):
    """The bucket does not tell whether the backup is newer. The message says why."""


async def backup_is_newer(remote: RemoteConfig, image: MetadataImage) -> bool:
    """Whether a cluster that starts from this metadata would be fenced by its backup. Raises NotCompared."""
    try:
        mark = await _read_fence(remote)
    except StartFailed as failure:
        raise NotCompared(failure.reason) from None
    except BucketError as error:
        raise NotCompared(error.message) from None
    except TimeoutError:
        raise NotCompared(f"{remote.location} has not answered within {ANSWER_SECONDS:.0f} s") from None
    except ValueError, RecursionError:
        raise NotCompared(f"the object {FENCE_KEY} is damaged") from None
    if mark.cluster_id != image.cluster_id:
        raise NotCompared(f"{remote.location} belongs to another cluster")
    tokens = image.of(BucketFence)
    return mark.number >= tokens.newest.number and not tokens.knows(mark.token)


async def _read_fence(remote: RemoteConfig) -> FenceMark:
    bucket = open_remote(remote)
    try:
        async with asyncio.timeout(ANSWER_SECONDS):
            got = await bucket.get(FENCE_KEY, 0, OWNER_BYTES_MAX)
    finally:
        await bucket.close()
    return json.decode(got.data, type=FenceMark)
