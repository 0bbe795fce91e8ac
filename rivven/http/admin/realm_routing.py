"""Finds the realm in which a request of the Admin API acts, and the gate that authorises it.

Each realm has its own gate (`api.authorization_gate`), which applies its access rules.

A route (`row`) with `in_realms` has one handler and up to three paths. Its plain path means the caller's
own realm. The same path under ``/v1/tenants/{tenant}`` or ``.../namespaces/{namespace}`` names a realm.

A tenant means the same in a login and in a path: the tenant itself, and its namespace `default` for all that
only namespaces have, as in a Kafka login.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from pydantic import BaseModel

from rivven.api.authorization_gate import Gate
from rivven.api.permissions import Filter, Open, Permission, Reach, Self_
from rivven.api.realm_security import BOUND_KINDS, LiveRealms, Realm
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Handler, Raw, forbidden_problem
from rivven.identity.authenticator import Credential
from rivven.protocol.namespaces import ROOT_TRANSLATION, Translation, tenant_of
from rivven.rights.authorizer import Action, Decision, Subject
from rivven.rights.authorizer_chain import WALL
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_shared.realms import data_realm

PREFIXES = ("/v1/tenants/{tenant}", "/v1/tenants/{tenant}/namespaces/{namespace}")

_PREFIXED = re.compile("/v1/tenants/(?P<tenant>[^/]+)(?:/namespaces/(?P<namespace>[^/]+))?(?=/)")


class RequestRealm(NamedTuple):
    """Where and how a request is authorised: the gate, the caller, the permission, and
    the tenant or namespace.

    `AdminRequest` explains the last three fields.
    """

    gate: Gate
    subject: Subject
    rule: Permission | Open | Self_ | Filter
    realm: Realm | None = None
    chosen: str = ""
    translation: Translation | None = None


def realm_paths(row: AnyRoute) -> list[str]:
    """Returns a route's additional paths, under ``/v1/tenants/{tenant}`` and under a tenant's namespaces."""
    if not row.in_realms or not row.path.startswith("/v1/") or "tenant" in row.parameters:
        return []
    return [prefix + row.path.removeprefix("/v1") for prefix in PREFIXES]


def split_realm_path(path: str) -> tuple[str, dict[str, str]]:
    """Split the tenant and namespace off a path. Returns the remaining path, and those two as parameters."""
    found = _PREFIXED.match(path)
    if found is None:
        return path, {}
    return "/v1" + path[found.end() :], {name: value for name, value in found.groupdict().items() if value}


def in_each_realm(of_root: list[AnyRoute], build: Callable[[Realm], list[AnyRoute]]) -> list[AnyRoute]:
    """Makes routes available in tenants and namespaces too. For each request, `build` makes the routes of the
    tenant or namespace in which the request acts.
    """

    async def handle(number: int, own: Handler[Any, Any], call: AdminRequest) -> BaseModel | Raw | None:
        return await (own if call.realm is None else build(call.realm)[number].handler)(call)

    return [
        replace(row, handler=partial(handle, number, row.handler), in_realms=True)
        for number, row in enumerate(of_root)
    ]


class RealmResolver:
    """Finds the tenant or namespace of a request, and the gate that authorises it, on the event loop.

    `root` is the gate for requests outside any tenant.
    """

    def __init__(self, root: Gate, realms: LiveRealms | None) -> None:
        self._root = root
        self._realms = realms

    def find(
        self, row: AnyRoute, subject: Subject, credential: Credential, path: Mapping[str, str]
    ) -> RequestRealm:
        """Returns the tenant or namespace in which a request acts, with its gate, as a `RequestRealm`.

        Raises the 403 problem, or 404 for an unknown namespace. The `realm` is None if the operator names
        one that does not exist.
        """
        # Realms are written "tenant" or "tenant/namespace". The operator's is the root, which is "".
        own, named = subject.principal.realm, ""
        if row.in_realms and "tenant" in path:
            if "/" in path["tenant"]:
                raise self._refusal(row, subject, "a tenant's name cannot contain a slash")
            named = "/".join(path[key] for key in ("tenant", "namespace") if key in path)
        if not own:
            return self._resolve_for_root_user(row, subject, named)
        if not row.in_realms:
            raise self._refusal(row, subject, "only the cluster's operator may use this route")
        if named and tenant_of(named) != tenant_of(own):
            raise self._refusal(row, subject, "the path names another tenant")
        chosen = named or own
        # A token that is bound to a namespace cannot leave it. If a route's only path is the tenant's, the
        # request is narrowed to that namespace.
        if "/" in own and credential.kind in BOUND_KINDS and chosen != own:
            if not row.admits_bound_tokens or "/" in chosen:
                raise self._refusal(row, subject, f"the token was made for {own} and is valid only there")
            chosen = own
        if _is_only_in_namespaces(row) or (row.for_tenant == "default unless named" and not named):
            chosen = data_realm(chosen)
        realm = self._realms.of(chosen) if self._realms else None
        acting = realm.tenant if realm and row.reach is Reach.TENANT else realm
        if realm is None or acting is None or not acting.active:
            raise not_found("there is no such namespace")
        gate = realm.gate_for(row.reach, subject.principal, credential)
        there = replace(subject, principal=replace(subject.principal, realm=chosen))
        return RequestRealm(gate, there, row.permission, acting, chosen, acting.translation)

    def _resolve_for_root_user(self, row: AnyRoute, subject: Subject, named: str) -> RequestRealm:
        realms = self._realms
        translation = ROOT_TRANSLATION if realms and realms.exist else None
        if not named:
            return RequestRealm(self._root, subject, row.permission, translation=translation)
        if row.operator is None:
            reason = "no right in the root acts inside a tenant"
            self._refusal(row, subject, reason)  # Audit only: its text would suggest an ACL.
            raise Problem(403, f"{reason}: log in as USER@TENANT/NAMESPACE")
        realm = realms.of(named) if realms else None
        acting = realm.tenant if realm and row.reach is Reach.TENANT else realm
        return RequestRealm(self._root, subject, row.operator, acting, named, translation)

    def _refusal(self, row: AnyRoute, subject: Subject, reason: str) -> Exception:
        """Audit a denial and return the 403 problem. Neither reveals whether the other tenant exists."""
        if self._root.trail is not None:
            operation = Operation.DESCRIBE if row.method == "GET" else Operation.ALTER
            decision = Decision.deny(f"{row.method} {row.path}: {reason}", engine=WALL, rule=WALL)
            self._root.trail.decided(subject, Action(operation, ResourceType.CLUSTER, CLUSTER_NAME), decision)
        return forbidden_problem()


def _is_only_in_namespaces(row: AnyRoute) -> bool:
    """Whether a route is about something that a tenant itself does not have."""
    if row.reach is Reach.DATA:
        return not isinstance(row.permission, Self_)
    return row.for_tenant == "default"
