"""The operator's routes that create, show, change and suspend tenants, and recover their administrators."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

from msgspec.structs import replace
from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.audit.events import Fact, principal_text
from rivven.cluster.metadata.group_configs import GroupConfigs
from rivven.cluster.metadata.regions import checked_regions
from rivven.cluster.metadata.tenants.quotas import quota_changes
from rivven.cluster.metadata.tenants.realms import (
    KEY_CHARACTERS_MAX,
    NETWORKS_MAX,
    QUOTAS,
    ChangeTenant,
    CreateTenant,
    SetUpTenant,
    State,
    Tenant,
)
from rivven.cluster.metadata.topic_names import GROUP_TOPIC, TRANSACTION_TOPIC
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.features.tenants.routes.admins import FirstAdmins, WayIn, admin_setup_commands, create_invitation
from rivven.features.tenants.routes.namespaces import (
    AUDITED,
    DisplayName,
    GivenQuotas,
    Name,
    quota_audit_details,
    quotas_info,
)
from rivven.features.tenants.start import TenantsFeature
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.protocol.namespaces import resembles_prefixed_name
from rivven.rights.authorizer import Action
from rivven.rights.explain import Explainer
from rivven.text import REGIONS_MAX
from rivven.types import CLUSTER_NAME, Operation, ResourceType

SHARED_TOPICS = (GROUP_TOPIC, TRANSACTION_TOPIC, "__rivven_audit")
"""The internal topics that hold records of all tenants."""

Networks = Annotated[
    list[Annotated[str, Field(max_length=60)]],
    Field(max_length=NETWORKS_MAX, description="Where its clients may come from; empty for anywhere."),
]
Regions = Annotated[
    list[Annotated[str, Field(max_length=63)]],
    Field(max_length=REGIONS_MAX, description="Where its data may be; empty for anywhere."),
]


class TenantInfo(BaseModel):
    """A tenant with its state, quotas, usage and restrictions."""

    name: str
    display_name: str
    state: str = Field(description="active, suspended or erasing.")
    quotas: dict[str, int | float]
    used: dict[str, int] = Field(description="What it has of each quota that is a count.")
    key: str | None = Field(description="The name of the key that encrypts its topics.")
    key_rotation_days: int | None
    networks: list[str]
    regions: list[str]
    audit_days: int = Field(description="How long its own audit trail is kept.")
    audit_bytes: int = Field(description="The size beyond which the trail's oldest lines go earlier.")
    invitation_expires_at_ms: int | None = Field(description="Null unless an invitation is unused.")


class AdminRecovery(FirstAdmins):
    """A tenant's administrators. Without `admin` and `initial_admin_principals`, the user admin is made."""

    invite: bool = Field(default=False, description="Answer with an invitation instead, good for a day.")


class NewTenant(AdminRecovery):
    """A tenant to be made, with its namespace `default` and its first administrator."""

    name: Name = Field(description="Lower-case letters, digits and single hyphens.")
    display_name: DisplayName = ""
    quotas: GivenQuotas = {}
    key: str | None = Field(
        default=None,
        max_length=KEY_CHARACTERS_MAX,
        description="Its key at the provider; a keyring makes one.",
    )
    key_rotation_days: int | None = None
    networks: Networks = []
    regions: Regions = []
    audit_days: int | None = Field(default=None, description="The age of its audit trail; 30 by default.")
    audit_bytes: int | None = Field(default=None, description="The size of that trail; 256 MiB by default.")


class TenantChange(Input):
    """A change of a tenant. Fields that are null or missing keep their values."""

    display_name: DisplayName | None = None
    quotas: GivenQuotas = {}
    key_rotation_days: int | None = Field(default=None, description="0 gives it the broker's value.")
    networks: Networks | None = None
    regions: Regions | None = None
    audit_days: int | None = None
    audit_bytes: int | None = None


class TenantEntered(WayIn):
    """The tenant, and how its administrator logs in."""

    tenant: TenantInfo


class TenantCreated(TenantEntered):
    """The new tenant, and how its administrator logs in."""

    affected: list[str] = Field(
        description="Who loses Read on the internal topics with this first tenant, for lack of Alter."
    )


class TenantRoutes:
    def __init__(self, services: AdminServices, feature: TenantsFeature, explainer: Explainer) -> None:
        self._services, self._feature = services, feature
        self._metadata = services.metadata
        self._explainer = explainer

    async def listing(self, call: AdminRequest[object, PageQuery]) -> Listing[TenantInfo]:
        return page(
            self._metadata.image.realms.tenants.values(),
            lambda each: each.name,
            self._tenant_info,
            call.query,
        )

    async def show(self, call: AdminRequest) -> TenantInfo:
        return self._tenant_info(self._tenant_in_path(call))

    async def create(self, call: AdminRequest[NewTenant]) -> TenantCreated:
        body, image = call.body, self._metadata.image
        self._check_keys(body.key, body.key_rotation_days)
        tenant = Tenant(
            body.name,
            display_name=body.display_name,
            quotas={name: value for name, value in quota_changes(body.quotas) if value is not None},
            key_rotation_days=body.key_rotation_days,
            networks=tuple(body.networks),
            regions=self._validate_regions(call, body.regions, body.name),
            **body.model_dump(include={"audit_days", "audit_bytes"}, exclude_none=True),
        )
        # Validate first: hashing a password takes a second.
        image.realms.decide(CreateTenant(tenant), image, call.now_ms)
        if self._services.keys is not None:
            tenant = replace(tenant, key=await self._feature.runtime.new_tenant_key_name(body.name, body.key))
        affected = []
        if not image.realms.last_number:
            await self._check_root_ids()
            affected = await self._affected_principals()
        first: tuple[Any, ...] = ()
        if body.invite:
            invitation, way = create_invitation(body, self._services.entropy, call.now_ms)
            tenant = replace(tenant, invitation=invitation)
        else:
            first, way = await admin_setup_commands(body, self._services)
        made = await self._metadata.submit(CreateTenant(tenant, first))
        return TenantCreated(**dict(way), tenant=self._tenant_info(made), affected=affected)

    async def change(self, call: AdminRequest[TenantChange]) -> TenantInfo:
        body = call.body
        self._check_keys(None, body.key_rotation_days)
        command = ChangeTenant(
            self._tenant_in_path(call).name,
            quotas=quota_changes(body.quotas),
            key_rotation_days=body.key_rotation_days,
            networks=None if body.networks is None else tuple(body.networks),
            display_name=body.display_name,
            regions=None
            if body.regions is None
            else self._validate_regions(call, body.regions, call.path["tenant"]),
            audit_days=body.audit_days,
            audit_bytes=body.audit_bytes,
        )
        return self._tenant_info(await self._metadata.submit(command))

    async def set_state(self, state: State, call: AdminRequest) -> TenantInfo:
        return self._tenant_info(
            await call.submit(self._metadata, ChangeTenant(self._tenant_in_path(call).name, state))
        )

    async def recover(self, call: AdminRequest[AdminRecovery]) -> TenantEntered:
        tenant = self._tenant_in_path(call)
        command: ChangeTenant | SetUpTenant
        if call.body.invite:
            invitation, way = create_invitation(call.body, self._services.entropy, call.now_ms)
            command = ChangeTenant(tenant.name, invitation=invitation, number=tenant.number)
        else:
            commands, way = await admin_setup_commands(call.body, self._services)
            command = SetUpTenant(tenant.name, tenant.number, commands)
        return TenantEntered(**dict(way), tenant=self._tenant_info(await self._metadata.submit(command)))

    def _tenant_in_path(self, call: AdminRequest) -> Tenant:
        return self._metadata.image.realms.tenant(call.path["tenant"])

    def _tenant_info(self, tenant: Tenant) -> TenantInfo:
        realms = self._metadata.image.realms
        return TenantInfo(
            name=tenant.name,
            display_name=tenant.display_name,
            state=tenant.state,
            quotas=quotas_info(tenant.quotas),
            used={name: realms.held(tenant.name, name) for name, kind in QUOTAS.items() if kind == "count"},
            key=tenant.key,
            key_rotation_days=tenant.key_rotation_days,
            networks=list(tenant.networks),
            regions=list(tenant.regions),
            audit_days=tenant.audit_days,
            audit_bytes=tenant.audit_bytes,
            invitation_expires_at_ms=tenant.invitation.expires_at_ms if tenant.invitation else None,
        )

    def _validate_regions(self, call: AdminRequest, regions: list[str], name: str) -> tuple[str, ...]:
        """Validates the tenant's regions early."""
        try:
            return checked_regions(regions, self._metadata.image, f"tenant {name}")
        except RivvenError as error:
            if error.code is ErrorCode.POLICY_VIOLATION:
                who = principal_text(call.subject.principal)
                self._services.regions().refuse("", f"tenant:{name}", error.message, who, call.subject.host)
            raise

    def _check_keys(self, key: str | None, days: int | None) -> None:
        if (key is not None or days) and self._services.keys is None:
            raise InvalidRequest(
                "a tenant can have an encryption key only where storage.encryption is enabled"
            )

    async def _check_root_ids(self) -> None:
        """Raises a 409 if a group id or transactional id outside of tenants would be mistaken for a
        namespace's.
        """
        from rivven.features.tenants.id_conflicts import find_on_all_nodes

        with_settings = self._metadata.image.of(GroupConfigs).by_group
        found = [f"group {name}" for name in with_settings if resembles_prefixed_name(name)]
        found = sorted({*found, *await find_on_all_nodes(self._services)})
        if found:
            raise Problem(
                409,
                "these existing group or transactional ids begin like the ids of a tenant's namespace;"
                f" delete them first: {', '.join(found[:10])}",
            )

    async def _affected_principals(self) -> list[str]:
        holds = self._explainer.holds
        alter = Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
        reads = [Action(Operation.READ, ResourceType.TOPIC, name) for name in SHARED_TOPICS]
        found = []
        async for some in current_time_slice().slices(self._explainer.candidates(), 20):
            for member in some:
                if any(holds(member, read).allowed for read in reads) and not holds(member, alter).allowed:
                    found.append(member)
        return found


def _new_tenant_resource(call: AdminRequest[NewTenant]) -> str:
    return f"tenant:{call.body.name}"


def _creation_audit_details(call: AdminRequest[NewTenant]) -> dict[str, Fact]:
    return call.body.audit_details() | quota_audit_details(call.body.quotas)


def _change_audit_details(call: AdminRequest[TenantChange]) -> dict[str, Fact]:
    return call.body.model_dump(exclude_defaults=True) | quota_audit_details(call.body.quotas)


def _recovery_audit_details(call: AdminRequest[AdminRecovery]) -> dict[str, Fact]:
    return {"change": "recover-admin", **call.body.audit_details()}


def routes(services: AdminServices, feature: TenantsFeature, explainer: Explainer) -> list[AnyRoute]:
    tenants, alter, one = (
        TenantRoutes(services, feature, explainer),
        Permission(Operation.ALTER),
        "/v1/tenants/{tenant}",
    )

    def operator_route(method: Any, path: str, *rest: Any, **named: Any) -> AnyRoute:
        return Route(method, path, Reach.OPERATOR, alter, *rest, **named)

    return [
        operator_route(
            "GET", "/v1/tenants", tenants.listing, "All tenants", Listing[TenantInfo], query=PageQuery
        ),
        operator_route(
            "POST",
            "/v1/tenants",
            tenants.create,
            "Create a tenant, its namespace default and its first administrator",
            TenantCreated,
            request=NewTenant,
            status=201,
            audited=AUDITED,
            names=_new_tenant_resource,
            facts=_creation_audit_details,
        ),
        Route(
            "GET",
            one,
            Reach.TENANT,
            Permission(Operation.DESCRIBE),
            tenants.show,
            "One tenant",
            TenantInfo,
            in_realms=True,
            operator=alter,
        ),
        *_change_routes(
            tenants, partial(operator_route, audited=AUDITED, target="tenant:{tenant}", revokes=True), one
        ),
    ]


def _change_routes(tenants: TenantRoutes, changes: Callable[..., AnyRoute], one: str) -> list[AnyRoute]:
    return [
        changes(
            "PATCH",
            one,
            tenants.change,
            "Change a tenant's quotas, networks, regions and the limits of its trail",
            TenantInfo,
            request=TenantChange,
            facts=_change_audit_details,
        ),
        changes(
            "POST",
            f"{one}/suspend",
            partial(tenants.set_state, "suspended"),
            "Block all of a tenant's clients; their sessions are closed, and its data is kept",
            TenantInfo,
            facts=lambda _call: {"change": "suspend"},
            has_dry_run=True,
        ),
        changes(
            "POST",
            f"{one}/resume",
            partial(tenants.set_state, "active"),
            "Allow a suspended tenant's clients to connect again",
            TenantInfo,
            facts=lambda _call: {"change": "resume"},
            revokes=False,
        ),
        changes(
            "POST",
            f"{one}/recover-admin",
            tenants.recover,
            "Restore a tenant's administrator; this is recorded in its own audit trail",
            TenantEntered,
            request=AdminRecovery,
            audited="user_change",
            facts=_recovery_audit_details,
        ),
    ]
