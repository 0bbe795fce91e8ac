"""Checks the PostgreSQL settings that a source needs to survive a failover to a standby.

The checks are read-only.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import psycopg2

from rivven_connect.postgres.database import APPLICATION, Database
from rivven_connect.postgres.settings import PostgresSettings

_OF_A_STANDBY = {"wal_level": "logical", "hot_standby_feedback": "on", "sync_replication_slots": "on"}

_HAS_STANDBYS = """
select exists (select from pg_replication_slots where slot_type = 'physical')
    or exists (select from pg_stat_replication join pg_stat_activity using (pid) where datid is null)
"""


def sync_standby_warnings(database: Database) -> list[str]:
    """Returns a warning if PostgreSQL counts the source's replication connection as a synchronous standby.

    A client cannot opt out of that.
    """
    names = re.findall(r'"(?:[^"]|"")*"|[^\s,()"]+', database.setting("synchronous_standby_names") or "")
    if not {"*", APPLICATION} & {name.strip('"').lower() for name in names}:
        return []
    return [
        "synchronous_standby_names lets the source count as a synchronous standby, so a commit can wait for "
        "it, and succeed although no standby has it; list only the standbys there, by name"
    ]


def awaited_slots(database: Database) -> list[str]:
    """Returns the physical slots that must have a change before PostgreSQL sends it to a failover slot."""
    return re.findall(r"\w+", (database.setting("synchronized_standby_slots") or "").lower())


def absent_standby(database: Database) -> str | None:
    """Describes, for a message, a standby that holds up the stream because it is not connected."""
    for name in awaited_slots(database):
        if not (database.slot(name) or {}).get("active") and not database.is_standby():
            return f"the absent standby of the slot {name} in synchronized_standby_slots"
    return None


def has_standbys(settings: PostgresSettings, primary: Database) -> bool:
    return len(settings.hosts) > 1 or bool(primary.ask(_HAS_STANDBYS)[0][0])


def is_unsynced(slot: dict[str, Any] | None) -> bool:
    """Whether a standby's slot exists, and is no copy of the primary's. Before PostgreSQL 17 none is."""
    return slot is not None and not slot.get("synced")


def failover_faults(settings: PostgresSettings, primary: Database, slot: str) -> Iterator[str]:
    """Yields each reason for which the source might have to start over after a failover."""
    if primary.version < 17:
        yield "failover slots need PostgreSQL 17 or newer"
        return
    if not (awaited := awaited_slots(primary)):
        yield "synchronized_standby_slots is empty on the primary; list the standbys' physical slots there"
    if (found := primary.slot(slot)) is not None and not found["failover"]:
        yield f"{slot} is no failover slot until the source has started again"
    if len(settings.hosts) == 1:
        needs = ", ".join(f"{name} = {value}" for name, value in _OF_A_STANDBY.items())
        yield (
            f"`host` lists no standby, so none was checked; each needs {needs}, a primary_slot_name, and a "
            "dbname in primary_conninfo"
        )
    for host in settings.hosts:
        try:
            with closing(Database(settings.at(host), brief=True)) as database:
                if database.is_standby():
                    yield from (
                        f"the standby {host} {each}" for each in _missing_settings(database, awaited, slot)
                    )
        except psycopg2.Error as error:
            yield f"{host} cannot be checked: {' '.join(str(error).split())}"


def _missing_settings(standby: Database, awaited: list[str], slot: str) -> Iterator[str]:
    for name, value in _OF_A_STANDBY.items():
        if standby.setting(name) != value:
            yield f"needs {name} = {value}"
    if not (physical := standby.setting("primary_slot_name")):
        yield "needs a physical slot on the primary as its primary_slot_name"
    elif physical not in awaited:
        yield f"can fall behind the source; add {physical} to synchronized_standby_slots on the primary"
    conninfo = standby.setting("primary_conninfo")  # Few users may read it, as it can hold a password.
    if conninfo is not None and not re.search(r"\bdbname\s*=|://[^/]*/[^?]", conninfo):
        yield "needs a dbname in primary_conninfo"
    found = standby.slot(slot)
    if is_unsynced(found):
        yield f"has a slot {slot} of its own, which retains WAL and prevents the sync; drop it there"
    elif found is None or found["temporary"] or found["invalidation_reason"]:
        yield (
            f"has not synced the slot {slot} yet; that takes a running source, some writes, and a dbname in "
            "primary_conninfo"
        )
