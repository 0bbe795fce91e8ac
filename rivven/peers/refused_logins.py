"""Reports refused logins in the log and the audit trail, at a rate that can fill neither."""

from __future__ import annotations

import logging
from typing import Final

from rivven.audit.events import AUTHENTICATION, FAILURE, AuditEvent
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.cluster.peer_interfaces import Peer

PERIOD_S: Final = 60.0
REPORTS_MAX: Final = 20
"""The most distinct login refusals reported per period. Nodes have a separate limit, which outsiders cannot
use up.
"""

_log = logging.getLogger("rivven.peers")


class Refusals:
    """Reports refused peer logins at a limited rate, each with the number suppressed before it."""

    def __init__(self, trail: AuditTrail, clock: Clock) -> None:
        self._trail = trail
        self._clock = clock
        self._began = clock.monotonic()
        self._reported: dict[bool, set[tuple[str, str]]] = {}
        self._left_out = 0

    def incoming(self, host: str, peer: Peer | None, reason: str) -> None:
        """Reports that this node has refused an incoming peer connection. `peer` is None unless the other end
        has proved who it is.
        """
        who = f"node {peer.node_id} at {host}" if peer else host
        self._report("login", f"the cluster listener refused {who}", host, peer, reason)

    def outgoing(self, address: str, host: str, peer: Peer | None, reason: str) -> None:
        """Reports that this node's login at another node was refused, by either end."""
        self._report("connect", f"cannot log in at {address}", host, peer, reason)

    def _report(self, action: str, what: str, host: str, peer: Peer | None, reason: str) -> None:
        now = self._clock.monotonic()
        if now - self._began >= PERIOD_S:
            self._began = now
            self._reported.clear()
        reported = self._reported.setdefault(peer is None and action == "login", set())
        if (what, reason) in reported or len(reported) >= REPORTS_MAX:
            self._left_out += 1
            return
        reported.add((what, reason))
        left_out, self._left_out = self._left_out, 0
        _log.warning("%s: %s%s", what, reason, f" (refusals not shown: {left_out})" if left_out else "")
        self._trail.event(
            AuditEvent(
                AUTHENTICATION,
                action,
                "cluster",
                FAILURE,
                principal=f"node:{peer.node_id}" if peer else "",
                reason=reason,
                client_ip=host,
                listener="cluster",
                mechanism="RIVVEN-PEER",
                details={"fingerprint": peer.fingerprint if peer else None, "left_out": left_out},
            )
        )
