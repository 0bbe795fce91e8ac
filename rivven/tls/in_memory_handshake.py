"""Tries a server's certificate as a client would, by a TLS handshake in memory."""

from __future__ import annotations

import ssl

from rivven.tls.files import pem_of
from rivven.tls.reloadable_section import InForce
from rivven_shared.tls import client_context

_ROUNDS_MAX = 8
"""The most rounds of an in-memory handshake. TLS 1.3 takes two."""

_OTHER_NAME = (62, 64)
"""OpenSSL's X509_V_ERR codes for a certificate that does not match the host name or the IP address."""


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


def lacks_name(in_force: InForce, host: str) -> bool:
    """Whether clients that connect to `host` get a certificate for other names only."""
    # The server's own certificates are trusted, so that only the name is in question.
    pairs = (*in_force.files.pairs, *in_force.files.sni.values())
    try:
        trusting = client_context(ca_pem=pem_of(pair.chain[0] for pair in pairs).decode())
        finishes_handshake(in_force.context, trusting, host)
    except ssl.SSLCertVerificationError as error:
        return error.verify_code in _OTHER_NAME
    except (ssl.SSLError, ValueError):
        return False  # For example, the server wants a client certificate, or the host is no valid name.
    return False
