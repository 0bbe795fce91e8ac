"""Finds the places that may have copies of a topic's records, as far as the caller may see them.

The broker leaves out of most listings what the caller may not describe, and does not say so. Silence would
read as "there is none", so this module asks for the caller's own rights, and warns of what they may hide.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING

from confluent_kafka import TopicCollection
from confluent_kafka.admin import AclOperation, ConfigResource, ConfigSource

from rivven_client.admin import rest
from rivven_client.admin.groups import admin_api, committed_offsets, list_groups
from rivven_client.admin.security import allowed_on_cluster
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.jobs.queues import TAKES_LETTERS, dead_letter_prefix
from rivven_shared.realms import data_realm

if TYPE_CHECKING:
    from rivven_shared.admin_answers import EffectInfo


_TRANSFORM_GROUP = "transform."
"""With a transform's name, it is the group that has the transform's position."""


@contextmanager
def _ignore_denied() -> Iterator[None]:
    try:
        yield
    except ClientFailed as failure:
        if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND, FailureKind.INVALID):
            raise


def _may_hide_topics(effect: EffectInfo) -> bool:
    """Whether one of the caller's permissions and denials may keep a topic out of listings."""
    about_topics = effect["resource"] == "*" or effect["resource"].startswith("topic:")
    about_listings = effect["operation"] in ("*", "ALL", "DESCRIBE")
    is_limit = effect["effect"] == "deny" or effect["via"].endswith("under conditions")
    return about_topics and about_listings and is_limit


class KnownCopies:
    """Finds where else the searched topics' records may have been copied.

    Its requests name no record, and raise ClientFailed.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._on_cluster = allowed_on_cluster(connection)
        self._unlisted: list[str] = []
        """The kinds of copies that the caller has no right to list."""
        self._may_miss_letters = False
        self._transforms = self._list(rest.list_transforms, "transforms")
        if AclOperation.DESCRIBE not in self._on_cluster and not self._unlisted:
            self._unlisted.append("all transforms")

    def warnings(self) -> Iterator[str]:
        """Says which kinds of copies may exist unseen."""
        yield from self.letter_warnings()
        if self._unlisted:
            yield f"there may be further copies: you may not list {', '.join(self._unlisted)}"

    def letter_warnings(self) -> Iterator[str]:
        """Says so if `letter_topics` may have missed one."""
        if self._may_miss_letters:
            yield (
                "there may be dead letters that you cannot see: to rule that out, you need describe on "
                "topic:* and on the topics' settings, without a denial"
            )

    def _sees_every_topic(self) -> bool:
        """Whether the caller's rights prove that no listing of topics leaves one out."""
        api = admin_api(self._connection)
        with _ignore_denied():
            answer = rest.explain(api, query={"action": "DESCRIBE", "resource": "topic:*"})
            [decision] = answer["operations"]
            # That setting opens only the topics about which no ACL exists.
            if not answer["allowed"] or decision["rule"] == "allow_everyone_if_no_acl_found":
                return False
            if decision["decided_by"] == "super-users":
                return True
            rights = rest.permissions(api, realm=data_realm(api.find_realm()))
            is_whole = rights["complete"] and not rights["not_listed"]
            return bool(is_whole) and not any(map(_may_hide_topics, rights["effects"]))
        return False

    def _list[Listed](self, call: rest.GetAll[Listed], what: str, *, allowed: bool = True) -> list[Listed]:
        with _ignore_denied():
            if allowed:
                return list(call(admin_api(self._connection)))
        self._unlisted.append(what)
        return []

    def letter_topics(self, visible: Collection[str], sources: Collection[str]) -> list[str]:
        """Returns the dead-letter topics that may hold copies of records of `sources`.

        Nothing says which groups have read a topic, so every topic that takes groups' dead letters counts.
        """
        connection, prefix = self._connection, dead_letter_prefix(self._connection)
        named = {each["dead_letter"] for each in self._transforms if each["input"] in sources}
        found = {name for name in visible if name in named}
        described = connection.read_each(
            lambda admin: admin.describe_topics(
                TopicCollection([*visible]), include_authorized_operations=True
            )
        )
        asked = []
        self._may_miss_letters = not self._sees_every_topic()
        for name, future in described.items():
            with _ignore_denied():
                if AclOperation.DESCRIBE_CONFIGS in (
                    connection.result(future, name).authorized_operations or ()
                ):
                    asked.append(ConfigResource(ConfigResource.Type.TOPIC, name))
                elif name.startswith(prefix):
                    found.add(name)
                elif AclOperation.DESCRIBE_CONFIGS not in self._on_cluster:
                    self._may_miss_letters = True  # The prefix is only a guess then.
        settings = connection.read_each(lambda admin: admin.describe_configs(asked)) if asked else {}
        for resource, future in settings.items():
            with _ignore_denied():
                entry = connection.result(future, resource.name).get(TAKES_LETTERS)
                # A topic whose setting is `false` has most likely had `true`.
                if entry is not None and entry.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value:
                    found.add(resource.name)
        return sorted(found)

    def _transform_inputs(self, topics: Collection[str], searched: Collection[str]) -> Iterator[str]:
        """Names the topics from which transforms have made these topics' records."""
        reached = list(topics)
        for topic in reached:  # It grows by the inputs, which may be outputs again.
            for each in self._transforms:
                if topic in each["outputs"] and each["input"] not in (*reached, *searched):
                    reached.append(each["input"])
                    yield f"the originals in {each['input']}, which the transform {each['name']} reads"

    def _deleted_transforms(self, topics: Collection[str]) -> Iterator[str]:
        """Names the deleted transforms that have read these topics.

        Only the offsets of a transform's group outlive it, and they do not say where it wrote.
        """
        present = {each["name"] for each in self._transforms}
        try:
            for summary in list_groups(self._connection):
                name = summary.group.removeprefix(_TRANSFORM_GROUP)
                if name == summary.group or name in present:
                    continue
                read = {each.topic for each in committed_offsets(self._connection, summary.group)}
                for topic in sorted(read.intersection(topics)):
                    yield (
                        f"the outputs of the transform {name}, which has read {topic}, and is deleted or"
                        " hidden from you"
                    )
        except ClientFailed:
            self._unlisted.append("the groups of deleted transforms")

    def describe_other_copies(self, topics: Collection[str], searched: Collection[str]) -> Iterator[str]:
        """Describes each other place that may hold copies of these topics' records.

        These are the inputs and outputs of transforms, unless `searched` too, both ends of bridges, and
        deleted topics that are still kept.
        """
        reached = list(topics)
        for topic in reached:  # It grows by the outputs, which may be inputs again.
            for each in (each for each in self._transforms if each["input"] == topic):
                for output in filter(None, (*each["outputs"], each["dead_letter"])):
                    if output not in reached and output not in searched:
                        reached.append(output)
                        yield f"{output}, which the transform {each['name']} writes"
        yield from self._transform_inputs(topics, searched)
        yield from self._deleted_transforms({*reached, *searched})
        sees = AclOperation.DESCRIBE in self._on_cluster  # A denial would be audited.
        for consent in self._list(rest.list_consents, "consents to bridges", allowed=sees):
            for topic in topics:
                if any(fnmatchcase(topic, pattern) for pattern in consent["topics"]):
                    yield f"the mirror of {topic} in the cluster of the bridge {consent['name']}"
        for bridge in self._list(
            rest.list_bridges, "bridges", allowed=sees and not self._connection.profile.named_realm
        ):
            for topic in topics:
                if topic in bridge["mirrors"]:
                    yield f"the source of the mirror {topic}, behind the bridge {bridge['name']}"
        for kept in self._list(rest.list_deleted_topics, "deleted topics"):
            if kept["topic"] in topics:
                yield f"the deleted topic {kept['topic']} with the id {kept['id']}, which is still kept"
