"""The routes of a tenant's RBAC policies and groupings, through which delegates manage part of its roles.

A policy is one permission of a role, and a grouping is one of its members. `features.tenants.rbac` decides.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING

from pydantic import Field

from rivven.api.permissions import Filter, Reach
from rivven.api.realm_security import LiveRealms
from rivven.cluster.metadata.tenants.realms import ChangeRules
from rivven.core.permission_actions import WordError, check_role_name, parse_member, parse_policy, policies_of
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.rights import cluster_right_shortcuts
from rivven.rights.authorizer import Action, Decision
from rivven.rights.explain import policies_name_role
from rivven.rights.rbac import ENGINE
from rivven.rights.roles import member_text
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_shared.names import never_matches
from rivven_shared.names.principals import why_principal_never_matches
from rivven_shared.names.resources import why_resource_never_matches

if TYPE_CHECKING:
    from rivven.features.tenants.rbac import TenantRules

ATTEMPTS = 8
"""The most attempts of an RBAC change while concurrent changes through other nodes invalidate its check."""

_ALTER = Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)


class TenantPolicy(Input):
    """An RBAC policy: permits a role one action on one object."""

    subject: str = Field(max_length=200, description="role:NAME.")
    object: str = Field(max_length=2_048, description="stream:acme/prod/orders, namespace:acme/*, ...")
    action: str = Field(max_length=100, description="stream.publish, ns.manage, rbac.view, ...")


class Grouping(Input):
    """An RBAC grouping: gives a role to a user or a group."""

    user: str = Field(max_length=2_048, description="user:NAME, which p:NAME also means, or group:NAME.")
    role: str = Field(max_length=200, description="role:NAME.")
    namespace: str | None = Field(
        default=None, min_length=1, max_length=30, description="The one namespace in which it holds."
    )


class RbacRoutes:
    """The handlers of the routes for RBAC policies and groupings."""

    def __init__(self, realms: LiveRealms) -> None:
        self._realms = realms

    async def policies(self, call: AdminRequest[object, PageQuery]) -> Listing[TenantPolicy]:
        def shown(row: tuple[str, str, str]) -> TenantPolicy:
            return TenantPolicy.model_construct(subject=row[0], object=row[1], action=row[2])

        found = self._decide_and_audit(call, Operation.RBAC_VIEW, lambda rules: list(rules.policies()))
        rows = {
            (f"role:{role}", text, action)
            for realm, role, permit in found
            for action, text in policies_of(realm, permit)
        }
        return page(rows, _paging_cursor, shown, call.query)

    async def groupings(self, call: AdminRequest[object, PageQuery]) -> Listing[Grouping]:
        def shown(row: tuple[str, str, str]) -> Grouping:
            return Grouping(role=f"role:{row[0]}", namespace=row[1] or None, user=member_text(row[2]))

        found = self._decide_and_audit(call, Operation.RBAC_VIEW, lambda rules: list(rules.groupings()))
        rows = [(role, realm.partition("/")[2], member) for realm, role, member in found]
        return page(rows, _paging_cursor, shown, call.query)

    async def change_policy(self, call: AdminRequest[TenantPolicy], *, add: bool) -> None:
        call.access.mark_self_service()  # The body may be refused before `_decide_and_audit` authorizes.
        body = call.body
        role, (realm, permit) = (
            _parse_role_name(body.subject),
            _parse_or_refuse(parse_policy, body.action, body.object),
        )
        if add and (doubt := why_resource_never_matches(permit.resource)):
            raise Problem(422, never_matches(doubt))
        await self._commit(
            call,
            Operation.RBAC_POLICY_MANAGE,
            lambda rules: (rules.add_policy if add else rules.remove_policy)(realm, role, permit),
        )

    async def change_grouping(self, call: AdminRequest[Grouping], *, add: bool) -> None:
        call.access.mark_self_service()
        body = call.body
        user = f"user:{body.user[2:]}" if body.user.startswith("p:") else body.user
        role, member = _parse_role_name(body.role), _parse_or_refuse(parse_member, user)
        if add and (doubt := why_principal_never_matches(member)):
            raise Problem(422, never_matches(doubt))
        realm = call.chosen if body.namespace is None else f"{call.path['tenant']}/{body.namespace}"
        await self._commit(
            call,
            Operation.RBAC_ASSIGNMENT_MANAGE,
            lambda rules: (rules.assign if add else rules.unassign)(realm, role, member),
        )

    async def _commit(
        self, call: AdminRequest, right: Operation, plan: Callable[[TenantRules], ChangeRules]
    ) -> None:
        assert call.realm is not None
        async with call.realm.tenant.parts.setdefault(RbacRoutes, asyncio.Lock()):
            for attempt in range(1, ATTEMPTS + 1):
                try:
                    await call.submit(call.realm.metadata.root, self._decide_and_audit(call, right, plan))
                    return
                except RivvenError as error:
                    if error.code is not ErrorCode.CONCURRENT_TRANSACTIONS or attempt == ATTEMPTS:
                        raise
                await asyncio.sleep(0.02 * attempt)  # This node may not have the other change yet.

    def _decide_and_audit[Parsed](
        self, call: AdminRequest, right: Operation, ask: Callable[[TenantRules], Parsed]
    ) -> Parsed:
        """Runs `ask` on the tenant's current permissions, and audits the decision. Raises a 403."""
        from rivven.features.tenants.rbac import NotDelegated, TenantRules

        realm, subject = call.realm, call.subject
        assert realm is not None
        call.access.mark_self_service()
        if not realm.active:  # The tenant may have been deleted and recreated while this request waited.
            raise Problem(404, "there is no such tenant")

        def administers(name: str) -> bool:
            found = self._realms.of(name)
            return found is not None and found.chain.decide(subject, _ALTER).allowed

        named = partial(policies_name_role, realm.chain)
        realms, action = realm.metadata.root.image.realms, _ALTER._replace(operation=right)
        from_issuers = (
            (each.role, each.member) for each in realm.roles.bindings() if each.source == "issuer"
        )
        if denial := cluster_right_shortcuts.delegate_denial(realm.chain, subject, right):
            realm.chain.observer.decided(subject, action, denial)
            raise Problem(403, _REFUSALS[right])
        try:
            answer = ask(TenantRules(realms, realm.name, subject, administers, named, from_issuers))
        except NotDelegated as refusal:
            realm.chain.observer.decided(subject, action, Decision.deny(str(refusal), engine=ENGINE))
            raise Problem(403, _REFUSALS[right]) from None
        realm.chain.observer.decided(subject, action, Decision.allow("within its rights", engine=ENGINE))
        return answer


_ONLY_HELD = "you may give or take only what you hold, where you have {}; the audit log says why not"
_REFUSALS = {
    Operation.RBAC_VIEW: "you need rbac.view",
    Operation.RBAC_POLICY_MANAGE: _ONLY_HELD.format("rbac.policy.manage"),
    Operation.RBAC_ASSIGNMENT_MANAGE: _ONLY_HELD.format("rbac.assignment.manage"),
}


def _role_of_policy(call: AdminRequest[TenantPolicy]) -> str:
    return call.body.subject


def _role_of_grouping(call: AdminRequest[Grouping]) -> str:
    return call.body.role


def routes(realms: LiveRealms) -> list[AnyRoute]:
    on = RbacRoutes(realms)
    policies, groupings = "/v1/tenants/{tenant}/rbac/policies", "/v1/tenants/{tenant}/rbac/groupings"
    row = partial(Route, reach=Reach.NAMESPACE, in_realms=True, admits_bound_tokens=True)
    view = partial(row, permission=Filter("rbac.view on each object"), query=PageQuery)
    change = partial(row, status=204, audited="role_change", facts=lambda call: call.body.model_dump())
    policy = partial(
        change,
        permission=Filter("rbac.policy.manage, and all that the role permits"),
        request=TenantPolicy,
        names=_role_of_policy,
    )
    grouping = partial(
        change,
        permission=Filter("rbac.assignment.manage, and all that the role permits"),
        request=Grouping,
        names=_role_of_grouping,
    )
    add_policy, remove_policy = (partial(on.change_policy, add=add) for add in (True, False))
    assign, unassign = (partial(on.change_grouping, add=add) for add in (True, False))
    return [
        view(
            "GET",
            policies,
            handler=on.policies,
            summary="A tenant's policies",
            response=Listing[TenantPolicy],
        ),
        policy("POST", policies, handler=add_policy, summary="Add a policy to a role"),
        policy(
            "DELETE",
            policies,
            handler=remove_policy,
            summary="Remove a policy",
            revokes=True,
            has_dry_run=True,
        ),
        view(
            "GET", groupings, handler=on.groupings, summary="Who has which role", response=Listing[Grouping]
        ),
        grouping("POST", groupings, handler=assign, summary="Assign a role"),
        grouping(
            "DELETE", groupings, handler=unassign, summary="Revoke a role", revokes=True, has_dry_run=True
        ),
    ]


def _parse_role_name(text: str) -> str:
    if not text.startswith("role:"):
        raise Problem(422, f"a role must be written role:NAME, not {text!r}")
    return _parse_or_refuse(check_role_name, text.removeprefix("role:"))


def _parse_or_refuse[Parsed](parse: Callable[..., Parsed], *words: str) -> Parsed:
    try:
        return parse(*words)
    except WordError as error:
        raise Problem(422, str(error)) from None


def _paging_cursor(row: tuple[str, str, str]) -> str:
    """Returns a row's paging cursor. A long one is cut and ends in a digest, to fit the limit of `after`."""
    key = " ".join(row)
    return key if len(key) <= 500 else key[:500] + sha256(ascii(key).encode()).hexdigest()
