"""Work queues in `rivven apply`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated

from msgspec import Meta

from rivven.cluster.metadata.group_configs import GROUP_SETTINGS
from rivven_cli.applying.resources import (
    Amount,
    ApplySite,
    DeclaredResource,
    FileEntry,
    Handler,
    Members,
    PlannedChange,
    ResourceKey,
    without_empty_values,
)
from rivven_cli.applying.stored_settings import GROUPS, list_configured
from rivven_cli.applying.topics import Count, TopicEntry, TopicHandler, setting_text
from rivven_cli.output import warn
from rivven_client.admin.groups import group_settings, share_and_streams_groups
from rivven_client.admin.own_rights import sees_group_settings
from rivven_client.admin.topics import list_topics
from rivven_client.failures import ClientFailed, NotAllowed
from rivven_client.jobs.group import JOBS
from rivven_client.jobs.queues import (
    DEAD_LETTER_TOPIC,
    QueueReport,
    create_queue,
    dead_letter_prefix,
    lacking_settings,
)

_OF_THE_TOPIC = ("partitions", "replicas", "config")


class QueueEntry(FileEntry, frozen=True, kw_only=True):
    name: str
    group: str | None = None
    partitions: Count | None = None
    replicas: Annotated[int, Meta(ge=1, le=1_000)] | None = None
    replication_factor: Annotated[int, Meta(ge=1, le=1_000)] | None = None
    config: dict[str, Amount | bool | list[str]] | None = None
    group_config: dict[str, Amount | bool] = {}


class QueueHandler(Handler):
    """Plans and applies work queues, each of which is identified by `TOPIC GROUP`.

    `create_queue` adds a queue's missing parts, and `TopicHandler` changes an existing topic.
    """

    kind, section, entry = "queue", "queues", QueueEntry
    labelled = False

    def __init__(self, site: ApplySite) -> None:
        super().__init__(site)
        self._topics = TopicHandler(site)
        self._topic_of: dict[str, str] = {}
        self._warnings: dict[ResourceKey, list[str]] = {}

    def wanted(self, entry: QueueEntry, folder: Path) -> Iterator[DeclaredResource]:
        given = entry.given("name", "replication_factor", *_OF_THE_TOPIC)
        [topic] = self._topics.wanted(TopicEntry(**given), folder)
        group = entry.name if entry.group is None else entry.group
        if (other := self._topic_of.setdefault(group, entry.name)) != entry.name:
            raise ValueError(
                f"the queue {other} has the group {group} too; each queue needs a group of its own"
            )
        of_group = {
            key: setting_text(key, value, GROUP_SETTINGS) for key, value in entry.group_config.items()
        }
        members = topic.members | {"group_config": of_group}
        key = ResourceKey(self.kind, topic.key.realm, f"{entry.name} {group}")
        yield DeclaredResource(key, members)

    def present(self, keys: Collection[ResourceKey] | None) -> dict[ResourceKey, Members]:
        topics = self._topics.present({_topic_key(key) for key in keys or ()})
        return {
            key: topics[_topic_key(key)]
            | {"group_config": group_settings(self.site.session.connection, key.name.partition(" ")[2])[0]}
            for key in keys or ()
            if _topic_key(key) in topics
        }

    def complete(self, wanted: DeclaredResource, before: Members | None) -> None:
        report = wanted.more["report"] = self._create(wanted, dry_run=True)
        members, letters, had = wanted.members, report.dead_letter_topic, before or {}
        self._warnings[wanted.key] = report.warnings
        if config := report.new_topics.get(report.topic) or members.get("config"):
            members["config"] = had.get("config", {}) | config
        else:
            members.pop("config", None)
        members["group_config"] = had.get("group_config", {}) | report.new_group_settings
        if letters in report.new_topics:
            members["dead_letter_topic"] = letters

    def list_needs(self, wanted: DeclaredResource) -> dict[ResourceKey, Members]:
        given, topic = wanted.given, _topic_key(wanted.key)
        return {
            wanted.key: without_empty_values({"group_config": given["group_config"]}),
            topic: {name: given[name] for name in _OF_THE_TOPIC if name in given},
            topic._replace(name=wanted.more["report"].dead_letter_topic): {},
        }

    def list_overwritten(self, change: PlannedChange) -> dict[ResourceKey, Collection[str]]:
        changed = change.differing.keys()
        return {change.key: changed & {"group_config"}, _topic_key(change.key): changed & _OF_THE_TOPIC}

    def check(self, change: PlannedChange, planned: Mapping[ResourceKey, PlannedChange]) -> None:
        assert change.wanted is not None
        if of_topic := _topic_change(change):
            self._topics.check(of_topic, planned)
        if change.before is None and _topic_key(change.key) in planned:
            change.wanted.members.pop("config", None)  # The topic's own entry decides.
        report, adds = change.wanted.more["report"], Counter[str]()
        for name in report.new_topics:
            if ResourceKey("topic", change.key.realm, name) not in planned:
                adds.update(
                    topics=1, partitions=change.after.get("partitions", 1) if name == report.topic else 1
                )
        if of_topic:
            adds["partitions"] += of_topic.after["partitions"] - (change.before or {})["partitions"]
        change.wanted.more["adds"] = adds

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change] = changes
        assert change.wanted is not None
        if of_topic := _topic_change(change):
            self._topics.make([of_topic])
        self._warnings[change.key] = self._create(change.wanted, dry_run=False).warnings
        self._warn(change.key)

    def review(self, changes: Sequence[PlannedChange]) -> None:
        for key in self._warnings:
            self._warn(key)

    def _warn(self, key: ResourceKey) -> None:
        for text in self._warnings[key]:
            warn(f"warning: {text}")

    def _create(self, wanted: DeclaredResource, *, dry_run: bool) -> QueueReport:
        (name, _, group), given = wanted.key.name.partition(" "), wanted.given
        return create_queue(
            self.site.session.connection,
            name,
            group=group,
            partitions=given.get("partitions"),
            copies=given.get("replicas"),
            settings=given.get("config"),
            of_group=given["group_config"],
            dry_run=dry_run,
        )

    def exported(self) -> list[Members]:
        """Returns the work queues as file entries, without their topics, which are exported in their own
        section.

        It warns if a queue's group is not found: not every login can list groups that only have settings.
        """
        connection, found = self.site.session.connection, list[Members]()
        names = {each.name for each in list_topics(connection)}
        prefix = dead_letter_prefix(connection) if names else ""
        if not (topic_of := {prefix + name: name for name in names if prefix + name in names}):
            return []
        groups = set(topic_of.values())
        with suppress(ClientFailed):
            groups |= {each.group for each in share_and_streams_groups(connection) if each.kind == "share"}
        with suppress(ClientFailed):
            groups.update(list_configured(connection, GROUPS))
        for group in sorted(groups):
            with suppress(NotAllowed):
                own, everything = (
                    group_settings(connection, group) if sees_group_settings(connection, group) else ({}, {})
                )
                name = topic_of.get(own.get(DEAD_LETTER_TOPIC, ""))
                if name is not None and lacking_settings(own, everything).keys() <= {JOBS}:
                    found.append({"name": name, "group": group, "group_config": own})
        for name in sorted(set(topic_of.values()) - {each["name"] for each in found}):
            warn(f"the file leaves out the group that works on {name}; see `rivven queue create`")
        return found

    def shown(self, key: ResourceKey) -> str:
        name, _, group = key.name.partition(" ")
        return name if name == group else f"{name} for group {group}"


def refuse_overlaps(wanted: Mapping[ResourceKey, DeclaredResource]) -> None:
    """Raises ValueError if two entries describe one topic, because each run would undo the other's values."""
    described = {key: thing for key, thing in wanted.items() if key.kind == "topic"}
    for key, thing in wanted.items():
        if key.kind == "queue" and thing.members.keys() & _OF_THE_TOPIC:
            topic = _topic_key(key)
            if (first := described.setdefault(topic, thing)) is not thing:
                raise ValueError(
                    f"{thing.where}: the topic {topic.name} is also at {first.where}: give its partitions, "
                    "replicas and config only there"
                )


def _topic_key(key: ResourceKey) -> ResourceKey:
    return ResourceKey("topic", key.realm, key.name.partition(" ")[0])


def _topic_change(change: PlannedChange) -> PlannedChange | None:
    if change.before is None or not (new := change.differing.keys() & _OF_THE_TOPIC):
        return None
    key = _topic_key(change.key)
    return PlannedChange(
        key, change.before, DeclaredResource(key, {name: change.after[name] for name in new})
    )
