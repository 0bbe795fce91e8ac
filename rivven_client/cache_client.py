"""A cache with asyncio: the calls of `sync.Cache`, each to be awaited."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from types import TracebackType
from typing import Any, Self, Unpack

from rivven_client.cache import Cache as Blocking
from rivven_client.connection import DEFAULT_TIMEOUT_S
from rivven_client.credentials import Login
from rivven_client.formats import BYTES, Format


class Cache[Sendable = Any]:
    """An asyncio client of one cache in the login's namespace. Cancellation does not stop a request."""

    def __init__(
        self,
        name: str,
        *,
        values: Format[Sendable] = BYTES,  # type: ignore[assignment]
        timeout_s: float = DEFAULT_TIMEOUT_S,
        **login: Unpack[Login],
    ) -> None:
        self.blocking = Blocking(name, values=values, timeout_s=timeout_s, **login)
        """The underlying blocking cache client, which has the same calls without `await`."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections."""
        await asyncio.to_thread(self.blocking.close)

    async def get(self, key: str) -> Sendable | None:
        """Returns the cached value of a key, or None if the key has none or it has expired."""
        return await asyncio.to_thread(self.blocking.get, key)

    async def put(self, key: str, value: Sendable, *, ttl: timedelta | None = None) -> None:
        """Stores a value for `ttl`. The cache's own TTL is both the default and the maximum."""
        await asyncio.to_thread(self.blocking.put, key, value, ttl=ttl)

    async def delete(self, key: str) -> None:
        """Remove a key's value, if it has one."""
        await asyncio.to_thread(self.blocking.delete, key)
