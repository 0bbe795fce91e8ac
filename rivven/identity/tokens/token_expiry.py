"""Decides which API tokens belong in the list of expiries, and when each is due."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from rivven.cluster.metadata.token_records import Token
from rivven.core.credential_expiries import DAY_MS, Expiry
from rivven_shared.expiry_notice import notice_for

IN_USE_MS: Final = 32 * DAY_MS
"""A token is in use for this long after a login, so that the token of a monthly job counts."""

SHORT_LIVED_MS: Final = DAY_MS
"""A token that lasts no longer is meant to run out while its program has the next, so it is never due."""

ENDED_MS: Final = DAY_MS
"""How long an ended token stays listed. Its program has failed or has another by then."""

_EFFECT: Final = "its logins fail, and its sessions end"


def token_expiry(token: Token, connected: Container[str], now_ms: int, tenant: str = "") -> Expiry | None:
    """The entry of a token that is in use. `connected` has the ids of the tokens with open sessions.

    A token that can be renewed counts with its greatest lifetime, because renewals are its program's job.
    """
    end_ms = token.max_expires_at_ms
    lapsed = token.expires_at_ms <= now_ms and token.expires_at_ms < end_ms
    if token.revoked_at_ms is not None or lapsed or now_ms - end_ms > ENDED_MS:
        return None
    used_lately = token.last_used_ms is not None and now_ms - token.last_used_ms <= IN_USE_MS
    if not used_lately and token.token_id not in connected:
        return None
    lifetime_ms = end_ms - token.issued_at_ms
    notice_ms = None if lifetime_ms <= SHORT_LIVED_MS else notice_for(lifetime_ms)
    if notice_ms is None and (tenant or end_ms <= now_ms):
        return None
    if tenant:
        return Expiry("tenant_token", "tenants.tokens", "", end_ms, notice_ms, _EFFECT, tenant)
    subject = f"{token.label or 'token'} ({token.token_id}) of {token.owner}"
    return Expiry("api_token", "tokens", subject, end_ms, notice_ms, _EFFECT, token_id=token.token_id)
