"""TCP keepalive for the connections of the broker and of our clients.

Load balancers and NAT gateways forget a silent connection, commonly after 240 or 350 seconds, and tell
neither end. The system's own first probe comes only after two hours. Probes also reveal a peer that has
vanished.
"""

from __future__ import annotations

import contextlib
import socket

IDLE_SECONDS = 60
"""The silence before the first probe."""

PROBE_INTERVAL_SECONDS = 15

PROBES_MAX = 4
"""The connection fails after this many unanswered probes, two minutes after the peer was last heard."""

_IDLE_OPTION_NAME = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # as on macOS


def keep_alive(sock: socket.socket) -> None:
    """Make the system probe a TCP connection whenever it has been silent for a minute. Raises OSError."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # A sandbox that forbids these options keeps the system's times, which is no reason to fail.
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, _IDLE_OPTION_NAME), IDLE_SECONDS)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_INTERVAL_SECONDS)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, PROBES_MAX)
