"""The route that rotates the broker's secrets, with encryption on or off. It never shows them."""

from __future__ import annotations

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.keys.secrets import RotatedSecret, SecretService
from rivven.types import Operation


class RotatedSecretInfo(BaseModel):
    """Describes a broker secret that has just been rotated. The new secret is in effect, and is not shown."""

    name: str
    key_id: str = Field(description="Of token-hash: tells its keys apart; empty otherwise.")
    kept: int = Field(description="Of token-hash: older keys that still count.")


def routes(service: SecretService) -> list[AnyRoute]:

    async def rotate(call: AdminRequest) -> RotatedSecretInfo:
        made: RotatedSecret = await service.rotate(call.path["name"])
        return RotatedSecretInfo(name=made.name, key_id=made.key_id, kept=made.kept)

    return [
        Route(
            "POST",
            "/v1/keys/secrets/{name}/rotate",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            rotate,
            "Rotate token-hash, scram-decoy, token-signing, mask-token, wasm-signing, bridge-sealing or "
            "record-erasure",
            RotatedSecretInfo,
            status=201,
            audited="key_change",
            target="secret:{name}",
            facts=lambda _call: {"operation": "rotate"},
        )
    ]
