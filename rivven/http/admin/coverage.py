"""Decides what a request leaves out of the tenant or the cluster for which it was given.

ACLs and data rules belong to one namespace, and nothing of the root holds in a tenant, except the revocation
of a certificate. So a request covers less than it seems to in two cases:

- it names only a tenant, and acts in the namespace `default`;
- it acts in the root of a cluster that has tenants.

A request that names a namespace covers just that, and leaves nothing out. A caller who may not list the
tenants or namespaces is told that there may be others, and never whether there are any in a tenant.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from rivven.api.permissions import Reach
from rivven.api.realm_security import Realm
from rivven.cluster.metadata.revocations import JWT_ID, JWT_SUBJECT, Revocation, issuer_key
from rivven.cluster.metadata.tenants.idp_issuers import IdpIssuers
from rivven.cluster.metadata.tenants.realms import DEFAULT_NAMESPACE, Realms
from rivven.http.admin.routes import AdminRequest
from rivven.rights.request_access import Access
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_shared.names.coverage import Restriction, describe_namespaces_left_out, describe_tenants_left_out


def is_for_whole_tenant(call: AdminRequest) -> bool:
    """Whether the path, or else the login, names a tenant and no namespace."""
    if call.realm is None:
        return False
    if "tenant" in call.path:
        return "namespace" not in call.path
    return "/" not in call.identity.principal.realm


def may_describe(call: AdminRequest, realm: Realm) -> bool:
    """Whether the caller has Describe on its tenant, or on one of its namespaces. Nothing is audited."""
    reach = Reach.TENANT if realm is realm.tenant else Reach.NAMESPACE
    if realm.gate_for(reach, call.identity.principal, call.identity.credential) is realm.closed_gate:
        return False
    subject = replace(call.subject, principal=replace(call.subject.principal, realm=realm.name))
    return Access(subject, realm.chain).sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)


def may_list_tenants(call: AdminRequest) -> bool:
    return call.realm is None and call.access.sees(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)


def find_left_out(call: AdminRequest, what: Restriction, tenants: Collection[str]) -> list[str]:
    """Says what a denial or a mask leaves out, if it is stored where the request acts.

    `tenants` are those of the cluster. There is one sentence, or none if nothing is left out.
    """
    if (realm := call.realm) is None:
        visible = tenants if may_list_tenants(call) else None
        return [describe_tenants_left_out(what, visible)] if tenants else []
    if not is_for_whole_tenant(call):
        return []
    if not may_describe(call, realm.tenant):
        return [describe_namespaces_left_out(what, realm.name, None)]
    namespaces = realm.metadata.root.image.realms.namespaces_of(realm.tenant.name)
    others = [each.name for each in namespaces if each.name != realm.name and not each.erasing]
    return [describe_namespaces_left_out(what, realm.name, others)] if others else []


def find_left_out_by_revocation(call: AdminRequest, entry: Revocation, realms: Realms) -> list[str]:
    """Names the tenants that may still accept a JWT which the operator revokes, since they trust its issuer.

    The caller has Alter on the cluster, and so may list the tenants.
    """
    if call.realm is not None or entry.kind not in (JWT_ID, JWT_SUBJECT):
        return []
    wanted = issuer_key(entry.kind, entry.issuer)
    trusting = {
        tenant
        for tenant in realms.tenants
        for issuer in realms.images[tenant].of(IdpIssuers).by_name
        if wanted in ("", issuer_key(entry.kind, issuer))
    }
    return [describe_tenants_left_out("revocation", trusting)] if trusting else []


def find_namespaces_with_rules(tenant: Realm) -> list[str]:
    """Returns the namespaces that may have roles or ACLs of their own, and `default` for the rest."""
    realms = tenant.metadata.root.image.realms
    return sorted(
        each.name
        for each in realms.namespaces_of(tenant.name)
        if not each.erasing
        and (realms.images[each.name].has_changed or each.name.endswith(f"/{DEFAULT_NAMESPACE}"))
    )
