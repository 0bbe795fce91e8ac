"""Every route of the registry on one page, with the right that it needs on its subject's topic."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from rivven.features.registry import management_routes as managing
from rivven.features.registry import read_routes as reading
from rivven.features.registry import registration_routes as registering
from rivven.features.registry.request import RegistryRequest
from rivven.http.admin.routes import Method
from rivven.types import Operation

_DESCRIBE, _SETTINGS = Operation.DESCRIBE, Operation.ALTER_CONFIGS
_VERSION = "/subjects/{subject}/versions/{version}"


class RegistryRoute(NamedTuple):
    """Without `needs`, the handler shows only what the caller may read. All but Describe are changes.

    The settings of a context or of everything need the right on the cluster, and every user may read them.
    """

    method: Method
    path: str
    handler: Callable[[RegistryRequest], Awaitable[Any]]
    needs: Operation | None = None

    @property
    def changes(self) -> bool:
        return self.needs not in (None, _DESCRIBE)


ROUTES = (
    RegistryRoute("GET", "", reading.nothing),
    RegistryRoute("POST", "", reading.nothing),
    RegistryRoute("GET", "/contexts", reading.list_contexts),
    RegistryRoute("DELETE", "/contexts/{context}", managing.delete_context, _SETTINGS),
    RegistryRoute("GET", "/v1/metadata/id", reading.cluster_id),
    RegistryRoute("GET", "/v1/metadata/version", reading.server_version),
    RegistryRoute("GET", "/schemas", reading.list_schemas),
    RegistryRoute("GET", "/schemas/types", reading.schema_types),
    RegistryRoute("GET", "/schemas/guids/{guid}", reading.get_by_guid),
    RegistryRoute("GET", "/schemas/guids/{guid}/ids", reading.ids_of_guid),
    RegistryRoute("GET", "/schemas/ids/{id}", reading.get_by_id),
    RegistryRoute("GET", "/schemas/ids/{id}/schema", reading.get_text_by_id),
    RegistryRoute("GET", "/schemas/ids/{id}/subjects", reading.subjects_of_id),
    RegistryRoute("GET", "/schemas/ids/{id}/versions", reading.versions_of_id),
    RegistryRoute("GET", "/subjects", reading.list_subjects),
    RegistryRoute("POST", "/subjects/{subject}", registering.look_up, _DESCRIBE),
    RegistryRoute("DELETE", "/subjects/{subject}", managing.delete, Operation.DELETE),
    RegistryRoute("GET", "/subjects/{subject}/metadata", reading.latest_with_metadata, _DESCRIBE),
    RegistryRoute("GET", "/subjects/{subject}/versions", reading.list_versions, _DESCRIBE),
    RegistryRoute("POST", "/subjects/{subject}/versions", registering.register, Operation.WRITE),
    RegistryRoute("GET", _VERSION, reading.get_version),
    RegistryRoute("DELETE", _VERSION, managing.delete, Operation.DELETE),
    RegistryRoute("GET", f"{_VERSION}/schema", reading.get_version_text),
    RegistryRoute("GET", f"{_VERSION}/referencedby", reading.referenced_by, _DESCRIBE),
    RegistryRoute(
        "POST", "/compatibility/subjects/{subject}/versions", registering.check_compatibility, _DESCRIBE
    ),
    RegistryRoute("POST", f"/compatibility{_VERSION}", registering.check_compatibility, _DESCRIBE),
    *(
        route
        for scope in ("", "/{subject}")
        for route in (
            RegistryRoute("GET", f"/config{scope}", managing.get_config, _DESCRIBE),
            RegistryRoute("PUT", f"/config{scope}", managing.put_config, _SETTINGS),
            RegistryRoute("DELETE", f"/config{scope}", managing.delete_config, _SETTINGS),
            RegistryRoute("GET", f"/mode{scope}", managing.get_mode, _DESCRIBE),
            RegistryRoute("PUT", f"/mode{scope}", managing.put_mode, _SETTINGS),
            RegistryRoute("DELETE", f"/mode{scope}", managing.delete_mode, _SETTINGS),
        )
    ),
    RegistryRoute("GET", "/associations/resources/{resource}", reading.no_associations),
    RegistryRoute("GET", "/associations/resources/{space}/{resource}", reading.no_associations),
)
