"""Says what lower limits of a tenant's audit trail would delete."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from rivven_shared.effects.effect import Effect

TRAIL_LIMITS: Final = ("audit_days", "audit_bytes")


def describe_trail_limits(tenant: str, old: Mapping[str, Any], changes: Mapping[str, Any]) -> list[Effect]:
    """Returns the effects of these changes of a tenant. A limit that `old` lacks may have been any."""
    return [
        Effect(tenant, "deletes", None, f"the audit trail of {tenant} may lose lines because of {limit}")
        for limit in TRAIL_LIMITS
        if limit in changes and (limit not in old or changes[limit] < old[limit])
    ]
