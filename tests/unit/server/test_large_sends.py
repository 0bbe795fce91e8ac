"""rustls encrypts more than its usual share in one call only if the socket has room for it."""

import contextlib
import random
import sys
from collections import deque

import pytest

from rivven.server.transport import RECORD_BYTES, WouldBlock
from tests.skips import NO_ENGINE
from tests.unit.server.tls_links import Link, Server

rustls = pytest.importorskip("rivven.server.rustls", reason=NO_ENGINE)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells how much room a socket has")
def test_rustls_encrypts_no_extra_data_ahead_while_the_socket_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr(rustls, "SEND_BYTES", RECORD_BYTES)
    server, batches = Server(tmp_path), random.Random(1).randbytes(100_000)
    with Link(server, "rustls") as link:
        talk, send = link.connect(server.client_context()), link.transport.send
        sent = send(deque([memoryview(b"head"), memoryview(batches)]))
        assert sent > RECORD_BYTES and talk.read() == (b"head" + batches)[:sent]
        with pytest.raises(WouldBlock):
            while True:
                send(out := deque([memoryview(b"head"), memoryview(batches)]))
        sent = 0
        while not sent:
            talk.read()
            with contextlib.suppress(WouldBlock):
                sent = send(out)
        assert sent == RECORD_BYTES
