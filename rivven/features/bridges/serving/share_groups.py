"""Tells a bridge the settings and the progress of this cluster's share groups, which Kafka's API cannot.

Kafka tells only a share group's first unfinished offset. That would repeat every job which was finished
behind one that still waits. So the state travels as JSON in DescribeConfigs, like a topic's `policy`.

A bridge learns of the groups that its login may describe with their settings, and of their progress in the
topics that it may read. Of all other groups of its namespace it learns only which of those topics they read.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct, json

from rivven.api.request_context import RequestContext
from rivven.api.share.coordinator_relay import Relay
from rivven.cluster.metadata.group_configs import GroupConfigs
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.service import GroupCoordinator
from rivven.groups.share.group import Describe, ShareGroup, terms_of
from rivven.groups.share.partition_progress import ShareProgress, progress_of
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.types import Operation, ResourceType

SHARE_GROUPS_KEY: Final = "rivven.bridge.share-groups"
"""The config key of a node's `ShareListing`. `KEY=GROUP` asks for that group's `GroupProgress`."""

FOLLOWED_PREFIXES: Final = ("share.", "errors.deadletterqueue.")
"""The group settings that belong to a share group."""

COPIED_WAITING_MAX: Final = 50_000
"""It keeps a group's progress within one command of its coordinator.

Limit (Settings of bridges): delayed and retrying jobs of a share group whose progress is copied. Refusal:
the progress ends at the first job beyond them; `promote` names the group.
"""

GroupProgress = dict[str, dict[int, ShareProgress]]
"""A share group's progress by topic and partition."""


class SourceShareGroup(Struct, frozen=True):
    name: Annotated[str, Meta(min_length=1)]
    settings: dict[str, str]
    topics: list[str]
    """The topics that it has begun to read, among those that the bridge may read."""
    has_begun: bool
    """Whether it has begun to read any topic."""
    has_members: bool
    waiting_jobs: int


class ShareListing(Struct, frozen=True):
    """The share groups that one node of the source coordinates."""

    groups: list[SourceShareGroup]
    read_by_others: list[str]
    """The topics that the bridge may read, and that have a share group which is not shown to it."""


class ServedShareGroups:
    """Answers the requests for `SHARE_GROUPS_KEY`. Methods raise RivvenError."""

    def __init__(self, groups: GroupCoordinator, relay: Relay) -> None:
        self._groups = groups
        self._relay = relay

    async def answer(self, context: RequestContext, asked: str) -> str:
        _, _, name = asked.partition("=")
        found = await (self._group_progress(context, name) if name else self._list_groups(context))
        return json.encode(found).decode()

    async def _list_groups(self, context: RequestContext) -> ShareListing:
        # This raises while the node loads its groups, so that none is left out unnoticed.
        listed = {each.group_id for each in await self._groups.list_groups(context.names.prefix)}
        groups = {name: group for shard in self._groups.share_groups() for name, group in shard.items()}
        settings = self._groups.image().of(GroupConfigs).by_group
        # A queue may consist of its settings alone until its first worker starts.
        async for name in iterate_with_pauses(list(settings.keys() - listed)):
            if _share_settings(settings.get(name, {})) and self._is_coordinator(name):
                groups.setdefault(name, ShareGroup(name))
        shown = []
        read_by_others: set[str] = set()
        # A consent's scope has only Describe, which stands for the settings too if its giver may read them.
        owner = context.access.of_owner()
        async for name, group in iterate_with_pauses(groups.items(), 16):
            if not context.names.owns(name):
                continue
            topics = self._readable_topics(context, group)
            described = context.access.sees(Operation.DESCRIBE, ResourceType.GROUP, name)
            if not (described and owner.sees(Operation.DESCRIBE_CONFIGS, ResourceType.GROUP, name)):
                read_by_others.update(map(strip_namespace_prefix, topics))
                continue
            shown.append(
                SourceShareGroup(
                    name=name if context.translation is None else context.translation.local(name),
                    settings=_share_settings(settings.get(name, {})),
                    topics=sorted(map(strip_namespace_prefix, topics)),
                    has_begun=bool(group.windows),
                    has_members=bool(group.members),
                    waiting_jobs=group.waiting_count,
                )
            )
        return ShareListing(shown, sorted(read_by_others))

    async def _group_progress(self, context: RequestContext, name: str) -> GroupProgress:
        stored = name if context.translation is None else context.translation.stored(name)
        if not context.access.allowed(Operation.DESCRIBE, ResourceType.GROUP, stored):
            raise RivvenError("the login may not describe this group", ErrorCode.GROUP_AUTHORIZATION_FAILED)
        group: ShareGroup = await self._relay.submit_locally(stored, Describe())
        image = self._groups.image()
        terms = terms_of(image, stored, "", self._groups.steady_ms())
        readable = self._readable_topics(context, group)
        found: GroupProgress = {}
        room = COPIED_WAITING_MAX
        async for partition in iterate_with_pauses(sorted(group.windows), 16):
            topic = image.topics_by_id.get(partition[0])
            if topic is not None and topic.name in readable and partition[1] < topic.partitions:
                progress = progress_of(group.unfinished(partition, terms), room)
                room -= progress.waiting_count
                found.setdefault(strip_namespace_prefix(topic.name), {})[partition[1]] = progress
        return found

    def _readable_topics(self, context: RequestContext, group: ShareGroup) -> set[str]:
        """Returns the stored names of the group's topics that the login's bridge may copy."""
        by_id = self._groups.image().topics_by_id
        topics = (by_id.get(topic_id) for topic_id in {topic_id for topic_id, _ in group.windows})
        return {
            topic.name
            for topic in topics
            if topic is not None and not topic.kept and context.names.owns(topic.name)
            if context.access.sees(Operation.READ, ResourceType.TOPIC, topic.name)
        }

    def _is_coordinator(self, group_id: str) -> bool:
        try:
            self._groups.committed_offsets(group_id)
        except RivvenError:
            return False
        return True


def _share_settings(settings: dict[str, str]) -> dict[str, str]:
    return {name: text for name, text in settings.items() if name.startswith(FOLLOWED_PREFIXES)}
