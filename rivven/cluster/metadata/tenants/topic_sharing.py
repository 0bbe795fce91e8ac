"""The part of the metadata that holds the topics that a namespace exports and imports. Each namespace has
one. Pure.

An import gives a topic of another namespace a local name. It can be read only while its owner exports that
very topic to that very namespace, which `export_granting_read` asks anew each time.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, ClassVar
from uuid import UUID

from msgspec import Struct

from rivven.cluster.metadata.interfaces import Decided, EventCodec, struct_codec
from rivven.cluster.metadata.topic_names import RESERVED_TOPICS, collision_key, name_problem
from rivven.cluster.metadata.topics import Topics
from rivven.errors import ErrorCode, InvalidRequest, RivvenError, UnknownTopicOrPartition
from rivven.machine.command import Command
from rivven.protocol.namespaces import (
    Translation,
    realm_number_of,
    realm_of,
    strip_namespace_prefix,
    tenant_of,
)

EXPORTS_MAX = 1_000
"""The limit on one namespace's exports. A topic counts once for each namespace that gets it.

Limit (Topics and records): topic exports of a namespace. Refusal: `POLICY_VIOLATION` (44); 422.
"""

UNMASK_MAX = 64
"""The most masks (data rules that hide fields) that one export of a topic may turn off for its importer.

Limit (Topics and records): masks that a topic export lifts. Refusal: 422.
"""

IMPORTS_MAX = 1_000
"""The limit on one namespace's imports.

Limit (Topics and records): topic imports of a namespace. Refusal: `POLICY_VIOLATION` (44); 422.
"""


class TopicExport(Struct, frozen=True, omit_defaults=True):
    """Event: a topic is exported to the namespace `to`.

    It names the topic by id, so a new topic with the same name is not exported.
    """

    topic_id: UUID
    to: str
    number: int
    """The number of the importing namespace `to`, or 0 if it did not exist. No response to the exporter may
    reveal this number.
    """
    created_ms: int
    unmask: tuple[str, ...] = ()
    """The names of the owner's masks (data rules that hide fields) that are turned off for the importing
    namespace.
    """


class TopicImport(Struct, frozen=True):
    """Event: a namespace imports a topic as `alias`. `source` is the topic's stored name."""

    alias: str
    source: str
    created_ms: int


class ExportDropped(Struct, frozen=True):
    topic_id: UUID
    to: str


class ImportDropped(Struct, frozen=True):
    alias: str


class ExportTopic(Command[TopicExport], frozen=True):
    """Command: export `topic`, a stored name in this namespace, to `to`. Reply: the `TopicExport`."""

    topic: str
    to: str
    unmask: tuple[str, ...] = ()


class WithdrawExport(Command[None], frozen=True):
    topic: str
    to: str


class ImportTopic(Command[TopicImport], frozen=True):
    """Command: `realm` imports the `topic` of the namespace `owner` as `alias`. Reply: the `TopicImport`."""

    realm: str
    owner: str
    topic: str
    alias: str


class WithdrawImport(Command[None], frozen=True):
    alias: str


class Sharing:
    """The part of the metadata that holds one namespace's exports and imports. Implements
    `metadata.interfaces.Family`.
    """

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
        """The namespace's exports, by topic id and importer. The export of a deleted topic grants nothing,
        and is removed at the next export.
        """
        self.imports: dict[str, TopicImport] = {}
        self._translation: Translation | None = None

    def translation(self, prefix: str) -> Translation:
        """Returns this namespace's name translation, given its prefix. Cached until an import changes."""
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
                raise RivvenError(
                    "there is no such import of a topic in this namespace", ErrorCode.RESOURCE_NOT_FOUND
                )
            return (ImportDropped(command.alias),), None
        topic = image.topics.get(command.topic)
        if topic is None or (topic.topic_id, command.to) not in self.exports:
            raise RivvenError(
                "there is no such export of a topic to that namespace", ErrorCode.RESOURCE_NOT_FOUND
            )
        return (ExportDropped(topic.topic_id, command.to),), None

    def _export(self, command: ExportTopic, image: Any, now_ms: int) -> Decided:
        topic = image.topics.get(command.topic)
        if topic is None:
            raise UnknownTopicOrPartition("there is no such topic")
        if topic.internal:
            raise InvalidRequest("internal topics cannot be exported")
        if command.to == realm_of(topic.name):
            raise InvalidRequest("a namespace cannot export to itself")
        stale = [ExportDropped(*key) for key in self.exports if key[0] not in image.topics_by_id]
        if (topic.topic_id, command.to) not in self.exports and len(self.exports) - len(stale) >= EXPORTS_MAX:
            raise RivvenError(
                f"a namespace may have at most {EXPORTS_MAX} exports", ErrorCode.POLICY_VIOLATION
            )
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
        if export_granting_read(image, command.realm, source) is None:
            # One error for every cause, so that the caller cannot probe another namespace's topics.
            raise RivvenError("no such topic is exported to this namespace", ErrorCode.RESOURCE_NOT_FOUND)
        for other in self.imports.values():
            if other.source == source:
                if other.alias == alias:
                    return (), other
                raise RivvenError(
                    f"the topic is already imported as {other.alias}", ErrorCode.DUPLICATE_RESOURCE
                )
        if (old := self.imports.get(alias)) is not None and _is_namesake(old.source, source):
            made = TopicImport(alias, source, now_ms)
            return (ImportDropped(alias), made), made
        taken = collision_key(alias) in map(collision_key, self.imports)
        if taken or image.of(Topics).colliding_topic(own) is not None:
            raise RivvenError(
                "a topic or an import has this name already; choose another alias",
                ErrorCode.DUPLICATE_RESOURCE,
            )
        if len(self.imports) >= IMPORTS_MAX:
            raise RivvenError(
                f"a namespace may have at most {IMPORTS_MAX} imports", ErrorCode.POLICY_VIOLATION
            )
        made = TopicImport(alias, source, now_ms)
        return (made,), made

    def follow_recreated_owner(self, source: str, image: Any) -> tuple[ImportDropped | TopicImport, ...]:
        """Returns the events that point an import at `source`, if its owner's namespace was made anew.

        A new tenant of the same name may be somebody else, so its topics must be imported again.
        """
        if any(each.source == source for each in self.imports.values()):
            return ()
        tenant = image.realms.tenants[tenant_of(realm_of(source))]
        for old in self.imports.values():
            # Numbers only rise, so a namespace with a higher one than the tenant's was made by that tenant.
            if _is_namesake(old.source, source) and realm_number_of(old.source) > tenant.number:
                return ImportDropped(old.alias), TopicImport(old.alias, source, old.created_ms)
        return ()

    def has_alias(self, stored: str) -> bool:
        """Whether the name of a new topic in this namespace collides with an import's alias."""
        return collision_key(strip_namespace_prefix(stored)) in map(collision_key, self.imports)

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


def _is_namesake(one: str, other: str) -> bool:
    """Whether two stored names of topics differ at most in their namespace's number."""
    return realm_of(one) == realm_of(other) and strip_namespace_prefix(one) == strip_namespace_prefix(other)


def export_granting_read(image: Any, reader: str, stored: str) -> TopicExport | None:
    """The export by which the namespace `reader` may read a topic of another one now, if there is any."""
    realms, topic, owner = image.realms, image.topics.get(stored), realm_of(stored)
    if topic is None or reader not in realms.namespaces or realms.state_of(owner) != "active":
        return None
    export: TopicExport | None = realms.images[owner].of(Sharing).exports.get((topic.topic_id, reader))
    return export if export and export.number == realms.namespaces[reader].number else None
