"""Finds changes of a table's rows that the stream does not bring, from the traces that they leave behind."""

from __future__ import annotations

from rivven_connect.postgres.database import Database, SourceTable
from rivven_connect.postgres.outbox import FollowedTable

_LAST_COMMAND = 1 << 32


def leaves_of(table: SourceTable) -> dict[int, tuple[int, list[int]]]:
    """What `FollowedTable.leaves` remembers."""
    return {oid: (leaf.file, leaf.links) for oid, leaf in table.leaves.items()}


def unstreamed_change(
    database: Database, table: SourceTable, followed: FollowedTable, *, skip_truncates: bool
) -> str | None:
    """Why the topic may no longer give the table, if there is a reason.

    The stream must have reached the moment at which `table` was read, so that its TRUNCATEs are known.
    Removing a partition counts as truncating it.
    """
    known = followed.leaves or {}
    for oid in known.keys() - table.leaves.keys():
        # A partition that only the stream has named may be younger than `table`.
        if not skip_truncates and (known[oid][0] or oid not in database.table(table.name).leaves):
            return "a partition was detached or dropped"
    for oid, leaf in table.leaves.items():
        file, links = known.get(oid) or (0, [])
        if file and links != leaf.links:
            return "a partition was detached and attached again"
        attachments = () if file else zip(leaf.links, leaf.commands, strict=True)
        if any(database.has_rows_before(table, oid, *attachment) for attachment in attachments):
            return "a partition was attached with rows"
        # The first file of a relation has the relation's OID.
        if leaf.file == (file or oid) or leaf.altered_by in followed.truncated:
            continue
        if database.has_rows_before(table, oid, followed.horizon, 0):
            continue  # Only VACUUM FULL and its like keep the ids of the rows' transactions.
        if not skip_truncates or database.has_rows_before(table, oid, leaf.altered_by, _LAST_COMMAND):
            return "it was rewritten, or a partition was truncated"
    return None
