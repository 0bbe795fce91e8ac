"""Validates topic names, and lists the names that are reserved for the broker.

Pure. The rules are Kafka's (KIP-4, KAFKA-2337): topic names appear in metric names, where ``.`` and ``_`` are
the same character.
"""

from __future__ import annotations

import re
from uuid import UUID

from msgspec import Struct

from rivven.protocol.namespaces import prefix_of

GROUP_TOPIC = "__consumer_offsets"
"""The internal topic that holds consumer groups and their offsets."""

TRANSACTION_TOPIC = "__transaction_state"

TRAIL_TOPIC = "__rivven_audit"

COORDINATOR_TOPICS = (GROUP_TOPIC, TRANSACTION_TOPIC)
"""The internal topics that hold the state of the group and transaction coordinators."""

RESERVED_TOPICS = frozenset(
    {GROUP_TOPIC, TRANSACTION_TOPIC, "__share_group_state", "__cluster_metadata", TRAIL_TOPIC}
)
"""The topic names that are reserved for the broker, and that clients may not create."""

NAME_CHARACTERS_MAX = 249
"""Kafka's limit: with a partition suffix the name must fit into a 255 byte file name.

Limit (Topics and records): name of a topic, in characters. Refusal: `INVALID_TOPIC_EXCEPTION` (17).
Setting: validation.topic_name.max_length.
"""

STORED_CHARACTERS_MAX = 350
"""The longest topic name with its namespace prefix. Files are named by topic id, so they set no limit.

Limit (Topics and records): a topic name with its namespace prefix, in a placement route, in characters.
Refusal: 422.
"""

_LEGAL = re.compile(r"[a-zA-Z0-9._-]+", re.ASCII)


def name_problem(name: str) -> str | None:
    """Why `name` cannot name a topic, None if it can. The text does not repeat the name. The prefix of a
    namespace does not count, so the caller must know that this namespace exists."""
    name = name.removeprefix(prefix_of(name))
    if not name:
        return "the topic name is empty"
    if name in (".", ".."):
        return "the topic name may not be '.' or '..'"
    if len(name) > NAME_CHARACTERS_MAX:
        return f"the topic name is longer than {NAME_CHARACTERS_MAX} characters"
    if not _LEGAL.fullmatch(name):
        return "the topic name may hold only ASCII letters, digits, '.', '_' and '-'"
    return None


class TopicNameRule(Struct, frozen=True):
    """The operator's extra requirements for the names of new topics. Existing topics are not checked."""

    pattern: re.Pattern[str] | None = None
    characters_max: int = NAME_CHARACTERS_MAX

    def problem(self, name: str) -> str | None:
        """Returns why `name` violates these requirements, or None."""
        name = name.removeprefix(prefix_of(name))
        if len(name) > self.characters_max:
            return f"the topic name is longer than {self.characters_max} characters (validation.topic_name)"
        if self.pattern is not None and not self.pattern.fullmatch(name):
            return "the topic name does not match the pattern of this broker (validation.topic_name)"
        return None


ANY_NAME = TopicNameRule()


def soft_deleted_name(name: str, topic_id: UUID) -> str:
    """Returns the internal name that a deleted topic has while it can still be restored.

    No client can create a topic of such a name.
    """
    return f"{name}~{topic_id.hex}"


def is_soft_deleted(stored: str) -> bool:
    return "~" in stored


def collision_key(name: str) -> str:
    """Returns the name with `.` and `_` unified. Topics with equal keys may not exist together."""
    return name.replace(".", "_")
