"""Says what deleting a topic, or its oldest records, would destroy, and whom that would affect."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from rivven_shared.effects.effect import Effect, format_count
from rivven_shared.effects.jobs import JobPreview, describe_jobs
from rivven_shared.listing import first_few

NAMES_SHOWN: Final = 10
"""Further groups, namespaces or topics are only counted."""


def name_transforms(names: Collection[str]) -> str:
    return f"the transform{'s' * (len(names) > 1)} {first_few(sorted(names), NAMES_SHOWN)}"


def describe_deletion(
    topic: str,
    records: int | None,
    readers: Collection[str],
    exported_to: Collection[str],
    transforms: Collection[str] = (),
) -> list[Effect]:
    """Returns the effects of deleting a topic. `readers` are groups, `exported_to` namespaces, and
    `transforms` those that read or write it.
    """
    found = [
        Effect(topic, "interrupts", None, f"the group {group} is reading {topic}")
        for group in sorted(readers)[:NAMES_SHOWN]
    ]
    if len(readers) > NAMES_SHOWN:
        text = f"the topic {topic} is read by {format_count(len(readers) - NAMES_SHOWN, 'more group')}"
        found.append(Effect(topic, "interrupts", None, text))
    if transforms:
        text = f"deleting {topic} stops {name_transforms(transforms)}"
        found.append(Effect(topic, "interrupts", None, text))
    if exported_to:
        named = first_few(sorted(exported_to), NAMES_SHOWN)
        text = f"the topic {topic} is exported to {named}; that ends, and a restore does not bring it back"
        found.append(Effect(topic, "unexports", None, text))
    if records:
        text = f"the topic {topic} is deleted with up to {format_count(records, 'record')}"
        found.append(Effect(topic, "deletes", records, text))
    return found


def describe_trim(
    topic: str,
    deleted: Mapping[int, range],
    positions: Mapping[str, Mapping[int, int]],
    jobs: JobPreview | None = None,
) -> list[Effect]:
    """Returns what groups would miss if the offsets `deleted` of each partition were deleted.

    `positions` has each group's next offset, in the partitions in which it has one. For the queues in `jobs`,
    those counts take its place.
    """
    jobs = jobs or JobPreview()
    unread = {
        group: sum(
            len(range(max(offset, deleted[index].start), deleted[index].stop))
            for index, offset in offsets.items()
            if index in deleted
        )
        for group, offsets in positions.items()
        if group not in jobs.queues
    }
    behind = sorted((group for group in unread if unread[group]), key=lambda group: (-unread[group], group))
    found = []
    for group in behind[:NAMES_SHOWN]:
        text = f"the group {group} skips up to {format_count(unread[group], 'unread record')} of {topic}"
        found.append(Effect(group, "skips", unread[group], text))
    if len(behind) > NAMES_SHOWN:
        text = (
            f"the topic {topic} has such records for {format_count(len(behind) - NAMES_SHOWN, 'more group')}"
        )
        found.append(Effect(topic, "skips", None, text))
    return found + describe_jobs(topic, jobs)


def describe_added_partitions(
    topic: str, records: int | None, *, is_cache: bool, policy: str | None
) -> list[Effect]:
    """Returns the effects of adding partitions, which moves keys away from their stored records."""
    if records == 0:
        return []
    if is_cache:
        text = (
            f"the topic {topic} is a cache, which loses the value of each key that moves to another partition"
        )
        return [Effect(topic, "deletes", records, text)]
    if "compact" in (policy or ""):
        text = (
            f"the topic {topic} is compacted, and a key that moves to another partition keeps its old value,"
            " which later values and tombstones do not replace"
        )
        return [Effect(topic, "strands", records, text)]
    return []


def find_trim_refusal(*, is_internal: bool, is_mirror: bool, policy: str | None) -> str | None:
    """Returns why a broker would not delete a topic's oldest records. Kafka's request has no dry run."""
    if is_internal:
        return "records of internal topics cannot be deleted"
    if is_mirror:
        return "records cannot be deleted from a mirror, which only its bridge changes"
    if policy == "compact":
        return "records cannot be deleted from a topic that is only compacted"
    return None


def describe_further_topics(count: int) -> list[Effect]:
    """Returns the effect of changed defaults on the topics that are not named."""
    if not count:
        return []
    return [
        Effect(
            "",
            "deletes",
            None,
            f"the change may delete records of {format_count(count, 'topic')} not named here",
        )
    ]
