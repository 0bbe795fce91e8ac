"""What a client of the Admin API keeps between calls: its connections, its realm, and the order of nodes.

Threads share it without a lock, which a fork could leave held. Each change is one assignment, and a lost race
costs one more connection or attempt. A pool that is dropped closes its sockets when its last request ends.
"""

from __future__ import annotations

import os
import ssl
from typing import TYPE_CHECKING
from urllib.parse import SplitResult

from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.known_realms import KnownRealms
from rivven_client.profile import Profile
from rivven_client.tls_handshake import tls_context
from rivven_client.watched_files import Watched

if TYPE_CHECKING:
    from urllib3 import HTTPConnectionPool

_FILES = ("ssl.ca.location", "ssl.certificate.location", "ssl.key.location", "ssl.keystore.location")


class HttpPools:
    """The HTTP connections of one profile. Passwords and tokens are no part of them: each request has its
    own."""

    def __init__(self, profile: Profile, realms: KnownRealms | None = None) -> None:
        self.realms = realms or KnownRealms()
        self._name = profile.name
        self._settings = dict(profile.settings)
        if profile.admin_ca:
            self._settings["ssl.ca.location"] = profile.admin_ca
        self._files = Watched([self._settings[key] for key in _FILES if key in self._settings])
        self._process_identity = _process_identity()
        self._pools: dict[tuple[str, str], HTTPConnectionPool] = {}
        self.orders: dict[str, list[SplitResult]] = {}
        """For each value of `admin.url`, its URLs in the order in which they are asked."""

    def pool(self, url: SplitResult) -> HTTPConnectionPool:
        """Returns the pool for a URL's host and port. Raises ClientFailed for unreadable certificates."""
        if self._files.changed() or self._process_identity != _process_identity():
            self.close()  # Closing sends nothing, so a parent's connections stay usable.
            self._files.mark_as_read()
            self._process_identity = _process_identity()
        pools = self._pools
        if (pool := pools.get((url.scheme, url.netloc))) is not None:
            return pool
        from rivven_client.admin.transport import open_pool

        context = self._tls_context() if url.scheme == "https" else None
        return pools.setdefault((url.scheme, url.netloc), open_pool(url, context))

    def has(self, url: SplitResult) -> bool:
        """Whether a request to this URL may get a connection that was used before."""
        return (url.scheme, url.netloc) in self._pools

    def drop(self, url: SplitResult) -> None:
        """Makes the next request to this URL connect anew."""
        self._pools.pop((url.scheme, url.netloc), None)

    def close(self) -> None:
        """Closes the connections. A later request opens another."""
        self._pools = {}

    def _tls_context(self) -> ssl.SSLContext:
        try:
            return tls_context(self._settings)
        except OSError as error:  # This includes ssl.SSLError.
            raise ClientFailed(
                f"{self._name}: cannot read its certificate files: {error.strerror or error}", FailureKind.TLS
            ) from None


def _process_identity() -> tuple[int, type]:
    """Changes with a fork, also one that runs no hooks, and when gevent patches the sockets."""
    return os.getpid(), ssl.SSLContext
