"""Routes about live sessions: who is connected, and ending one.

A tenant or a namespace has its own sessions. A caller outside of tenants sees those of tenants only with
Alter on the cluster.
"""

from __future__ import annotations

from collections.abc import Iterator

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route, tenant_only_field
from rivven.identity.sessions import LiveSession, Sessions
from rivven.protocol.namespaces import tenant_of
from rivven.types import CLUSTER_NAME, Operation, ResourceType


class SessionInfo(BaseModel):
    """One authenticated connection. Times are milliseconds since 1970."""

    id: str = Field(description="New after each connect; unique in this broker's lifetime.")
    principal: str
    realm: str = tenant_only_field("The tenant or namespace of the login.")
    groups: list[str]
    mechanism: str = Field(description="The SASL mechanism, MTLS, or none on an insecure listener.")
    credential: str = Field(description="password, provider, token, jwt, certificate or none.")
    token_id: str = Field(default="", description="The API token that the login used or exchanged.")
    listener: str
    address: str
    client_id: str = Field(description="What the client calls itself; it chooses.")
    client_software: str = Field(description="Name and version of the client library, as it says.")
    connected_at_ms: int
    expires_at_ms: int | None = Field(description="When it must authenticate again; null: never.")


def routes(sessions: Sessions) -> list[AnyRoute]:

    def visible(call: AdminRequest) -> Iterator[LiveSession]:
        # An operator with Alter on the cluster sees the sessions of all tenants. Anybody else sees only those
        # of the tenant or namespace that the request is for, or those outside of tenants.
        operator = call.realm is None and call.access.sees(
            Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME
        )
        for session in sessions.all():
            realm = session.subject.principal.realm if session.subject else ""
            if operator or call.chosen in (realm, tenant_of(realm)):
                yield session

    async def listing(call: AdminRequest[object, PageQuery]) -> Listing[SessionInfo]:
        return page(visible(call), lambda session: session.id, session_info, call.query)

    def realm_of(call: AdminRequest) -> str:
        subjects = (each.subject for each in visible(call) if each.id == call.path["id"])
        return next((subject.principal.realm for subject in subjects if subject), "")

    async def kill(call: AdminRequest) -> None:
        session = next((each for each in visible(call) if each.id == call.path["id"]), None)
        if session is None:
            raise not_found("there is no such session; it may have ended by itself")
        # A tenant can read the reason, so the reason does not name the operator's user.
        by_operator = call.realm is None and session.subject and session.subject.principal.realm
        sessions.kill(session.id, f"ended by {'the operator' if by_operator else call.subject.principal}")

    return [
        Route(
            "GET",
            "/v1/sessions",
            Reach.NAMESPACE,
            Permission(Operation.DESCRIBE),
            listing,
            "Who is connected",
            Listing[SessionInfo],
            query=PageQuery,
            in_realms=True,
        ),
        Route(
            "DELETE",
            "/v1/sessions/{id}",
            Reach.NAMESPACE,
            Permission(Operation.ALTER),
            kill,
            "Close a session, after sending the responses in flight",
            status=204,
            audited="session_change",
            target="session:{id}",
            concerns=realm_of,
            in_realms=True,
        ),
    ]


def session_info(session: LiveSession) -> SessionInfo:
    subject = session.subject
    assert subject is not None, "live sessions have an identity"
    return SessionInfo(
        id=session.id,
        principal=str(subject.principal),
        realm=subject.principal.realm,
        groups=list(subject.groups),
        mechanism=subject.mechanism,
        credential=session.credentials[0].kind,
        token_id=next((each.token_id for each in session.credentials if each.token_id), ""),
        listener=subject.listener,
        address=subject.host,
        client_id=subject.client_id,
        client_software=session.client_software,
        connected_at_ms=session.connected_at_ms,
        expires_at_ms=session.expires_at_ms,
    )
