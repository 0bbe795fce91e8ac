"""Tells which of the tokens in an audit trail still work. The answer names them, and has no secret."""

from __future__ import annotations

import hashlib
import json
from base64 import b64decode, urlsafe_b64decode
from collections.abc import Iterable, Iterator

from pydantic import BaseModel, Field

from rivven.audit.event_reader import EventFilter
from rivven.audit.leaked_tokens import find_token_candidates
from rivven.cluster.metadata.tenants.realms import is_invited
from rivven.cluster.metadata.token_records import Token
from rivven.cluster.metadata.tokens import Tokens
from rivven.core.time_slices import current_time_slice
from rivven.http.admin.routes import Input
from rivven.http.admin.services import AuditServices, TenantTrailAccess
from rivven.http.relay.audit_questions import FindTokens
from rivven.identity.tokens.token_format import extract_secret
from rivven.text import token_id_in
from rivven_shared.token_text import PREFIX

_EVENTS_AT_ONCE = 1_000
_DANGEROUS_CHARACTERS = 40
"""From this length on, a token's beginning has about half of its secret, and counts as the token."""


class ExposedQuery(Input):
    """The cursor at which to continue searching the audit trail for exposed tokens."""

    after: str = Field(default="", pattern=r"^([0-9]{1,18}-[0-9]{1,18})?$", description="The last `next`.")


class ExposedToken(BaseModel):
    """A token that a reader of the trail could use."""

    kind: str = Field(description="token, invitation, or jwt. Of a JWT only the expiry is checked.")
    id: str = Field(description="The token's id, the invited tenant, or the JWT's jti or else its sub.")
    tenant: str = Field(default="", description="The tenant that an API token belongs to.")


class ExposedTokens(BaseModel):
    """The still valid tokens found in one part of the audit trail. The newest part is searched first."""

    items: list[ExposedToken]
    next: str | None = Field(description="The value of `after` for the next part; null at the end.")


class _Judge:
    """Checks whether strings from the audit trail are valid tokens of one tenant, or of the whole cluster."""

    def __init__(self, services: AuditServices, tenant: str, now_ms: int) -> None:
        self._image, self._tenant, self._now_ms = services.metadata.image, tenant, now_ms
        self._hashing = services.authentication.tokens
        self._by_id: dict[str, ExposedToken] = {}
        self._by_digest: dict[bytes, ExposedToken] = {}

    def _tokens(self) -> Iterator[tuple[str, Token]]:
        realms = self._image.realms
        for tenant in (self._tenant,) if self._tenant else ("", *realms.tenants):
            image = realms.images.get(tenant) if tenant else self._image
            if image is not None:
                yield from ((tenant, token) for token in list(image.of(Tokens)))

    async def exposed(self, texts: Iterable[str]) -> list[ExposedToken]:
        async for part in current_time_slice().slices(self._tokens(), 100):
            for tenant, token in part:
                if token.state(self._now_ms) == "active":
                    item = ExposedToken(kind="token", id=token.token_id, tenant=tenant)
                    self._by_id[token.token_id] = item
                    self._by_digest |= {stored.digest: item for _, stored in token.secrets(self._now_ms)}
        found: dict[tuple[str, str], ExposedToken] = {}
        async for some in current_time_slice().slices(sorted(texts), 20):
            found |= {(each.kind, each.id): each for each in map(self._find_valid_token, some) if each}
        return list(found.values())

    def _find_valid_token(self, text: str) -> ExposedToken | None:
        if text.endswith("="):
            return self._find_by_secret(b64decode(text))
        if text.startswith(PREFIX):
            if (secret := extract_secret(text)) is not None:
                return self._find_by_secret(secret)
            return self._by_id.get(token_id_in(text)) if len(text) >= _DANGEROUS_CHARACTERS else None
        if text.startswith("rvi_") and not self._tenant:
            digest, tenants = hashlib.sha256(text.encode()).hexdigest(), self._image.realms.tenants.values()
            invited = (each.name for each in tenants if is_invited(each, digest, self._now_ms))
            return next((ExposedToken(kind="invitation", id=name) for name in invited), None)
        return unexpired_jwt(text, self._now_ms)

    def _find_by_secret(self, secret: bytes) -> ExposedToken | None:
        digests = self._hashing.digests(secret) if self._hashing else ()
        return next(filter(None, map(self._by_digest.get, digests)), None)


def unexpired_jwt(text: str, now_ms: int) -> ExposedToken | None:
    """The JWT that `text` ends with, if it has a signature and has not expired."""
    try:
        *_, payload, _signature = text.rstrip(".").split(".")
        claims = json.loads(urlsafe_b64decode(payload + "=="))
        if claims["exp"] > now_ms / 1000:
            return ExposedToken(kind="jwt", id=ascii(claims.get("jti") or claims.get("sub"))[:200].strip("'"))
    except ValueError, TypeError, KeyError, RecursionError:
        pass
    return None


async def exposed_in_own_trail(services: AuditServices, now_ms: int, after: str) -> ExposedTokens:
    """Returns the still valid tokens that appear in one part of this node's audit files."""
    page = await services.questions.ask(services.metadata.node_id, FindTokens(after))
    items = await _Judge(services, "", now_ms).exposed(page.items) if page.items else []
    return ExposedTokens(items=items, next=page.next)


async def exposed_in_tenant_trail(
    services: AuditServices, trails: TenantTrailAccess, tenant: str, now_ms: int, after: str
) -> ExposedTokens:
    """Returns a tenant's still valid tokens that appear in one part of its audit trail."""
    before = int(after.partition("-")[2]) if after else None
    page = await trails.search(tenant, EventFilter(), _EVENTS_AT_ONCE, "", before)
    texts: set[str] = set()
    async for events in current_time_slice().slices(page["items"], 20):
        texts.update(*(find_token_candidates(json.dumps(event)) for event in events))
    items = await _Judge(services, tenant, now_ms).exposed(texts) if texts else []
    return ExposedTokens(items=items, next=page["next"])
