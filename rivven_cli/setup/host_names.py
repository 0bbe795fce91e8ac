"""Looks up the hosts' names, so that a mistyped one is noticed before its node is installed."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

LOOKUP_TIMEOUT_S = 2.0


def find_unresolved(hosts: Sequence[str]) -> list[str]:
    """Returns the hosts for which this machine finds no address in time. An IP address needs no query."""
    resolved: set[str] = set()

    def resolve_host(host: str) -> None:
        with suppress(OSError, UnicodeError):
            socket.getaddrinfo(host, None)
            resolved.add(host)

    # A lookup has no timeout of its own, and the process does not wait for a daemon thread when it exits.
    lookups = [threading.Thread(target=resolve_host, args=(host,), daemon=True) for host in hosts]
    for lookup in lookups:
        lookup.start()
    deadline = time.monotonic() + LOOKUP_TIMEOUT_S
    for lookup in lookups:
        lookup.join(max(0.0, deadline - time.monotonic()))
    return [host for host in hosts if host not in resolved]
