"""Invitations: one-time logins for the route with which a tenant creates its own first administrator."""

from __future__ import annotations

from rivven.api.permissions import Open, Reach
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.realms import SetUpTenant, is_invited
from rivven.errors import ErrorCode, RivvenError
from rivven.features.tenants.logins import realm_problem
from rivven.features.tenants.routes.admins import FirstAdmins, WayIn, admin_setup_commands, invitation_digest
from rivven.features.tenants.routes.namespaces import DisplayName
from rivven.http.admin.authentication import unauthenticated_problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.http.admin.services import AdminServices
from rivven.identity.authenticator import Authenticated, Credential, Rejected
from rivven.types import Principal


class Initialization(FirstAdmins):
    """A tenant's administrators. Without `admin` and `initial_admin_principals`, the user admin is made."""

    display_name: DisplayName | None = None


class InvitationLogin:
    """Logs in with an invitation, as a principal named after the tenant. Implements `BearerVerifier`."""

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata

    def verify(self, text: str, host: str, now_ms: int, *, realm: str = "") -> Authenticated | Rejected:
        """Verifies an invitation token. `realm` is ignored, because the token identifies its tenant."""
        realms, digest = self._metadata.image.realms, invitation_digest(text)
        for tenant in realms.tenants.values():
            if is_invited(tenant, digest, now_ms):
                if problem := realm_problem(realms, tenant.name, host):
                    return Rejected(problem)
                credential = Credential("invitation", digest, tenant.number)
                return Authenticated(Principal("Invitation", tenant.name), credential=credential)
        return Rejected("the invitation is unknown, used or expired")


def routes(services: AdminServices) -> list[AnyRoute]:

    async def initialize(call: AdminRequest[Initialization]) -> WayIn:
        commands, way = await admin_setup_commands(call.body, services)
        used = call.identity.credential
        command = SetUpTenant(call.path["tenant"], used.version, commands, used.id, call.body.display_name)
        try:
            await services.metadata.submit(command)
        except RivvenError as error:
            if error.code in (ErrorCode.SASL_AUTHENTICATION_FAILED, ErrorCode.RESOURCE_NOT_FOUND):
                # Another request has used the invitation meanwhile.
                raise unauthenticated_problem() from None
            raise
        return way

    return [
        Route(
            "POST",
            "/v1/tenants/{tenant}/initialize",
            Reach.OPEN,
            Open("the invitation is the login"),
            initialize,
            "Create a tenant's first administrator, with its invitation as the Bearer token",
            WayIn,
            request=Initialization,
            audited="user_change",
            target="tenant:{tenant}",
            facts=lambda call: {"change": "initialize", "operator": False, **call.body.audit_details()},
            invited=True,
        )
    ]
