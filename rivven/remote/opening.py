"""Opens the `Bucket` that `storage.remote` names. Only the implementation that is needed gets imported."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from rivven.config.storage import RemoteConfig
from rivven.remote.bucket import Bucket


class OpenBucket(Bucket, Protocol):
    async def close(self) -> None:
        """Ends its threads and processes at once. Calls in progress fail with `NoVerdict`."""


def open_remote(config: RemoteConfig, apart: Sequence[Path] = ()) -> OpenBucket:
    """Returns the bucket or folder, for the running event loop and without I/O. A folder refuses its calls
    unless it is `apart` from those directories. Raises StartFailed for an unusable setup.
    """
    if config.folder is not None:
        from rivven.remote.folder.bucket import FolderBucket

        return FolderBucket(config.folder, config.timeout_secs, apart)
    from rivven.remote.s3 import S3Bucket

    return S3Bucket(config)
