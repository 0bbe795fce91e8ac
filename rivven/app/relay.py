"""Builds `http.relay` at its first use, and holds the handlers that features register for its questions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import TYPE_CHECKING, Any

from rivven.errors import ErrorCode, RivvenError

if TYPE_CHECKING:
    from rivven.app.services import Services
    from rivven.cluster.links import Buffers
    from rivven.http.relay.kafka import Kafka
    from rivven.http.relay.nodes import NodeRelay


class Relay:
    """A node answers the questions of other nodes even if it has no Admin API itself."""

    def __init__(self, s: Services) -> None:
        self._s = s
        self.handlers: dict[str, Callable[[Any], Any]] = {}
        """By the tag of a question in `http.relay.nodes`. A handler may be a coroutine function."""
        self._built: list[NodeRelay] = []

    def serve(self, request: memoryview) -> Awaitable[Buffers]:
        """Answers another node. A node that has lost the voters refuses, because its ACLs may be stale."""
        cluster = self._s.cluster
        if cluster is not None and not cluster.serving:
            reason = f"node {self._s.config.node.id} is cut off from the cluster"
            raise RivvenError(reason, ErrorCode.BROKER_NOT_AVAILABLE)
        return self.nodes.serve(request)

    @property
    def nodes(self) -> NodeRelay:
        """If the event loop and the thread that builds the console race here, both get the first instance."""
        from rivven.http.relay.nodes import NodeRelay

        if not self._built:
            s = self._s
            self._built.append(
                NodeRelay(
                    s.config.node.id,
                    s.links,
                    s.kafka,
                    s.sessions,
                    s.trail,
                    s.auditing.paths,
                    s.tls.expiry.ends,
                    s.metrics.worker_start_failed,
                    s.transactions,
                    self.handlers,
                )
            )
        return self._built[0]

    @cached_property
    def kafka(self) -> Kafka:
        from rivven.http.relay.kafka import Kafka

        return Kafka(self.nodes, self._s.metadata)

    async def close(self) -> None:
        for nodes in self._built:
            await nodes.workers.close()
