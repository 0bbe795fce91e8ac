"""Warns of the transforms that a new or changed mask would stop."""

from __future__ import annotations

from collections.abc import Sequence

from rivven.cluster.metadata.data_rules import TopicCover, masks_on_read
from rivven.cluster.metadata.transforms import group_of, is_listed
from rivven.core.time_slices import iterate_with_pauses
from rivven.features.transforms.rights import TransformRights
from rivven.http.admin.routes import AdminRequest
from rivven.rules.rule import DataRule
from rivven.types import Operation, ResourceType

TRANSFORMS_WARNED = 20


async def stopped_transform_warnings(
    rights: TransformRights, call: AdminRequest, rules: Sequence[DataRule]
) -> list[str]:
    """Returns a warning for each transform that would wait at one of these rules, if the caller may see it.

    The runners' addresses are not known here, so the deployer's rights are taken from the caller's.
    """
    cover, found = TopicCover(list(filter(masks_on_read, rules))), []
    async for name, transform in iterate_with_pauses(sorted(rights.transforms.by_name.items()), 1):
        current, topic = transform.current, transform.current.deployment.input
        masks = [mask for mask in cover.of(topic) if not is_listed(mask, current.masked)]
        if not masks:
            continue
        is_visible = call.access.sees(Operation.DESCRIBE, ResourceType.GROUP, call.stored(group_of(name)))
        if not is_visible or isinstance(token := rights.token_of(current), str):
            continue
        if mask := next(
            (each for each in masks if not rights.may_unmask(token, call.subject, each.name)), None
        ):
            found.append(
                f"rule {mask.name}: it stops the transform {name}, which reads {topic}, until its deployer"
                " has unmask on the rule, or it is deployed again to accept masked values"
            )
    if more := len(found[TRANSFORMS_WARNED:]):
        return [*found[:TRANSFORMS_WARNED], f"the masks stop {more} more transforms"]
    return found
