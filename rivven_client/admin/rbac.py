"""The calls of `Admin` about a tenant's policies and role memberships, and about the caller's own
identity."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, as_items, changes, make_async, reads
from rivven_client.admin.http import AdminApi
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_shared.admin_answers import Grouping, TenantPolicy


def realm_of_object(object_: str) -> str:
    """Returns the tenant or namespace that a policy's object lies in, or "" if it names none."""
    named = re.match("[a-z-]+:([a-z0-9-]+(/[a-z0-9-]+)?)(/|$)", object_)
    return named[1] if named else ""


class RbacApi:
    """Calls the Admin API's ``rbac`` routes, which manage a tenant's policies and role memberships.

    A membership holds where the login acts. Listings are limited to a namespace that the client has chosen.
    """

    def __init__(self, api: AdminApi) -> None:
        self.api = api
        self._namespace = api.realm.partition("/")[2]

    def policies(self) -> list[TenantPolicy]:
        wanted = (f"{self._namespace}/", "*/", "/") if self._namespace else ""
        found = rest.list_rbac_policies(self.api, self._tenant_of())
        return [each for each in found if (each["object"].partition("/")[2] + "/").startswith(wanted)]

    def groupings(self) -> list[Grouping]:
        found = rest.list_groupings(self.api, self._tenant_of())
        return [each for each in found if not self._namespace or each["namespace"] in (None, self._namespace)]

    def add(self, role: str, action: str, object_: str) -> None:
        body = {"subject": role, "action": action, "object": object_}
        rest.add_rbac_policy(self.api, self._tenant_of(object_), body=body)

    def remove(self, role: str, action: str, object_: str) -> None:
        body = {"subject": role, "action": action, "object": object_}
        rest.remove_rbac_policy(self.api, self._tenant_of(object_), body=body)

    def assign(self, role: str, member: str) -> None:
        rest.add_grouping(self.api, self._tenant_of(), body=self._grouping(role, member))

    def unassign(self, role: str, member: str) -> None:
        rest.remove_grouping(self.api, self._tenant_of(), body=self._grouping(role, member))

    def _grouping(self, role: str, member: str) -> Item:
        self.api.refuse_wider_token()
        if self.api.realm and not self._namespace:
            # This refuses a namespace's token, which the route would narrow to its namespace without a word.
            rest.whoami(self.api)
        return {"role": role, "user": member, "namespace": self.api.find_realm().partition("/")[2] or None}

    def _tenant_of(self, object_: str = "") -> str:
        """Returns the tenant of `object_`, or else the caller's. The broker validates it."""
        tenant = (realm_of_object(object_) or self.api.find_realm()).partition("/")[0]
        if not tenant:
            raise ClientFailed("policies belong to a tenant: log in as USER@TENANT", FailureKind.DENIED)
        return tenant


class RbacCalls(Calls):
    @reads
    def whoami(self) -> Item:
        """Returns your principal, tenant and namespace, as the broker sees them."""
        return dict(rest.whoami(self.api))

    @reads
    def rbac_policies(self) -> list[Item]:
        """The policies of your tenant that you may view."""
        return as_items(RbacApi(self.api).policies())

    @changes
    def add_policy(self, role: str, action: str, object_: str) -> None:
        """Allows a role an action on an object.

        For example: `add_policy("role:shipping", "stream.subscribe", "stream:acme/prod/orders")`.
        """
        RbacApi(self.api).add(role, action, object_)

    @changes
    def remove_policy(self, role: str, action: str, object_: str) -> list[int]:
        """Removes a policy. Returns the nodes that have not confirmed this."""
        rbac = RbacApi(self.api)
        rbac.remove(role, action, object_)
        return sorted(rbac.api.unheard)

    @reads
    def groupings(self) -> list[Item]:
        """Who has which role in your tenant, as far as you may view it."""
        return as_items(RbacApi(self.api).groupings())

    @changes
    def assign(self, role: str, member: str) -> None:
        """Gives a role to a user or group: `assign("role:shipping", "user:bob")`.

        It holds in the login's namespace, or with `tenant=` in the whole tenant. Unlike `grant`, it also
        works for a delegated administrator.
        """
        RbacApi(self.api).assign(role, member)

    @changes
    def unassign(self, role: str, member: str) -> list[int]:
        """Takes a role from a user or group. Returns the nodes that have not confirmed this."""
        rbac = RbacApi(self.api)
        rbac.unassign(role, member)
        return sorted(rbac.api.unheard)


class AwaitedRbacCalls:
    whoami = make_async(RbacCalls.whoami)
    rbac_policies = make_async(RbacCalls.rbac_policies)
    add_policy = make_async(RbacCalls.add_policy)
    remove_policy = make_async(RbacCalls.remove_policy)
    groupings = make_async(RbacCalls.groupings)
    assign = make_async(RbacCalls.assign)
    unassign = make_async(RbacCalls.unassign)
