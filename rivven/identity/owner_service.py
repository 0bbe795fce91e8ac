"""In a cluster, revokes the tokens of a users-file user once no running node knows that user.

Each node has its own users file. If only one file lacks the user, only that node refuses the tokens.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from msgspec import msgpack

from rivven.cluster.links import Buffers, Call, Links, Peer, decoded
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tokens import RevokeTokensOf, Tokens
from rivven.core.tasks import wait_for_event
from rivven.errors import RivvenError
from rivven.identity.users import Users
from rivven.types import Principal

ASK_SECONDS = 2.0


class MissingOwners:
    """Revokes the tokens of owners that no live node knows. It runs on the event loop."""

    def __init__(self, users: Users, metadata: MetadataService, links: Links) -> None:
        self._users = users
        self._metadata = metadata
        self._links = links
        self._names: set[str] = set()
        self._added = asyncio.Event()
        links.serve(Call.USERS, self._known)

    def add(self, name: str) -> None:
        self._names.add(name)
        self._added.set()

    async def follow(self) -> None:
        """Poll the nodes until cancelled, because the last one may drop a user when it restarts."""
        while True:
            await wait_for_event(self._added, ASK_SECONDS if self._names else None)
            self._added.clear()
            with suppress(RivvenError):
                await self._look()

    async def _look(self) -> None:
        self._names = set(filter(self._left_tokens, self._names))
        nodes, unknown = self._metadata.image.nodes, set(self._names)
        registered = {node.machine for node in nodes.by_id.values() if node.epoch}
        if 2 * len(nodes.machines(nodes.alive)) <= len(registered):
            return
        for node_id in nodes.alive - {self._metadata.node_id}:
            if unknown:
                answer = await self._links.call(node_id, Call.USERS, [msgpack.encode(unknown)], ASK_SECONDS)
                unknown -= decoded(answer, set[str])
        for name in filter(self._left_tokens, unknown):
            await self._metadata.submit(RevokeTokensOf(Principal("User", name)))
            self._names.discard(name)

    def _left_tokens(self, name: str) -> bool:
        tokens = self._metadata.image.of(Tokens).of_owner(Principal("User", name))
        return self._users.find(name) is None and any(token.revoked_at_ms is None for token in tokens)

    async def _known(self, _peer: Peer, request: memoryview) -> Buffers:
        return [msgpack.encode([name for name in decoded(request, set[str]) if self._users.find(name)])]
