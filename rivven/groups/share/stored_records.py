"""Encodes and decodes the records of share groups in `__consumer_offsets`. Pure.

A key is the int16 `SHARE_KEY`, then (group id, part) in MessagePack. A value is an int16 version, then
MessagePack, or null for a deletion. The type of the part says what the value is:

| part                        | value                                                       |
|-----------------------------|-------------------------------------------------------------|
| None                        | the group's epoch                                           |
| a member id                 | the `ShareMember`                                           |
| (topic id, partition)       | the `Window`: the group's delivery state in that partition  |
| (topic id, partition, page) | a page of delayed and retrying jobs, packed as in `waiting_jobs` |
"""

from __future__ import annotations

from typing import Any, NamedTuple
from uuid import UUID

from msgspec import MsgspecError, msgpack

from rivven.groups.events import SHARE_KEY, ShareStored
from rivven.groups.share.commands import ShareMember
from rivven.groups.share.delivery import Window
from rivven.groups.share.waiting_jobs import is_page
from rivven.machine.state_machine import JournalRecord


class _PlaceOrPage(NamedTuple):
    topic_id: UUID
    partition: int
    page: int | None = None


_VALUE_VERSION = bytes(2)
_KEY = msgpack.Decoder(tuple[str, str | _PlaceOrPage | None])
_VALUES: dict[type, msgpack.Decoder[Any]] = {
    type(None): msgpack.Decoder(int),
    str: msgpack.Decoder(ShareMember),
    _PlaceOrPage: msgpack.Decoder(Window),
}
_PAGE = msgpack.Decoder(bytes)


def encode(event: ShareStored) -> JournalRecord:
    key = SHARE_KEY.to_bytes(2, "big") + msgpack.encode((event.group_id, event.key))
    return JournalRecord(key, None if event.value is None else _VALUE_VERSION + msgpack.encode(event.value))


def decode(key: bytes, value: bytes | None) -> ShareStored:
    if value is not None and value[:2] != _VALUE_VERSION:
        raise ValueError("a record of a share group has an unknown version")
    try:
        part: Any
        group_id, part = _KEY.decode(key[2:])
        decoder = _VALUES[type(part)]
        if isinstance(part, _PlaceOrPage):
            if part.page is None:
                part = (part.topic_id, part.partition)
            else:
                part = (part.topic_id, part.partition, part.page)
                decoder = _PAGE
        event = ShareStored(group_id, part, None if value is None else decoder.decode(value[2:]))
    except MsgspecError as error:
        raise ValueError(f"a record of a share group does not parse: {error}") from error
    if isinstance(event.value, bytes) and not is_page(event.value):
        raise ValueError("a share group's stored record of delayed and retrying jobs is cut short")
    return event
