"""Refuses the changes of the Admin API that a rehearsal does not make. Only a rehearsal imports this module.

A route that changes something is served only if it is known to stay within the node. So a new feature is
refused until somebody has decided about it here.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from rivven.app.outgoing_work import Work, refusal_of
from rivven.errors import OnlyARehearsal
from rivven.http.admin.routes import UNSAFE, AdminRequest, AnyRoute

OUTGOING: Final = {
    "/v1/bridge-exports": Work.BRIDGES,
    "/v1/bridges": Work.BRIDGES,
    "/v1/erasures": Work.ERASURES,
    "/v1/keys": Work.KEY_CHANGES,
    "/v1/tenants/{tenant}/erase": Work.ERASURES,
}
"""The paths under which changes are outgoing work. They count before `LOCAL`."""

LOCAL: Final = (
    "/v1/audit",
    "/v1/bridge-consents",
    "/v1/caches",
    "/v1/cluster",
    "/v1/debug",
    "/v1/deleted-topics",
    "/v1/exports",
    "/v1/groups",
    "/v1/imports",
    "/v1/marks",
    "/v1/quotas",
    "/v1/remote/verify",
    "/v1/revocations",
    "/v1/roles",
    "/v1/rules",
    "/v1/sessions",
    "/v1/sources",
    "/v1/tenants",
    "/v1/tokens",
    "/v1/topics",
    "/v1/transaction-deletions",
    "/v1/transactions",
    "/v1/transform-assignments",
    "/v1/transforms",
    "/v1/users",
    "/v1/wasm",
)
"""The paths under which changes stay within a single node."""


def lies_under(path: str, folder: str) -> bool:
    return f"{path}/".startswith(f"{folder}/")


def refusal_of_route(row: AnyRoute) -> str | None:
    """Returns why a rehearsal refuses the route, or None if it serves it."""
    if row.method not in UNSAFE:
        return None
    for folder, work in OUTGOING.items():
        if lies_under(row.path, folder):
            return refusal_of(work).message
    if any(lies_under(row.path, folder) for folder in LOCAL):
        return None
    return "this node is a rehearsal, which does not make this change"


def routes_of_rehearsal(rows: Sequence[AnyRoute]) -> list[AnyRoute]:
    """Returns the same table, in which the refused routes still check and audit their callers."""
    return [row if (why := refusal_of_route(row)) is None else _refusing(row, why) for row in rows]


def _refusing(row: AnyRoute, why: str) -> AnyRoute:
    async def refuse(_call: AdminRequest) -> None:
        raise OnlyARehearsal(why)

    return replace(row, handler=refuse)
