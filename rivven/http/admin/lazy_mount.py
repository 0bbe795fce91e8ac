"""Passes the requests under one path to an application that is built on a thread when the first one comes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from rivven.http.admin.request_checks import AsgiApplication, Receive, Scope, Send

CONSOLE_ROOT = "/console"
REGISTRY_ROOT = "/registry"
REST_ROOT = "/rest"


class LateMount:
    """An ASGI application that builds the one under `root` at first use. Other requests go to `api`."""

    def __init__(self, api: AsgiApplication, root: str, build: Callable[[], AsgiApplication]) -> None:
        self._api = api
        self._root = root
        self._build = build
        self._mounted: AsgiApplication | None = None
        self._building = asyncio.Lock()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] != self._root and not scope["path"].startswith(f"{self._root}/"):
            await self._api(scope, receive, send)
            return
        async with self._building:
            if self._mounted is None:
                self._mounted = await asyncio.to_thread(self._build)
        await self._mounted(scope, receive, send)
