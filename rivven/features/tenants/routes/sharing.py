"""Routes by which a namespace exports a topic to another one, and that one imports it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.tenants.topic_sharing import (
    UNMASK_MAX,
    ExportTopic,
    ImportTopic,
    Sharing,
    TopicExport,
    TopicImport,
    WithdrawExport,
    WithdrawImport,
    export_granting_read,
)
from rivven.cluster.metadata.topic_names import NAME_CHARACTERS_MAX
from rivven.errors import InvalidRequest
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix
from rivven.types import Operation, ResourceType

if TYPE_CHECKING:
    from rivven.api.realm_security import Realm

_NAMESPACE = "[a-z0-9-]{1,30}/[a-z0-9-]{1,30}"
_TOPIC = f"[a-zA-Z0-9._-]{{1,{NAME_CHARACTERS_MAX}}}"


class ExportRequest(Input):
    """Exports a topic to another namespace. The response does not reveal whether that namespace exists."""

    topic: str = Field(pattern=f"^{_TOPIC}$")
    to: str = Field(pattern=f"^{_NAMESPACE}$", description="A namespace, such as zeta/prod.")
    unmask: list[Annotated[str, Field(pattern=f"^{_TOPIC}$")]] = Field(
        default=[], max_length=UNMASK_MAX, description="Rules that do not mask the topic for that namespace."
    )


class ExportInfo(BaseModel):
    """A topic that is exported to another namespace. Times are milliseconds since 1970."""

    topic: str
    to: str
    unmask: list[str]
    created_ms: int


class ImportRequest(Input):
    """Imports a topic that another namespace has exported to this one."""

    source: str = Field(pattern=f"^{_NAMESPACE}/{_TOPIC}$", description="Such as acme/prod/orders.")
    alias: str | None = Field(
        default=None, pattern=f"^{_TOPIC}$", description="Its name here. Null keeps the owner's name."
    )

    @property
    def local_name(self) -> str:
        return self.alias or self.source.rpartition("/")[2]


class ImportInfo(BaseModel):
    """A topic that is imported from another namespace. Times are milliseconds since 1970."""

    alias: str
    source: str
    readable: bool = Field(description="False once the owner has withdrawn the export or deleted the topic.")
    created_ms: int


def _require_namespace(call: AdminRequest) -> Realm:
    if call.realm is None:
        raise InvalidRequest(
            "only namespaces share topics, and this request is not for a namespace;"
            " log in as user@tenant/namespace"
        )
    return call.realm


def _export_info(topic: str, export: TopicExport) -> ExportInfo:
    return ExportInfo(topic=topic, to=export.to, unmask=list(export.unmask), created_ms=export.created_ms)


def _import_info(realm: Realm, entry: TopicImport) -> ImportInfo:
    return ImportInfo(
        alias=entry.alias,
        source=f"{realm_of(entry.source)}/{strip_namespace_prefix(entry.source)}",
        readable=export_granting_read(realm.metadata.image, realm.name, entry.source) is not None,
        created_ms=entry.created_ms,
    )


async def _list_exports(call: AdminRequest[object, PageQuery]) -> Listing[ExportInfo]:
    found = []
    if call.realm is not None:
        image = call.realm.metadata.image
        for export in image.of(Sharing).exports.values():
            if topic := image.topics_by_id.get(export.topic_id):
                found.append((strip_namespace_prefix(topic.name), export))
    return page(found, lambda each: f"{each[0]}/{each[1].to}", lambda each: _export_info(*each), call.query)


async def _export_topic(call: AdminRequest[ExportRequest]) -> ExportInfo:
    realm, topic = _require_namespace(call), call.stored(call.body.topic)
    call.require(Operation.READ, ResourceType.TOPIC, topic)
    unmask = tuple(sorted(set(call.body.unmask)))
    for rule in unmask:
        call.require(Operation.UNMASK, ResourceType.RULE, rule)
    made = await realm.metadata.submit(ExportTopic(topic, call.body.to, unmask))
    return _export_info(call.body.topic, made)


async def _withdraw_export(call: AdminRequest) -> None:
    await call.submit(
        _require_namespace(call).metadata,
        WithdrawExport(call.stored(call.path["topic"]), _importer_in_path(call)),
    )


def _importer_in_path(call: AdminRequest) -> str:
    return f"{call.path['to_tenant']}/{call.path['to_namespace']}"


async def _list_imports(call: AdminRequest[object, PageQuery]) -> Listing[ImportInfo]:
    if (realm := call.realm) is None:
        return Listing(items=[])
    found = realm.metadata.image.of(Sharing).imports
    return page(found, str, lambda alias: _import_info(realm, found[alias]), call.query)


async def _import_topic(call: AdminRequest[ImportRequest]) -> ImportInfo:
    realm, (owner, _, topic) = _require_namespace(call), call.body.source.rpartition("/")
    command = ImportTopic(realm.name, owner, topic, call.body.local_name)
    return _import_info(realm, await realm.metadata.submit(command))


async def _withdraw_import(call: AdminRequest) -> None:
    await call.submit(_require_namespace(call).metadata, WithdrawImport(call.path["alias"]))


def routes() -> list[AnyRoute]:
    return [*_export_routes(), *_import_routes()]


def _export_routes() -> list[AnyRoute]:
    return [
        Route(
            "GET",
            "/v1/exports",
            Reach.NAMESPACE,
            Permission(Operation.DESCRIBE),
            _list_exports,
            "The topics that this namespace exports",
            Listing[ExportInfo],
            query=PageQuery,
            in_realms=True,
            for_tenant="default",
        ),
        Route(
            "POST",
            "/v1/exports",
            Reach.NAMESPACE,
            Permission(Operation.ALTER),
            _export_topic,
            "Let another namespace import a topic; this also needs read on it, and unmask on each lifted "
            "rule",
            ExportInfo,
            ExportRequest,
            status=201,
            audited="acl_change",
            names=lambda call: f"export:{call.body.topic}",
            facts=lambda call: (
                {"to": call.body.to} | ({"unmask": call.body.unmask} if call.body.unmask else {})
            ),
            revokes=True,
            in_realms=True,
            for_tenant="default",
        ),
        Route(
            "DELETE",
            "/v1/exports/{topic}/{to_tenant}/{to_namespace}",
            Reach.NAMESPACE,
            Permission(Operation.ALTER),
            _withdraw_export,
            "Withdraw an export",
            status=204,
            audited="acl_change",
            target="export:{topic}",
            facts=lambda call: {"to": _importer_in_path(call)},
            revokes=True,
            in_realms=True,
            for_tenant="default",
            has_dry_run=True,
        ),
    ]


def _import_routes() -> list[AnyRoute]:
    return [
        Route(
            "GET",
            "/v1/imports",
            Reach.NAMESPACE,
            Permission(Operation.DESCRIBE),
            _list_imports,
            "The topics that this namespace imports",
            Listing[ImportInfo],
            query=PageQuery,
            in_realms=True,
            for_tenant="default",
        ),
        Route(
            "POST",
            "/v1/imports",
            Reach.NAMESPACE,
            Permission(Operation.ALTER),
            _import_topic,
            "Import a topic that is exported to this namespace",
            ImportInfo,
            ImportRequest,
            status=201,
            audited="acl_change",
            names=lambda call: f"import:{call.body.local_name}",
            facts=lambda call: {"source": call.body.source},
            in_realms=True,
            for_tenant="default",
        ),
        Route(
            "DELETE",
            "/v1/imports/{alias}",
            Reach.NAMESPACE,
            Permission(Operation.ALTER),
            _withdraw_import,
            "Withdraw an import",
            status=204,
            audited="acl_change",
            target="import:{alias}",
            revokes=True,
            in_realms=True,
            for_tenant="default",
            has_dry_run=True,
        ),
    ]
