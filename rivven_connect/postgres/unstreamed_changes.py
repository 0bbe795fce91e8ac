"""Detects changes to a table's rows that the replication stream omits, from their traces in the catalog.

The stream says nothing when a partition is attached, detached, dropped or truncated by itself, when ALTER
TABLE rewrites the rows, or when an enum's label is renamed. So the source compares the catalog with what it
has stored in `FollowedTable`.

A *leaf* is a relation that stores rows: a partition, or the table itself. Its *file* changes when it is
truncated or rewritten, and its *links* are the transactions that attached it. A change of either counts as a
gap unless something proves it harmless, because a false alarm costs only a new snapshot.
"""

from __future__ import annotations

from hashlib import sha256

from rivven_connect.postgres.database import Database
from rivven_connect.postgres.outbox import FollowedTable
from rivven_connect.postgres.source_table import SourceTable, UserTypes

_LAST_COMMAND = 1 << 32


def leaves_of(table: SourceTable) -> dict[int, tuple[int, list[int]]]:
    """Returns each partition's file and attaching transactions, for storing in `FollowedTable.leaves`."""
    return {oid: (leaf.file, leaf.links) for oid, leaf in table.leaves.items()}


def type_fingerprints(types: UserTypes) -> dict[int, tuple[int, str]]:
    """Returns the fingerprints of a table's enum and composite types, for `FollowedTable.types`."""
    return {oid: (max(parts), _fingerprint(parts, max(parts))) for oid, parts in types.parts.items()}


def has_altered_type(types: UserTypes, followed: FollowedTable) -> bool:
    """Whether a type has changed so that stored values now read differently.

    An enum label that was merely added has a higher OID, and so is outside the stored fingerprint.
    """
    return any(
        oid in types.parts and _fingerprint(types.parts[oid], highest) != fingerprint
        for oid, (highest, fingerprint) in followed.types.items()
    )


def _fingerprint(parts: dict[int, str], highest: int) -> str:
    known = sorted(part for part in parts.items() if part[0] <= highest)
    return sha256(repr(known).encode()).hexdigest()[:16]


def unused_partitions(
    database: Database, table: SourceTable, followed: FollowedTable, streamed: set[int]
) -> set[int]:
    """Returns the OIDs of the table's partitions that were seen empty and have had no streamed change since.

    Partitions in `streamed` are excluded, because the stream announces each partition only once.
    """
    if not table.partitioned:
        return set()
    known = followed.leaves or {}
    files = {oid: leaf.file for oid, leaf in table.leaves.items() if oid not in streamed}
    still = {oid for oid in followed.unused & files.keys() if oid in known and known[oid][0] == files[oid]}
    return still | database.empty_relations({oid: file for oid, file in files.items() if oid not in still})


def _was_not_altered(
    database: Database, table: SourceTable, followed: FollowedTable, publication: str
) -> bool:
    """Whether a table's new data file can only come from a streamed TRUNCATE, or holds the same rows.

    ALTER TABLE changes rows only along with a column, or while the table is unlogged. A partition can also be
    truncated without any message in the stream.
    """
    if table.partitioned or table.ancestors or table.attributes != followed.attributes:
        return False
    return bool(table.toast) or database.is_listed(table.oid, publication)


def _was_only_truncated(database: Database, table: SourceTable, followed: FollowedTable, oid: int) -> bool:
    """Whether a leaf's new file comes from a streamed TRUNCATE, and not from a rewrite in its transaction.

    A TRUNCATE makes the file before any row is written to it. A rewrite writes the rows first.
    """
    leaf = table.leaves[oid]
    if leaf.altered_by not in followed.truncated or table.attributes != followed.attributes:
        return False
    return not database.has_rows_before(table, oid, leaf.altered_by, leaf.altered_at + 1)


def unstreamed_change(
    database: Database, table: SourceTable, followed: FollowedTable, publication: str, *, skip_truncates: bool
) -> str | None:
    """Returns why a table's topic may no longer match its rows, because of a change that the replication
    stream omits, or else None.

    The stream must have reached the moment at which `table` was read, so that its TRUNCATEs are known.
    Removing a partition counts as truncating it.
    """
    known = followed.leaves or {}
    for oid in known.keys() - table.leaves.keys():
        # A partition known only from the stream may have been created after `table` was read.
        if not skip_truncates and (known[oid][0] or oid not in database.table(table.name).leaves):
            return "a partition was detached or dropped"
    for oid, leaf in table.leaves.items():
        file, links = known.get(oid) or (0, [])
        if file and links != leaf.links:
            return "a partition was detached and attached again"
        attachments = () if file else zip(leaf.links, leaf.commands, strict=True)
        if any(database.has_rows_before(table, oid, *attachment) for attachment in attachments):
            return "a partition was attached with rows"
        # A relation's initial relfilenode equals its OID.
        if leaf.file == (file or oid):
            continue
        if oid in followed.unused or _was_not_altered(database, table, followed, publication):
            continue
        if _was_only_truncated(database, table, followed, oid):
            continue
        if database.has_rows_before(table, oid, followed.horizon, 0):
            continue  # Old transaction ids survive only in rewrites that keep the rows, like VACUUM FULL.
        if not skip_truncates or database.has_rows_before(table, oid, leaf.altered_by, _LAST_COMMAND):
            return "it was rewritten, or a partition was truncated"
    return None
