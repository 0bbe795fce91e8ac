"""CreateDelegationToken (38), RenewDelegationToken (39), ExpireDelegationToken (40) and
DescribeDelegationToken (41), KIP-48 and KIP-373: API tokens as Kafka's clients and tools manage them.

A user makes tokens for itself without further permission, for others with CreateTokens on ``User:name``. One
difference from Kafka: describing answers an empty HMAC, because the secret is not stored.
"""

from __future__ import annotations

import logging

from rivven.api.permissions import Filter
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.token_records import Token
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.identity.tokens.token_service import (
    TokenService,
    TokenTerms,
    may_manage_tokens,
    tie_warning,
    visible_tokens,
)
from rivven.protocol import messages as m
from rivven.types import Principal

_Described = m.DescribeDelegationTokenResponse.DescribedDelegationToken
_Renewer = m.DescribeDelegationTokenResponse.DescribedDelegationTokenRenewer

_log = logging.getLogger("rivven.auth")

CREATE_DELEGATION_TOKEN_RULES = (Filter(),)
RENEW_DELEGATION_TOKEN_RULES = (Filter(),)
EXPIRE_DELEGATION_TOKEN_RULES = (Filter(),)
DESCRIBE_DELEGATION_TOKEN_RULES = (Filter(),)

PERIOD_MAX_MS = 2**53
"""The longest token period taken literally: adding the current time still fits an int64.

A longer period means the token's maximum lifetime.
"""


def create_failed(
    _request: m.CreateDelegationTokenRequest, _version: int, code: ErrorCode
) -> m.CreateDelegationTokenResponse:
    """The error response of CreateDelegationToken. As in Kafka, it has no principals, times or secret."""
    return m.CreateDelegationTokenResponse(
        error_code=code, issue_timestamp_ms=-1, expiry_timestamp_ms=-1, max_timestamp_ms=-1
    )


def renew_failed(
    _request: m.RenewDelegationTokenRequest, _version: int, code: ErrorCode
) -> m.RenewDelegationTokenResponse:
    """Returns the error response of RenewDelegationToken."""
    return m.RenewDelegationTokenResponse(error_code=code, expiry_timestamp_ms=-1)


def expire_failed(
    _request: m.ExpireDelegationTokenRequest, _version: int, code: ErrorCode
) -> m.ExpireDelegationTokenResponse:
    """Returns the error response of ExpireDelegationToken."""
    return m.ExpireDelegationTokenResponse(error_code=code, expiry_timestamp_ms=-1)


def describe_failed(
    _request: m.DescribeDelegationTokenRequest, _version: int, code: ErrorCode
) -> m.DescribeDelegationTokenResponse:
    """Returns the error response of DescribeDelegationToken."""
    return m.DescribeDelegationTokenResponse(error_code=code)


class DelegationTokenHandlers:
    """Handles CreateDelegationToken 1-3, RenewDelegationToken 1-2, ExpireDelegationToken 1-2 and
    DescribeDelegationToken 1-3.

    `max_lifetime_ms` and `expiry_ms` are Kafka's ``delegation.token.max.lifetime.ms`` and
    ``delegation.token.expiry.time.ms``.
    """

    def __init__(self, tokens: TokenService, max_lifetime_ms: int, expiry_ms: int) -> None:
        self._tokens = tokens
        self._max_lifetime_ms = max_lifetime_ms
        self._expiry_ms = expiry_ms

    def of(self, tokens: TokenService) -> DelegationTokenHandlers:
        """Returns a copy of these handlers that manages a tenant's tokens, through its service `tokens`."""
        return DelegationTokenHandlers(tokens, self._max_lifetime_ms, self._expiry_ms)

    def id_of_secret(self, secret: bytes) -> str | None:
        """The id of the token with this secret, even if it has expired, for the audit trail."""
        return self._tokens.id_of(secret)

    async def create_delegation_token(
        self, context: RequestContext, request: m.CreateDelegationTokenRequest
    ) -> m.CreateDelegationTokenResponse:
        """Create a delegation token. Its secret appears only in this response."""
        requester = self._requester(context)
        owner = _owner(request, requester)
        if not context.access.may_create_token(owner):
            raise RivvenError(
                "the client is not authorised to create tokens for this owner",
                ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
            )
        if any(renewer.principal_type != "User" for renewer in request.renewers):
            raise RivvenError(
                "a delegation token's renewer must be a principal of type User",
                ErrorCode.INVALID_PRINCIPAL_TYPE,
            )
        assert context.subject is not None
        asked_ms = request.max_lifetime_ms
        lifetime_ms = self._max_lifetime_ms if asked_ms <= 0 else min(asked_ms, self._max_lifetime_ms)
        await self._tokens.look_up_owner(owner, context.subject.principal)
        token, new = await self._tokens.issue(
            TokenTerms(
                owner=owner,
                creator=requester,
                lifetime_ms=lifetime_ms,
                validity_ms=self._expiry_ms,
                made_with=context.session.credential,
                creator_groups=context.subject.all_groups,
                renewers=tuple(
                    dict.fromkeys(Principal("User", renewer.principal_name) for renewer in request.renewers)
                ),
            )
        )
        if warning := tie_warning(token):  # Kafka's response has no place for it.
            _log.warning("delegation token %s of %s: %s", token.token_id, owner, warning)
        return m.CreateDelegationTokenResponse(
            principal_type=owner.kind,
            principal_name=owner.name,
            token_requester_principal_type=requester.kind,
            token_requester_principal_name=requester.name,
            issue_timestamp_ms=token.issued_at_ms,
            expiry_timestamp_ms=token.expires_at_ms,
            max_timestamp_ms=token.max_expires_at_ms,
            token_id=token.token_id,
            hmac=new.secret,
        )

    async def renew_delegation_token(
        self, context: RequestContext, request: m.RenewDelegationTokenRequest
    ) -> m.RenewDelegationTokenResponse:
        """Move a token's expiry to a period from now, but not beyond its maximum lifetime.

        As with Kafka the default period is also the longest.
        """
        requester = self._requester(context)
        asked_ms = request.renew_period_ms
        period_ms = self._expiry_ms if asked_ms <= 0 else min(asked_ms, self._expiry_ms)
        token = await self._tokens.renew(request.hmac, requester, period_ms)
        return m.RenewDelegationTokenResponse(expiry_timestamp_ms=token.expires_at_ms)

    async def expire_delegation_token(
        self, context: RequestContext, request: m.ExpireDelegationTokenRequest
    ) -> m.ExpireDelegationTokenResponse:
        """Expire a token after a period, or now if the period is negative."""
        requester = self._requester(context)
        period_ms = min(request.expiry_time_period_ms, PERIOD_MAX_MS)
        token = await self._tokens.expire(request.hmac, requester, period_ms)
        ended_ms = token.revoked_at_ms if token.revoked_at_ms is not None else token.expires_at_ms
        return m.ExpireDelegationTokenResponse(expiry_timestamp_ms=ended_ms)

    async def describe_delegation_token(
        self, context: RequestContext, request: m.DescribeDelegationTokenRequest
    ) -> m.DescribeDelegationTokenResponse:
        """Valid tokens of the named owners (of all without names) that the requester may see."""
        context.access.mark_self_service()
        if whose := context.session.credential.for_kafka_only:  # Hide the owner's other tokens.
            raise RivvenError(
                f"a client that logs in with a {whose} may not list tokens",
                ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED,
            )
        wanted = None
        if request.owners is not None:
            wanted = dict[Principal, None]()
            async for some in current_time_slice().slices(request.owners):
                wanted |= {Principal(owner.principal_type, owner.principal_name): None for owner in some}
        now_ms = self._tokens.now_ms()
        asked = (
            token
            for token in self._tokens.all()
            if token.state(now_ms) == "active" and _matches_owner_filter(token, wanted)
        )
        shown = [_describe_token(token) for token in await visible_tokens(context.access, asked)]
        await current_time_slice().release(wanted or {})
        return m.DescribeDelegationTokenResponse(tokens=shown)

    def _requester(self, context: RequestContext) -> Principal:
        """Returns the caller's principal.

        Raises DELEGATION_TOKEN_REQUEST_NOT_ALLOWED if the session may not manage tokens.
        """
        context.access.mark_self_service()
        subject = context.session.subject
        if subject is None or not may_manage_tokens(subject, context.session.credential):
            raise RivvenError(
                "an anonymous client, or one that logged in with a token, cannot manage tokens: log in as a"
                " user",
                ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED,
            )
        return subject.principal


def _owner(request: m.CreateDelegationTokenRequest, requester: Principal) -> Principal:
    if not request.owner_principal_name:
        return requester.plain
    return Principal(request.owner_principal_type or "User", request.owner_principal_name)


def _matches_owner_filter(token: Token, wanted: dict[Principal, None] | None) -> bool:
    return wanted is None or token.owner in wanted or not wanted.keys().isdisjoint(token.renewers)


def _describe_token(token: Token) -> _Described:
    return _Described(
        principal_type=token.owner.kind,
        principal_name=token.owner.name,
        token_requester_principal_type=token.creator.kind,
        token_requester_principal_name=token.creator.name,
        issue_timestamp=token.issued_at_ms,
        expiry_timestamp=token.expires_at_ms,
        max_timestamp=token.max_expires_at_ms,
        token_id=token.token_id,
        renewers=[
            _Renewer(principal_type=renewer.kind, principal_name=renewer.name) for renewer in token.renewers
        ],
    )
