"""Encodes and decodes the metadata's events as records of the journal.

Pure. A record's value is one version byte and a JSON object; its key names what the event is about, for
people who read a dump. Additions to a version are new optional members; anything else is a new version byte,
which is used only by the records that need it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from rivven.cluster.metadata.image import FAMILIES
from rivven.cluster.metadata.topic_settings import needs_newer_record_version
from rivven.machine.state_machine import JournalRecord

FIRST_VERSION = 1
FORMAT_VERSION = 2
"""The version byte of the metadata records that version 1 brokers would misread: those with super users, or
with topic settings unknown to such brokers.
"""


_ENCODER = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False)
_FAMILY_CODECS = {codec.event: codec for family in FAMILIES for codec in family.codecs}
_DECODERS = {codec.kind: codec.build for codec in _FAMILY_CODECS.values()}


def encode(event: Any) -> JournalRecord:
    """The event as a journal record."""
    codec = _FAMILY_CODECS[type(event)]
    kind, key, members = codec.kind, codec.key(event), codec.members(event)
    document = {"kind": kind, **members}
    text = _ENCODER.encode(document)
    return JournalRecord(f"{kind}/{key}".encode(), bytes((_version_of(members),)) + text.encode())


def _version_of(members: Mapping[str, Any]) -> int:
    newer = "super" in members or ("configs" in members and needs_newer_record_version(members["configs"]))
    return FORMAT_VERSION if newer else FIRST_VERSION


def decode(record: JournalRecord) -> Any:
    """The event of a record. Raises ValueError for a newer version, an unknown kind or a malformed value."""
    value = record.value
    if not value:
        raise ValueError("a metadata record is empty")
    if not FIRST_VERSION <= value[0] <= FORMAT_VERSION:
        raise ValueError(
            f"a metadata record has version {value[0]}, and this broker reads up to {FORMAT_VERSION}"
        )
    try:
        document = json.loads(value[1:].decode())
        return _DECODERS[document["kind"]](document)
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        raise ValueError(f"unreadable metadata record: {error!r}") from error
