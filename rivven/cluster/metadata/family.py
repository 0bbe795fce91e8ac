"""A family is one kind of metadata, such as topics or tokens, with its state, commands and events.

To add a kind, write a class with the members of `Family`, and list it in `image.FAMILIES`. A family reads
other families only through their public members, found with `Image.of`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, ClassVar, Protocol, TypeVar

from msgspec import Struct, convert, to_builtins

from rivven.cluster.metadata.broker_values import BrokerValues
from rivven.cluster.metadata.topic_names import TopicNameRule

Decided = tuple[tuple[Any, ...], Any]
"""The events that a command leads to, and its reply."""


class EventCodec(Struct, frozen=True):
    """How one type of event is written in the journal.

    `kind` never changes; `key` says in a dump what the event is about; `members` and `build` are each other's
    inverse over JSON values. Later versions of an event may add optional members, never change one.
    """

    event: type
    kind: str
    key: Callable[[Any], str]
    members: Callable[[Any], dict[str, Any]]
    build: Callable[[dict[str, Any]], Any]


def struct_codec(event: type, kind: str, key_field: str) -> EventCodec:
    """The codec of an event whose members are its fields. None of them may be named `kind`."""
    return EventCodec(
        event,
        kind,
        lambda value: str(getattr(value, key_field)),
        to_builtins,
        lambda document: convert(document, event, str_keys=True),
    )


class Family(Protocol):
    """`version` is the image's version at the last change, so that caches can key on it."""

    codecs: ClassVar[tuple[EventCodec, ...]]
    commands: ClassVar[tuple[type, ...]]
    version: int

    def decide(self, command: Any, image: Image, now_ms: int) -> Decided:
        """The events of a command and its reply. Raises RivvenError when it is refused. Changes nothing."""
        ...

    def apply(self, event: Any, version: int) -> None:
        """Take over one of the family's events."""
        ...

    def events(self) -> Iterator[Any]:
        """Events that make an empty family equal to this one as it is now, however late they are read."""
        ...


F = TypeVar("F", bound=Family)


class Image:
    """All that a decision may read: the state of every family, and the configuration of this node."""

    def __init__(
        self, families: Iterable[type[Family]], broker: BrokerValues, topic_names: TopicNameRule
    ) -> None:
        self.broker = broker
        self.topic_names = topic_names
        self.version = 0
        """Rises with every event. Versions count the changes in this process and are not stored."""
        self._families: dict[type[Family], Family] = {kind: kind() for kind in families}
        self._family_of_event = {
            codec.event: family for family in self._families.values() for codec in family.codecs
        }

    def of(self, family: type[F]) -> F:
        """The image's part that belongs to a family."""
        part = self._families[family]
        assert isinstance(part, family)
        return part

    def apply(self, event: Any) -> None:
        """Apply one durable event. Nothing else changes the image."""
        self.version += 1
        self._family_of_event[type(event)].apply(event, self.version)

    def events(self) -> Iterator[Any]:
        """Events that make an empty image equal to this one, versions aside."""
        return chain(*[family.events() for family in self._families.values()])
