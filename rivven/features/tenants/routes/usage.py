"""Routes that show what a tenant and its namespaces use in the whole cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.realms import Namespace, Tenant
from rivven.errors import RivvenError
from rivven.features.tenants.routes.namespaces import quotas_info
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Media, Raw, Route
from rivven.http.metrics_exposition import CONTENT_TYPE, render_families
from rivven.types import Operation

FiguresOf = Callable[[Collection[int]], Awaitable[Mapping[int, Mapping[int, Mapping[str, float]]]]]
"""A callback that returns the usage figures of the tenants and namespaces with these numbers, for each of
them and each node.
"""


class NamespaceUsage(BaseModel):
    """What one namespace uses."""

    name: str = Field(description="With its tenant, as in acme/prod.")
    quotas: dict[str, int | float]
    used: dict[str, int | float] = Field(
        description="What it has now, by the name of the quota; and counters since each node's start."
    )


class TenantUsage(BaseModel):
    """What a tenant uses, in all and in each namespace."""

    name: str
    quotas: dict[str, int | float]
    used: dict[str, int | float] = Field(description="Its namespaces together, and its users and namespaces.")
    namespaces: list[NamespaceUsage]


class UsageRoutes:
    def __init__(self, metadata: MetadataService, figures: FiguresOf) -> None:
        self._metadata = metadata
        self._figures = figures

    async def tenant_usage(self, call: AdminRequest) -> TenantUsage:
        tenant, namespaces = self._tenant_and_namespaces(call)
        found = await self._fetch_usage(namespaces)
        every = [figures for by_node in found.values() for figures in by_node.values()]
        return TenantUsage(
            name=tenant.name,
            quotas=quotas_info(tenant.quotas),
            used=self._usage_totals(tenant, every),
            namespaces=[self._namespace_usage(each, found.get(each.number, {})) for each in namespaces],
        )

    async def namespace_usage(self, call: AdminRequest) -> NamespaceUsage:
        assert call.realm is not None
        namespace = self._metadata.image.realms.namespace(call.realm.name, call.realm.number)
        return self._namespace_usage(
            namespace, (await self._fetch_usage([namespace])).get(namespace.number, {})
        )

    async def metrics(self, call: AdminRequest) -> Raw:
        """Renders a tenant's metrics, with series for each node, since a restart resets its counters."""
        from rivven.telemetry.tenant_metrics import TenantMetrics

        tenant, namespaces = self._tenant_and_namespaces(call)
        found, metrics = (
            await self._fetch_usage(namespaces),
            TenantMetrics(("tenant", "namespace", "node_id")),
        )
        for namespace in namespaces:
            for node, figures in sorted(found.get(namespace.number, {}).items()):
                if figures:
                    metrics.add((tenant.name, namespace.name.partition("/")[2], str(node)), figures)
        return Raw(render_families(metrics.families()))

    def _tenant_and_namespaces(self, call: AdminRequest) -> tuple[Tenant, list[Namespace]]:
        assert call.realm is not None
        realms = self._metadata.image.realms
        tenant = realms.tenant(call.realm.name, call.realm.number)
        return tenant, sorted(realms.namespaces_of(tenant.name), key=lambda each: each.name)

    async def _fetch_usage(
        self, namespaces: list[Namespace]
    ) -> Mapping[int, Mapping[int, Mapping[str, float]]]:
        try:
            return await self._figures([namespace.number for namespace in namespaces])
        except RivvenError:  # Not passed on, because the error may name the addresses of nodes.
            reason = "the controller does not have the figures of all nodes; try again"
            raise Problem(503, reason, headers=[("Retry-After", "1")]) from None

    def _namespace_usage(
        self, namespace: Namespace, by_node: Mapping[int, Mapping[str, float]]
    ) -> NamespaceUsage:
        used = self._usage_totals(namespace, by_node.values())
        return NamespaceUsage(name=namespace.name, quotas=quotas_info(namespace.quotas), used=used)

    def _usage_totals(
        self, realm: Tenant | Namespace, every: Iterable[Mapping[str, float]]
    ) -> dict[str, int | float]:
        from rivven.telemetry.tenant_metrics import FIGURES

        counts = (
            "topics",
            "partitions",
            "rules",
            *(("namespaces", "users") if type(realm) is Tenant else ()),
        )
        totals = Counter({quota: self._metadata.image.realms.held(realm.name, quota) for quota in counts})
        for figures in (dict.fromkeys(FIGURES, 0), *every):
            totals.update(figures)
        return quotas_info({name: round(total, 3) for name, total in totals.items()})


def routes(metadata: MetadataService, figures: FiguresOf) -> list[AnyRoute]:
    usage, describe = UsageRoutes(metadata, figures), Permission(Operation.DESCRIBE)
    row = partial(Route, "GET", in_realms=True, operator=Permission(Operation.ALTER))
    tenant = "/v1/tenants/{tenant}"
    return [
        row(f"{tenant}/usage", Reach.TENANT, describe, usage.tenant_usage, "What a tenant uses", TenantUsage),
        row(
            f"{tenant}/namespaces/{{namespace}}/usage",
            Reach.NAMESPACE,
            describe,
            usage.namespace_usage,
            "What a namespace uses",
            NamespaceUsage,
        ),
        row(
            f"{tenant}/metrics",
            Reach.TENANT,
            describe,
            usage.metrics,
            "A tenant's own metrics for Prometheus",
            Media(CONTENT_TYPE),
        ),
    ]
