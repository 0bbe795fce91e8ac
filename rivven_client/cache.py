"""Caches: values by key, with a time to live, over the Admin API."""

from __future__ import annotations

from datetime import timedelta
from types import TracebackType
from typing import Any, Self, Unpack

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, changes, reads
from rivven_client.arguments import check, check_options
from rivven_client.connection import DEFAULT_TIMEOUT_S, Connection
from rivven_client.credentials import Login, profile_for
from rivven_client.failures import WrongArgument
from rivven_client.formats import BYTES, Format
from rivven_client.formats.registry_detection import as_registry_format
from rivven_shared.names import CACHE_PREFIX

TOPIC_PREFIX = CACHE_PREFIX


def cache_settings(ttl_ms: int) -> dict[str, str]:
    """The settings of a cache's topic."""
    if ttl_ms < 1:
        raise WrongArgument("ttl must be a millisecond or more")
    return {"cleanup.policy": "compact,delete", "retention.ms": str(ttl_ms)}


class Cache[Sendable = Any](Calls):
    """One cache of the login's namespace. Threads may share it."""

    def __init__(
        self,
        name: str,
        *,
        values: Format[Sendable] = BYTES,  # type: ignore[assignment]
        timeout_s: float = DEFAULT_TIMEOUT_S,
        **login: Unpack[Login],
    ) -> None:
        check_options(login, Login)
        check("name", name, str)
        check("values", values, Format)
        check("timeout_s", timeout_s, float)
        self.name = name
        self.connection = Connection(profile_for(login), timeout_s, "rivven-client")
        if (registered := as_registry_format(values)) is not None:
            values = registered.for_profile(TOPIC_PREFIX + name, self.connection.profile, timeout_s)
        self._values = values

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections."""
        self.connection.close()

    def get(self, key: str) -> Sendable | None:
        """Returns the cached value of a key, or None if the key has none or it has expired."""
        content = self._get(key)
        return None if content is None else self._values.load(content)

    def put(self, key: str, value: Sendable, *, ttl: timedelta | None = None) -> None:
        """Stores a value for `ttl`. The cache's own TTL is both the default and the maximum."""
        content = self._values.dump(value)
        if not isinstance(content, bytes | bytearray | memoryview):
            raise WrongArgument(
                f"a value must be bytes, not {type(content).__name__}; or give the cache a format with "
                "`values`"
            )
        self._put(key, bytes(content), ttl)

    @changes
    def delete(self, key: str) -> None:
        """Remove a key's value, if it has one."""
        rest.delete_cache_entry(self.api, *entry_names(self.name, key))

    @reads
    def _get(self, key: str) -> bytes | None:
        return rest.get_cache_entry(self.api, *entry_names(self.name, key))

    @changes
    def _put(self, key: str, content: bytes, ttl: timedelta | None) -> None:
        query = None if ttl is None else {"ttl": f"{ttl // timedelta(milliseconds=1)}ms"}
        rest.put_cache_entry(self.api, *entry_names(self.name, key), body=content, query=query)


def entry_names(cache: str, key: str) -> tuple[str, str]:
    if not cache or not key:
        raise WrongArgument("neither the name of a cache nor a key can be empty")
    return cache, key
