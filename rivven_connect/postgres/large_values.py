"""Reads the large values that an update did not change, and that PostgreSQL therefore does not stream.

Compaction keeps only a row's last record, so in a compacted topic that record must have every value. The
source reads the missing ones from the table, by the row's key. The table shows the present, and the stream
the past, so the read has one of these outcomes:

- The row is as the change left it, and the record gets its values.
- The row has changed again, and the record may get a later value. That change follows in the stream.
- The row is gone, or has another key, and the record keeps its placeholders. A deletion of this key follows.
  If the row has another key, the change that gave it that key is completed in the same way.
- The table is locked. The stream waits, and tries again.
- A column is no longer the one that the stream means, or cannot be read. The table needs a new snapshot.

A read is one message to the server, so no migration waits for the runner.
"""

from __future__ import annotations

from typing import Any

import psycopg2
from psycopg2.errors import InsufficientPrivilege

from rivven_connect.postgres.database import Database
from rivven_connect.postgres.names import quoted
from rivven_connect.postgres.new_tables import wait_until_visible
from rivven_connect.postgres.source_table import SourceTable
from rivven_connect.postgres.values import Column

_ALTERED = "it was altered before a large value could be read"

# The session's `search_path` hides the `=` of an extension's type, without which the key's index is not used.
_EQUALITY_SCHEMAS = """
select attname, oprnamespace::regnamespace::text
from pg_index cross join unnest(indkey::int2[], indclass::oid[]) part(number, class)
join pg_attribute on attrelid = indrelid and attnum = number join pg_opclass c on c.oid = class
join pg_amop on amopfamily = opcfamily and amoplefttype = opcintype and amoprighttype = opcintype
join pg_operator o on o.oid = amopopr and oprname = '='
where indrelid = %s and (indisprimary or indisreplident)
"""

_HAS_COLUMNS = """
select count(*) = %s from pg_attribute where attrelid = %s and attrelid = to_regclass(%s)
    and (attnum, attname, atttypid, atttypmod) in %s
"""


class Unreadable(Exception):
    """A large value cannot be read from its table. The message is the reason for a new snapshot."""


class LargeValues:
    """Completes the rows of one run's changes."""

    def __init__(self, catalog: Database) -> None:
        self._catalog = catalog
        self._visible_txid: int | None = None
        self._equality_schemas: dict[tuple[int, str], dict[str, str]] = {}
        """By a table's OID and `attributes`, the schema of the operator `=` for each column of its key."""

    def completed(
        self, table: SourceTable, columns: list[Column], row: list[Any], unsent: list[int], txid: int
    ) -> list[Any]:
        """Returns the new row of a change, with the table's values at the indexes `unsent`.

        `columns` are the table's at the change. Raises Unreadable and LockNotAvailable.
        """
        if txid != self._visible_txid:  # Until then, the table shows the row from before the change.
            if not wait_until_visible(self._catalog, txid):
                raise Unreadable("a large value could not be read while its commit waited for a standby")
            self._visible_txid = txid
        key = {column: text for column, text in zip(columns, row, strict=True) if column.name in table.key}
        if len(key) != len(table.key) or not all(isinstance(text, str) for text in key.values()):
            raise Unreadable(_ALTERED)
        try:
            values = self._read(table, key, [columns[index] for index in unsent])
        except InsufficientPrivilege:
            raise Unreadable("the user may not read its large values; give it SELECT on all rows") from None
        except psycopg2.ProgrammingError, psycopg2.DataError:
            raise Unreadable(_ALTERED) from None
        found = dict(zip(unsent, values, strict=False))
        return [found.get(index, text) for index, text in enumerate(row)]

    def _read(self, table: SourceTable, key: dict[Column, str], wanted: list[Column]) -> list[Any]:
        """Returns the row's values in the `wanted` columns, or an empty list if no row has this key."""
        name = table.sql.removeprefix("only ")
        # By its name alone, a column could be another one by now, such as a masked one that was renamed.
        numbers = {column: number for number, column in table.names.items()}
        meant = tuple(
            (numbers.get(column.name, 0), column.name, column.type_oid, column.type_modifier)
            for column in (*key, *wanted)
        )
        has_columns = self._catalog.bound(_HAS_COLUMNS, len(meant), table.oid, name, meant)
        names = ", ".join(f"t.{quoted(column.name)}" for column in wanted)
        query = (
            f"select ({has_columns}), t.ctid is not null, {names} "  # noqa: S608 - quoted names and values
            f"from (select) one left join {table.sql} t on {self._has_key(table, key)}"
        )
        # The lock comes first, because a table that is rewritten during the query would look empty. Its
        # timeout is far below `deadlock_timeout`, so PostgreSQL never aborts a migration because of it.
        lock = f"set local lock_timeout = '100ms'; lock only {name} in access share mode;"
        rows: list[list[Any]] = []
        self._catalog.copy(query, lambda first, others: rows.append([first, *others]), preceded_by=lock)
        is_same_table, has_row, *values = rows[0]
        if is_same_table != "t" or len(rows) > 1:
            raise Unreadable(_ALTERED)
        return values if has_row == "t" else []

    def _has_key(self, table: SourceTable, key: dict[Column, str]) -> str:
        """Returns the SQL condition that the row `t` has this key."""
        catalog, version = self._catalog, (table.oid, table.attributes)
        if version not in self._equality_schemas:
            self._equality_schemas[version] = dict(catalog.ask(_EQUALITY_SCHEMAS, table.oid))
        schemas = self._equality_schemas[version]
        return " and ".join(
            f"t.{quoted(column.name)} operator({schemas.get(column.name, 'pg_catalog')}.=) "
            + catalog.bound("%s", text)
            for column, text in key.items()
        )
