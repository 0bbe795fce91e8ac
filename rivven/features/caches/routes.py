"""The HTTP routes of caches. `features.caches.service` does the work, and is imported at first use."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pydantic import Field, field_validator

from rivven.api.permissions import Permission, Reach
from rivven.config.units import parse_duration
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Media, Raw, Route
from rivven.types import Operation, ResourceType

if TYPE_CHECKING:
    from rivven.features.caches.service import CacheEntry

KEY_BYTES_MAX = 1_024
"""Limit (Admin API): key of a cache, in bytes. Refusal: 422."""

_BYTES = Media("application/octet-stream")


class PutQuery(Input):
    ttl: str | None = Field(
        default=None,
        max_length=40,
        description="Seconds, or a time such as 30m or 1h30m. At most and by default the cache's own.",
    )

    @field_validator("ttl")
    @classmethod
    def _validate_ttl(cls, ttl: str | None) -> str | None:
        if ttl is not None and not _parse_ttl_ms(ttl):
            raise ValueError("the ttl must be a number of seconds, or a time such as 30m")
        return ttl


def _parse_ttl_ms(ttl: str) -> int:
    return round(parse_duration("ms", f"{ttl}s" if ttl.isdigit() else ttl) or 0)


def routes(entry_of: Callable[[AdminRequest, bytes], CacheEntry]) -> list[AnyRoute]:
    def entry(call: AdminRequest) -> CacheEntry:
        if len(key := call.path["key"].encode()) > KEY_BYTES_MAX:
            raise InvalidRequest(f"a cache key may have at most {KEY_BYTES_MAX} bytes")
        return entry_of(call, key)

    async def get(call: AdminRequest) -> Raw:
        if (value := await entry(call).get()) is None:
            raise RivvenError("this key has no value in the cache", ErrorCode.RESOURCE_NOT_FOUND)
        return Raw(value)

    async def put(call: AdminRequest[bytes, PutQuery]) -> None:
        ttl = call.query.ttl
        await entry(call).put(call.body, None if ttl is None else _parse_ttl_ms(ttl))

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
            has_dry_run=True,
        ),
    ]
