"""Clients list more groups than they send key shares for. rustls must serve them all the same."""

import socket
import time

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from rivven.server.transport import WouldBlock
from rivven.tls.dev_pki import ensure_dev_pki
from tests.shipped.tls_engines import WITH_RUSTLS, transport_of


def sized(width, content):
    return len(content).to_bytes(width) + content


def hello(groups):
    """A ClientHello of TLS 1.3 that lists these groups and has a share of X25519."""
    share = b"\x00\x1d" + sized(2, X25519PrivateKey.generate().public_key().public_bytes_raw())
    extensions = {
        10: sized(2, bytes.fromhex(groups)),
        13: sized(2, b"\x04\x03"),
        43: sized(1, b"\x03\x04"),
        51: sized(2, share),
    }
    body = b"\x03\x03" + bytes(32) + sized(1, b"") + sized(2, b"\x13\x02") + sized(1, b"\0")
    body += sized(2, b"".join(kind.to_bytes(2) + sized(2, content) for kind, content in extensions.items()))
    return b"\x16\x03\x01" + sized(2, b"\x01" + sized(3, body))


@WITH_RUSTLS
@pytest.mark.parametrize(
    "groups", ["001d", "001d 0017 0018 0019 001e", "001d 11ec"], ids=["alone", "as Java", "post-quantum"]
)
def test_rustls_uses_the_key_share_that_the_client_sent(tmp_path, groups):
    ensure_dev_pki(tmp_path, int(time.time() * 1000))
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        transport = transport_of("rustls", ours, tmp_path)
        theirs.sendall(hello(groups))
        with pytest.raises(WouldBlock):
            transport.handshake()
        assert transport.engine == "rustls"
