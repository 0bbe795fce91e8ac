"""Whether a restore would succeed, judged from what the nodes' checks have found. No I/O.

Each node checks the partitions that it leads (`regular_check`), and puts the result into its heartbeat. So
every node, and a status without any node, comes to the same verdict.

A partition is *unchecked* until its present leader has checked it. The verdict then has no time of a
check, and the findings of former leaders go on counting. The backup stays good without those, or each
election would raise the alert.
"""

from __future__ import annotations

from typing import Final, NamedTuple
from uuid import UUID

from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_state import Topic
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.object_format import CheckResult, Contents, Damage, WriterHeartbeat
from rivven.remote.manifest import topic_folder

HANDOVER_MS: Final = 30_000
"""How long after its last heartbeat the partitions of a node that has gone have new leaders."""
_TOPIC_ID_CHARACTERS: Final = 36


class Verdict(NamedTuple):
    """What all nodes together have found. The fields are those of `CheckResult`."""

    damage: list[Damage]
    damaged: int
    checked_ms: int
    """The time since which every partition was checked, or 0 while one is in doubt or unchecked."""
    excluded: list[str]
    is_good: bool
    nodes_without_check: list[int]


def verdict_of(contents: Contents, own: CheckResult | None) -> Verdict:
    """Joins the results in the heartbeats with `own`, the present one of the node that asks."""
    snapshot = contents.snapshot
    generations = (beat.generation for beat in contents.heartbeats.values())
    generation = snapshot.generation if snapshot else max(generations, default=0)
    beats = [beat for beat in contents.heartbeats.values() if beat.generation == generation]
    awaited = _awaited_heartbeats(contents, generation)
    recent_ms = min((_covered_ms(beat) for beat in awaited.values() if beat), default=0) - HANDOVER_MS

    results = [
        beat.check for beat in beats if beat.check and (beat.node in awaited or beat.taken_ms >= recent_ms)
    ]
    results += [own] if own else []
    damage = {each.key: each for result in results for each in result.damage}
    damage |= {key: Damage("altered", key) for key in contents.altered}
    if snapshot is None and any(beat.complete_ms for beat in beats):
        key = object_format.snapshot_key(generation)
        damage.setdefault(key, Damage("missing", key))
    # `own` mostly repeats its node's heartbeat, so the objects that a result only counts are taken once.
    unnamed = sum({result.damage[:1]: result.damaged - len(result.damage) for result in results}.values())

    times = [beat.check.checked_ms for beat in beats if beat.check and beat.node in awaited]
    times += [own.checked_ms] if own else []
    has_unchecked = has_unchecked_partitions(contents, generation) or bool(own and own.unchecked_since_ms)
    return Verdict(
        damage=[damage[key] for key in sorted(damage)],
        damaged=len(damage) + unnamed,
        checked_ms=0 if has_unchecked else min(times, default=0),
        excluded=sorted({topic_id for result in results for topic_id in result.excluded}),
        is_good=not damage and all(times),
        nodes_without_check=sorted(node for node, beat in awaited.items() if beat and not beat.check),
    )


def has_unchecked_partitions(contents: Contents, generation: int) -> bool:
    """Whether a node may lead a partition that it has not checked. It needs only the heartbeats."""
    checks = (beat.check if beat else None for beat in _awaited_heartbeats(contents, generation).values())
    return any(check is None or check.unchecked_since_ms for check in checks)


def uploaded_until_ms(contents: Contents, generation: int) -> int:
    """Returns a time up to which all nodes have uploaded their records, by any node's clock, or 0 if that is
    unknown. It needs only the heartbeats.
    """
    awaited = _awaited_heartbeats(contents, generation)
    beats = [beat for beat in awaited.values() if beat and beat.complete_ms]
    if not beats or len(beats) < len(awaited):
        return 0
    slowest_ms = min(beat.skew_ms or 0 for beat in beats)
    return min(beat.complete_ms - (beat.skew_ms or 0) for beat in beats) + slowest_ms


def _awaited_heartbeats(contents: Contents, generation: int) -> dict[int, WriterHeartbeat | None]:
    """Returns the nodes that a complete backup needs, each with its heartbeat if it has one."""
    beats = {beat.node: beat for beat in contents.heartbeats.values() if beat.generation == generation}
    newest = max(beats.values(), key=lambda beat: beat.taken_ms, default=None)
    return {node: beats.get(node) for node in (newest.node, *newest.awaited)} if newest else {}


def _covered_ms(beat: WriterHeartbeat) -> int:
    """Returns a time such that the node has checked each partition that it began to lead before."""
    if beat.check is None:
        return 0
    return beat.check.unchecked_since_ms or beat.taken_ms


def folder_of(key: str) -> str:
    """Returns the folder of an object's partition, or that of the metadata, key stores and heartbeats."""
    return object_format.FOLDER if key.startswith(object_format.FOLDER) else key[: key.rfind("/") + 1]


def topic_of(image: MetadataImage, key: str) -> Topic | None:
    """Returns the topic in whose present folder an object lies. `key` may be anything."""
    try:
        topic_id = UUID(key[:_TOPIC_ID_CHARACTERS])
    except ValueError:
        return None
    in_use = key.startswith(topic_folder(topic_id, image.of(RemoteFolders).era(topic_id)))
    return image.topics_by_id.get(topic_id) if in_use else None
