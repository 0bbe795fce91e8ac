"""Routes that show the active Cedar policies. Policies are changed only in their directory."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.resource_name_listing import NameSource, look_up_for_caller, names_visible_to_caller
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route, tenant_only_list
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.cedar.unknown_names import denied_principals, unknown_names
from rivven.rights.cedar.validated_policies import Policy
from rivven.types import Operation


class PolicyInfo(BaseModel):
    """One active Cedar policy."""

    id: str = Field(description="Its @id, as decisions name it.")
    effect: str = Field(description="permit or forbid.")
    file: str
    line: int = Field(description="The line of `file` it begins on, from 1.")
    text: str
    warnings: list[str] = Field(description="The ids and names in it that match nothing.")
    left_out: list[str] = tenant_only_list("For a forbid: says which tenants it does not reach.")


def active_policies(chain: AuthorizerChain) -> dict[str, Policy]:
    """The Cedar policies in force, by id."""
    engines = (engine for engine in chain.engines.values() if isinstance(engine, CedarAuthorizer))
    return {policy.id: policy for engine in engines for policy in engine.policies}


def routes(chain: AuthorizerChain, names: NameSource) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, PageQuery]) -> Listing[PolicyInfo]:
        found = active_policies(chain)
        shown = page(found.values(), lambda policy: policy.id, _policy_info, call.query)
        denied = {each for item in shown.items for each in denied_principals(found[item.id])}
        looked_up = await look_up_for_caller(call, names, denied)
        known = replace(names_visible_to_caller(call, names), looked_up=looked_up)
        for item in shown.items:
            policy = found[item.id]
            item.warnings = unknown_names(policy, known)
            if not policy.permits:
                item.left_out = known.left_out_by_denial(":".join(policy.principal.uid or ()))
            await asyncio.sleep(0)  # The search for a similar name may take milliseconds.
        return shown

    return [
        Route(
            "GET",
            "/v1/policies",
            Reach.OPERATOR,
            Permission(Operation.DESCRIBE),
            listing,
            "The active Cedar policies; none if Cedar is not an authorizer",
            Listing[PolicyInfo],
            query=PageQuery,
        ),
    ]


def _policy_info(policy: Policy) -> PolicyInfo:
    return PolicyInfo(
        id=policy.id,
        effect="permit" if policy.permits else "forbid",
        file=policy.file,
        line=policy.line,
        text=policy.text,
        warnings=[],
    )
