"""Carries libldap's messages to a server and back, so that Rivven owns the socket, TLS and every deadline.

libldap's own networking cannot be bounded. Before 2.6.9 it waits for ever in a TLS handshake, unless it is
told to connect asynchronously, and from 2.5.15 and 2.6.5 on it then does not wait for the connection at all.
So libldap gets one end of a socket pair that never blocks, and only encodes and decodes. The calling thread
moves the bytes between the other end and the server. There is no further thread, and nothing outlives a call.
"""

from __future__ import annotations

import socket
import ssl
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import ldap

from rivven.plugins import isolate_tls_failures

_NOWHERE: Final = "ldapi://%2Fdev%2Fnull"
"""libldap connects to its URL by itself once it has lost its socket. Nobody can listen on this one."""

_CHUNK_BYTES: Final = 4096
"""Fits into an empty socket pair on every system."""

_CIPHERS: Final = "HIGH:!aNULL:@SECLEVEL=2"
"""For TLS 1.2. It is wider than for other services, because older directories lack AEAD with ECDHE."""


def connect(host: str, port: int, timeout_secs: float) -> socket.socket:
    server = socket.create_connection((host, port), timeout_secs)
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return server


def start_tls(server: socket.socket, host: str, ca_path: Path | None, timeout_secs: float) -> ssl.SSLSocket:
    """Verifies the certificate and its name. The time-out bounds the whole handshake."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    isolate_tls_failures(context)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(_CIPHERS)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate authority needs no root.
    if ca_path is None:
        context.load_default_certs()
    else:
        context.load_verify_locations(ca_path)
    server.settimeout(timeout_secs)
    return context.wrap_socket(server, server_hostname=host)


class Relay:
    """Begin a request with a method of `handle` that does not wait, and pass its id to `answer_to`."""

    def __init__(self, server: socket.socket, timeout_secs: float) -> None:
        self._server, self._timeout_secs = server, timeout_secs
        self._our_end, self._libldap_end = socket.socketpair()
        self._our_end.setblocking(False)
        self._libldap_end.setblocking(False)
        # libldap closes the descriptor that it gets. Ours only shows whether it has read everything.
        self.handle: Any = ldap.initialize(_NOWHERE, fileno=self._libldap_end.dup().detach())
        self.handle.set_option(ldap.OPT_REFERRALS, 0)  # To follow one, libldap would connect by itself.
        self.handle.set_option(ldap.OPT_DEREF, ldap.DEREF_NEVER)

    def answer_to(self, request_id: int) -> Any:
        """Returns the whole answer's entries. Raises LDAPError, or OSError, which includes TimeoutError."""
        deadline = time.monotonic() + self._timeout_secs
        while True:
            kind, entries, *_ = self.handle.result3(request_id, all=1, timeout=0)
            if kind is not None:
                return entries
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                raise TimeoutError
            self._server.settimeout(remaining)
            self._move_bytes()

    def _move_bytes(self) -> None:
        if request := _waiting_bytes(self._our_end):
            self._server.sendall(request)
        # libldap reads one message at a time, and the answer's last one may already wait for it.
        elif not _waiting_bytes(self._libldap_end, socket.MSG_PEEK):
            answer = self._server.recv(_CHUNK_BYTES)
            if not answer:
                raise ConnectionError("the server has closed the connection")
            self._our_end.sendall(answer)

    def unbind(self) -> None:
        """Tells the server that no more requests follow, if that takes no waiting."""
        with suppress(ldap.LDAPError, OSError):
            handle, self.handle = self.handle, None
            handle.unbind_ext()
            self._server.setblocking(False)
            self._server.send(_waiting_bytes(self._our_end))

    def close(self) -> None:
        """Sends nothing, and leaves the server's socket open."""
        if self.handle is not None:
            with suppress(ldap.LDAPError):
                self.handle.unbind_ext()  # The only way to make libldap close its descriptor.
        self._our_end.close()
        self._libldap_end.close()


def _waiting_bytes(end: socket.socket, flags: int = 0) -> bytes:
    try:
        return end.recv(_CHUNK_BYTES, flags)
    except BlockingIOError:
        return b""
