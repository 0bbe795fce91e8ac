"""One server on either engine of TLS, and a client's end that the test drives without threads."""

import contextlib
import socket
import ssl
import time
from collections import deque
from functools import cached_property
from pathlib import Path

from rivven.config.tls import TlsConfig
from rivven.server.transport import TlsTransport, WouldBlock
from rivven.tls.contexts import context_of, note_server_name
from rivven.tls.dev_pki import ensure_dev_pki
from rivven.tls.engines import rustls_of
from rivven.tls.files import read_files

ENGINES = ("ssl", "rustls")


class Server:
    """The material of a listener, made as the broker makes it."""

    def __init__(self, directory: Path) -> None:
        ensure_dev_pki(directory, int(time.time() * 1000))
        self.ca, self._keys = directory / "ca.crt", directory / "keys"
        tls = TlsConfig(cert_path=directory / "server.crt", key_path=directory / "server.key")
        self.files = read_files(tls, "server.tls")
        self.context = context_of(tls, self.files)
        self.context.sni_callback = note_server_name
        self._tls = tls

    @cached_property
    def settings_for(self):
        """Only this needs rustls."""
        return rustls_of(self._tls, self.files, "server.tls")

    def client_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(self.ca)
        return context

    def hand_made(self, kind, link):
        """A client of `tls_records` whose handshake over `link` is done."""
        self._keys.unlink(missing_ok=True)
        return kind(link, self.ca, self._keys)


class Link:
    """The client's end. The server takes what is sent at once, in pieces whose sizes `cuts` gives."""

    def __init__(self, server: Server, engine: str, cuts=None, rooms=None) -> None:
        ours, self.socket = socket.socketpair()
        ours.setblocking(False)
        self.socket.setblocking(False)
        if engine == "ssl":
            self.transport = TlsTransport(ours, server.context)
        else:
            from rivven.server.rustls import RustlsTransport

            self.transport = RustlsTransport(ours, server.context, server.settings_for)
        self.cuts, self.rooms = cuts or (lambda: 1 << 16), rooms or (lambda: 1 << 16)
        self.open = False
        self.data = bytearray()
        self.ending: str | None = None
        self.error: ssl.SSLError | None = None

    def __enter__(self):
        return self

    def __exit__(self, *_) -> None:
        self.transport.close()
        self.socket.close()

    def sendall(self, content: bytes) -> None:
        at = 0
        while at < len(content) and not self.ending:
            at += self.socket.send(content[at : at + self.cuts()])
            self.serve()

    def recv(self, size: int) -> bytes:
        return self.socket.recv(size)

    def finish(self) -> tuple[bytes, str | None]:
        """End the stream without close_notify. Returns the server's plaintext and how it saw the end."""
        self.socket.shutdown(socket.SHUT_WR)
        self.serve()
        return bytes(self.data), self.ending

    def serve(self) -> None:
        """Call the transport as a loop would: only while the socket or `pending` announces something."""
        while not self.ending and (self._readable() or (self.open and self.transport.pending())):
            try:
                if not self.open:
                    self.transport.handshake()
                    self.open = True
                    continue
                buffer = memoryview(bytearray(self.rooms()))
                size = self.transport.receive_into(buffer)
                self.data += buffer[:size]
                self.ending = None if size else "ended"
            except WouldBlock:
                pass
            except ssl.SSLError as error:
                self.ending, self.error = "refused", error

    def _readable(self) -> bool:
        with contextlib.suppress(BlockingIOError):
            self.transport.socket.recv(1, socket.MSG_PEEK)
            return True
        return False

    def connect(self, context: ssl.SSLContext, name: str | None = "localhost", change=None) -> Talk:
        """The handshake of OpenSSL's client. `change` may alter each flight. Raises ssl.SSLError."""
        talk = Talk(self, context, name)
        for flight in range(4):
            with contextlib.suppress(ssl.SSLWantReadError):
                talk.tls.do_handshake()
            sent = talk.outgoing.read()
            self.sendall(change(flight, sent) if change else sent)
            talk.listen()
        return talk


class Talk:
    """OpenSSL's client on a link."""

    def __init__(self, link: Link, context: ssl.SSLContext, name: str | None) -> None:
        self._link, self._incoming, self.outgoing = link, ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self.outgoing, server_hostname=name)

    def listen(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while heard := self._link.recv(1 << 20):
                self._incoming.write(heard)

    def records(self, data: bytes) -> bytes:
        self.tls.write(data)
        return self.outgoing.read()

    def read(self) -> bytes:
        self.listen()
        found = bytearray()
        with contextlib.suppress(ssl.SSLWantReadError):
            while piece := self.tls.read(1 << 16):
                found += piece
        return bytes(found)

    def echoes(self) -> bool:
        """Whether data passes in both directions."""
        self._link.sendall(self.records(b"ping"))
        self._link.transport.send(deque([memoryview(b"pong")]))
        return self._link.data.endswith(b"ping") and self.read() == b"pong"
