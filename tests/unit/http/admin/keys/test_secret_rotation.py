"""The route of secrets: the right that it takes, and an answer that shows an id at most."""

from __future__ import annotations

from rivven.api.permissions import Permission
from rivven.http.admin.keys.secret_rotation import routes
from rivven.http.admin.routes import UNSAFE, AdminRequest
from rivven.identity.authenticator import Authenticated
from rivven.keys.secrets import RotatedSecret
from rivven.rights.authorizer import Subject
from rivven.rights.request_access import Access
from rivven.types import Operation, Principal
from tests.unit.rights.chains import new_chain


class Secrets:
    """Rotates whatever it is asked to."""

    async def rotate(self, name: str) -> RotatedSecret:
        return RotatedSecret(name, "aa", 2)


async def test_secret_rotation_route_responds_and_is_audited() -> None:
    async def review(_call, name):
        return [f"about {name}"]

    [row] = routes(Secrets(), review)
    subject = Subject(Principal("User", "alice"), "10.0.0.1")
    access = Access(subject, new_chain({}))
    call = AdminRequest(subject, Authenticated(subject.principal), access, {"name": "token-hash"}, 1, "r")
    answer = await row.handler(call)
    assert answer.model_dump() == {
        "name": "token-hash",
        "key_id": "aa",
        "kept": 2,
        "warnings": ["about token-hash"],
    }
    assert row.permission == Permission(Operation.ALTER) and row.method in UNSAFE
    assert (row.audited, row.target) == ("key_change", "secret:{name}")
