"""How a group's member says to which topic an offset belongs. Pure.

librdkafka commits by name, on a timer of its own, and so could commit an old offset for a re-created topic.
So the client puts the topic's id into the commit's metadata, and the broker refuses it for any other topic.
"""

from __future__ import annotations

from uuid import UUID

_PREFIX = "rivven-topic/1 "


def metadata_for(topic_id: UUID) -> str:
    """Returns the metadata of an offset in the topic with this id."""
    return _PREFIX + topic_id.hex


def topic_id_in(metadata: str) -> UUID | None:
    """Returns the id that `metadata_for` has written, or None for any other text."""
    if not metadata.startswith(_PREFIX):
        return None
    try:
        return UUID(metadata.removeprefix(_PREFIX).rstrip("\0"))  # confluent-kafka may send C's terminator.
    except ValueError:
        return None
