"""The calls of `Admin` about tenants and their namespaces."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, as_items, changes, make_async, reads
from rivven_client.admin.http import AdminApi
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_shared.admin_answers import NamespaceInfo, NamespaceUsage, TenantUsage, WayIn

GivenQuotas = Mapping[str, float | str | None]
"""A tenant's or namespace's quotas by name. A size may have a unit, as in "1TB", and None removes a quota."""


END_SECONDS = 130.0
"""The timeout for deleting a tenant or namespace. The broker answers within 120 s."""


def usage_of(api: AdminApi, name: str) -> TenantUsage | NamespaceUsage:
    """The usage of the tenant `acme`, or of the namespace `acme/prod`."""
    return rest.namespace_usage(api, *namespace_parts(name)) if "/" in name else rest.tenant_usage(api, name)


def create_namespace(api: AdminApi, name: str, quotas: GivenQuotas) -> NamespaceInfo:
    tenant, own = namespace_parts(name)
    return rest.create_namespace(api, tenant, body={"name": own, "quotas": dict(quotas)})


def list_namespaces(api: AdminApi, tenant: str | None) -> list[NamespaceInfo]:
    return list(rest.list_namespaces(api) if tenant is None else rest.list_tenant_namespaces(api, tenant))


def initialize_tenant(connection: Connection, name: str, invitation: str, body: Mapping[str, Any]) -> WayIn:
    if not (invitation.isascii() and invitation.isprintable() and invitation):
        raise ClientFailed("an invitation must be one word that begins with rvi_", FailureKind.INVALID)
    api = AdminApi(replace(connection.profile, admin_token=invitation), connection.timeout_s)
    return rest.initialize_tenant(api, name, body=body)


def namespace_parts(name: str) -> tuple[str, str]:
    tenant, _, own = name.partition("/")
    if not tenant or not own:
        raise ClientFailed("a namespace must be named TENANT/NAMESPACE, as in acme/prod", FailureKind.INVALID)
    return tenant, own


def _initial_admin_fields(
    admin: str | None, password: str | None, issuers: Sequence[Mapping[str, Any]], principals: Sequence[str]
) -> dict[str, Any]:
    return {
        "admin": admin,
        "password": password,
        "idp_issuers": [dict(issuer) for issuer in issuers],
        "initial_admin_principals": list(principals),
    }


def trail_limits(days: int | None, size: int | None) -> dict[str, int]:
    """Returns the request fields for a tenant's audit retention, without those that are not set."""
    return {name: value for name, value in (("audit_days", days), ("audit_bytes", size)) if value is not None}


class TenantCalls(Calls):
    @reads
    def tenants(self) -> list[Item]:
        """All tenants."""
        return as_items(rest.list_tenants(self.api))

    @reads
    def tenant(self, name: str) -> Item:
        """One tenant with its state, quotas and counts."""
        return dict(rest.get_tenant(self.api, name))

    @reads
    def tenant_usage(self, name: str) -> Item:
        """What a tenant, or a namespace such as `acme/prod`, uses in the whole cluster."""
        return dict(usage_of(self.api, name))

    @changes
    def create_tenant(
        self,
        name: str,
        *,
        admin: str | None = None,
        password: str | None = None,
        invite: bool = False,
        issuers: Sequence[Mapping[str, Any]] = (),
        admin_principals: Sequence[str] = (),
        quotas: GivenQuotas | None = None,
        key: str | None = None,
        key_rotation_days: int | None = None,
        networks: Sequence[str] = (),
        display_name: str = "",
        regions: Sequence[str] = (),
        audit_days: int | None = None,
        audit_bytes: int | None = None,
    ) -> Item:
        """Make a tenant with its namespace `default`. The answer has the `password` or the `invitation`."""
        body = {"name": name, "invite": invite, "quotas": dict(quotas or {}), "networks": list(networks)}
        body |= {"key": key, "key_rotation_days": key_rotation_days, "display_name": display_name}
        body |= {"regions": list(regions)} if regions else {}
        body |= trail_limits(audit_days, audit_bytes)
        return dict(
            rest.create_tenant(
                self.api, body=body | _initial_admin_fields(admin, password, issuers, admin_principals)
            )
        )

    @changes
    def initialize_tenant(
        self,
        name: str,
        invitation: str,
        *,
        admin: str | None = None,
        password: str | None = None,
        issuers: Sequence[Mapping[str, Any]] = (),
        admin_principals: Sequence[str] = (),
    ) -> Item:
        """Use an invitation to make your tenant's first administrator. It needs no other login."""
        body = _initial_admin_fields(admin, password, issuers, admin_principals)
        return dict(initialize_tenant(self.connection, name, invitation, body))

    @changes
    def alter_tenant(
        self,
        name: str,
        *,
        quotas: GivenQuotas | None = None,
        key_rotation_days: int | None = None,
        networks: Sequence[str] | None = None,
        display_name: str | None = None,
        regions: Sequence[str] | None = None,
        audit_days: int | None = None,
        audit_bytes: int | None = None,
    ) -> Item:
        """Change a tenant's quotas, networks, regions or the retention limits of its audit log.

        Settings that are not named stay unchanged.
        """
        body = {
            "quotas": dict(quotas or {}),
            "key_rotation_days": key_rotation_days,
            "networks": None if networks is None else list(networks),
            "display_name": display_name,
        }
        body |= {} if regions is None else {"regions": list(regions)}
        body |= trail_limits(audit_days, audit_bytes)
        return dict(rest.change_tenant(self.api, name, body=body))

    @changes
    def suspend_tenant(self, name: str) -> Item:
        """Keep all of a tenant's clients out. Their sessions end, and its data stays."""
        return dict(rest.suspend_tenant(self.api, name))

    @changes
    def resume_tenant(self, name: str) -> Item:
        """Let a suspended tenant's clients in again."""
        return dict(rest.resume_tenant(self.api, name))

    @changes
    def recover_admin(
        self, tenant: str, admin: str | None = None, *, password: str | None = None, invite: bool = False
    ) -> Item:
        """Give a tenant an administrator again. The tenant's own audit trail shows it."""
        body = {"admin": admin, "password": password, "invite": invite}
        return dict(rest.recover_admin(self.api, tenant, body=body))

    @changes
    def erase_tenant(self, name: str) -> Item:
        """Delete a tenant and destroy its key for ever. The answer is the signed certificate."""
        return dict(rest.erase_tenant(self.api, name))

    @changes
    def delete_tenant(self, name: str) -> None:
        """Delete a tenant with all that it has. It leaves the running backup at once, but its key stays."""
        rest.delete_tenant(self.api, name)

    @changes
    def delete_namespace(self, name: str) -> None:
        """Delete a namespace, such as `acme/prod`, with its topics, groups and rules."""
        rest.delete_namespace(self.api, *namespace_parts(name))

    @reads
    def namespaces(self, tenant: str | None = None) -> list[Item]:
        """The namespaces of a tenant: by default your own, and for the operator those of all."""
        return as_items(list_namespaces(self.api, tenant))

    @reads
    def namespace(self, name: str) -> Item:
        """One namespace, such as `acme/prod`."""
        return dict(rest.get_namespace(self.api, *namespace_parts(name)))

    @changes
    def create_namespace(self, name: str, *, quotas: GivenQuotas | None = None) -> Item:
        """Make a namespace, such as `acme/prod`."""
        return dict(create_namespace(self.api, name, quotas or {}))

    @changes
    def alter_namespace(self, name: str, *, quotas: GivenQuotas) -> Item:
        """Change the quotas of a namespace. Those that are not named stay."""
        return dict(rest.change_namespace(self.api, *namespace_parts(name), body={"quotas": dict(quotas)}))

    @reads
    def issuers(self, tenant: str) -> list[Item]:
        """A tenant's identity providers."""
        return as_items(rest.list_issuers(self.api, tenant))

    @changes
    def put_issuer(self, /, tenant: str, issuer: str, audiences: Sequence[str], **settings: Any) -> Item:
        """Trust an identity provider, or replace its settings, such as `groups_claim` and `ca_pem`."""
        listed = [audiences] if isinstance(audiences, str) else list(audiences)
        body = {"issuer": issuer, "audiences": listed, **settings}
        return dict(rest.trust_issuer(self.api, tenant, body=body))

    @changes
    def delete_issuer(self, tenant: str, issuer: str) -> None:
        """Stop trusting an identity provider. Its sessions and the tokens made with it end."""
        rest.delete_issuer(self.api, tenant, issuer)

    @changes
    def exchange_token(
        self, tenant: str, *, requested: Sequence[str] = (), resources: Sequence[str] = ()
    ) -> Item:
        """Exchanges this client's credential for a short-lived `access_token` with fewer rights."""
        body = {"requested": list(requested), "resources": list(resources)}
        return dict(rest.exchange_token(self.api, tenant, body=body))

    @changes
    def rotate_tenant_key(self, tenant: str, *, now: bool = False) -> Item:
        """Sign a tenant's exchanged tokens with its next key. With `now`, the earlier tokens end at once."""
        return dict(rest.rotate_tenant_key(self.api, tenant, now))


class AwaitedTenantCalls:
    tenants = make_async(TenantCalls.tenants)
    tenant = make_async(TenantCalls.tenant)
    tenant_usage = make_async(TenantCalls.tenant_usage)
    create_tenant = make_async(TenantCalls.create_tenant)
    initialize_tenant = make_async(TenantCalls.initialize_tenant)
    alter_tenant = make_async(TenantCalls.alter_tenant)
    suspend_tenant = make_async(TenantCalls.suspend_tenant)
    resume_tenant = make_async(TenantCalls.resume_tenant)
    recover_admin = make_async(TenantCalls.recover_admin)
    erase_tenant = make_async(TenantCalls.erase_tenant)
    delete_tenant = make_async(TenantCalls.delete_tenant)
    delete_namespace = make_async(TenantCalls.delete_namespace)
    namespaces = make_async(TenantCalls.namespaces)
    namespace = make_async(TenantCalls.namespace)
    create_namespace = make_async(TenantCalls.create_namespace)
    alter_namespace = make_async(TenantCalls.alter_namespace)
    issuers = make_async(TenantCalls.issuers)
    put_issuer = make_async(TenantCalls.put_issuer)
    delete_issuer = make_async(TenantCalls.delete_issuer)
    exchange_token = make_async(TenantCalls.exchange_token)
    rotate_tenant_key = make_async(TenantCalls.rotate_tenant_key)
