"""Which tenants are held to a part of the event loop while it is nearly always busy. Pure.

Times are seconds for each second. Requests are timed without the work on their sockets, so the times of the
tenants are scaled up to what the loop as a whole has used.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from typing import Final, TypeVar

from rivven.rights.quota_allocator import divide

BUSY: Final = 0.9

PART_MAX: Final = 0.5
"""The equal share of two. Nobody gets more while somebody else needs the loop."""

SCALE_MAX: Final = 3.0
"""What the loop has used beyond this multiple of the timed requests was not the tenants' doing."""

K = TypeVar("K", bound=Hashable)


def loop_parts(busy: float, used: Mapping[K, float], held: Collection[K], *, root: bool) -> dict[K, float]:
    """The time that each tenant above an equal share may use from now on. What quieter tenants leave of
    their shares goes to the others, and a tenant who is alone is never throttled.

    `held` were throttled in the last period. That is why the loop had time left, so they stay throttled
    for as long as they use half of their part. `root` says whether the root is active.
    """
    total = sum(used.values())
    if not total or len(used) + root < 2 or (busy <= BUSY and not held):
        return {}
    scale = min(max(busy / total, 1.0), SCALE_MAX)
    wishes = {tenant: 1.0 if tenant in held else time * scale for tenant, time in used.items()}
    parts = divide(BUSY, wishes)
    level = PART_MAX if parts == wishes else min(max(parts.values()), PART_MAX)
    return {
        tenant: level / scale
        for tenant, time in used.items()
        if (time * scale > level / 2 if tenant in held else busy > BUSY and time * scale > level)
    }
