"""A bucket that can only be read, whatever its credentials allow."""

from __future__ import annotations

from collections.abc import Sequence

from rivven.remote.bucket import Body, Bucket, Denied, Got, Listed


class ReadOnlyBucket:
    """Implements `Bucket` by passing reads on. A write or a deletion raises Denied, and is never sent."""

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket

    async def put(
        self, key: str, body: Body | Sequence[Body], *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        raise Denied(f"{key} is not written, because this node only reads the bucket")

    async def delete(self, keys: Sequence[str]) -> None:
        raise Denied("nothing is deleted, because this node only reads the bucket")

    async def get(self, key: str, start: int = 0, length: int | None = None) -> Got:
        return await self._bucket.get(key, start, length)

    async def read_into(self, key: str, start: int, buffer: memoryview) -> int:
        return await self._bucket.read_into(key, start, buffer)

    async def list(self, prefix: str, *, shallow: bool = False) -> Sequence[Listed]:
        return await self._bucket.list(prefix, shallow=shallow)

    async def folders(self, prefix: str) -> Sequence[str]:
        return await self._bucket.folders(prefix)

    async def holds(self, prefix: str) -> bool:
        return await self._bucket.holds(prefix)

    async def location(self) -> str | None:
        return await self._bucket.location()
