"""The bucket as a running rehearsal sees it: its own copies of the manifests, and production's pieces."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from rivven.features.tiered_storage.rehearsal.directory import is_manifest, manifest_path
from rivven.remote.bucket import Bucket, BucketError, Got, Listed, Missing
from rivven.remote.read_only import ReadOnlyBucket
from rivven.remote.store import BACKUP_FOLDER


class Gone(Missing):
    """Production has deleted an object since the rehearsal was made. That is no damage to the backup."""

    reason = "gone_in_production"


class RehearsalBucket(ReadOnlyBucket):
    """`why_gone` returns why production has deleted a piece, or None if the piece should be there."""

    def __init__(
        self, bucket: Bucket, data_dir: Path, why_gone: Callable[[str], Awaitable[str | None]]
    ) -> None:
        super().__init__(bucket)
        self._data_dir = data_dir
        self._why_gone = why_gone

    async def get(self, key: str, start: int = 0, length: int | None = None) -> Got:
        if is_manifest(key):
            # Never production's, not even for a partition without a copy: it would list other records.
            return Got((await asyncio.to_thread(self._read_manifest, key))[start:][:length], "")
        async with self._explaining_loss(key):
            return await super().get(key, start, length)

    async def read_into(self, key: str, start: int, buffer: memoryview) -> int:
        async with self._explaining_loss(key):
            return await super().read_into(key, start, buffer)

    async def list(self, prefix: str, *, shallow: bool = False) -> Sequence[Listed]:
        """Production's backup of the metadata and its findings are not the rehearsal's."""
        return () if prefix.startswith(BACKUP_FOLDER) else await super().list(prefix, shallow=shallow)

    def _read_manifest(self, key: str) -> bytes:
        try:
            return manifest_path(self._data_dir, key).read_bytes()
        except FileNotFoundError:
            raise Missing(f"the rehearsal has no copy of {key}") from None
        except OSError as error:
            raise BucketError(f"the rehearsal's copy of {key} cannot be read: {error.strerror}") from None

    @asynccontextmanager
    async def _explaining_loss(self, key: str) -> AsyncIterator[None]:
        try:
            yield
        except Missing:
            if (why := await self._why_gone(key)) is not None:
                raise Gone(why) from None
            raise
