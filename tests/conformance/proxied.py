"""A client that connects from a loopback address of its choice, and may begin like a proxy."""

from __future__ import annotations

import socket

from tests.conformance.client import Client
from tests.conformance.wire import TIMEOUT_S
from tests.shipped.connection import Connection


def connect_from(source: str, connection: Connection) -> socket.socket:
    host, _, port = connection.bootstrap.rpartition(":")
    return socket.create_connection((host, int(port)), TIMEOUT_S, source_address=(source, 0))


class ClientFrom(Client):
    """Sends `header` first, then shakes hands and logs in as far as `connection` asks for that."""

    def __init__(self, source: str, connection: Connection, header: bytes = b"") -> None:
        self.session_lifetime_ms = 0
        self.sock = connect_from(source, connection)
        try:
            self.sock.sendall(header)
            if connection.ca is not None:
                self.sock = connection.ssl_context().wrap_socket(self.sock, server_hostname="localhost")
            if connection.account is not None:
                self.login(connection.account, connection.mechanism)
        except BaseException:
            self.close()
            raise
