"""Proves that a stored position is valid on a server, also on one that was promoted since.

A standby's write-ahead log equals its primary's up to the LSN at which it was promoted, and its timeline's
history names that LSN. So the topics hold nothing that the new primary lacks if all that the source has read
lies before it. And nothing is missing if the slot there is not ahead of the position.
"""

from __future__ import annotations

import re
from typing import Any, NamedTuple

import psycopg2
from msgspec.structs import replace

from rivven_connect.postgres.database import START_OVER, Database, lsn_of
from rivven_connect.postgres.hosts import Primary, two_primaries_error
from rivven_connect.postgres.outbox import SourcePosition
from rivven_connect.postgres.settings import SourceStopped
from rivven_connect.postgres.stream import StreamEnded

RESTORED = f"the database lacks what the source has read from it, as after a restore; {START_OVER}"

_FORK = re.compile(r"^(\d+)\t([0-9A-F]+/[0-9A-F]+)\t", re.MULTILINE)


class Origin(NamedTuple):
    """The PostgreSQL server, timeline and replication slot from which a source is about to read."""

    names: dict[str, str]
    """The server, timeline, database, slot and publication, for `SourcePosition.origin`."""
    history: list[tuple[int, int]]
    slot: dict[str, Any] | None
    primary: Primary


def origin_of(
    replication: Database, catalog: Database, primary: Primary, slot: str, publication: str
) -> Origin:
    """Describes the server. Raises StreamEnded while the source has to wait for a promotion."""
    if replication.server_start_time() != catalog.server_start_time():
        raise StreamEnded(
            f"{primary.host} leads to two servers: the source's connections reached different ones"
        )
    system, timeline, *_ = replication.ask("IDENTIFY_SYSTEM")[0]
    if catalog.is_standby() and (catalog.slot(slot) or {}).get("failover"):
        raise StreamEnded(f"the PostgreSQL server {primary.host} is a standby")
    if primary.timeline and primary.timeline != int(timeline):
        raise StreamEnded(f"the PostgreSQL server {primary.host} has changed its timeline")
    database = catalog.ask("select oid from pg_database where datname = current_database()")[0][0]
    names = {"server": str(system), "timeline": str(timeline), "database": str(database)}
    names |= {"slot": slot, "publication": publication}
    return Origin(names, _history(replication, int(timeline)), catalog.slot(slot), primary)


def _history(replication: Database, timeline: int) -> list[tuple[int, int]]:
    if timeline == 1 or replication.version < 17:
        return []
    try:
        text = replication.ask(f"TIMELINE_HISTORY {timeline}")[0][1]
    except psycopg2.Error, UnicodeDecodeError:
        if replication.connection.closed:
            raise
        return []  # A server runs without that file. Only a failover needs it.
    return [(int(parent), lsn_of(end)) for parent, end in _FORK.findall(text)]


def check_origin(stored: SourcePosition | None, origin: Origin, topic: str) -> SourcePosition:
    """Returns the start position: `stored`, if valid for `origin`, or a new one. Raises SourceStopped."""
    names, primary = origin.names, origin.primary
    if primary.rival and (stored is None or stored.origin.get("timeline") != names["timeline"]):
        raise two_primaries_error(primary.host, primary.rival)
    if stored is None or (not stored.lsn and stored.origin != names):
        if origin.slot is not None:
            raise SourceStopped(
                f"the replication slot {names['slot']} exists, but {topic} has no position for it; if it is "
                "another source's, set `slot`, and otherwise drop it to start over with a new snapshot"
            )
        return SourcePosition(names, history=origin.history, snapshot_lsn=0)
    other = [what for what in names if names[what] != stored.origin.get(what)]
    if not other and stored.history and origin.history and stored.history != origin.history:
        other = ["timeline"]  # Two standbys that are promoted can choose the same number.
    doubt = _why_cannot_resume(stored, origin) if other == ["timeline"] else None
    if doubt or other not in ([], ["timeline"]):
        raise SourceStopped(
            f"the position in {topic} is that of another {other[0]}, "
            + (f"and {doubt}" if doubt else "as after a restore or a change of the source's config")
            + f"; go back to the old one, or {START_OVER}"
        )
    return replace(stored, origin=names, history=origin.history or stored.history)


def _why_cannot_resume(stored: SourcePosition, origin: Origin) -> str | None:
    """Returns why a source cannot continue from its `stored` position on this PostgreSQL server's
    timeline, or None if it can."""
    host, slot = origin.primary.host, origin.slot
    if slot is None or not slot.get("failover"):
        return (
            f"{host} has no failover slot {origin.names['slot']}, which PostgreSQL 17 and later can sync "
            "to a standby before its promotion"
        )
    if stored.snapshot_lsn is None:
        return "an earlier release stored it, which did not note how far its snapshots had read"
    before, after = origin.history[: len(stored.history)], origin.history[len(stored.history) :]
    if before != stored.history or not after or str(after[0][0]) != stored.origin.get("timeline"):
        return f"{host} does not descend from that timeline"
    # A transaction may be published in part, and its commit record only begins at its LSN.
    read = max(stored.lsn, stored.snapshot_lsn, stored.last[0] + 1 if stored.last else 0)
    # A recovery can end before the start of the timeline that it aimed at, so a later fork may be lower.
    if read > min(end for _, end in after):
        return (
            f"{host} was promoted before it had all that the source has read, which "
            "synchronized_standby_slots prevents"
        )
    return None


def check_end(stored: SourcePosition, replication: Database) -> int:
    """Returns the end of the write-ahead log. Raises SourceStopped if the position lies beyond it."""
    end = lsn_of(replication.ask("IDENTIFY_SYSTEM")[0][2])
    if stored.lsn > end:
        raise SourceStopped(RESTORED)
    return end


def check_slot(name: str, slot: dict[str, Any] | None, lsn: int) -> int:
    """Returns the slot's confirmed LSN. Raises SourceStopped unless it retains all changes from `lsn` on."""
    if slot is None:
        fault = "is lost"
    elif slot.get("wal_status") == "lost" or slot.get("invalidation_reason"):
        fault = "is lost: the database has invalidated it (see max_slot_wal_keep_size)"
    elif (confirmed := lsn_of(slot["confirmed_flush_lsn"] or "FFFFFFFF/0")) > lsn:
        fault = "is ahead of the stored position, as after a restore of the broker"
    else:
        return confirmed
    raise SourceStopped(f"the slot {name} {fault}, so changes are missing; {START_OVER}")
