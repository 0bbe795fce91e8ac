"""The calls of `Admin` about deleted topics in their grace period. They act in the namespace of the login."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, as_items, changes, make_async, reads
from rivven_client.admin.http import AdminApi

if TYPE_CHECKING:
    from rivven_shared.admin_answers import DeletedTopic, RestoredTopic


def deleted_topics(api: AdminApi) -> list[DeletedTopic]:
    return list(rest.list_deleted_topics(api))


def restore_topic(
    api: AdminApi, name: str, new_name: str | None, topic_id: str | None, allow_new_readers: bool = False
) -> RestoredTopic:
    body = {"name": new_name, "id": topic_id, "allow_new_readers": allow_new_readers}
    return rest.restore_topic(api, name, body=body)


def purge_topic(api: AdminApi, name: str, topic_id: str | None) -> list[str]:
    return list(rest.purge_topic(api, name, topic_id)["ids"])


class DeletedTopicCalls(Calls):
    @reads
    def deleted_topics(self) -> list[Item]:
        """The deleted topics that can be restored, each with its `id` and `until_ms`."""
        return as_items(deleted_topics(self.api))

    @changes
    def restore_topic(
        self,
        name: str,
        *,
        new_name: str | None = None,
        topic_id: str | None = None,
        allow_new_readers: bool = False,
    ) -> Item:
        """Bring back the topic of this name that was deleted last, or the one with `topic_id`.

        It is refused if somebody would gain access, unless an administrator passes `allow_new_readers`.
        """
        return dict(restore_topic(self.api, name, new_name, topic_id, allow_new_readers))

    @changes
    def purge_topic(self, name: str, *, topic_id: str | None = None) -> list[str]:
        """Delete all deleted topics of this name for good, or the one with `topic_id`. Returns their ids."""
        return purge_topic(self.api, name, topic_id)


class AwaitedDeletedTopicCalls:
    deleted_topics = make_async(DeletedTopicCalls.deleted_topics)
    restore_topic = make_async(DeletedTopicCalls.restore_topic)
    purge_topic = make_async(DeletedTopicCalls.purge_topic)
