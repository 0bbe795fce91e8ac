"""Lets tenants log in with JWTs: those of their identity providers, and those that the broker exchanges."""

from __future__ import annotations

import os

from rivven.app.services import Services, Stage
from rivven.features.tenants.issuer_guard import IssuerGuard
from rivven.features.tenants.jwt import TenantJwts


def start_tenant_jwts(s: Services) -> TenantJwts:
    """Sets up JWT logins for tenants. Must be called before the first tenant's logins and authorizers are
    built.
    """
    guard = IssuerGuard(s.config.tenants.issuer_networks)
    s.on_stop(Stage.WORK, guard.close)
    jwts = TenantJwts(
        s.realms,
        s.metadata,
        s.signing_secret,
        guard,
        s.sessions,
        clock=s.clock,
        tasks=s.tasks,
        entropy=os.urandom,
        insecure=s.config.insecure,
    )
    s.realms.on_built.append(jwts.on_realm_built)
    s.realms.verify_jwt = jwts.verify
    s.signing_secret.changed = lambda: s.sessions.recheck_soon("the token-signing secret changed")
    return jwts
