"""Passes the requests under /console to the console, which is built on a thread when the first one comes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from rivven.http.admin.hygiene import AsgiApplication, Receive, Scope, Send

ROOT = "/console"


class ConsoleMount:
    """An ASGI application. All other requests go to `api`."""

    def __init__(self, api: AsgiApplication, build: Callable[[], AsgiApplication]) -> None:
        self._api = api
        self._build = build
        self._console: AsgiApplication | None = None
        self._building = asyncio.Lock()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] != ROOT and not scope["path"].startswith(f"{ROOT}/"):
            await self._api(scope, receive, send)
            return
        async with self._building:
            if self._console is None:
                self._console = await asyncio.to_thread(self._build)
        await self._console(scope, receive, send)
