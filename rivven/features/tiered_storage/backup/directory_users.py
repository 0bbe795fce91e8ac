"""Carries the ids and suspensions of the password provider's users in a backup's metadata snapshot.

The metadata still has a leaver's roles and tokens, so a restore without these would give them to a namesake.
They are an optional member of the first record.
"""

from __future__ import annotations

from msgspec import json

from rivven.machine.state_machine import JournalRecord

_MEMBER = "directory_users"


def with_directory_users(first: JournalRecord, users: str) -> JournalRecord:
    """Adds the result of `DepartureService.export_directory_users` to a snapshot's first record."""
    assert first.value is not None
    version, members = first.value[:1], json.decode(first.value[1:])
    return JournalRecord(first.key, version + json.encode(members | {_MEMBER: users}))


def directory_users_in(first: JournalRecord) -> str:
    """Returns what `with_directory_users` has added, or an empty text."""
    assert first.value is not None
    return str(json.decode(first.value[1:]).get(_MEMBER, ""))
