"""Checks a caller again whose request's body has come late.

A caller is admitted before the body is read, and a slow body may take hours. Without a second check, a
request that was begun in time would outlast the revocation of its credential or its rights by that long.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from rivven.audit.request_context import CURRENT
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.request_checks import BODY_SECONDS_MAX, Receive, read_body
from rivven.http.admin.routes import AdminRequest


class AdmittedBody:
    """The body of the request `call`, which `admit` has accepted just now."""

    def __init__(
        self, receive: Receive, call: AdminRequest, admit: Callable[[], Awaitable[AdminRequest]]
    ) -> None:
        self._receive = receive
        self._call = call
        self._admit = admit
        self._admitted_at = asyncio.get_running_loop().time()

    async def read(self) -> bytes:
        """Returns the whole body. Raises Problem, also if the caller would no longer be admitted."""
        body = await read_body(self._receive)
        await self.admit_if_older(BODY_SECONDS_MAX)
        return body

    async def admit_if_older(self, seconds: float) -> None:
        """Like `admit_again`, unless the last check is at most this old."""
        if asyncio.get_running_loop().time() - self._admitted_at > seconds:
            await self.admit_again()

    async def admit_again(self) -> None:
        """Raises Problem if the caller would no longer be admitted, or not with the same groups."""
        try:
            again = await self._admit()
        finally:
            CURRENT.set(self._call)  # What follows is audited under the request's first number.
        # The handler goes on to decide with the groups of the first login.
        first, now = self._call.subject, again.subject
        if (now.groups, now.owner_groups) != (first.groups, first.owner_groups):
            raise Problem(408, "your groups changed while the request ran; send the request again")
        self._admitted_at = asyncio.get_running_loop().time()
