"""Decides which tenants are throttled to a share of the event loop while it is saturated. No I/O.

Times are fractions of a second. Request timings exclude socket work, so the tenants' times are scaled up to
the loop's total busy time.

Busy tenants get the shares that quiet ones leave, or a hundred idle tenants would hold one to a hundredth.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from typing import Final

from rivven.rights.quota_allocator import divide_fairly

BUSY: Final = 0.9

PART_MAX: Final = 0.5
"""The largest share of the event loop that a tenant gets while another one needs the loop."""

SCALE_MAX: Final = 3.0
"""The largest scale factor. Loop time beyond this multiple of request time is not charged to tenants."""


def event_loop_allowances[K: Hashable](
    busy: float, used: Mapping[K, float], held: Collection[K], *, root: bool
) -> dict[K, float]:
    """Returns the event loop time allowed to each tenant that is above its fair share.

    Shares that quiet tenants leave unused go to the others, and a lone tenant is never throttled. `held` are
    the tenants throttled in the last period. That throttling is why the loop had time left, so they stay
    throttled while they use half of their share. `root` says whether clients outside of tenants are active.
    """
    total = sum(used.values())
    if not total or len(used) + root < 2 or (busy <= BUSY and not held):
        return {}
    scale = min(max(busy / total, 1.0), SCALE_MAX)
    wishes = {tenant: 1.0 if tenant in held else time * scale for tenant, time in used.items()}
    parts = divide_fairly(BUSY, wishes)
    level = PART_MAX if parts == wishes else min(max(parts.values()), PART_MAX)
    return {
        tenant: level / scale
        for tenant, time in used.items()
        if (time * scale > level / 2 if tenant in held else busy > BUSY and time * scale > level)
    }
