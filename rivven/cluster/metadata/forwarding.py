"""Serialises commands and their replies, so that any node can forward a change to the controller.

The format is MessagePack. A value that is not a scalar is a list that begins with the name of its type. Only
the types that commands and events declare can be decoded. Fields go by name and defaults are left out, so a
newer node may add a field as long as it does not use it.

Some commands can be retried after an attempt without a reply, because the image shows that attempt's effect.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache
from typing import Any, get_args, get_type_hints
from uuid import UUID

from msgspec import NODEFAULT, MsgspecError, Struct, msgpack, structs

from rivven.cluster.metadata.commands import CreatePartitions, CreateTopic, DeleteTopic
from rivven.cluster.metadata.image import FAMILIES, MetadataImage
from rivven.cluster.metadata.nodes import UpgradeCluster
from rivven.cluster.metadata.placement import ElectLeaders, ElectUncleanly, Reassign
from rivven.cluster.metadata.preconditions import Conditional
from rivven.cluster.metadata.tenants.realms import NESTED
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, RivvenError

REPEATABLE = (
    CreateTopic,
    DeleteTopic,
    CreatePartitions,
    ElectLeaders,
    ElectUncleanly,
    Reassign,
    UpgradeCluster,
)
"""The idempotent commands, which may be retried after an attempt with an unknown outcome."""

_NOTHING_LEFT = (ErrorCode.ELECTION_NOT_NEEDED, ErrorCode.NO_REASSIGNMENT_IN_PROGRESS)
_SCALARS = (type(None), bool, int, float, str, bytes)
_COLLECTIONS = {kind.__name__: kind for kind in (tuple, list, frozenset, set)}
_ODD_TEXT = ("utf-8", "surrogatepass")
_WIRE_NAMES = {
    "FolderReleased": "FolderGivenUp",
    "HashedSecret": "TokenSecret",
    "PartitionRow": "Row",
    "SoftDeletion": "KeptTopic",
}
"""The wire names of renamed classes. Nodes of all versions must use the same name for a type."""


def _wire_name(kind: type) -> str:
    return _WIRE_NAMES.get(kind.__name__, kind.__name__)


@cache
def _defaults(kind: Any) -> dict[str, Any] | None:
    """The fields of a record type with their defaults, or None for any other type."""
    if issubclass(kind, Struct):
        return {field.name: field.default for field in structs.fields(kind)}
    if dataclasses.is_dataclass(kind):
        return {field.name: field.default for field in dataclasses.fields(kind) if field.init}
    return dict.fromkeys(kind.__annotations__, NODEFAULT) if tuple in kind.__bases__ else None


def _types_in_hint(hint: Any) -> Iterator[type]:
    inner = get_args(hint)
    if isinstance(hint, type) and issubclass(hint, Enum):
        yield hint
    elif isinstance(hint, type) and _defaults(hint) is not None:
        yield hint
        inner = tuple(get_type_hints(hint).values())
    for part in inner:
        yield from _types_in_hint(part)


@cache
def known_types() -> dict[str, type]:
    roots: list[type] = [Topic, Conditional]
    for family in (*FAMILIES, *NESTED):
        roots += [*family.commands, *(codec.event for codec in family.codecs)]
    kinds = {kind for root in roots for kind in _types_in_hint(root)}
    by_name = {_wire_name(kind): kind for kind in kinds}
    assert len(by_name) == len(kinds), "two types of the metadata share a name"
    return by_name


def command_for_retry(command: Any, retries: int) -> Any:
    """Returns the command to send after `retries` attempts with an unknown outcome.

    A retried `CreateTopic` gets a new topic id, since an earlier attempt's topic may be deleted by now. A
    replica that missed that deletion would take its old records for those of the new topic.
    """
    if retries and isinstance(command, CreateTopic):
        return structs.replace(command, topic_id=UUID(int=command.topic_id.int ^ (retries << 32)))
    return command


def reply_for_retry(
    command: Any, retries: int, reply: Any, before: Topic | None, image: MetadataImage
) -> Any:
    """Returns the reply to a retry, turning an error caused by an earlier attempt's success into success.

    `before` is the command's `affected_topic` at submission, and `image` already includes the retry.
    """
    if isinstance(command, ElectLeaders | ElectUncleanly | Reassign) and isinstance(reply, list):
        # "Nothing to do" is what a retry finds after the earlier attempt has worked.
        return [None if error and error.code in _NOTHING_LEFT else error for error in reply]
    if not isinstance(reply, RivvenError):
        return reply
    topic = affected_topic(command, image)
    match command:
        case CreateTopic() if made := image.topics.get(command.name):
            # Only the id tells an earlier attempt's topic from one that another client has created.
            if any(command_for_retry(command, each).topic_id == made.topic_id for each in range(retries)):
                return made
        case DeleteTopic() if before is not None and topic is None:
            return before
        case CreatePartitions() if before and topic and before.partitions < topic.partitions == command.count:
            return topic
    return reply


def affected_topic(command: Any, image: MetadataImage) -> Topic | None:
    """Returns the topic that a command deletes or adds partitions to, or None."""
    if isinstance(command, DeleteTopic):
        topic = image.topics_by_id.get(command.topic_id)
        return None if topic is None or (topic.kept and command.grace_ms) else topic
    return image.topics.get(command.name) if isinstance(command, CreatePartitions) else None


def pack(value: Any) -> bytes:
    return msgpack.encode(_to_wire(value))


def unpack(data: bytes) -> Any:
    """Decodes what `pack` encoded. Raises UNSUPPORTED_VERSION for an unknown type or field."""
    try:
        return _from_wire(msgpack.decode(data))
    except MsgspecError, LookupError, TypeError, ValueError, AttributeError, RecursionError:
        raise RivvenError(
            "another node does not understand this metadata change; finish the upgrade of all nodes",
            ErrorCode.UNSUPPORTED_VERSION,
        ) from None


def _to_wire(value: Any) -> Any:
    kind: type = type(value)
    # Only the controller validates client input, so values that MessagePack cannot hold must reach it too.
    if kind is str and not value.isascii():
        return ["text", value.encode(*_ODD_TEXT)]
    if kind is int and value.bit_length() > 63:
        return ["int", hex(value)]
    if kind in _SCALARS:
        return value
    if kind.__name__ in _COLLECTIONS:
        return [kind.__name__, [_to_wire(item) for item in value]]
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    if isinstance(value, UUID):
        return ["uuid", value.bytes]
    if isinstance(value, RivvenError):
        return ["error", [_to_wire(value.message), int(value.code)]]
    if isinstance(value, Mapping):
        return ["dict", [[_to_wire(key), _to_wire(item)] for key, item in value.items()]]
    type_name = _wire_name(kind)
    known = known_types().get(type_name) is kind
    if isinstance(value, Enum):
        return [type_name, value.value] if known else value.value
    if not known:
        raise TypeError(
            f"a value of type {kind.__name__} cannot be sent to another node: it is not a registered"
            " metadata type"
        )
    fields = ((name, getattr(value, name), default) for name, default in (_defaults(kind) or {}).items())
    return [type_name, {name: _to_wire(item) for name, item, default in fields if item != default}]


def _from_wire(plain: Any) -> Any:
    if type(plain) in _SCALARS:
        return plain
    name, content = plain
    if name in _COLLECTIONS:
        return _COLLECTIONS[name](map(_from_wire, content))
    match name:
        case "text":
            return content.decode(*_ODD_TEXT)
        case "int":
            return int(content, 16)
        case "uuid":
            return UUID(bytes=content)
        case "error":
            return RivvenError(_from_wire(content[0]), ErrorCode(content[1]))
        case "dict":
            return {_from_wire(key): _from_wire(item) for key, item in content}
    kind = known_types()[name]
    if issubclass(kind, Enum):
        return kind(content)
    return kind(**{field: _from_wire(item) for field, item in content.items()})
