"""A read barrier: a node catches up with the committed metadata before it says that a thing is missing."""

from __future__ import annotations

import asyncio

from rivven.cluster.metadata.commands import InitialiseCluster
from rivven.cluster.metadata.service import MetadataService


class CatchUp:
    """A read barrier. One no-op command is in flight at a time, for all callers that waited before it."""

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata
        self._alone = asyncio.Lock()
        self._begun = self._done = 0

    async def wait(self, seconds: float) -> None:
        """Waits until this node's metadata has all changes that were committed before the call.

        Raises RivvenError or TimeoutError on failure.
        """
        if not self._metadata.image.nodes.by_id:
            return
        before = self._begun
        async with asyncio.timeout(seconds), self._alone:
            if self._done <= before:
                self._begun += 1
                await self._metadata.submit(InitialiseCluster(self._metadata.image.cluster_id))
                self._done = self._begun
