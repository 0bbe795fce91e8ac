"""The route that makes all nodes forget a user's refused passwords, once the account is unlocked."""

from __future__ import annotations

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.http.admin.services import AdminServices
from rivven.http.relay.refusal_question import ClearRefusals
from rivven.types import Operation


class ClearedRefusals(BaseModel):
    """What the nodes have forgotten."""

    cleared: int = Field(description="The refused passwords that were forgotten, summed over the nodes.")
    nodes: list[int] = Field(description="The nodes that now remember none for this name.")
    silent_nodes: list[int] = Field(description="The nodes that did not answer.")


def routes(services: AdminServices) -> list[AnyRoute]:

    async def clear(call: AdminRequest) -> ClearedRefusals:
        """The name is the login or the principal's name, in any letter case. This works without a quorum."""
        if services.lookup.provider is None:
            raise Problem(422, "this node has no password provider, and local passwords are always checked")
        replies = await services.questions.ask_all(ClearRefusals(call.path["name"]), try_down=True)
        result = ClearedRefusals(
            cleared=sum(replies.answers.values()),
            nodes=list(replies.answers),
            silent_nodes=list(replies.missing),
        )
        call.outcome = {"cleared": result.cleared, "silent_nodes": list(map(str, result.silent_nodes))}
        return result

    return [
        Route(
            "POST",
            "/v1/users/{name}/clear-refusals",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            clear,
            "Let all nodes ask the password provider again about a user's refused passwords",
            ClearedRefusals,
            audited="session_change",  # A `user_change` that leaves the metadata alone counts as no change.
            action="clear-refusals",
            target="user:{name}",
            facts=lambda call: call.outcome,
        )
    ]
