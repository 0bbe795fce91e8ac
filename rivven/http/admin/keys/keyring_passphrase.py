"""The route by which every node takes over its keyring's passphrase. No passphrase passes through it."""

from __future__ import annotations

from dataclasses import asdict

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.keys.erasures import NeedsKeys
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.keys.operations import KeyOperationRefused, KeyService
from rivven.types import Operation


class PassphraseRequest(Input):
    """Asks every node to seal its keyring with the passphrase that its configuration names now."""

    remove: bool = Field(default=False, description="Unseal them; the configuration must name no passphrase.")


class KeyringInfo(BaseModel):
    """What became of one node's keyring."""

    node: int
    keyring: str = Field(description="Its path.")
    passphrase: str = Field(description="The reference that has opened it afresh; empty if it is unsealed.")
    changed: bool
    problem: str = Field(description="Why it may not open with what the configuration names; else empty.")
    away: bool = Field(description="The node has not answered.")


class KeyringsInfo(BaseModel):
    """The keyrings of all nodes. Check each `problem`."""

    items: list[KeyringInfo]


def route(needs_keys: NeedsKeys) -> AnyRoute:
    @needs_keys
    async def take_over(keys: KeyService, call: AdminRequest[PassphraseRequest]) -> KeyringsInfo:
        found = await keys.take_over_passphrase(remove=call.body.remove)
        if all(each.problem for each in found):
            raise KeyOperationRefused("; ".join(f"node {each.node}: {each.problem}" for each in found))
        return KeyringsInfo(items=[KeyringInfo(**asdict(each)) for each in found])

    return Route(
        "POST",
        "/v1/keys/passphrase",
        Reach.OPERATOR,
        Permission(Operation.ALTER),
        take_over,
        "Encrypt every node's keyring with the passphrase that its configuration names now",
        KeyringsInfo,
        request=PassphraseRequest,
        audited="key_change",
        target="keyring",
        facts=lambda call: {"operation": "remove passphrase" if call.body.remove else "set passphrase"},
    )
