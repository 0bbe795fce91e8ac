"""Dials a node's port for peers, and logs in by hand."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec

from rivven.config.tls import CertificatePair
from rivven.config.value_types import parse_address
from rivven.peers.certificates import Certificates
from rivven.peers.credentials import PeerCredentials
from rivven.peers.framed_socket import ALIVE, HEADER, LOGIN
from rivven.peers.login import VERSIONS, LoginHello, Transcript
from rivven.peers.secret import Secret
from rivven.tls.files import read_authorities, read_pair
from tests.unit.peers.nodes import A, Node, Nodes


def credentials(node_id: int, secret: str = A, tls: dict[str, str] | None = None) -> PeerCredentials:
    given = None
    if tls is not None:
        pair = CertificatePair(cert_path=Path(tls["cert_path"]), key_path=Path(tls["key_path"]))
        given = Certificates(read_pair(pair, "tls"), read_authorities(Path(tls["ca_path"]), "tls"))
    return PeerCredentials(node_id, ec.generate_private_key(ec.SECP256R1()), {"": Secret(secret)}, given)


class End:
    """One end of a TLS connection, whose frames the test writes by hand."""

    def __init__(self, nodes: Nodes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        nodes.callback(lambda: self.writer.transport.abort())  # It also keeps the writer alive.

    def send(self, body: bytes, kind: int = LOGIN, code: int = 0) -> None:
        self.writer.write(HEADER.pack(len(body), kind, code, 1) + body)

    async def frame(self) -> tuple[int, bytes]:
        size, kind, _, _ = HEADER.unpack(await self.reader.readexactly(HEADER.size))
        return await self.frame() if kind == ALIVE else (kind, await self.reader.readexactly(size))

    async def body(self) -> bytes:
        return (await self.frame())[1]

    async def rest(self) -> list[tuple[int, bytes]]:
        """The frames until the connection closes."""
        frames = []
        with contextlib.suppress(asyncio.IncompleteReadError, OSError):
            while True:
                frames.append(await self.frame())
        return frames

    async def prove(
        self, node: Node, own: PeerCredentials, role: bytes = b"client", **changes: object
    ) -> bytes:
        hello = LoginHello(
            VERSIONS, own.node_id, "ours", node.now_ms(), bytes(32), own.public_key, b"hello", False
        )
        for name, value in changes.items():
            setattr(hello, name, value)
        return Transcript(own.certificate, self.certificate, await self.body()).prove(role, hello, own)


async def dial(nodes: Nodes, node: Node, context: ssl.SSLContext) -> End:
    return End(nodes, *await asyncio.open_connection(*parse_address(node.links.address), ssl=context))


async def logged_in(nodes: Nodes, node: Node, own: PeerCredentials | None = None, **changes: object) -> End:
    own = own or credentials(1)
    end = await dial(nodes, node, own.client.context)
    end.send(await end.prove(node, own, b"client", **changes))
    assert await end.body()
    return end
