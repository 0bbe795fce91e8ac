"""Detects changes to a table's rows that the replication stream omits, from their traces in the catalog."""

from __future__ import annotations

from rivven_connect.postgres.database import Database, SourceTable
from rivven_connect.postgres.outbox import FollowedTable

_LAST_COMMAND = 1 << 32


def leaves_of(table: SourceTable) -> dict[int, tuple[int, list[int]]]:
    """Returns each partition's file and attaching transactions, for storing in `FollowedTable.leaves`."""
    return {oid: (leaf.file, leaf.links) for oid, leaf in table.leaves.items()}


def unstreamed_change(
    database: Database, table: SourceTable, followed: FollowedTable, *, skip_truncates: bool
) -> str | None:
    """Returns why the topic may no longer match the table's rows, or None if there is no such reason.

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
        if leaf.file == (file or oid) or leaf.altered_by in followed.truncated:
            continue
        if database.has_rows_before(table, oid, followed.horizon, 0):
            continue  # Old transaction ids survive only in rewrites that keep the rows, like VACUUM FULL.
        if not skip_truncates or database.has_rows_before(table, oid, leaf.altered_by, _LAST_COMMAND):
            return "it was rewritten, or a partition was truncated"
    return None
