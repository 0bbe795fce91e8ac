"""Routes about API tokens: list, make, rotate, revoke.

Users manage their own tokens. Seeing another user's token needs DescribeTokens on the owner or Describe on
the token. Creating, rotating or revoking it needs CreateTokens on the owner. A secret appears only in the
answer that creates it. A caller who logged in with a token cannot manage tokens.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from pydantic import BaseModel, ConfigDict, Field, field_validator

from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata.token_records import Token
from rivven.cluster.metadata.tokens import (
    CIDRS_MAX,
    LABEL_CHARACTERS_MAX,
    LIFETIME_MAX_MS,
    OVERLAP_MAX_MS,
    SCOPE_CHARACTERS_MAX,
    SCOPE_ENTRIES_MAX,
)
from rivven.core.permission_actions import WordError
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route, forbidden_problem, tenant_only_field
from rivven.identity.name_lookup import Who
from rivven.identity.tokens.token_authentication import canonical_range
from rivven.identity.tokens.token_format import NewToken
from rivven.identity.tokens.token_service import (
    TokenService,
    TokenTerms,
    may_manage_tokens,
    tie_warning,
    visible_tokens,
)
from rivven.rights.rbac import parse_scope
from rivven.rights.roles import RoleDirectory
from rivven.text import token_id_in
from rivven.types import Operation, Principal, ResourceType
from rivven_shared.names import never_matches
from rivven_shared.names.principals import ROLE
from rivven_shared.names.resources import why_scope_never_matches
from rivven_shared.names.unknown_names import KnownNames
from rivven_shared.token_scopes import has_all_rights_of_owner

TTL_DEFAULT_MS = 90 * 86_400_000
"""A token's default lifetime: long enough to be no burden, short enough that a forgotten token expires."""

PRINCIPAL_CHARACTERS_MAX = 256

_GROUPS_NAMED = 5

SEE = Filter("its owner, or describe-tokens on the owner, or describe on the token")
CHANGE = Filter("its owner, or create-tokens on the owner; never with a token")


class TiedCertificate(BaseModel):
    """The client certificate that a token is tied to. Revoking the certificate can end the token."""

    holder: str = Field(description="Who logged in with it, to create or rotate the token.")
    issuer: str
    serial: str = Field(description="In hexadecimal.")
    fingerprint: str = Field(description="SHA-256, in hexadecimal.")


class TokenInfo(BaseModel):
    """One token, without its secret. Times are milliseconds since 1970."""

    id: str
    name: str = Field(description="A label; it identifies nothing.")
    owner: str = Field(description="As whom the token acts.")
    creator: str = Field(description="Who made it.")
    namespace: str = tenant_only_field("The one namespace in which a tenant's token acts.")
    state: str = Field(description="active, expired or revoked; ended tokens are listed for a week.")
    refused: str = Field(default="", description="Why this node refuses it now, although it is active.")
    suspended: bool = Field(
        default=False,
        description="It is refused because its owner has left, and works again if the owner returns.",
        exclude_if=lambda value: not value,
    )
    scope: list[str] | None = Field(description="The ceiling of what it may do; null: what its owner may.")
    allowed_cidrs: list[str] = Field(description="Where it works from; empty: everywhere.")
    renewers: list[str]
    version: int = Field(description="Rises with each rotation.")
    issued_at_ms: int
    expires_at_ms: int
    max_expires_at_ms: int = Field(description="Until when it can be renewed (Kafka's API 39).")
    old_secret_until_ms: int | None = Field(description="While a rotation's old secret still works.")
    revoked_at_ms: int | None
    last_used_at_ms: int | None = Field(description="May be an hour too early after a crash.")
    last_used_from: str
    owner_groups: list[str] = Field(default=[], description="An external owner's groups; they only limit it.")
    may_escape_denials: bool = Field(
        default=False,
        description="It is active, its owner's groups are unknown, and some group may be denied.",
    )
    derived_from: str = Field(default="", description="For a transform's runner: the deployer's token.")
    certificate: TiedCertificate | None = Field(
        default=None,
        description="The client certificate that it is tied to.",
        exclude_if=lambda value: value is None,
    )


class TokenSecret(BaseModel):
    """A token with its secret: shown this once, stored nowhere."""

    info: TokenInfo
    token: str = Field(repr=False, description="The token: a PLAIN or Basic password, or a bearer token.")
    kafka_password: str = Field(
        repr=False, description="For SCRAM with tokenauth=true; the user name is the token's id."
    )
    warning: str = Field(
        default="", description="Says so if a new token has all its owner's rights, or an unknown role."
    )
    owner_warning: str = Field(
        default="",
        description="Says so if the owner's groups give it nothing, the owner is misspelt,"
        " or it is tied to somebody else's certificate.",
    )


class TokenRequest(BaseModel):
    """The settings of an API token to create."""

    model_config = ConfigDict(extra="forbid", strict=True)

    name: str = Field(min_length=1, max_length=LABEL_CHARACTERS_MAX, description="A label.")
    owner: str | None = Field(
        default=None,
        max_length=PRINCIPAL_CHARACTERS_MAX,
        description="User:NAME; yourself by default, others take create-tokens on them.",
    )
    ttl_ms: int = Field(default=TTL_DEFAULT_MS, ge=1, le=LIFETIME_MAX_MS, description="How long it lives.")
    scope: list[str] | None = Field(
        default=None,
        min_length=1,
        max_length=SCOPE_ENTRIES_MAX,
        description="Entries role:NAME or RESOURCE:ACTIONS, as topic:a-*:produce; null: what its owner may.",
    )
    allowed_cidrs: list[str] = Field(
        default=[], max_length=CIDRS_MAX, description="Address ranges it works from."
    )

    @field_validator("owner")
    @classmethod
    def _validate_owner(cls, owner: str | None) -> str | None:
        if owner is not None and Principal.parse(owner).kind != "User":
            raise ValueError("a token's owner must be a User")
        return owner

    @field_validator("scope")
    @classmethod
    def _validate_scope(cls, scope: list[str] | None) -> list[str] | None:
        if scope is None:
            return None
        if any(len(entry) > SCOPE_CHARACTERS_MAX for entry in scope):
            raise ValueError(
                f"an entry of a token's scope may have at most {SCOPE_CHARACTERS_MAX} characters"
            )
        if doubt := next(filter(None, map(why_scope_never_matches, scope)), ""):
            raise ValueError(never_matches(doubt))
        try:
            return list(parse_scope(scope))
        except WordError as error:
            raise ValueError(str(error)) from None

    @field_validator("allowed_cidrs")
    @classmethod
    def _validate_ranges(cls, ranges: list[str]) -> list[str]:
        return [canonical_range(network) for network in ranges]


class RotationRequest(BaseModel):
    """The options for replacing an API token's secret."""

    model_config = ConfigDict(extra="forbid", strict=True)

    overlap_ms: int = Field(
        default=0, ge=0, le=OVERLAP_MAX_MS, description="How long the old secret still works."
    )


class TokenQuery(PageQuery):
    """Selects a page of API tokens, optionally those of one owner or creator."""

    owner: str = Field(default="", max_length=PRINCIPAL_CHARACTERS_MAX, description="User:NAME.")
    creator: str = Field(default="", max_length=PRINCIPAL_CHARACTERS_MAX, description="User:NAME.")


def routes(
    tokens: TokenService, roles: RoleDirectory, groups_may_limit: Callable[[], bool]
) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, TokenQuery]) -> Listing[TokenInfo]:
        call.access.mark_self_service()
        wanted = [token for token in tokens.all() if call.query.owner in ("", str(token.owner))]
        wanted = [token for token in wanted if call.query.creator in ("", str(token.creator))]
        seen = await visible_tokens(call.access, wanted)
        limits = cache(groups_may_limit)  # It reads all ACLs.
        return page(
            seen,
            lambda token: token.token_id,
            lambda token: _detailed_token_info(token, tokens, limits),
            call.query,
        )

    async def show(call: AdminRequest) -> TokenInfo:
        return _detailed_token_info(await _find_visible_token(call, tokens), tokens, groups_may_limit)

    return [
        Route(
            "GET",
            "/v1/tokens",
            Reach.TENANT,
            SEE,
            listing,
            "API tokens you may see",
            Listing[TokenInfo],
            query=TokenQuery,
        ),
        Route("GET", "/v1/tokens/{id}", Reach.TENANT, SEE, show, "One API token", TokenInfo),
        *_change_routes(tokens, roles, groups_may_limit),
    ]


def _change_routes(tokens: TokenService, roles: RoleDirectory, limits: Callable[[], bool]) -> list[AnyRoute]:
    async def create(call: AdminRequest[TokenRequest]) -> TokenSecret:
        return await _create_token(call, tokens, roles, limits)

    async def rotate(call: AdminRequest[RotationRequest]) -> TokenSecret:
        token = _find_changeable_token(call, tokens)
        by = call.subject.principal
        if token.owner == by.plain and not call.access.may_create_token(token.owner):
            raise forbidden_problem()
        token, new = await tokens.rotate(
            token.token_id, call.body.overlap_ms, call.identity.credential, by=by, dry_run=call.dry_run
        )
        made = _secret_response(_detailed_token_info(token, tokens, limits), new)
        made.owner_warning = tie_warning(token)
        return made

    async def revoke(call: AdminRequest) -> TokenInfo:
        token = _find_changeable_token(call, tokens)
        return _detailed_token_info(await tokens.revoke(token.token_id), tokens, limits)

    path, target = "/v1/tokens/{id}", "delegation-token:{id}"
    return [
        Route(
            "POST",
            "/v1/tokens",
            Reach.TENANT,
            CHANGE,
            create,
            "Create an API token; its secret is only in this response",
            TokenSecret,
            request=TokenRequest,
            status=201,
            audited="token_change",
            target="delegation-token:new",
            facts=lambda call: call.body.model_dump(exclude_none=True),
        ),
        Route(
            "POST",
            f"{path}/rotate",
            Reach.TENANT,
            CHANGE,
            rotate,
            "Give an API token a new secret",
            TokenSecret,
            request=RotationRequest,
            audited="token_change",
            facts=lambda call: {"change": "rotate", "overlap_ms": call.body.overlap_ms},
            target=target,
            has_dry_run=True,
            revokes=True,
        ),
        Route(
            "DELETE",
            path,
            Reach.TENANT,
            CHANGE,
            revoke,
            "Revoke an API token permanently; its sessions are closed",
            TokenInfo,
            audited="token_change",
            target=target,
            revokes=True,
        ),
    ]


async def _create_token(
    call: AdminRequest[TokenRequest], tokens: TokenService, roles: RoleDirectory, limits: Callable[[], bool]
) -> TokenSecret:
    _refuse_token_logins(call)
    asked = call.body
    owner = call.subject.principal.plain if asked.owner is None else Principal.parse(asked.owner)
    if not call.access.may_create_token(owner):
        raise forbidden_problem()
    who = await tokens.look_up_owner(owner, call.subject.principal)
    token, new = await tokens.issue(_token_terms(call, owner))
    call.made = f"delegation-token:{token.token_id}"
    made = _secret_response(_detailed_token_info(token, tokens, limits), new)
    warnings = _owner_warning(tokens.owners.with_pending_changes(token), made.info, who), tie_warning(token)
    made.owner_warning = "; ".join(filter(None, warnings))
    return _add_scope_warning(made, roles)


def _token_terms(call: AdminRequest[TokenRequest], owner: Principal) -> TokenTerms:
    asked = call.body
    return TokenTerms(
        owner=owner,
        creator=call.subject.principal,
        lifetime_ms=asked.ttl_ms,
        validity_ms=asked.ttl_ms,
        label=asked.name,
        scope=None if asked.scope is None else tuple(asked.scope),
        allowed_cidrs=tuple(asked.allowed_cidrs),
        made_with=call.identity.credential,
        creator_groups=call.subject.all_groups,
    )


def _refuse_token_logins(call: AdminRequest) -> None:
    call.access.mark_self_service()
    if not may_manage_tokens(call.subject, call.identity.credential):
        raise RivvenError(
            "API tokens cannot be managed with a token or anonymously: log in as a user",
            ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED,
        )


def _require_right_on_owner(call: AdminRequest, operation: Operation, owner: Principal) -> None:
    """Check that the caller has the permission that is needed to act on another user's API token."""
    if owner != call.subject.principal.plain:
        call.require(operation, ResourceType.USER, str(owner))


def _find_changeable_token(call: AdminRequest, tokens: TokenService) -> Token:
    _refuse_token_logins(call)
    token = tokens.find(token_id_in(call.path["id"]))
    if token is None:
        raise _unknown_token_error(call)
    _require_right_on_owner(call, Operation.CREATE_TOKENS, token.owner)
    return token


async def _find_visible_token(call: AdminRequest, tokens: TokenService) -> Token:
    token = tokens.find(token_id_in(call.path["id"]))
    if token is None:
        raise _unknown_token_error(call)
    call.access.mark_self_service()
    if not await visible_tokens(call.access, [token]):
        raise forbidden_problem()
    return token


def _unknown_token_error(call: AdminRequest) -> Exception:
    """Returns 404 for an unknown token id, or raises 403 if the caller could not see such a token."""
    call.require(Operation.DESCRIBE, ResourceType.DELEGATION_TOKEN, token_id_in(call.path["id"]))
    return not_found("there is no such token")


def _secret_response(info: TokenInfo, new: NewToken) -> TokenSecret:
    return TokenSecret(info=info, token=new.text, kafka_password=new.kafka_password)


def _owner_warning(token: Token, info: TokenInfo, who: Who | None) -> str:
    owner = f"user:{token.owner.name}"
    if who is not None and who.name != token.owner.name:
        return f"the password provider spells the name user:{who.name}, whose rules miss a token of {owner}"
    if who is not None and who.state == "unknown" and info.may_escape_denials:
        return f"the token may escape the denials of the groups of {owner}, because {who.why_unknown}"
    if who is not None and who.state == "refused" and info.may_escape_denials:
        return f"the password provider does not list {owner}, so no denial of a group applies to the token"
    if groups := sorted(set().union(*token.external_groups)):
        shown = ", ".join(groups[:_GROUPS_NAMED]) + (", ..." if len(groups) > _GROUPS_NAMED else "")
        return f"the token has only what is granted to {owner} itself, and nothing of its groups ({shown})"
    return ""


def _add_scope_warning(made: TokenSecret, roles: RoleDirectory) -> TokenSecret:
    # A tenant's token may name a role that only one of its namespaces has.
    known = KnownNames(roles=[role.name for role in roles.roles()], complete=() if roles.realm else (ROLE,))
    if unknown := known.scope_warnings(made.info.scope or ()):
        made.warning = f"a part of the scope allows nothing: {'; '.join(unknown)}"
    if has_all_rights_of_owner(made.info.scope):
        made.warning = (
            f"this token has all the rights of {made.info.owner}; to limit it, create one with a scope"
            " such as topic:orders:produce,describe, or with an owner that has fewer rights"
        )
    return made


def _detailed_token_info(
    token: Token, tokens: TokenService, groups_may_limit: Callable[[], bool]
) -> TokenInfo:
    """The token, with what the broker knows of its owner and its transform."""
    info = _token_info(token, tokens.now_ms())
    info.may_escape_denials = (
        info.state == "active" and tokens.may_escape_denials(token) and groups_may_limit()
    )
    if info.state == "active":
        info.refused = tokens.why_refused(token) or ""
        info.suspended = tokens.is_suspended(token.token_id)
    info.derived_from = tokens.owners.parent_of(token)
    return info


def _token_info(token: Token, now_ms: int) -> TokenInfo:
    overlap = token.previous is not None and now_ms < token.previous_until_ms
    return TokenInfo(
        id=token.token_id,
        name=token.label,
        owner=str(token.owner),
        creator=str(token.creator),
        namespace=token.namespace,
        state=token.state(now_ms),
        scope=None if token.scope is None else list(token.scope),
        allowed_cidrs=list(token.allowed_cidrs),
        renewers=[str(renewer) for renewer in token.renewers],
        version=token.version,
        issued_at_ms=token.issued_at_ms,
        expires_at_ms=token.expires_at_ms,
        max_expires_at_ms=token.max_expires_at_ms,
        old_secret_until_ms=token.previous_until_ms if overlap else None,
        revoked_at_ms=token.revoked_at_ms,
        last_used_at_ms=token.last_used_ms,
        last_used_from=token.last_used_from,
        owner_groups=sorted({group for groups in token.external_groups for group in groups}),
        certificate=_tied_certificate(token),
    )


def _tied_certificate(token: Token) -> TiedCertificate | None:
    origin, holder = token.origin, token.certificate_holder
    if origin is None or holder is None:
        return None
    return TiedCertificate(
        holder=str(holder), issuer=origin.issuer, serial=origin.serial, fingerprint=origin.id
    )
