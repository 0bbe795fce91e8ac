"""A connection that tests share is not used again after it has failed."""

import socket
from contextlib import closing

import pytest

from rivven.protocol.api import ApiKey
from rivven.protocol.messages import ApiVersionsRequest
from tests.conformance.wire import Closed, Wire, frame
from tests.shipped.connection import Connection

REQUEST = ApiKey.API_VERSIONS, 0, ApiVersionsRequest()


@pytest.mark.parametrize("failure", [TimeoutError, Closed])
def test_failed_connection_sends_nothing_more_and_the_next_test_gets_a_new_one(monkeypatch, failure):
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        Wire(Connection(f"127.0.0.1:{listener.getsockname()[1]}")) as shared,
        closing(listener.accept()[0]) as first,
    ):
        listener.settimeout(20)
        if failure is Closed:
            first.shutdown(socket.SHUT_WR)
        for _ in range(2):
            with pytest.raises(failure):
                shared.call(*REQUEST, timeout=0.01 if failure is TimeoutError else 20)

        monkeypatch.setenv("PYTEST_CURRENT_TEST", "test_next (call)")
        correlation = shared.send(*REQUEST)
        with closing(listener.accept()[0]) as second:
            assert second.recv(1000) == frame(*REQUEST, correlation)
        with first.makefile("rb") as sent:
            assert len(sent.read()) == len(frame(*REQUEST))
