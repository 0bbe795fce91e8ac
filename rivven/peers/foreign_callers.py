"""Remembers the nodes of other clusters that have lately called this node with its secret."""

from __future__ import annotations

from typing import Final, NamedTuple

from rivven.clock import Clock
from rivven.cluster.peer_interfaces import Peer

REMEMBERED_SECONDS = 30.0
"""A controller calls its missing members every second, so a caller that is silent this long is gone."""

CALLERS_KEPT: Final = 100
_ID_CHARACTERS: Final = 64


class ForeignCaller(NamedTuple):
    cluster_id: str
    node_id: int
    host: str


class ForeignCallers:
    """Only a `Peer` can be noted, and that has proved the secret. So no outsider can appear here."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_calls: dict[ForeignCaller, float] = {}
        """The oldest call comes first."""

    def note(self, peer: Peer, own_cluster_id: str) -> None:
        """Notes a refused caller, if it and this node belong to different clusters."""
        if not own_cluster_id or peer.cluster_id in ("", own_cluster_id):
            return
        caller = ForeignCaller(peer.cluster_id[:_ID_CHARACTERS], peer.node_id, peer.host)
        self._last_calls.pop(caller, None)
        self._last_calls[caller] = self._clock.monotonic()
        if len(self._last_calls) > CALLERS_KEPT:
            del self._last_calls[next(iter(self._last_calls))]

    def recent(self) -> list[ForeignCaller]:
        since = self._clock.monotonic() - REMEMBERED_SECONDS
        return sorted(caller for caller, at in self._last_calls.items() if at > since)
