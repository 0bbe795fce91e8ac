"""Cleans up the inherited policy of a mirror that is deleted or becomes an ordinary topic. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from rivven.cluster.metadata.data_rules import DataRules
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.mirrors.bridges import BridgeDropped, Bridges, MirrorDropped
from rivven.cluster.metadata.mirrors.inherited_rules import (
    CopiedSchemas,
    Inheritances,
    Inherited,
    adopt_rules,
)
from rivven.cluster.metadata.tenants.realms import RealmEvent
from rivven.cluster.metadata.topics import TopicDeleted, TopicRenamed
from rivven.errors import InvalidRequest
from rivven.protocol.namespaces import strip_namespace_prefix


def ended_inheritances(events: Sequence[Any], image: MetadataImage, now_ms: int) -> Iterator[Any]:
    """Yields the events that drop or adopt the inherited data rules of the mirrors that `events` end, and
    that drop the notes on the schemas of their bridges.
    """
    if schemas := image.of(Inheritances).schemas:
        bridges = image.of(Bridges).by_name
        dropped = (bridges[event.name].bridge_id for event in events if isinstance(event, BridgeDropped))
        yield from (Inherited(key, schemas=CopiedSchemas()) for key in dropped if key in schemas)
    if not (entries := image.inherited):
        return
    deleted = {event.topic_id for event in events if isinstance(event, TopicDeleted)}
    yield from (Inherited(topic_id) for topic_id in sorted(deleted) if topic_id in entries)
    by_realm: dict[str, list[Inherited]] = {}
    for event in events:
        if isinstance(event, MirrorDropped) and event.topic_id in entries and event.topic_id not in deleted:
            by_realm.setdefault(entries[event.topic_id].realm, []).append(entries[event.topic_id])
        elif isinstance(event, TopicRenamed) and event.kept is None and event.topic_id in entries:
            entry = entries[event.topic_id]  # A deleted mirror is restored as an ordinary topic.
            rules = tuple(replace(rule, topics=(strip_namespace_prefix(event.name),)) for rule in entry.rules)
            by_realm.setdefault(entry.realm, []).append(replace(entry, rules=rules))
    for realm, freed in by_realm.items():
        try:
            revision = adopt_rules(
                (image.realms.images[realm] if realm else image).of(DataRules), freed, now_ms
            )
        except InvalidRequest:
            continue  # The data rules exceed the realm's limits, so they stay inherited.
        if revision is not None:
            yield RealmEvent(realm, revision) if realm else revision
        yield from (Inherited(entry.topic_id) for entry in freed)
