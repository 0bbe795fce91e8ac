"""The topics that a namespace exports, and those that it imports. Each namespace has this family. Pure.

An import gives a topic of another namespace a local name. It can be read only while its owner exports that
very topic to that very namespace, which `export_behind` asks anew each time.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, ClassVar
from uuid import UUID

from msgspec import Struct

from rivven.cluster.metadata.family import Decided, EventCodec, struct_codec
from rivven.cluster.metadata.topic_names import RESERVED_TOPICS, collision_key, name_problem
from rivven.cluster.metadata.topics import Topics
from rivven.errors import ErrorCode, InvalidRequest, RivvenError, UnknownTopicOrPartition
from rivven.protocol.namespaces import Translation, local, realm_of

EXPORTS_MAX = 1_000
"""The exports of one namespace. A topic counts once for each namespace that gets it."""

UNMASK_MAX = 64
"""The rules that one export lifts."""

IMPORTS_MAX = 1_000
"""The imports of one namespace."""


class TopicExport(Struct, frozen=True, omit_defaults=True):
    """The owner's consent. It names the topic's id, so a new topic of the same name is not exported."""

    topic_id: UUID
    to: str
    number: int
    """The number of that namespace, or 0 if there was none. No answer to the owner may show it."""
    created_ms: int
    unmask: tuple[str, ...] = ()
    """The owner's rules that do not mask the topic for that namespace."""


class TopicImport(Struct, frozen=True):
    """The reader's consent. `source` is the topic's stored name."""

    alias: str
    source: str
    created_ms: int


class ExportDropped(Struct, frozen=True):
    topic_id: UUID
    to: str


class ImportDropped(Struct, frozen=True):
    alias: str


class ExportTopic(Struct, frozen=True):
    """Answered with the `TopicExport`. `topic` is a stored name of the namespace that gets the command."""

    topic: str
    to: str
    unmask: tuple[str, ...] = ()


class WithdrawExport(Struct, frozen=True):
    topic: str
    to: str


class ImportTopic(Struct, frozen=True):
    """Answered with the `TopicImport`. `realm` gets the command, and `owner` knows the topic as `topic`."""

    realm: str
    owner: str
    topic: str
    alias: str


class WithdrawImport(Struct, frozen=True):
    alias: str


class Sharing:
    """Implements `metadata.family.Family`."""

    codecs: ClassVar[tuple[EventCodec, ...]] = (
        struct_codec(TopicExport, "topic-export", "to"),
        struct_codec(ExportDropped, "topic-export-dropped", "to"),
        struct_codec(TopicImport, "topic-import", "alias"),
        struct_codec(ImportDropped, "topic-import-dropped", "alias"),
    )
    commands: ClassVar[tuple[type, ...]] = (ExportTopic, WithdrawExport, ImportTopic, WithdrawImport)

    __slots__ = ("_translation", "exports", "imports", "version")

    def __init__(self) -> None:
        self.version = 0
        self.exports: dict[tuple[UUID, str], TopicExport] = {}
        """Those of deleted topics stay until the next export, and give nothing."""
        self.imports: dict[str, TopicImport] = {}
        self._translation: Translation | None = None

    def translation(self, prefix: str) -> Translation:
        """That of this namespace, whose prefix the caller knows. It is the same until an import changes."""
        if self._translation is None:
            self._translation = Translation(
                prefix, {name: each.source for name, each in self.imports.items()}
            )
        return self._translation

    def decide(self, command: Any, image: Any, now_ms: int) -> Decided:
        if isinstance(command, ExportTopic):
            return self._export(command, image, now_ms)
        if isinstance(command, ImportTopic):
            return self._import(command, image, now_ms)
        if isinstance(command, WithdrawImport):
            if command.alias not in self.imports:
                raise RivvenError("there is no such import", ErrorCode.RESOURCE_NOT_FOUND)
            return (ImportDropped(command.alias),), None
        topic = image.topics.get(command.topic)
        if topic is None or (topic.topic_id, command.to) not in self.exports:
            raise RivvenError("there is no such export", ErrorCode.RESOURCE_NOT_FOUND)
        return (ExportDropped(topic.topic_id, command.to),), None

    def _export(self, command: ExportTopic, image: Any, now_ms: int) -> Decided:
        topic = image.topics.get(command.topic)
        if topic is None:
            raise UnknownTopicOrPartition("there is no such topic")
        if topic.internal:
            raise InvalidRequest("the broker's own topics cannot be exported")
        if command.to == realm_of(topic.name):
            raise InvalidRequest("a namespace cannot export to itself")
        stale = [ExportDropped(*key) for key in self.exports if key[0] not in image.topics_by_id]
        if (topic.topic_id, command.to) not in self.exports and len(self.exports) - len(stale) >= EXPORTS_MAX:
            raise RivvenError(f"a namespace has at most {EXPORTS_MAX} exports", ErrorCode.POLICY_VIOLATION)
        target = image.realms.namespaces.get(command.to)
        export = TopicExport(
            topic.topic_id, command.to, target.number if target else 0, now_ms, command.unmask
        )
        return (*stale, export), export

    def _import(self, command: ImportTopic, image: Any, now_ms: int) -> Decided:
        alias, namespaces = command.alias, image.realms.namespaces
        own = namespaces[command.realm].prefix + alias
        problem = name_problem(own) or image.topic_names.problem(own)
        if problem or alias in RESERVED_TOPICS:
            raise InvalidRequest(problem or "the name is reserved for the broker")
        source = namespaces[command.owner].prefix + command.topic if command.owner in namespaces else ""
        if export_behind(image, command.realm, source) is None:
            # One answer for every cause, because the caller may not learn what the neighbour has.
            raise RivvenError("no such topic is exported to this namespace", ErrorCode.RESOURCE_NOT_FOUND)
        for other in self.imports.values():
            if other.source == source:
                if other.alias == alias:
                    return (), other
                raise RivvenError(f"the topic is imported as {other.alias}", ErrorCode.DUPLICATE_RESOURCE)
        taken = collision_key(alias) in map(collision_key, self.imports)
        if taken or image.of(Topics).name_in_the_way(own) is not None:
            raise RivvenError("a topic or an import has this name", ErrorCode.DUPLICATE_RESOURCE)
        if len(self.imports) >= IMPORTS_MAX:
            raise RivvenError(f"a namespace has at most {IMPORTS_MAX} imports", ErrorCode.POLICY_VIOLATION)
        made = TopicImport(alias, source, now_ms)
        return (made,), made

    def has_alias(self, stored: str) -> bool:
        """Whether an import is in the way of a new topic of this namespace."""
        return collision_key(local(stored)) in map(collision_key, self.imports)

    def apply(self, event: Any, version: int) -> None:
        self.version = version
        match event:
            case TopicExport():
                self.exports[event.topic_id, event.to] = event
            case ExportDropped():
                del self.exports[event.topic_id, event.to]
            case TopicImport():
                self.imports[event.alias], self._translation = event, None
            case ImportDropped():
                del self.imports[event.alias]
                self._translation = None

    def events(self) -> Iterator[Any]:
        return iter([*self.exports.values(), *self.imports.values()])


def export_behind(image: Any, reader: str, stored: str) -> TopicExport | None:
    """The export by which the namespace `reader` may read a topic of another one now, if there is any."""
    realms, topic, owner = image.realms, image.topics.get(stored), realm_of(stored)
    if topic is None or reader not in realms.namespaces or realms.state_of(owner) != "active":
        return None
    export: TopicExport | None = realms.images[owner].of(Sharing).exports.get((topic.topic_id, reader))
    return export if export and export.number == realms.namespaces[reader].number else None
