"""The routes of keys over a key service that a test controls."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any
from uuid import UUID

from rivven.http.admin.keys import encryption_keys as module
from rivven.http.admin.routes import AdminRequest, Raw, Route
from rivven.identity.authenticator import Authenticated
from rivven.keys.inventory import KeyInventory, KnownKek, Stored, TopicKeyUse, take_inventory
from rivven.keys.operations import CertificateEntry, NotFound, Rewrapped, RewriteProgress, Rotated
from rivven.keys.public_keys import PublicKey
from rivven.keys.shredding.record import Erasure
from rivven.rights.authorizer import Subject
from rivven.rights.request_access import Access
from rivven.testing.authorizers import AllowAll
from rivven.types import Principal
from tests.unit.rights.chains import new_chain

ALICE = Principal("User", "alice")
TOPIC_ID = UUID(int=5)


class Keys:
    """Implements `KeyService` with what a test says."""

    def __init__(self) -> None:
        self.running: Erasure | None = None
        self.problem = ""
        self.asked: list[tuple[object, ...]] = []

    async def inventory(self) -> KeyInventory:
        sealed = {"t1": Stored(2, 200), None: Stored(1, 50)}
        topic = TopicKeyUse("orders", TOPIC_ID, "", True, "t1", {"t1": "k1"}, sealed, True, True)
        keks = [KnownKek("", "k1", "enabled", False, 7), KnownKek("", "k2", "enabled", True, 8)]
        return take_inventory("file", keks, [topic], "k2", ())

    async def rotate(self, name: str) -> Rotated:
        self.asked.append(("rotate", name))
        return Rotated(name, "k3", "k2", 4)

    async def rewrap(self) -> Rewrapped:
        return Rewrapped(4, 1, ("k1", "k2"))

    async def reencrypt(self, topic: str) -> RewriteProgress:
        if topic != "orders":
            raise NotFound("there is no such topic")
        return RewriteProgress(topic, TOPIC_ID, 10, 90, False)

    async def start_over(self, topic: str) -> str:
        self.asked.append(("start over", topic))
        return "t2"

    async def rewrites(self) -> Sequence[RewriteProgress]:
        return [RewriteProgress("orders", TOPIC_ID, 100, 0, True, "")]

    async def shred(self, topic: str, principal: str, *, accept_plaintext: bool, sees: Any) -> bytes:
        self.asked.append(("shred", topic, principal, accept_plaintext))
        return b'{"state":"complete"}\n'

    async def certificates(self) -> Sequence[CertificateEntry]:
        return [
            CertificateEntry("2", "b", "pending", "t", completed_by="1", problem="called off"),
            CertificateEntry("1", "a", "complete", "t", completes="2"),
        ]

    async def certificate(self, certificate_id: str) -> bytes:
        return json.dumps({"certificate_id": certificate_id}).encode()

    async def public_keys(self, name: str) -> Sequence[PublicKey]:
        return [PublicKey("aa", "PEM", True), PublicKey("bb", "PEM", False)]

    async def rotate_signing(self, name: str) -> PublicKey:
        self.asked.append(("sign", name))
        return PublicKey("cc", "PEM", True)


class Audit:
    """Implements `Signing` for a broker without keys of stored data."""

    async def public_keys(self) -> Sequence[PublicKey]:
        return [PublicKey("dd", "PEM", True)]

    async def rotate(self) -> PublicKey:
        return PublicKey("ee", "PEM", True)


class World:
    """The rows over a key service."""

    def __init__(self, keys: Keys | None) -> None:
        self.rows: dict[tuple[str, str], Route] = {
            (row.method, row.path): row for row in module.routes(keys, Audit())
        }
        self.last: AdminRequest | None = None

    async def __call__(
        self, method: str, path: str, parameters: dict[str, str] | None = None, /, **body: Any
    ) -> Any:
        row = self.rows[method, f"/v1/keys{path}"]  # type: ignore[index]
        subject = Subject(ALICE, "10.0.0.1")
        access = Access(subject, new_chain({"all": AllowAll()}))
        call = AdminRequest(subject, Authenticated(ALICE), access, parameters or {}, 1, "r")
        call.query = row.query() if row.query is not None else None
        call.body = row.request(**body) if row.request is not None else None
        self.last = call
        answer = await row.handler(call)
        return json.loads(answer.body) if isinstance(answer, Raw) else answer
