"""Routes that erase or delete a tenant, and that delete a namespace."""

from __future__ import annotations

from rivven.api.permissions import Permission, Reach
from rivven.audit.events import principal_text
from rivven.cluster.metadata.service import MetadataService
from rivven.features.tenants.routes.namespaces import AUDITED
from rivven.features.tenants.start import TenantsFeature
from rivven.http.admin.keys.erasures import JSON
from rivven.http.admin.routes import AdminRequest, AnyRoute, Raw, Route
from rivven.types import Operation


def routes(metadata: MetadataService, feature: TenantsFeature) -> list[AnyRoute]:
    async def delete_tenant(call: AdminRequest, *, erase: bool) -> bytes | None:
        tenant = metadata.image.realms.tenant(call.path["tenant"])
        principal = principal_text(call.subject.principal)
        return await feature.runtime.end(
            tenant.name, tenant.number, principal, erase=erase, dry_run=call.dry_run
        )

    async def erase(call: AdminRequest) -> Raw | None:
        certificate = await delete_tenant(call, erase=True)
        return None if certificate is None else Raw(certificate)

    async def delete(call: AdminRequest) -> None:
        await delete_tenant(call, erase=False)

    async def delete_namespace(call: AdminRequest) -> None:
        realms = metadata.image.realms
        # While the request waited, its tenant may have been deleted and another created under that name.
        tenant = realms.tenant(call.path["tenant"], None if call.realm is None else call.realm.number)
        found = realms.namespace(f"{tenant.name}/{call.path['namespace']}")
        await feature.runtime.end(found.name, found.number, "", erase=False, dry_run=call.dry_run)

    alter = Permission(Operation.ALTER)
    return [
        Route(
            "POST",
            "/v1/tenants/{tenant}/erase",
            Reach.OPERATOR,
            alter,
            erase,
            "Delete a tenant and permanently destroy its key; the response is the erasure certificate",
            JSON,
            audited="key_change",
            target="tenant:{tenant}",
            facts=lambda _call: {"operation": "erase"},
            revokes=True,
            has_dry_run=True,
        ),
        Route(
            "DELETE",
            "/v1/tenants/{tenant}",
            Reach.OPERATOR,
            alter,
            delete,
            "Delete a tenant with all it has; it leaves the running backup at once, but its key is kept",
            status=204,
            audited=AUDITED,
            target="tenant:{tenant}",
            revokes=True,
            has_dry_run=True,
        ),
        Route(
            "DELETE",
            "/v1/tenants/{tenant}/namespaces/{namespace}",
            Reach.TENANT,
            alter,
            delete_namespace,
            "Delete a namespace with its topics, groups and rules",
            status=204,
            audited=AUDITED,
            target="namespace:{tenant}/{namespace}",
            revokes=True,
            in_realms=True,
            operator=alter,
            has_dry_run=True,
        ),
    ]
