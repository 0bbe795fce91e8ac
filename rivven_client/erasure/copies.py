"""Finds the places that may have copies of a topic's records, as far as the caller may see them."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from fnmatch import fnmatchcase
from typing import Any

from confluent_kafka import TopicCollection
from confluent_kafka.admin import AclOperation, ConfigResource, ConfigSource

import rivven_client.rest as rest
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.groups import admin_api
from rivven_client.queues import TAKES_LETTERS, dead_letter_prefix
from rivven_client.security import allowed_on_cluster


@contextmanager
def _unless_hidden() -> Iterator[None]:
    try:
        yield
    except ClientFailed as failure:
        if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND, FailureKind.INVALID):
            raise


class KnownCopies:
    """Finds where else the searched topics' records may have been copied.

    Its requests name no record, and raise ClientFailed.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.unlisted: list[str] = []
        """The kinds of copies that the caller has no right to list."""
        self._transforms = self._list(rest.list_transforms, "transforms")

    def _list(self, call: rest.GetAll[()], what: str, *, allowed: bool = True) -> list[Any]:
        with _unless_hidden():
            if allowed:
                return list(call(admin_api(self._connection)))
        self.unlisted.append(what)
        return []

    def letter_topics(self, visible: Collection[str], sources: Collection[str]) -> list[str]:
        """Returns the dead-letter topics that may hold copies of records of `sources`.

        Nothing says which groups have read a topic, so every topic that takes groups' dead letters counts.
        """
        connection, prefix = self._connection, dead_letter_prefix(self._connection)
        found = {each["dead_letter"] for each in self._transforms if each["input"] in sources} & {*visible}
        described = connection.read_each(
            lambda admin: admin.describe_topics(
                TopicCollection([*visible]), include_authorized_operations=True
            )
        )
        asked = []
        for name, future in described.items():
            with _unless_hidden():
                if AclOperation.DESCRIBE_CONFIGS in (
                    connection.result(future, name).authorized_operations or ()
                ):
                    asked.append(ConfigResource(ConfigResource.Type.TOPIC, name))
                elif name.startswith(prefix):
                    found.add(name)
        settings = connection.read_each(lambda admin: admin.describe_configs(asked)) if asked else {}
        for resource, future in settings.items():
            with _unless_hidden():
                entry = connection.result(future, resource.name).get(TAKES_LETTERS)
                # A topic whose setting is `false` has most likely had `true`.
                if entry is not None and entry.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value:
                    found.add(resource.name)
        return sorted(found)

    def beside(self, topics: Collection[str], searched: Collection[str]) -> Iterator[str]:
        """Describes each other place that may hold copies of these topics' records.

        These are the outputs of transforms, unless `searched` too, both ends of bridges, and deleted topics
        that are still kept.
        """
        reached = list(topics)
        for topic in reached:  # It grows by the outputs, which may be inputs again.
            for each in (each for each in self._transforms if each["input"] == topic):
                for output in filter(None, (*each["outputs"], each["dead_letter"])):
                    if output not in reached and output not in searched:
                        reached.append(output)
                        yield f"{output}, which the transform {each['name']} writes"
        sees = AclOperation.DESCRIBE in allowed_on_cluster(self._connection)  # A denial would be audited.
        for consent in self._list(rest.list_consents, "consents to bridges", allowed=sees):
            for topic in topics:
                if any(fnmatchcase(topic, pattern) for pattern in consent["topics"]):
                    yield f"the mirror of {topic} in the cluster of the bridge {consent['name']}"
        for bridge in self._list(
            rest.list_bridges, "bridges", allowed=sees and not self._connection.profile.login[1]
        ):
            for topic in topics:
                if topic in bridge["mirrors"]:
                    yield f"the source of the mirror {topic}, behind the bridge {bridge['name']}"
        for kept in self._list(rest.list_deleted_topics, "deleted topics"):
            if kept["topic"] in topics:
                yield f"the deleted topic {kept['topic']} with the id {kept['id']}, which is still kept"
