"""Routes that show the active Cedar policies. Policies are changed only in their directory."""

from __future__ import annotations

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.pages import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, Route
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.cedar.validated_policies import Policy
from rivven.rights.chain import AuthorizerChain
from rivven.types import Operation


class PolicyInfo(BaseModel):
    """One active Cedar policy."""

    id: str = Field(description="Its @id, as decisions name it.")
    effect: str = Field(description="permit or forbid.")
    file: str
    line: int = Field(description="The line of `file` it begins on, from 1.")
    text: str


def routes(chain: AuthorizerChain) -> list[Route]:

    async def listing(call: AdminRequest) -> Listing[PolicyInfo]:
        engines = chain.engines.values()
        found = [
            policy for engine in engines if isinstance(engine, CedarAuthorizer) for policy in engine.policies
        ]
        return page(found, lambda policy: policy.id, _shown, call.query)

    return [
        Route(
            "GET",
            "/v1/policies",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            listing,
            "Cedar policies in force; none where Cedar does not decide",
            Listing[PolicyInfo],
            query=PageQuery,
        ),
    ]


def _shown(policy: Policy) -> PolicyInfo:
    return PolicyInfo(
        id=policy.id,
        effect="permit" if policy.permits else "forbid",
        file=policy.file,
        line=policy.line,
        text=policy.text,
    )
