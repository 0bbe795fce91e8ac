"""The routes of revocations: one spelling whatever was typed, refused when it could never match."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from pydantic import ValidationError

from rivven.api.permissions import Permission
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.revocations import Revocations
from rivven.http.admin.access import revocations
from rivven.http.admin.routes import AdminRequest
from rivven.identity.authenticator import Authenticated
from rivven.identity.oidc.issuers import Issuers
from rivven.identity.sessions import Sessions
from rivven.rights.authorizer import Subject
from rivven.rights.request_access import Access
from rivven.testing.authorizers import AllowAll
from rivven.types import Operation, Principal
from tests.unit.cluster.metadata.controller import do
from tests.unit.rights.chains import new_chain

ADMIN = Principal("User", "admin")
NOW_MS = 1_000


class World:
    """The routes over a machine that commits at once."""

    def __init__(self) -> None:
        self.machine = MetadataMachine(EffectiveBrokerConfigs(1, {}))
        metadata = SimpleNamespace(image=self.machine.image, submit=self.submit)
        authentication = SimpleNamespace(users=None, issuers=Issuers())
        services = SimpleNamespace(
            metadata=metadata, authentication=authentication, sessions=Sessions(), client_certificates=None
        )
        self.rows = {row.method: row for row in revocations.routes(services)}  # type: ignore[arg-type]

    async def submit(self, command: Any) -> Any:
        return do(self.machine, command, NOW_MS)

    async def __call__(self, method: str, entry: str = "", **body: Any) -> Any:
        row = self.rows[method]
        subject = Subject(ADMIN, "10.0.0.1")
        access = Access(subject, new_chain({"all": AllowAll()}))
        call = AdminRequest(subject, Authenticated(ADMIN), access, {"id": entry}, NOW_MS, "r")
        if row.query is not None:
            call.query = row.query()
        if row.request is not None:
            call.body = row.request(**body)
        return await row.handler(call)


async def test_revocation_routes_add_list_and_remove_a_revocation() -> None:
    world = World()
    added = await world(
        "POST", kind="certificate-serial", value="00:0A:3F", issuer="CN=CA", reason="lost", forget_after_ms=99
    )
    assert (added.value, added.issuer, added.revoked_at_ms, added.forget_after_ms) == (
        "a3f",
        "CN=CA",
        NOW_MS,
        99,
    )
    (listed,) = (await world("GET")).items
    assert listed.model_dump() == added.model_dump()
    await world("DELETE", added.id)
    assert (await world("GET")).items == []
    assert len(world.machine.image.of(Revocations)) == 0


async def test_revocation_treats_all_spellings_of_a_fingerprint_as_one() -> None:
    world = World()
    first = await world("POST", kind="certificate-fingerprint", value=":".join(["AB"] * 32))
    second = await world("POST", kind="certificate-fingerprint", value="ab" * 32)
    assert (first.id, first.value) == (second.id, "ab" * 32)


@pytest.mark.parametrize(
    "body",
    [
        {"kind": "password", "value": "x"},
        {"kind": "jwt-id"},
        {"kind": "jwt-id", "value": ""},
        {"kind": "jwt-id", "value": "x" * 3000},
        {"kind": "jwt-id", "value": "x", "other": 1},
        {"kind": "certificate-fingerprint", "value": "ab"},
        {"kind": "jwt-subject", "value": "a", "issued_before_ms": -1},
        {"kind": "jwt-subject", "value": "a", "issued_before_ms": 1_767_225_600},
        {"kind": "jwt-subject", "value": "a", "issued_before_ms": 20261226040000},
        {"kind": "jwt-id", "value": "a", "forget_after_ms": 1_767_225_600},
    ],
)
async def test_revocation_route_refuses_invalid_revocations(body: dict[str, Any]) -> None:
    with pytest.raises(ValidationError):
        await World()("POST", **body)


def test_revocation_routes_need_describe_to_list_and_alter_to_change() -> None:
    rows = World().rows
    assert rows["GET"].permission == Permission(Operation.DESCRIBE)
    assert {rows[method].permission for method in ("POST", "DELETE")} == {Permission(Operation.ALTER)}
