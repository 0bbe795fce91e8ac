"""Says which keys of the configuration decide who a client is. Pure.

Nodes that differ in such a key give one login different names or groups, so a Deny misses on some of them.
"""

from __future__ import annotations

from typing import Final

_DECIDING: Final = (
    "auth.users_file",
    "auth.password_provider",
    "auth.mtls",
    "auth.mtls_mapping",
    "auth.oidc",
)
"""Each covers the keys below it."""

_TIMING_ONLY: Final = ("auth.password_provider.recheck_secs", "auth.oidc.kubernetes.former_issuer_secs")


def decides_users_or_groups(key: str) -> bool:
    """Whether the `key` of a difference in `GET /v1/cluster/config-check` decides users or groups."""
    if key in _TIMING_ONLY:
        return False
    return any(f"{key}.".startswith(f"{section}.") for section in _DECIDING)
