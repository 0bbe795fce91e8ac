"""Whether a restore would succeed, judged from what the nodes' checks have found. No I/O.

Each node checks the partitions that it leads (`regular_check`), and puts the result into its heartbeat. So
every node, and a status without any node, comes to the same verdict.
"""

from __future__ import annotations

from typing import Final, NamedTuple
from uuid import UUID

from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_state import Topic
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.object_format import CheckResult, Contents, Damage
from rivven.remote.manifest import topic_folder

HANDOVER_MS: Final = 30_000
"""How long the findings of a node that has gone still count. The new leaders have reported by then."""
_TOPIC_ID_CHARACTERS: Final = 36


class Verdict(NamedTuple):
    """What all nodes together have found. The fields are those of `CheckResult`."""

    damage: list[Damage]
    damaged: int
    checked_ms: int
    excluded: list[str]
    is_good: bool


def verdict_of(contents: Contents, own: CheckResult | None) -> Verdict:
    """Joins the results in the heartbeats with `own`, the present one of the node that asks."""
    snapshot = contents.snapshot
    generations = (beat.generation for beat in contents.heartbeats.values())
    generation = snapshot.generation if snapshot else max(generations, default=0)
    beats = [beat for beat in contents.heartbeats.values() if beat.generation == generation]
    newest = max(beats, key=lambda beat: beat.taken_ms, default=None)
    awaited = {newest.node, *newest.awaited} if newest else set()
    recent_ms = newest.taken_ms - HANDOVER_MS if newest else 0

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
    return Verdict(
        damage=[damage[key] for key in sorted(damage)],
        damaged=len(damage) + unnamed,
        checked_ms=min(times, default=0),
        excluded=sorted({topic_id for result in results for topic_id in result.excluded}),
        is_good=not damage and all(times),
    )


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
