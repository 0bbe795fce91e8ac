"""Keeps the offsets of a transform's consumer group from expiring. Pure.

A stopped transform has no members, and its repair may take longer than the retention of offsets. All of the
group's offsets stay, because a rollback may return to a former input.
"""

from __future__ import annotations

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.transforms import GROUP_PREFIX, Transforms
from rivven.protocol.namespaces import prefix_of, realm_of


def transform_retention(image: MetadataImage, group_id: str) -> tuple[bool, int]:
    """Returns whether a transform has this group, and when such a transform was deleted, or else 0.

    The retention counts from the deletion, so that a later transform of that name can go on.
    """
    if GROUP_PREFIX not in group_id:
        return False, 0
    prefix = prefix_of(group_id)
    owner = image.realms.images.get(realm_of(prefix)) if prefix else image
    if owner is None or not group_id.startswith(prefix + GROUP_PREFIX):
        return False, 0
    transforms, name = owner.of(Transforms), group_id.removeprefix(prefix + GROUP_PREFIX)
    return name in transforms.by_name, transforms.deleted_ms.get(name, 0)
