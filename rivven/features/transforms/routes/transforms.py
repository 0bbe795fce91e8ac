"""The routes of transforms, for deployers and runners. `transforms/service.py` is imported at first use."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from pydantic import BaseModel

from rivven.api.permissions import Filter, Permission, Reach
from rivven.audit.events import Fact
from rivven.features.transforms.routes.models import (
    AboutDeployment,
    DeploymentRequest,
    FromRunner,
    RunnerAssignments,
    RunnerLogs,
    RunnerReport,
    TransformCredential,
    TransformInfo,
    TransformLogs,
)
from rivven.features.transforms.start import TransformsFeature
from rivven.http.admin.pagination import Listing, PageQuery
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.http.admin.services import AdminServices
from rivven.types import Operation

if TYPE_CHECKING:
    from rivven.features.transforms.service import TransformService


def _audit_details(call: AdminRequest[BaseModel | None]) -> dict[str, Fact]:
    return {**(call.body.model_dump(exclude_none=True) if call.body else {}), **call.outcome}


def routes(services: AdminServices, feature: TransformsFeature) -> list[AnyRoute]:
    def service() -> TransformService:
        from rivven.features.transforms.service import TransformService

        return TransformService(services, feature)

    row = partial(Route, reach=Reach.NAMESPACE, in_realms=True, for_tenant="default")
    one, see = "/v1/transforms/{name}", Filter("describe on the cluster, or on the group transform.NAME")
    manage = Filter("alter on the cluster, or alter-configs on the group transform.NAME")
    audited = partial(row, audited="transform_change", target="transform:{name}", facts=_audit_details)
    run = Permission(Operation.CLUSTER_ACTION)
    asking = partial(row, "POST", permission=run, only_asks=True, facts=lambda _call: {})
    return [
        row(
            "GET", "/v1/transforms", permission=see, handler=lambda call: service().listing(call),
            summary="Transforms, with state and lag", response=Listing[TransformInfo], query=PageQuery,
        ),
        audited(
            "PUT", one, permission=manage, handler=lambda call: service().deploy(call), revokes=True,
            summary="Deploy a transform, which then has at most your permissions",
            request=DeploymentRequest, response=TransformInfo,
        ),
        audited(
            "DELETE", one, permission=manage, handler=lambda call: service().delete(call), revokes=True,
            summary="Delete a transform; its sessions are closed", status=204, has_dry_run=True,
        ),
        row(
            "GET", f"{one}/logs", handler=lambda call: service().logs(call), response=TransformLogs,
            permission=Filter("read on the transform's input, with no more masks than its deployer has"),
            summary="What a transform has printed",
        ),
        asking(
            "/v1/transform-assignments", handler=lambda call: service().assignments(call),
            summary="For a runner: the signed deployments that are to run",
            request=FromRunner, response=RunnerAssignments,
        ),
        audited(
            "POST", f"{one}/credential", permission=run, handler=lambda call: service().credential(call),
            summary="For a runner: the token with which a deployment authenticates",
            request=AboutDeployment, response=TransformCredential,
        ),
        audited(
            "POST", f"{one}/reports", permission=run, handler=lambda call: service().report(call), status=204,
            summary="For a runner: report the state of a deployment", request=RunnerReport,
        ),
        asking(
            f"{one}/logs", handler=lambda call: service().keep_logs(call), status=204,
            summary="For a runner: what a deployment has printed", request=RunnerLogs,
        ),
    ]  # fmt: skip
