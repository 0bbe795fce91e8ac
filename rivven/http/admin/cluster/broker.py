"""Routes about the broker itself: metrics, health, who the caller is, listeners, certificates."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from datetime import UTC, datetime

from pydantic import BaseModel, Field

from rivven.api.permissions import Open, Permission, Reach, Self_
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.probes import probe_result
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Media, Raw, Route, tenant_only_field
from rivven.http.admin.services import BrokerView, ListenerView
from rivven.http.metrics_exposition import CONTENT_TYPE, Exposition
from rivven.tls.certificate import MalformedCertificate, validity
from rivven.types import CLUSTER_NAME, Operation, ResourceType

DESCRIBE = Permission(Operation.DESCRIBE)


class Liveness(BaseModel):
    """The liveness probe's answer: true unless something has failed that a restart would cure."""

    live: bool


class Health(BaseModel):
    """The health probe's answer. The reasons for ill health are only in the log and the metrics."""

    healthy: bool


class Readiness(BaseModel):
    """The readiness probe's answer: whether the broker serves clients."""

    ready: bool


class Caller(BaseModel):
    """The identity that the broker has authenticated for the caller."""

    principal: str
    tenant: str = tenant_only_field("Left out in the root.")
    namespace: str = tenant_only_field("Without its tenant. Left out in a login for the whole tenant.")
    groups: list[str]
    mechanism: str = Field(description="BASIC, BEARER, MTLS, or none on an insecure listener.")
    credential: str = Field(description="password, provider, token, jwt, certificate or none.")
    expires_at_ms: int | None = Field(description="When the credential ends; null when it does not.")
    scope: list[str] | None = Field(description="The ceiling of a scoped token; null without one.")
    address: str


class ListenerInfo(BaseModel):
    """One Kafka listener."""

    name: str
    address: str
    protocol: str
    mechanisms: list[str]
    connections: int = Field(description="Open connections.")


class CertificateInfo(BaseModel):
    """One certificate file the broker serves with."""

    key: str = Field(description="The configuration key that names the file.")
    not_before: str
    not_after: str = Field(description="The earliest end in the chain.")
    sha256: str = Field(description="The server certificate's fingerprint.")
    certificates: int = Field(description="Certificates in the file.")


def routes(broker: BrokerView) -> list[AnyRoute]:
    expositions = {shown: Exposition(broker.metrics, tenants=shown) for shown in (False, True)}

    async def metrics(call: AdminRequest) -> Raw:
        sees_tenants = call.access.sees(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
        await broker.metrics.refresh()
        return Raw(expositions[sees_tenants].render())

    def probe(path: str, summary: str, answer: type[BaseModel]) -> AnyRoute:
        async def ask(_call: AdminRequest) -> BaseModel:
            return answer(**probe_result(broker, path))

        return Route("GET", path, Reach.OPEN, Open("probes have no password"), ask, summary, answer)

    async def listeners(call: AdminRequest[object, PageQuery]) -> Listing[ListenerInfo]:
        return page(broker.listeners(), lambda topic: topic.name, _listener_info, call.query)

    async def certificates(call: AdminRequest[object, PageQuery]) -> Listing[CertificateInfo]:
        found = broker.certificates()
        return page(found, str, lambda key: _certificate_info(key, found[key]), call.query)

    return [
        Route(
            "GET",
            "/metrics",
            Reach.OPERATOR,
            DESCRIBE,
            metrics,
            "Metrics for Prometheus",
            Media(CONTENT_TYPE),
        ),
        probe("/livez", "Whether the broker can continue without a restart", Liveness),
        probe("/healthz", "Whether data is safe", Health),
        probe("/readyz", "Whether clients are served", Readiness),
        probe(
            "/syncedz",
            "Whether clients are served, and replicas and coordinators have caught up since the start",
            Readiness,
        ),
        Route(
            "GET",
            "/v1/whoami",
            Reach.DATA,
            Self_("about the caller only"),
            whoami,
            "The authenticated principal",
            Caller,
            in_realms=True,
        ),
        Route(
            "GET",
            "/v1/listeners",
            Reach.OPERATOR,
            DESCRIBE,
            listeners,
            "The Kafka listeners",
            Listing[ListenerInfo],
            query=PageQuery,
        ),
        Route(
            "GET",
            "/v1/tls/certificates",
            Reach.OPERATOR,
            DESCRIBE,
            certificates,
            "The server certificates and when they expire",
            Listing[CertificateInfo],
            query=PageQuery,
        ),
    ]


async def whoami(call: AdminRequest) -> Caller:
    """Returns the caller's identity, and how this request was authenticated."""
    subject, identity = call.subject, call.identity
    tenant, _, namespace = subject.principal.realm.partition("/")
    return Caller(
        tenant=tenant,
        namespace=namespace,
        principal=str(subject.principal),
        groups=list(subject.groups),
        mechanism=subject.mechanism,
        credential=identity.credential.kind,
        expires_at_ms=identity.expires_at_ms,
        scope=None if identity.scope is None else list(identity.scope),
        address=subject.host,
    )


def _listener_info(view: ListenerView) -> ListenerInfo:
    return ListenerInfo(
        name=view.name,
        address=view.address,
        protocol=view.protocol,
        mechanisms=list(view.mechanisms),
        connections=view.connections,
    )


def _certificate_info(key: str, chain: Sequence[bytes]) -> CertificateInfo:
    """The certificate served to new connections. The file may now hold another that was refused."""
    try:
        periods = [validity(certificate) for certificate in chain]
    except MalformedCertificate as error:
        raise Problem(500, f"{key}: {error}") from None
    return CertificateInfo(
        key=key,
        not_before=_format_time(periods[0][0]),
        not_after=_format_time(min(end for _, end in periods)),
        sha256=hashlib.sha256(chain[0]).hexdigest(),
        certificates=len(chain),
    )


def _format_time(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat().replace("+00:00", "Z")
