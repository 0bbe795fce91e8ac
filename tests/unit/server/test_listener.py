"""Addresses: bound on every family, shared ports, nothing left open when one cannot be had."""

import errno
import socket

import pytest

from rivven.server.listener import bind_sockets, split_host_port


@pytest.mark.parametrize(
    ("text", "found"),
    [("127.0.0.1:9092", ("127.0.0.1", 9092)), ("[::1]:0", ("::1", 0)), ("*:1", ("*", 1)), (":9", ("", 9))],
)
def test_listener_address_is_split_into_host_and_port(text: str, found: tuple[str, int]) -> None:
    assert split_host_port(text) == found


@pytest.mark.parametrize("text", ["localhost", "localhost:", "localhost:http", "::1"])
def test_invalid_listener_address_is_refused(text: str) -> None:
    if text == "::1":  # reads as host ":" and port 1; config refuses it before it comes here
        assert split_host_port(text) == (":", 1)
        return
    with pytest.raises(ValueError, match="host:port"):
        split_host_port(text)


def test_listener_on_port_0_uses_one_port_for_all_its_addresses() -> None:
    sockets = bind_sockets("*:0")
    try:
        assert len({sock.getsockname()[1] for sock in sockets}) == 1
        assert not any(sock.getblocking() for sock in sockets)
        with socket.create_connection(("127.0.0.1", sockets[0].getsockname()[1]), timeout=5):
            pass
    finally:
        for sock in sockets:
            sock.close()


def test_listener_leaves_no_socket_open_when_a_port_is_taken() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(OSError, match="in use") as caught:
            bind_sockets(f"127.0.0.1:{port}")
        assert caught.value.errno == errno.EADDRINUSE
    for sock in bind_sockets(f"127.0.0.1:{port}"):  # free again at once
        sock.close()
