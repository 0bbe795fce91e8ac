"""Metadata responses assembled from topic entries that are encoded once.

A handler that keeps a topic's entry between requests wraps it in `SharedTopic` and puts that into
`MetadataResponse.topics`, where plain entries may stand too; `codec` writes such responses. The cached bytes
live exactly as long as the entry, so they cannot be stale: replacing a changed entry drops them. The handler
still decides which topics a response contains. An entry must not be changed once it is shared.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import lru_cache, partial
from struct import Struct
from typing import Final

from rivven.protocol.api import APIS, ApiKey, is_flexible
from rivven.protocol.layout import Layout
from rivven.protocol.messages import MetadataResponse
from rivven.protocol.namespaces import Translation, strip_namespace_prefix
from rivven.protocol.write_compiler import (
    Encode,
    GatherInPieces,
    Write,
    compile_gather_in_pieces,
    compile_struct_write,
    compile_write,
)

Topic = MetadataResponse.MetadataResponseTopic

VERSIONS_KEPT: Final = 4
"""How many versions of a topic's encoded Metadata entry are cached.

A cluster's clients use only a few versions, and there may be 10,000 topics.
"""

_OPERATIONS_SINCE: Final = 8
_pack_operations: Final = Struct(">i").pack


class SharedTopic:
    """A topic's Metadata entry that is encoded once and reused in many responses.

    `topic.topic_authorized_operations` keeps its default.
    """

    __slots__ = ("_encoded", "topic")

    def __init__(self, topic: Topic) -> None:
        self.topic = topic
        self._encoded: dict[int, bytes] = {}

    def encoded(self, version: int, translation: Translation | None = None) -> bytes:
        """Returns the entry's bytes in a Metadata version. They are cached for the topic's own namespace."""
        stored = self.topic.name
        if stored and translation is not None and not translation.owns(stored):
            return _encode(version, self.topic, translation.local_topic(stored))
        found = self._encoded.get(version)
        if found is None:
            if len(self._encoded) >= VERSIONS_KEPT:
                del self._encoded[next(iter(self._encoded))]
            found = self._encoded[version] = _encode(
                version, self.topic, stored and strip_namespace_prefix(stored)
            )
        return found

    def with_operations(self, operations: int) -> TopicWithOperations:
        """The same entry, with the operations that the caller may perform on the topic (KIP-430)."""
        return TopicWithOperations(self, operations)


class TopicWithOperations:
    """A cached Metadata entry of a topic, together with the authorized operations of one principal."""

    __slots__ = ("_operations", "_shared")

    def __init__(self, shared: SharedTopic, operations: int) -> None:
        self._shared = shared
        self._operations = operations

    def encoded(self, version: int, translation: Translation | None = None) -> bytes:
        """Returns the cached bytes of the topic's Metadata entry, with the authorized operations (its last
        field) filled in.
        """
        entry = self._shared.encoded(version, translation)
        if version < _OPERATIONS_SINCE:
            return entry
        tail = 1 if is_flexible(ApiKey.METADATA, version) else 0
        return entry[: -4 - tail] + _pack_operations(self._operations) + bytes(tail)


def metadata_writer(version: int) -> Write:
    """The write function of MetadataResponse that takes shared entries as well as plain ones."""
    return compile_write(_layout(version), _encoders(version))


def metadata_writer_in_pieces(version: int) -> GatherInPieces:
    """Like `metadata_writer`, but the write function is a generator that yields between chunks."""
    return compile_gather_in_pieces(_layout(version), _encoders(version))


def _encoders(version: int) -> dict[str, Encode]:
    return {"MetadataResponseTopic": partial(_encode_any, version)}


def _encode_any(
    version: int, topic: Topic | SharedTopic | TopicWithOperations, translation: Translation | None
) -> bytes | bytearray:
    if not isinstance(topic, Topic):
        return topic.encoded(version, translation)
    name = topic.name
    return _encode(version, topic, translation.local_topic(name) if name and translation else name)


def _encode(version: int, topic: Topic, name: str | None) -> bytes:
    if name != topic.name:
        topic = copy(topic)
        topic.name = name
    out = bytearray()
    _topic_writer(version)(topic, out)
    return bytes(out)


@lru_cache(maxsize=APIS[ApiKey.METADATA].max + 1)
def _topic_writer(version: int) -> Callable[[Topic, bytearray], None]:
    return compile_struct_write(_layout(version), Topic)


def _layout(version: int) -> Layout:
    return Layout(MetadataResponse, version, is_flexible(ApiKey.METADATA, version))
