"""Networks of several nodes in one event loop, on real sockets."""

from __future__ import annotations

import asyncio
import contextlib
import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import cast

from rivven.audit.events import AuditEvent
from rivven.audit.trail import AuditTrail
from rivven.clock import SystemClock
from rivven.cluster.peer_interfaces import Buffers, Call, Peer, PeerCalls
from rivven.config.load import load
from rivven.config.value_types import parse_address
from rivven.core.agreed_clock import AgreedClock
from rivven.core.private_files import write_private
from rivven.core.tasks import Tasks
from rivven.peers.certificates import node_name
from rivven.peers.network import PeerNetwork
from rivven.peers.secret import new_secret
from rivven.tls import pki
from tests.shipped import authority
from tests.shipped.tls_engines import engine_of_this_run
from tests.unit.waiting import until

A, B = new_secret(), new_secret()
PATIENCE_S = 30


class Authority:
    """An operator's own authority."""

    def __init__(self, name: str = "ours") -> None:
        key = pki.make_key()
        own = pki.make_authority(pki.subject_name(name), key, datetime.now(UTC), timedelta(days=200))
        self.pem = pki.certificate_pem(own)
        self._authority = pki.Authority((own,), key)

    def issue(
        self, directory: Path, name: str, profile: str = "node", days: int = 90, also: tuple[str, ...] = ()
    ) -> dict[str, str]:
        """Write the files of a section `tls`, and return the section."""
        key = pki.make_key()
        request = pki.CertificateRequest(
            subject=pki.subject_name(name),
            names=tuple(map(pki.alternative_name, (name, *also))),
            profile=profile,
            lifetime=timedelta(days=days),
        )
        certificate = pki.certificate_pem(pki.issue(request, key, self._authority, datetime.now(UTC)))
        files = {"cert_path": certificate, "key_path": pki.key_pem(key), "ca_path": self.pem}
        for setting, content in files.items():
            write_private(directory / f"{name}.{setting}", content)
        return {setting: str(directory / f"{name}.{setting}") for setting in files}


def files_of(
    directory: Path,
    node_id: int,
    roots: list[authority.Authority],
    issuer: authority.Authority | None = None,
    **dates: float,
) -> dict[str, str]:
    """Writes the files of a section `tls`, and returns it. The first root is the default issuer."""
    name = node_name(node_id)
    certificate, key = (issuer or roots[0]).issue(name, dns=[name], **dates).write(directory, name)
    (directory / f"{name}.ca").write_bytes(b"".join(root.pem for root in roots))
    return {"cert_path": str(certificate), "key_path": str(key), "ca_path": str(directory / f"{name}.ca")}


class Node(SystemClock):
    """A network that echoes calls. It is its own roster, clock and audit trail."""

    def __init__(self, nodes: Nodes, node_id: int, secret: str, tls: dict[str, str] | None) -> None:
        self.id = node_id
        self.directory = nodes.directory / f"node-{node_id}"
        self.directory.mkdir(exist_ok=True)
        self.path = self.directory / "rivven.yaml"
        self.tls = tls
        self.engine = nodes.engines.get(node_id, engine_of_this_run())
        self.cluster_id = "ours"
        self.ahead_ms = 0
        self.refused: dict[int, str] = {}
        self.events: list[AuditEvent] = []
        self.callers: list[Peer] = []
        self._addresses = nodes.addresses
        self.configure(secret)
        self.clock = AgreedClock(self, clustered=True)
        self.network = PeerNetwork(load(self.path, {}), self.path, self.clock)
        self.links: PeerCalls = self.network
        for call in set(Call) - {Call.QUORUM}:
            self.links.serve(call, self._echo)

    def configure(self, *secrets: str) -> None:
        cluster: dict[str, object] = {"listener": {"bind": "127.0.0.1:0"}, "tls": self.tls}
        for key, secret in zip(("secret", "accepted_secret"), secrets, strict=False):
            (self.directory / key).write_text(secret + "\n")
            cluster[key] = f"file:{self.directory / key}"
        listeners = [{"name": "main", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"}]
        rest = {"data_dir": str(self.directory), "node": {"id": self.id}, "listeners": listeners}
        self.path.write_text(json.dumps({**rest, "server": {"tls_engine": self.engine}, "cluster": cluster}))

    async def ask(self, node_id: int, request: bytes = b"ping", call: Call = Call.SUBMIT) -> bytes:
        return bytes(await self.links.call(node_id, call, [request], PATIENCE_S))

    async def reports(self, words: str) -> None:
        await until(lambda: any(words in event.reason for event in self.events))

    async def _echo(self, peer: Peer, request: memoryview) -> Buffers:
        self.callers.append(peer)
        return [request]

    def now_ms(self) -> int:
        return super().now_ms() + self.ahead_ms

    def event(self, event: AuditEvent) -> None:
        self.events.append(event)

    def hello(self) -> bytes:
        return b"I am %d" % self.id

    def address_of(self, node_id: int) -> str | None:
        return self._addresses.get(node_id)

    def refusal(self, peer: Peer) -> str | None:
        return self.refused.get(peer.node_id)


class Cable:
    """Forwards bytes to an address and records them. `cut` silences the present connections for ever."""

    def __init__(self, target: str) -> None:
        self.target = target
        self.recorded = bytearray()
        self.connections = 0
        self.ended = 0
        self._cut = 0
        self._tasks = Tasks()

    async def __aenter__(self) -> Cable:
        self._server = await asyncio.start_server(self._accepted, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        await self._tasks.cancel_all()

    def cut(self) -> None:
        self._cut = self.connections

    def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        task = self._tasks.spawn(self._join(self.connections, reader, writer), "cable")
        task.add_done_callback(lambda _: writer.close())

    async def _join(self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection(*parse_address(self.target))
            with contextlib.closing(far_writer):
                await asyncio.gather(
                    self._copy(number, reader, far_writer), self._copy(number, far_reader, writer)
                )
        self.ended += 1

    async def _copy(self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                self.recorded += data
                if number > self._cut and not writer.is_closing():
                    writer.write(data)
        if number > self._cut:
            writer.close()


class Nodes(contextlib.AsyncExitStack):
    """Starts nodes, and closes them at its end."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.addresses: dict[int, str] = {}
        self.engines: dict[int, str] = {}

    def start(self, node_id: int, secret: str = A, tls: dict[str, str] | None = None) -> Node:
        node = Node(self, node_id, secret, tls)
        self.push_async_callback(node.network.close)
        node.network.bind()
        node.network.open(node, Tasks(), cast(AuditTrail, node))
        self.addresses[node_id] = node.links.address
        return node

    async def cable_to(self, node_id: int) -> Cable:
        cable = await self.enter_async_context(Cable(self.addresses[node_id]))
        self.addresses[node_id] = cable.address
        return cable
