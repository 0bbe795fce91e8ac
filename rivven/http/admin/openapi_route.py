"""The route of the OpenAPI document. Its first request imports FastAPI and makes it, on a thread."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from rivven.api.permissions import Reach, Self_
from rivven.http.admin.routes import AdminRequest, AnyRoute, Media, Raw, Route

PATH = "/openapi.json"


class OpenApiDocument:
    """Serves the OpenAPI document of the routes that were passed to `describe`."""

    def __init__(self) -> None:
        self._rows: Sequence[AnyRoute] = ()
        self._version = ""
        self._text = b""
        self._making = asyncio.Lock()

    def describe(self, rows: Sequence[AnyRoute], version: str) -> None:
        self._rows, self._version = rows, version

    def routes(self) -> list[AnyRoute]:
        """Returns the route that serves the OpenAPI document."""
        why = Self_("it says what the source code says")
        json_text = Media("application/json")
        return [Route("GET", PATH, Reach.DATA, why, self._serve, "This document", json_text, in_realms=True)]

    async def _serve(self, _call: AdminRequest) -> Raw:
        async with self._making:
            if not self._text:
                self._text = await asyncio.to_thread(self._make)
        return Raw(self._text)

    def _make(self) -> bytes:
        from rivven.http.admin.openapi import document_text

        return document_text(self._rows, self._version)
