"""The rows about policies: those of the Cedar engine in the chain, page by page."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

from rivven.api.permissions import Permission
from rivven.http.admin.access.cedar_policies import routes
from rivven.http.admin.pagination import PageQuery
from rivven.http.admin.routes import AdminRequest
from rivven.identity.authenticator import Authenticated
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.request_access import Access
from rivven.testing.authorizers import AllowAll
from rivven.types import Operation
from rivven_shared.names.unknown_names import KnownNames
from tests.unit.rights.cedar.policy_world import authorizer, user
from tests.unit.rights.chains import new_chain


async def no_doubts(_denied):
    return {}


NO_NAMES = SimpleNamespace(known=lambda realm: KnownNames(), look_up=no_doubts)
POLICIES = """
@id("b") forbid(principal == User::"x", action, resource);
@id("a") permit(principal, action, resource);
"""


async def listed(chain: AuthorizerChain, **query: object) -> tuple[list[dict[str, object]], str | None]:
    [row] = routes(chain, NO_NAMES)
    subject = user()
    call = AdminRequest(
        subject,
        Authenticated(subject.principal),
        Access(subject, chain),
        {},
        0,
        "r",
        query=PageQuery(**query),  # type: ignore[arg-type]
    )
    answer = (await row.handler(call)).model_dump()  # type: ignore[union-attr]
    return answer["items"], answer["next"]


async def test_policies_route_lists_policies_in_order_of_their_ids(tmp_path: Path) -> None:
    chain = new_chain({"allow": AllowAll(), "cedar": authorizer(tmp_path, POLICIES)})
    items, more = await listed(chain)
    assert [(item["id"], item["effect"], item["line"]) for item in items] == [
        ("a", "permit", 3),
        ("b", "forbid", 2),
    ]
    assert items[0]["file"] == str(tmp_path / "a.cedar")
    assert str(items[0]["text"]).startswith('@id("a") permit')
    assert more is None
    items, more = await listed(chain, limit=1)
    assert ([item["id"] for item in items], more) == (["a"], "a")
    items, _ = await listed(chain, limit=1, after="a")
    assert [item["id"] for item in items] == ["b"]


async def test_policies_route_is_empty_when_cedar_is_not_in_the_chain() -> None:
    assert await listed(new_chain({"allow": AllowAll()})) == ([], None)


def test_policies_route_needs_describe_on_the_cluster() -> None:
    [row] = routes(new_chain({}), NO_NAMES)
    assert row.permission == Permission(Operation.DESCRIBE)
