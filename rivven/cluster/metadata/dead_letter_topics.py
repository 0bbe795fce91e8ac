"""Finds the dead-letter topics that may hold copies of a topic's records. Pure.

The metadata does not say which share groups have read a topic, or what their settings once were. But a topic
gets their letters only with `TAKES_DEAD_LETTERS`, which outlasts a group's settings and the group itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from rivven.cluster.metadata.group_configs import DEAD_LETTER_TOPIC, GroupConfigs
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_settings import TAKES_DEAD_LETTERS
from rivven.cluster.metadata.topics import Topics
from rivven.cluster.metadata.transforms import Transforms
from rivven.protocol.namespaces import prefix_of, realm_of, strip_namespace_prefix

DEAD_LETTER_TOPICS_NAMED: Final = 100
"""The most dead-letter topics that an erasure certificate names."""

Sees = Callable[[str], bool]
"""A function that says whether the caller may know of a topic, given its name with the namespace prefix."""


class DeadLetterTopics:
    """Finds the dead-letter topics, soft-deleted ones too, of the namespace whose stored names begin with
    `prefix`. It includes only the topics that the caller may know of, according to `sees`.
    """

    def __init__(self, image: MetadataImage, prefix: str, sees: Sees) -> None:
        named = {
            settings.get(DEAD_LETTER_TOPIC)
            for group, settings in image.of(GroupConfigs).by_group.items()
            if prefix_of(group) == prefix
        }
        owner = image.realms.images.get(realm_of(prefix)) if prefix else image
        inputs: dict[str | None, set[str]] = {}
        if owner is not None:
            for transform in owner.of(Transforms).by_name.values():
                for each in filter(None, (transform.current, transform.fallback)):
                    inputs.setdefault(each.deployment.dead_letter, set()).add(each.deployment.input)
        self._of_groups: set[str] = set()
        self._of_transforms: dict[str, set[str]] = {}
        topics = image.of(Topics)
        for topic in (*topics.in_namespace(prefix).values(), *topics.soft_deleted_in(prefix).values()):
            name = strip_namespace_prefix(topic.original_name)
            # A topic whose setting is `false` has most likely had `true`.
            of_groups = TAKES_DEAD_LETTERS in topic.configs or name in named
            if (of_groups or name in inputs) and sees(topic.original_name):
                if of_groups:
                    self._of_groups.add(name)
                self._of_transforms[name] = inputs.get(name, set())

    def of(self, is_source: Callable[[str], object]) -> list[str]:
        """Returns the dead-letter topics that may have copies from the topics that `is_source` picks.

        All names are without the namespace's prefix.
        """
        fed = (name for name, inputs in self._of_transforms.items() if any(map(is_source, inputs)))
        return sorted(self._of_groups.union(fed))
