"""Tries a server's certificate as a client would, by a TLS handshake in memory."""

from __future__ import annotations

import ssl

_ROUNDS_MAX = 8
"""The most rounds of an in-memory handshake. TLS 1.3 takes two."""


def finishes_handshake(serving: ssl.SSLContext, trusting: ssl.SSLContext, host: str) -> bool:
    """Whether a client that connects to `host` gets to the handshake's end. Raises ssl.SSLError."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = trusting.wrap_bio(back, there, server_hostname=host)
    server = serving.wrap_bio(there, back, server_side=True)
    for _ in range(_ROUNDS_MAX):
        for side in (client, server):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
            if side is client:
                return True
    return False
