"""The HTTP routes of caches. `features.caches.service` does the work, and is imported at first use."""

from __future__ import annotations

from collections.abc import Callable
from string import ascii_lowercase, digits
from typing import TYPE_CHECKING

from pydantic import Field

from rivven.api.rules import Permission, Reach
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.http.admin.routes import AdminRequest, Input, Media, Raw, Route
from rivven.types import Operation, ResourceType

if TYPE_CHECKING:
    from rivven.features.caches.service import CacheEntry

KEY_BYTES_MAX = 1_024

_UNITS_MS = {"ms": 1, "": 1_000, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_BYTES = Media("application/octet-stream")


class PutQuery(Input):
    ttl: str | None = Field(
        default=None,
        pattern=r"^[1-9][0-9]{0,14}(ms|s|m|h|d)?$",
        description="Seconds, or a number with ms, s, m, h or d. At most and by default the cache's own.",
    )


def routes(entry_of: Callable[[AdminRequest, bytes], CacheEntry]) -> list[Route]:
    def entry(call: AdminRequest) -> CacheEntry:
        if len(key := call.path["key"].encode()) > KEY_BYTES_MAX:
            raise InvalidRequest(f"a key has at most {KEY_BYTES_MAX} bytes")
        return entry_of(call, key)

    async def get(call: AdminRequest) -> Raw:
        if (value := await entry(call).get()) is None:
            raise RivvenError("this key has no value", ErrorCode.RESOURCE_NOT_FOUND)
        return Raw(value)

    async def put(call: AdminRequest) -> None:
        ttl = call.query.ttl
        ttl_ms = ttl and int(ttl.rstrip(ascii_lowercase)) * _UNITS_MS[ttl.lstrip(digits)]
        await entry(call).put(call.body, ttl_ms)

    async def delete(call: AdminRequest) -> None:
        found = entry(call)
        if not call.dry_run:
            await found.delete()

    path = "/v1/caches/{cache}/{key}"
    read = Permission(Operation.READ, ResourceType.TOPIC, "cache.{cache}")
    write = Permission(Operation.WRITE, ResourceType.TOPIC, "cache.{cache}")
    return [
        Route("GET", path, Reach.DATA, read, get, "Get a value from a cache", _BYTES, in_realms=True),
        Route(
            "PUT",
            path,
            Reach.DATA,
            write,
            put,
            "Put the body into a cache",
            query=PutQuery,
            status=204,
            relayed=True,
            in_realms=True,
            raw_body=True,
        ),
        Route(
            "DELETE",
            path,
            Reach.DATA,
            write,
            delete,
            "Delete a value from a cache",
            status=204,
            relayed=True,
            in_realms=True,
            raw_body=True,
            rehearses=True,
        ),
    ]
