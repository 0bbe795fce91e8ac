"""The one rule for when a certificate, CRL or token is *due*, which means that its end is announced. Pure."""

from __future__ import annotations

from typing import Final

NOTICE_SHARE: Final = 1 / 8
"""Programs renew a certificate, list or token with a half to a sixth of its lifetime left. So whatever is
renewed in time is never due."""

LONGEST_NOTICE_MS: Final = 30 * 86_400_000


def notice_for(lifetime_ms: int | None) -> int:
    """How many milliseconds before its end something is due. An unknown lifetime counts as long."""
    if lifetime_ms is None:
        return LONGEST_NOTICE_MS
    return min(max(0, int(lifetime_ms * NOTICE_SHARE)), LONGEST_NOTICE_MS)
