"""A family is one kind of metadata, such as topics or tokens, with its state, commands and events.

To add a kind, write a class with the members of `Family`, and list it in `image.FAMILIES`. A family reads
other families only through their public members, found with `Image.of`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, ClassVar, Protocol

from msgspec import Struct, convert, to_builtins

from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.topic_names import TopicNameRule

Decided = tuple[tuple[Any, ...], Any]
"""The result of deciding a metadata command: the events to commit, and the reply to its sender."""


class EventCodec(Struct, frozen=True):
    """The journal encoding of one event type.

    `kind` is its stored name and never changes. `key` names the event's subject in a dump. `members` turns an
    event into JSON values, and `build` reverses that. Later versions may add optional members, never change
    one.
    """

    event: type
    kind: str
    key: Callable[[Any], str]
    members: Callable[[Any], dict[str, Any]]
    build: Callable[[dict[str, Any]], Any]


def struct_codec(event: type, kind: str, key_field: str) -> EventCodec:
    """Returns a codec that stores an event's fields as JSON members. No field may be named `kind`."""
    return EventCodec(
        event,
        kind,
        lambda value: str(getattr(value, key_field)),
        to_builtins,
        lambda document: convert(document, event, str_keys=True),
    )


class Family(Protocol):
    """The interface of a class that holds one kind of metadata, such as topics or ACLs.

    `version` is the metadata's version at its last change, for use as a cache key.
    """

    codecs: ClassVar[tuple[EventCodec, ...]]
    commands: ClassVar[tuple[type, ...]]
    version: int

    def decide(self, command: Any, image: Image, now_ms: int) -> Decided:
        """Returns a command's events and reply without changing state. Raises RivvenError to refuse it."""
        ...

    def apply(self, event: Any, version: int) -> None:
        """Applies one event to the state of this kind of metadata."""
        ...

    def events(self) -> Iterator[Any]:
        """Returns a snapshot of this kind of metadata, as the events that rebuild it.

        Later changes must not affect the result, however late it is iterated.
        """
        ...


class Image:
    """The metadata image as a command's decision may read it: the state of every kind of metadata, and the
    configuration of this node.
    """

    def __init__(
        self, families: Iterable[type[Family]], broker: EffectiveBrokerConfigs, topic_names: TopicNameRule
    ) -> None:
        self.broker = broker
        self.topic_names = topic_names
        self.version = 0
        """The metadata's version, which rises with every event.

        It counts the changes in this process, and is not stored.
        """
        self._families: dict[type[Family], Family] = {kind: kind() for kind in families}
        self._family_of_event = {
            codec.event: family for family in self._families.values() for codec in family.codecs
        }

    def of[F: Family](self, family: type[F]) -> F:
        """Returns this image's instance of a `Family`, the class that holds one kind of metadata."""
        part = self._families[family]
        assert isinstance(part, family)
        return part

    def apply(self, event: Any) -> None:
        """Apply one durable event. Nothing else changes the image."""
        self.version += 1
        self._family_of_event[type(event)].apply(event, self.version)

    def events(self) -> Iterator[Any]:
        """Returns a snapshot: the events that rebuild this image, except for its version numbers."""
        return chain(*[family.events() for family in self._families.values()])
