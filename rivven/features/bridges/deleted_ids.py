"""Gives a permanently deleted schema id to the schema that has it at a bridge's source.

After a forced promotion, both sites may have given out one id. The fail-back cannot renumber the source's
records, so the former source's schema must give way. Its operator says so by deleting it permanently.

Stored records with the old id would then be read by the wrong schema, and a mask would leave their fields
clear. So the id stays reserved while such records are likely, or would do that harm.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from rivven.audit.events import SUCCESS
from rivven.cluster.metadata.data_rules import dead_letter_origins, masks_on_read
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.cluster.metadata.registry.records import CopySchemas, split_subject
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.realm_view import RealmMetadata
from rivven.cluster.metadata.topics import Topics
from rivven.errors import ErrorCode, RivvenError
from rivven.features.bridges.promotion import abbreviate_list
from rivven.features.bridges.schema_review import CopyReview
from rivven.features.bridges.schema_samples import registry_of


async def take_over_deleted_ids(metadata: MetadataService, review: CopyReview, copy: CopySchemas) -> None:
    """Frees the deleted ids that `copy` needs. Raises POLICY_VIOLATION if a topic here keeps one reserved."""
    bridge = review.bridge
    if (registry := registry_of(bridge, metadata.image)) is None:
        return
    needed = {(schema.context, schema.id): schema.digest for _, schema in copy.versions}
    needed |= {("", schema_id): digest for schema_id, digest in copy.ids}
    rivals = (registry.deleted_rival(*key, digest) for key, digest in needed.items())
    # An id without a subject may be another bridge's reservation, which nobody has deleted.
    if not (deleted := [each for each in rivals if each and each.subject]):
        return
    ids = abbreviate_list(str(each.id) for each in deleted)
    if keeping := list(_find_keeping_topics(bridge, metadata.image, [each.subject for each in deleted])):
        raise RivvenError(
            f"the deleted schema id {ids} is another schema at the source, and stored records of these topics"
            f" may have it (delete and purge them): {abbreviate_list(keeping)}",
            ErrorCode.POLICY_VIOLATION,
        )
    taken = tuple((each.context, each.id, needed[each.context, each.id]) for each in deleted)
    owner = RealmMetadata(metadata, bridge.realm) if bridge.realm else metadata
    await owner.submit(CopySchemas(taken_over=taken))
    review.audit.record_change(bridge, "schema", SUCCESS, f"the source's schemas get the deleted ids {ids}")


def _find_keeping_topics(bridge: Bridge, image: MetadataImage, subjects: Collection[str]) -> Iterator[str]:
    """Yields the topics that the subjects are named after, their dead-letter topics, and all under a mask on
    read. Those that can be restored count too. The bridge's mirrors hold only the source's records.
    """
    named = {split_subject(each)[1].rpartition("-")[0] for each in subjects}
    topics, prefix = image.of(Topics), bridge.prefix
    for topic in (*topics.in_namespace(prefix).values(), *topics.soft_deleted_in(prefix).values()):
        if (mirror := image.mirrors.get(topic.topic_id)) and mirror.bridge == bridge.name:
            continue
        name = topic.original_name.removeprefix(prefix)
        masks = topic.kept.masks if topic.kept else ()
        is_masked = masks or any(map(masks_on_read, image.rules_covering(topic.original_name)))
        if not topic.internal and (is_masked or not named.isdisjoint((name, *dead_letter_origins(name)))):
            yield name
