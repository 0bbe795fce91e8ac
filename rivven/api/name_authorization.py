"""Authorises the topics, groups and transactional ids that a running handler resolves or lists.

For a name in the request, the handler passes one of its row's `Each` rules and a part of the request. The
message's declaration marks the field with the name. The rule is applied when the handler reaches that part.
So a response keeps the request's order, and entries that are repeated, malformed or beyond a page are not
audited. For names from elsewhere (sessions, listings, stored groups), the handler passes the names.

The module is pure. Long work is a generator that yields where it can pause, for `TimeSlice.through`.

Terms
-----
- A *part* is a structure inside a request.
- The codec adds the namespace's prefix to names, so handlers see only stored names.
- A *shortcut* lets a right on the cluster stand in for a missing grant on a name
  (`rights.cluster_right_shortcuts`).

An error must not tell whether a name exists that the caller may not describe. So a name is authorised before
it is looked up. An id cannot be guessed, so a denied id is reported as denied, but without its topic's name.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from typing import Final
from uuid import UUID

from rivven.api.permissions import DENIED_CODES, ENTITIES, RESOURCE_TYPES, Each
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.tenants.topic_sharing import TopicExport, export_granting_read
from rivven.cluster.metadata.topic_names import RESERVED_TOPICS, name_problem
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import Topics, TopicsView
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.entity_names import all_names, own_names, topic_key
from rivven.protocol.namespaces import ROOT_TRANSLATION, Translation, prefix_of, realm_of, tenant_of
from rivven.protocol.schema import Message, Struct
from rivven.rights.authorizer import Action, SentAction
from rivven.rights.cluster_right_shortcuts import Shortcut
from rivven.rights.request_access import Access
from rivven.types import CLUSTER_NAME, Operation, ResourceType

NAMES_AT_ONCE: Final = 100
"""How many names the authorizers are asked about between two pauses."""

_TOPIC = ResourceType.TOPIC


class Names:
    """Authorises and resolves the topic, group and transactional id names that one request's handler uses."""

    __slots__ = ("_access", "_image", "_pinned", "_translation", "_version")

    def __init__(
        self,
        access: Access,
        image: Callable[[], MetadataImage],
        version: int,
        translation: Translation | None = None,
    ) -> None:
        self._translation = translation
        self._access = access
        self._image = image
        self._version = version
        self._pinned: TopicsView | None = None

    def pin(self) -> TopicsView:
        """Take a snapshot of the topics for later lookups, for a response that spans several time slices."""
        self._pinned = self._image().view()
        return self._pinned

    # -- namespaces ------------------------------------------------------------------------------------------

    @property
    def prefix(self) -> str:
        """The prefix that the caller's namespace puts before its topic and group names in storage.

        It is empty outside tenants.
        """
        return "" if self._translation is None else self._translation.prefix

    def owns(self, stored: str) -> bool:
        """Whether a stored name belongs to the caller's namespace. An imported topic does not."""
        if self._translation is not None:
            return self._translation.owns(stored)
        # The first tenant may have come since the request began.
        return not (prefix_of(stored) and self._image().realms.last_number)

    def cluster_right_suffices(self, name: str) -> bool:
        """Whether a permission on the cluster can replace the permission on the resource `name`.

        That holds if the name is in the caller's namespace, or is empty, which the handler rejects itself.
        """
        return not name or self.owns(name)

    def topics(self) -> Mapping[str, Topic]:
        """Returns a snapshot of the topics that a listing for this caller may consider.

        Later changes do not affect it.
        """
        image, translation = self._image(), self._translation
        if translation is None:
            return image.view().topics
        imported = {name: image.topics[name] for name in translation.aliases if name in image.topics}
        return {**image.of(Topics).in_namespace(translation.prefix), **imported}

    def soft_deleted_topics(self) -> list[str]:
        """The stored names of the deleted topics in the caller's namespace that can still be restored."""
        return list(self._image().of(Topics).soft_deleted_in(self.prefix))

    @property
    def topics_version(self) -> object:
        """A value that changes whenever the caller's topics, or the exports that it
        imports, may have changed.
        """
        image, translation = self._image(), self._translation
        imports = translation is not None and bool(translation.aliases)
        return image.topics_version, translation, imports and image.realms.version

    def export_of(self, stored: str) -> TopicExport | None:
        """The export through which the caller reads a topic of another namespace. None unless the owner still
        exports the topic and the caller's namespace still imports it.
        """
        image = self._image()
        if self.prefix and stored in image.translation_for(self.prefix).aliases:
            return export_granting_read(image, realm_of(self.prefix), stored)
        return None

    def knows(self, stored: str) -> bool:
        """Whether a stored topic has a name in the caller's namespace. An import that was withdrawn
        has none.
        """
        return self._translation is None or not stored or self._translation.knows(stored)

    def topic_name(self, stored: str) -> str:
        """The name by which the caller knows a topic that it may list."""
        return stored if self._translation is None else self._translation.local_topic(stored)

    def stored_topic(self, name: str) -> str | None:
        """The stored name of the topic or import that the caller knows by this name, if one exists."""
        stored = (self._translation or ROOT_TRANSLATION).stored_topic(name)
        return stored if stored in self._image().topics else None

    def storage_quota(self) -> int | None:
        """The bytes that the caller's namespace may store, by its own quota and that of its tenant."""
        realms, realm = self._image().realms, realm_of(self.prefix)
        holders = realms.namespaces.get(realm), realms.tenants.get(tenant_of(realm))
        return min(
            (int(each.quotas["storage"]) for each in holders if each and "storage" in each.quotas),
            default=None,
        )

    def invalid_name_reason(self, stored: str) -> str | None:
        """Returns why the name that the caller has sent is not a valid topic name, or None."""
        return name_problem(ROOT_TRANSLATION.stored(stored) if self._translation is None else stored)

    # -- names in the request --------------------------------------------------------------------------------

    def authorise_each(self, rule: Each, part: Struct) -> Iterator[tuple[str, ErrorCode | None]]:
        """Authorises the resource names in one struct of a request.

        Yields each name with its error code, which is None if the name is allowed.
        """
        for entity, name in own_names(part, rule.entity, self._version):
            kind = RESOURCE_TYPES.get(entity, ResourceType.CLUSTER)
            asked = CLUSTER_NAME if kind is ResourceType.CLUSTER else name
            yield name, None if self._is_authorized(rule, kind, asked) else DENIED_CODES[kind]

    def refusal(self, rule: Each, part: Struct) -> ErrorCode | None:
        """Returns the authorisation error for a request part with one name, or None if it is allowed."""
        [(_, code)] = self.authorise_each(rule, part)
        return code

    def topic(self, rule: Each, part: Struct) -> Topic | ErrorCode:
        """Authorise and look up the topic that a struct of a request names by name or by id.

        The denial of a name does not depend on whether the topic exists.
        """
        found = self.resolve(rule, topic_key(part, self._version, rule.ids_from))
        if isinstance(found, ErrorCode):
            return found
        return (self._pinned or self._image()).topics.get(found) or ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    def require(self, rule: Each, request: Message, *, once: bool = False) -> Generator[None]:
        """Raise RivvenError unless the caller has the rule's permission on every topic anywhere in the
        request. With `once`, the topics are checked in sorted order and without repeats.
        """
        names = all_names(request, ENTITIES[_TOPIC])
        return self.require_stored(rule.operation, sorted(set(names)) if once else names)

    # -- names from elsewhere --------------------------------------------------------------------------------

    def by_id(self, topic_id: UUID) -> Topic | None:
        """Returns the topic with this id, unauthorised: do not reveal its name to the client yet."""
        topic = (self._pinned or self._image()).topics_by_id.get(topic_id)
        return None if topic is None or topic.kept else topic

    def resolve(self, rule: Each, key: str | UUID) -> str | ErrorCode:
        """Authorise a topic that is given by name or by id. Returns its stored name, or the error for the
        client.
        """
        if isinstance(key, str):
            return key if self._is_authorized(rule, _TOPIC, key) else ErrorCode.TOPIC_AUTHORIZATION_FAILED
        # An unknown id is answered without asking an authorizer. The gate must not take that for a forgotten
        # check.
        self._access.used = True
        topic = self.by_id(key)
        if topic is None:
            return ErrorCode.UNKNOWN_TOPIC_ID
        if rule.describe_first and not self._may_use_id(rule, topic.name):
            return self.denial(key)
        return topic.name if self._is_authorized(rule, _TOPIC, topic.name, Action) else self.denial(key)

    def denial(self, topic_id: UUID) -> ErrorCode:
        """The error code for a denied topic id.

        Clients retry UNKNOWN_TOPIC_ID silently, so it is only for ids that the caller's namespace lacks.
        """
        topic = self.by_id(topic_id)
        if topic is None:
            return ErrorCode.UNKNOWN_TOPIC_ID
        is_imported = self._translation is not None and topic.name in self._translation.aliases
        if self.owns(topic.name) or is_imported:
            return ErrorCode.TOPIC_AUTHORIZATION_FAILED
        return ErrorCode.UNKNOWN_TOPIC_ID

    def was_revoked(self, operation: Operation, kind: ResourceType, name: str) -> bool:
        """Whether a permission was revoked while the request waited. The grant is already audited, so only a
        denial is audited here."""
        return not (self._access.sees(operation, kind, name) or self._access.allowed(operation, kind, name))

    def require_stored(self, operation: Operation, topics: Iterable[str]) -> Generator[None]:
        """Raises RivvenError unless the caller has the permission on each of these topics, whose names come
        from a group's state and not from the request.
        """
        for name in topics:
            if not self._access.allowed(operation, _TOPIC, name):
                raise RivvenError("the client is not authorised for one of the topics", DENIED_CODES[_TOPIC])
            yield

    def visible[T](
        self,
        operation: Operation,
        kind: ResourceType,
        items: Iterable[T],
        name_of: Callable[[T], str] = str,
    ) -> Generator[None, None, list[T]]:
        """Returns the items on which the caller has the permission, in order."""
        return filter_with_pauses(self._access, operation, kind, items, name_of)

    def listed[T](
        self, shortcut: Shortcut, items: Iterable[T], name_of: Callable[[T], str] = str
    ) -> Generator[None, None, list[T]]:
        """Returns the items of the caller's own namespace that it may see, with the help of a shortcut."""
        found = []
        for number, item in enumerate(list(items), start=1):
            if self._is_listed(shortcut, name_of(item)):
                found.append(item)
            if number % NAMES_AT_ONCE == 0:
                yield
        return found

    def operations(self, kind: ResourceType, name: str) -> int:
        """Returns the bit field of the caller's authorised operations on a resource (KIP-430)."""
        return self._access.authorized_operations(kind, name)

    def _is_listed(self, shortcut: Shortcut, name: str) -> bool:
        prefix = self.prefix
        if prefix and shortcut.resource_type is _TOPIC and name.removeprefix(prefix) in RESERVED_TOPICS:
            # A namespace's audit topic needs a permission of its own.
            return self._access.sees(shortcut.operation, _TOPIC, name)
        return self.owns(name) and self._access.sees_with(shortcut, name)

    def _may_use_id(self, rule: Each, topic: str) -> bool:
        """Whether the caller may learn the name behind a topic's id."""
        access, shortcut = self._access, rule.unless
        if shortcut and access.sees(*shortcut.cluster_action) and access.sees_with(shortcut, topic):
            return True
        return access.allowed(Operation.DESCRIBE, _TOPIC, topic)

    def _is_authorized(
        self, rule: Each, kind: ResourceType, name: str, form: type[Action] = SentAction
    ) -> bool:
        """Ask the authorizers about one name, and audit the decision as far as `rule.audited` says."""
        if rule.unless is not None:
            return self._access.allowed_with(rule.unless, name, form)
        if rule.audited == "all":
            return self._access.decide(rule.operation, kind, name, form).allowed
        ask = self._access.probe if rule.audited == "grants" else self._access.sees
        return ask(rule.operation, kind, name)


def filter_with_pauses[T](
    access: Access, operation: Operation, kind: ResourceType, items: Iterable[T], name_of: Callable[[T], str]
) -> Generator[None, None, list[T]]:
    """Like `access.filter`, but yields between chunks. It asks even for no items, as the gate requires."""
    left, found = list(items), []
    for start in range(0, len(left) or 1, NAMES_AT_ONCE):
        if start:
            yield
        some = left[start : start + NAMES_AT_ONCE]
        names = access.filter(operation, kind, map(name_of, some))
        found += [item for item in some if name_of(item) in names]
    return found
