"""Signs and verifies the EdDSA JWTs that the broker issues in exchange for a tenant's credential. No I/O.

A token names its origin, which is the credential that it was exchanged for. `tenants/jwt.py` checks whether
the origin is still valid.
"""

from __future__ import annotations

import json
from itertools import chain
from typing import Any

from rivven.features.tenants.signing_keys import ALGORITHM, TenantKey, TenantKeySet, base64url
from rivven.identity.authenticator import Authenticated, Credential
from rivven.identity.oidc.jwt_claims import ClaimRefused
from rivven.identity.oidc.jwt_format import MalformedJwt, UnverifiedJwt, parse_jwt, quote_untrusted
from rivven.types import Principal

EXCHANGED = "exchanged"
"""The `Credential.kind` of an exchanged token."""

ISSUER_PREFIX = "urn:rivven:"
"""The prefix of an exchanged token's `iss` claim. An identity provider's `iss` is a URL instead."""

AUDIENCE = "rivven"


def issuer_of(cluster_id: str, tenant: str) -> str:
    return f"{ISSUER_PREFIX}{cluster_id}:{tenant}"


def issuing_tenant(jwt: UnverifiedJwt) -> str | None:
    """Returns the tenant that an exchanged token names as issuer, or None for any other JWT."""
    issuer = jwt.claims.get("iss")
    if isinstance(issuer, str) and issuer.startswith(ISSUER_PREFIX):
        return issuer.rpartition(":")[2]
    return None


def tenant_claimed_by(text: str) -> str:
    """Returns the tenant whose audit trail gets this token's refusal, or "" if it is no exchanged token."""
    try:
        return issuing_tenant(parse_jwt(text)) or ""
    except MalformedJwt:
        return ""


def write_token(key: TenantKey, identity: Authenticated) -> str:
    """Returns a signed JWT for the identity, which `read_token` decodes again."""
    credential, origin = identity.credential, identity.credential.origin
    assert origin is not None and credential.issued_at_ms is not None
    assert identity.scope is not None and identity.expires_at_ms is not None
    tenant, _, namespace = identity.principal.realm.partition("/")
    named: dict[str, Any] = {"kind": origin.kind, "id": origin.id, "version": origin.version}
    if origin.issuer:
        named |= {"iss": origin.issuer, "sub": origin.subject, "iat_ms": origin.issued_at_ms}
    groups = identity.groups
    if origin.kind == "jwt":  # Each login with the token finds the deny-only ones among them anew.
        groups = tuple(dict.fromkeys(chain(groups, *identity.owner_groups)))
    claims = {
        "iss": credential.issuer,
        "aud": AUDIENCE,
        "sub": identity.principal.name,
        "tid": tenant,
        **({"ns": namespace, "nsid": credential.version} if namespace else {}),
        "groups": groups,
        "perms": identity.scope,
        "jti": credential.id,
        "iat": credential.issued_at_ms // 1000,
        "exp": identity.expires_at_ms // 1000,
        "origin": named,
    }
    header = {"alg": ALGORITHM, "typ": "JWT", "kid": key.kid}
    signed = ".".join(
        base64url(json.dumps(part, separators=(",", ":")).encode()) for part in (header, claims)
    )
    return f"{signed}.{base64url(key.sign(signed.encode()))}"


def read_token(jwt: UnverifiedJwt, keys: TenantKeySet, issuer: str, now_ms: int) -> Authenticated:
    """Verifies a token and returns its identity. Raises ClaimRefused. Signed claims are trusted as valid."""
    kid, claims = jwt.header.get("kid"), jwt.claims
    key = keys.by_kid.get(kid) if isinstance(kid, str) else None
    if key is None or jwt.header.get("alg") != ALGORITHM:
        raise ClaimRefused(f"kid: {quote_untrusted(kid)} is not a signing key of the tenant")
    if not key.verifies(jwt.signing_input, jwt.signature) or claims["iss"] != issuer:
        raise ClaimRefused(f"signature: not made by the key {key.kid} for {issuer}")
    if now_ms >= claims["exp"] * 1000:
        raise ClaimRefused(f"exp: expired {now_ms // 1000 - claims['exp']} s ago")
    named = claims["origin"]
    origin = Credential(
        kind=named["kind"],
        id=named["id"],
        version=named["version"],
        issuer=named.get("iss", ""),
        subject=named.get("sub", ""),
        issued_at_ms=named.get("iat_ms"),
        user=claims["sub"],
    )
    realm = claims["tid"] + (f"/{claims['ns']}" if "ns" in claims else "")
    return Authenticated(
        Principal("User", claims["sub"], realm),
        expires_at_ms=claims["exp"] * 1000,
        groups=tuple(claims["groups"]),
        credential=Credential(
            kind=EXCHANGED,
            id=claims["jti"],
            version=claims.get("nsid", 0),
            issuer=issuer,
            subject=claims["sub"],
            issued_at_ms=claims["iat"] * 1000,
            serial=key.kid,
            origin=origin,
        ),
        scope=tuple(claims["perms"]),
    )
