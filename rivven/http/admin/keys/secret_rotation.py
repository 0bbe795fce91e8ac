"""The route that rotates the broker's secrets, with encryption on or off. It never shows them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.keys.secrets import RotatedSecret, SecretService
from rivven.types import Operation

RotationReview = Callable[[AdminRequest, str], Awaitable[list[str]]]
"""Returns what a rotation of the named secret would do to stored records."""


class RotatedSecretInfo(BaseModel):
    """Describes a broker secret that has just been rotated. The new secret is in effect, and is not shown."""

    name: str
    key_id: str = Field(description="Of token-hash: tells its keys apart; empty otherwise.")
    kept: int = Field(description="Of token-hash: older keys that still count.")
    warnings: list[str] = Field(default=[], description="What the rotation does to stored records.")


def routes(service: SecretService, review: RotationReview) -> list[AnyRoute]:

    async def rotate(call: AdminRequest) -> RotatedSecretInfo:
        warnings = await review(call, call.path["name"])
        made: RotatedSecret = await service.rotate(call.path["name"])
        return RotatedSecretInfo(name=made.name, key_id=made.key_id, kept=made.kept, warnings=warnings)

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
