"""The table of all schema registry routes, each with the permission that it needs on its subject's topic."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from rivven.features.registry import management_routes, read_routes, registration_routes
from rivven.features.registry.request import RegistryRequest
from rivven.http.admin.routes import Method
from rivven.types import Operation

_DESCRIBE, _SETTINGS = Operation.DESCRIBE, Operation.ALTER_CONFIGS
_VERSION = "/subjects/{subject}/versions/{version}"


class RegistryRoute(NamedTuple):
    """One registry route. `needs` is the required operation; without it, the handler filters by permission.

    Any operation but Describe marks a change. Changing global or context settings needs the permission on the
    cluster, and every user may read them.
    """

    method: Method
    path: str
    handler: Callable[[RegistryRequest], Awaitable[Any]]
    needs: Operation | None = None
    has_dry_run: bool = False

    @property
    def changes(self) -> bool:
        return self.needs not in (None, _DESCRIBE)


ROUTES = (
    RegistryRoute("GET", "", read_routes.empty_response),
    RegistryRoute("POST", "", read_routes.empty_response),
    RegistryRoute("GET", "/contexts", read_routes.list_contexts),
    RegistryRoute("DELETE", "/contexts/{context}", management_routes.delete_context, _SETTINGS),
    RegistryRoute("GET", "/v1/metadata/id", read_routes.cluster_id),
    RegistryRoute("GET", "/v1/metadata/version", read_routes.server_version),
    RegistryRoute("GET", "/schemas", read_routes.list_schemas),
    RegistryRoute("GET", "/schemas/types", read_routes.schema_types),
    RegistryRoute("PUT", "/schemas/max-id", management_routes.reserve_ids, _SETTINGS),
    RegistryRoute("GET", "/schemas/guids/{guid}", read_routes.get_by_guid),
    RegistryRoute("GET", "/schemas/guids/{guid}/ids", read_routes.ids_of_guid),
    RegistryRoute("GET", "/schemas/ids/{id}", read_routes.get_by_id),
    RegistryRoute("GET", "/schemas/ids/{id}/schema", read_routes.get_text_by_id),
    RegistryRoute("GET", "/schemas/ids/{id}/subjects", read_routes.subjects_of_id),
    RegistryRoute("GET", "/schemas/ids/{id}/versions", read_routes.versions_of_id),
    RegistryRoute("GET", "/subjects", read_routes.list_subjects),
    RegistryRoute("POST", "/subjects/{subject}", registration_routes.look_up_schema, _DESCRIBE),
    RegistryRoute(
        "DELETE",
        "/subjects/{subject}",
        management_routes.delete_subject_or_version,
        Operation.DELETE,
        has_dry_run=True,
    ),
    RegistryRoute("GET", "/subjects/{subject}/metadata", read_routes.latest_with_metadata, _DESCRIBE),
    RegistryRoute("GET", "/subjects/{subject}/versions", read_routes.list_versions, _DESCRIBE),
    RegistryRoute("POST", "/subjects/{subject}/versions", registration_routes.register, Operation.WRITE),
    RegistryRoute("GET", _VERSION, read_routes.get_version),
    RegistryRoute(
        "DELETE", _VERSION, management_routes.delete_subject_or_version, Operation.DELETE, has_dry_run=True
    ),
    RegistryRoute("GET", f"{_VERSION}/schema", read_routes.get_version_text),
    RegistryRoute("GET", f"{_VERSION}/referencedby", read_routes.referenced_by, _DESCRIBE),
    RegistryRoute(
        "POST",
        "/compatibility/subjects/{subject}/versions",
        registration_routes.check_compatibility,
        _DESCRIBE,
    ),
    RegistryRoute("POST", f"/compatibility{_VERSION}", registration_routes.check_compatibility, _DESCRIBE),
    *(
        route
        for scope in ("", "/{subject}")
        for route in (
            RegistryRoute("GET", f"/config{scope}", management_routes.get_config, _DESCRIBE),
            RegistryRoute("PUT", f"/config{scope}", management_routes.put_config, _SETTINGS),
            RegistryRoute("DELETE", f"/config{scope}", management_routes.delete_config, _SETTINGS),
            RegistryRoute("GET", f"/mode{scope}", management_routes.get_mode, _DESCRIBE),
            RegistryRoute("PUT", f"/mode{scope}", management_routes.put_mode, _SETTINGS),
            RegistryRoute("DELETE", f"/mode{scope}", management_routes.delete_mode, _SETTINGS),
        )
    ),
    RegistryRoute("GET", "/associations/resources/{resource}", read_routes.list_associations),
    RegistryRoute("GET", "/associations/resources/{space}/{resource}", read_routes.list_associations),
)
