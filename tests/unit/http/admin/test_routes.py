"""A row that contradicts itself cannot be made."""

from __future__ import annotations

from typing import Any

import pytest
from pydantic import BaseModel

from rivven.api.permissions import Open, Permission, Reach, Self_
from rivven.http.admin.routes import AdminRequest, Route, fill_template
from rivven.types import Operation, ResourceType


class Body(BaseModel):
    name: str


async def nothing(_call: AdminRequest) -> None:
    return None


def row(**changes: Any) -> Route:
    options = {
        "method": "PUT",
        "path": "/v1/things/{name}",
        "reach": Reach.TENANT,
        "permission": Permission(Operation.ALTER, ResourceType.USER, "{name}"),
        "handler": nothing,
        "summary": "Change a thing",
        "status": 204,
        "audited": "user_change",
        "target": "user:{name}",
    }
    return Route(**(options | changes))  # type: ignore[arg-type]


def test_admin_route_declares_its_permission_and_its_audit_target() -> None:
    one = row()
    assert one.parameters == ("name",)
    assert one.named_target({"name": "{name}"}) == "user:{name}"
    assert isinstance(one.permission, Permission)
    assert fill_template(one.permission.name, {"name": "alice"}) == "alice"
    assert str(one.permission) == "alter on user {name}"
    assert str(Permission(Operation.DESCRIBE)) == "describe on the cluster"


def test_admin_route_cannot_be_declared_without_a_tenant_scope():
    with pytest.raises(TypeError, match="reach"):
        Route(method="GET", path="/v1/x", permission=Self_("x"), handler=nothing, summary="X", status=204)


def test_route_template_does_not_expand_placeholders_inside_values() -> None:
    assert fill_template("{a}/{b}", {"a": "{b}", "b": "x"}) == "{b}/x"


@pytest.mark.parametrize(
    "changes",
    [
        {"path": "v1/things"},
        {"path": "/v1/Things/{name}"},
        {"path": "/v1/things/{name"},
        {"audited": None},
        {"reach": Reach.OPEN},
        {"permission": Open("a probe")},
        {"request": Body},
        {"method": "GET"},
        {"method": "GET", "audited": None, "request": Body},
        {"status": 200},
        {"response": Body},
        {"target": "user:{other}"},
        {"permission": Permission(Operation.ALTER, ResourceType.USER, "{other}")},
        {"path": "/v1/things", "permission": Self_("x"), "target": "user:{name}"},
    ],
)
def test_self_contradictory_admin_route_is_refused(changes: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=r"/things|path"):
        row(**changes)
