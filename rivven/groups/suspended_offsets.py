"""Keeps the offsets of a group from expiring while a tenant's suspension keeps it from reading. Pure.

That concerns the tenant's own groups, and those that import one of its topics. Such a group may have lost all
its members, so its offsets of other topics stay too.
"""

from __future__ import annotations

from collections.abc import Collection

from rivven.cluster.metadata.image import MetadataImage
from rivven.protocol.namespaces import realm_of, tenant_of


def is_held_by_suspension(
    image: MetadataImage, group_id: str, topics: Collection[str], resumed_after_ms: int
) -> bool:
    """Whether a group with offsets of these topics depends on a tenant that is suspended, or that was resumed
    after `resumed_after_ms`.
    """
    if not topics or not realm_of(group_id):
        return False
    imported = image.translation_for(group_id).aliases
    names = {tenant_of(realm_of(name)) for name in (group_id, *(imported.keys() & topics))}
    return any(
        tenant.state == "suspended" or (tenant.resumed_ms and tenant.resumed_ms > resumed_after_ms)
        for tenant in filter(None, map(image.realms.tenants.get, names))
    )
