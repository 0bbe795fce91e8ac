"""Collects from the metadata the caveats of a topic's erasure certificate: what destroying the topic's keys
does not cover. No I/O.
"""

from __future__ import annotations

from collections.abc import Sequence

from rivven.cluster.metadata.bucket_key_holders import storage_before_restore
from rivven.cluster.metadata.dead_letter_topics import DEAD_LETTER_TOPICS_NAMED, DeadLetterTopics, Sees
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.key_operations import Caveats
from rivven.cluster.metadata.topic_state import Topic
from rivven.keys.operations import PlaintextHistory
from rivven.protocol.namespaces import prefix_of, strip_namespace_prefix


def check_history(image: MetadataImage, topic: Topic) -> None:
    """Raises PlaintextHistory if the topic was, or may have been, stored unencrypted before it was restored
    from the bucket.
    """
    history = storage_before_restore(image, topic.topic_id)
    if history in ("plain", "unknown"):
        raise PlaintextHistory(
            f"{topic.name} {'was once' if history == 'plain' else 'may have been'} stored unencrypted before"
            " the restore from the bucket, and destroying keys does not reach copies of that;"
            " --accept-plaintext-history goes on and states it in the certificate"
        )


def caveats_of(image: MetadataImage, topic: Topic, sees: Sees, shredded_with: Sequence[str]) -> Caveats:
    names = {
        strip_namespace_prefix(name) for name in (topic.original_name, *(each.name for each in topic.former))
    }
    found = DeadLetterTopics(image, prefix_of(topic.name), sees).of(names.__contains__)
    others = [name for name in found if name != strip_namespace_prefix(topic.original_name)]
    return Caveats(
        storage_before_restore(image, topic.topic_id),
        tuple(others[:DEAD_LETTER_TOPICS_NAMED]),
        tuple(shredded_with),
    )
