"""Routes for the keys that sign audit checkpoints and, with encryption, certificates of erasure.

Only public keys pass through them.
"""

from __future__ import annotations

from collections.abc import Sequence

from pydantic import BaseModel

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.keys.operations import KeyService, Signing
from rivven.keys.public_keys import PublicKey
from rivven.types import Operation


class PublicKeyInfo(BaseModel):
    """A public key that signatures are checked with."""

    key_id: str
    pem: str
    current: bool


class PublicKeysInfo(BaseModel):
    """The public keys of one signer, the newest first; old ones stay for what they signed."""

    items: list[PublicKeyInfo]


class _Signers:
    """Finds the audit or erasure signer by name. With encryption, rotations wait for other key work."""

    def __init__(self, keys: KeyService | None, audit: Signing) -> None:
        self._keys = keys
        self._audit = audit

    async def public_keys(self, name: str) -> Sequence[PublicKey]:
        if self._keys is not None:
            return await self._keys.public_keys(name)
        return await self._require_audit_signer(name).public_keys()

    async def rotate(self, name: str) -> PublicKey:
        if self._keys is not None:
            return await self._keys.rotate_signing(name)
        return await self._require_audit_signer(name).rotate()

    def _require_audit_signer(self, name: str) -> Signing:
        if name != "audit":
            raise encryption_off_problem()
        return self._audit


def encryption_off_problem() -> Problem:
    """Returns the 501 problem for a key route on a broker without encryption at rest."""
    return Problem(501, "this broker does not encrypt: see storage.encryption")


def routes(keys: KeyService | None, audit: Signing) -> list[AnyRoute]:
    """Returns the routes for signing keys. `keys` is None without encryption."""
    signers = _Signers(keys, audit)

    async def public_keys(call: AdminRequest) -> PublicKeysInfo:
        found = await signers.public_keys(call.path["name"])
        return PublicKeysInfo(items=[_public_key_info(key) for key in found])

    async def rotate_signing(call: AdminRequest) -> PublicKeyInfo:
        return _public_key_info(await signers.rotate(call.path["name"]))

    return [
        Route(
            "GET",
            "/v1/keys/signing/{name}",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            public_keys,
            "Public keys that check audit checkpoints (audit) or, with encryption, certificates (erasure)",
            PublicKeysInfo,
        ),
        Route(
            "POST",
            "/v1/keys/signing/{name}/rotate",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            rotate_signing,
            "Sign with a new key from now on; the old public key is kept",
            PublicKeyInfo,
            status=201,
            audited="key_change",
            target="signing-key:{name}",
            facts=lambda _call: {"operation": "rotate"},
        ),
    ]


def _public_key_info(key: PublicKey) -> PublicKeyInfo:
    return PublicKeyInfo(key_id=key.key_id, pem=key.pem, current=key.current)
