"""Tells the node that asks which secrets this one accepts, now and after a restart. Only ids are sent."""

from __future__ import annotations

import asyncio

from rivven.app.services import Services
from rivven.cluster.node_reports import ListSecrets, SecretReport
from rivven.config.load import ConfigError

CHARACTERS_SENT = 1000


class SecretReporter:
    """Answers `ListSecrets`. `stored` is False for the processes of one machine without a section `cluster`,
    whose secret is new at each start.
    """

    def __init__(self, s: Services, *, stored: bool) -> None:
        self._s = s
        self._stored = stored
        self._reading = asyncio.Lock()  # No number of callers may take more than one thread.

    async def answer(self, _asked: ListSecrets) -> SecretReport:
        assert self._s.cluster is not None
        links, nodes = self._s.cluster.links, self._s.metadata.image.nodes.by_id
        next_start: list[str] = []
        unreadable = ""
        try:
            next_start = await self._secret_ids_after_restart()
        except (ValueError, ConfigError) as error:
            unreadable = str(error)[:CHARACTERS_SENT].encode(errors="replace").decode()
        return SecretReport(
            running=list(links.secret_ids),
            dropped=list(links.dropped_secret_ids),
            connections=sorted(links.secrets_of_connections()),
            next_start=next_start,
            unreadable=unreadable,
            stored=self._stored,
            # After a recovery, a survivor has no member id until it has returned.
            members=[node.node_id for node in nodes.values() if node.member or node.pinned],
            shared=self._s.secret_rotation.held(),
        )

    async def _secret_ids_after_restart(self) -> list[str]:
        from rivven.peers.secret import read_secrets  # A single node does not import `peers`.

        async with self._reading:
            cluster = (await self._s.read_config()).cluster
            if cluster is None:
                raise ValueError("its configuration has no section cluster")
            return list(await asyncio.to_thread(read_secrets, cluster))
