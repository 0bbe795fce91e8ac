"""How a tenant gets an administrator: when it is created, by invitation, or by the operator's recovery."""

from __future__ import annotations

import hashlib
from base64 import urlsafe_b64encode
from typing import Annotated, Any

from pydantic import BaseModel, Field, SecretStr

from rivven.cluster.metadata.commands import StoreScram
from rivven.cluster.metadata.roles import GrantRole
from rivven.cluster.metadata.tenants.idp_issuers import TENANT_ISSUERS_MAX
from rivven.cluster.metadata.tenants.realms import Invitation
from rivven.cluster.metadata.users import AlterUser
from rivven.errors import InvalidRequest
from rivven.features.tenants.routes.idp_issuers import IssuerRequest, put_issuer
from rivven.http.admin.routes import Input
from rivven.http.admin.services import AdminServices
from rivven.identity.authenticator import Entropy
from rivven.identity.passwords import (
    PASSWORD_LENGTH_MAX,
    complexity_problems,
    generate_password,
    verifiers_of,
)
from rivven.identity.users import USER_NAME_LENGTH_MAX, check_user_name
from rivven_shared.names.principals import MEMBER_TYPES, split_principal

INVITATION_MS = 24 * 3_600_000
ADMINS_MAX = 100
"""Limit (Tenants): first administrators of a tenant. Refusal: 422."""

DEFAULT_ADMIN = "admin"


class FirstAdmins(Input):
    """A tenant's administrators. Without `admin` and `initial_admin_principals`, the user admin is made."""

    admin: str | None = Field(
        default=None,
        min_length=1,
        max_length=USER_NAME_LENGTH_MAX,
        description="A user of the tenant, who gets the password and the role admin.",
    )
    password: SecretStr | None = Field(
        default=None, max_length=PASSWORD_LENGTH_MAX, description="As for a new user; null: a random one."
    )
    idp_issuers: list[IssuerRequest] = Field(default=[], max_length=TENANT_ISSUERS_MAX)
    initial_admin_principals: list[Annotated[str, Field(min_length=1, max_length=300)]] = Field(
        default=[],
        max_length=ADMINS_MAX,
        description="user:NAME or group:NAME of an identity provider. Each gets the role admin.",
    )

    @property
    def has_any_admin(self) -> bool:
        return bool(self.admin or self.password or self.idp_issuers or self.initial_admin_principals)

    def audit_details(self) -> dict[str, Any]:
        facts = self.model_dump(exclude_defaults=True, exclude={"password", "idp_issuers", "quotas"})
        return facts | (
            {"idp_issuers": [each.issuer for each in self.idp_issuers]} if self.idp_issuers else {}
        )


class WayIn(BaseModel):
    """How the tenant's first administrator logs in. Passwords and invitations are shown once."""

    admin: str | None = Field(default=None, description="The user. It logs in as NAME@TENANT/NAMESPACE.")
    password: str | None = Field(default=None, repr=False, description="Null if one was given.")
    invitation: str | None = Field(
        default=None, repr=False, description="The Bearer token for POST /v1/tenants/{tenant}/initialize."
    )
    invitation_expires_at_ms: int | None = None


def invitation_digest(token: str) -> str:
    """Returns the SHA-256 of an invitation token. The token is 256 random bits, so a fast hash is enough."""
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()


def create_invitation(asked: FirstAdmins, entropy: Entropy, now_ms: int) -> tuple[Invitation, WayIn]:
    """Creates an invitation and its token. Raises InvalidRequest if the request also names administrators."""
    if asked.has_any_admin:
        raise InvalidRequest(
            "a request for an invitation must not name administrators or issuers:"
            " the tenant names them itself when it accepts"
        )
    token = "rvi_" + urlsafe_b64encode(entropy(32)).decode().rstrip("=")
    stored = Invitation(invitation_digest(token), now_ms + INVITATION_MS)
    return stored, WayIn(invitation=token, invitation_expires_at_ms=stored.expires_at_ms)


async def admin_setup_commands(asked: FirstAdmins, services: AdminServices) -> tuple[tuple[Any, ...], WayIn]:
    """Returns the commands that set up administrators, resetting an existing user's password.

    Raises RivvenError.
    """
    commands: list[Any] = [put_issuer(issuer, services) for issuer in asked.idp_issuers]
    members, way = [_normalize_member(text) for text in asked.initial_admin_principals], WayIn()
    if asked.admin or asked.password or not members:
        way.admin = name = asked.admin or DEFAULT_ADMIN
        try:
            check_user_name(name)
        except ValueError as error:
            raise InvalidRequest(str(error)) from None
        entropy, rounds = services.entropy, []
        if asked.password is None:
            way.password = password = generate_password(entropy)
        else:
            password, rounds = asked.password.get_secret_value(), [services.scram_iterations]
            if problems := complexity_problems(password):
                raise InvalidRequest(f"the password needs {', '.join(problems)}")
        verifiers = await services.authentication.passwords.work(
            lambda: verifiers_of(password, entropy, *rounds)
        )
        commands += [StoreScram(name, verifiers), AlterUser(name, enabled=True)]
        members.append(f"user:{name}")
    return (*commands, GrantRole("admin", tuple(members))), way


def _normalize_member(text: str) -> str:
    """Normalizes a member's name: `p:alice` and `alice` both mean `user:alice`."""
    if split_principal(text)[0] in MEMBER_TYPES:
        return text
    return f"user:{text.removeprefix('p:')}"
