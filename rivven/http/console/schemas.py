"""How the console calls the schema registry. `features.registry.console` implements these interfaces."""

from __future__ import annotations

from typing import Any, Protocol

from rivven.http.admin.routes import AdminRequest, AnyRoute


class SearchSchemas(Protocol):
    """The schemas that one search of a topic has looked up so far."""

    known: dict[int | bytes, tuple[tuple[Any, ...], dict[str, Any]] | None]

    def exist(self) -> bool: ...
    async def look_up(self, ids: list[int | bytes]) -> bool: ...


class ConsoleSchemas(Protocol):
    def routes(self) -> list[AnyRoute]: ...
    def schemas_for_search(self, call: AdminRequest, topic: str) -> SearchSchemas: ...
    def find(
        self, call: AdminRequest, subject: str, version: int, *, for_writing: bool = False
    ) -> tuple[int, tuple[Any, ...]] | None: ...
