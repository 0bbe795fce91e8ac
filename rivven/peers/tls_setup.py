"""Puts TLS on the connections between nodes, with either engine and the same certificates and authorities.

rustls serves only certificates that are derived from the secret, whose one form `trust_problem` can judge.
An operator's authority may rely on name constraints, policies and keys that only OpenSSL understands.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence

from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.peers.certificates import Certificates, trust_problem
from rivven.server.transport import TlsTransport
from rivven.tls.contexts import peer_context
from rivven.tls.engines import rustls_pair, wheel_problem

SSL_CHUNK_BYTES = 256 << 10
"""The size of the chunks that OpenSSL encrypts between nodes. With it, their large frames cost a quarter less
than with the chunk size of client connections."""


def ssl_fallback_reason(config: Config) -> str | None:
    """Returns why this node uses Python's `ssl` module for connections to other nodes, or None if it uses
    rustls.
    """
    if config.server.tls_engine == "ssl":
        return "server.tls_engine says so"
    if config.cluster is not None and config.cluster.tls is not None:
        return "cluster.tls names an authority, and only OpenSSL checks all of its rules"
    return wheel_problem()


class PeerTlsSettings:
    """The immutable TLS settings for the client or the server end of peer connections."""

    def __init__(self, own: Certificates, *, server_side: bool, with_rustls: bool) -> None:
        self.context = peer_context(own.pair, own.authorities, server_side=server_side)
        self._rustls = None
        if with_rustls:
            from rivven_raft import TlsSettings

            def verify(chain: Sequence[bytes]) -> str | None:
                # A derived authority has none below it, so further certificates could only cost time.
                return trust_problem(chain[:1], own.authorities, SystemClock().now_ms())

            self._rustls = TlsSettings([rustls_pair(own.pair)], server_side=server_side, verify=verify)

    def transport(self, sock: socket.socket, scratch: bytearray) -> TlsTransport:
        """Wrap a socket in a TLS transport. `scratch` is shared by all transports of one event loop."""
        if (settings := self._rustls) is None:
            return TlsTransport(sock, self.context, scratch, SSL_CHUNK_BYTES)
        from rivven.server.rustls import RustlsTransport  # It needs the compiled wheel.

        return RustlsTransport(sock, self.context, lambda _name: settings, scratch)
