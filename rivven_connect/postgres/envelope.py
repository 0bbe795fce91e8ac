"""Converts a table's changes to topics, keys and values in Debezium's JSON format without schemas. No I/O."""

from __future__ import annotations

import re
import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import orjson

from rivven_connect.masking import Masking, Unwritable
from rivven_connect.postgres.names import name_of
from rivven_connect.postgres.values import UNCHANGED, Column, Convert, Damaged, Type, Unsent, form_of

Row = Sequence[str | Unsent | None]
Change = tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]]]
"""The key, the value and the headers of one record."""


def topic_of(prefix: str, schema: str, table: str) -> str:
    return re.sub(r"[^A-Za-z0-9._-]", "_", f"{prefix}.{schema}.{table}")


def with_old_values(before: Row | None, after: Row) -> list[str | Unsent | None]:
    """Returns a change's new row, with those of its unchanged large values that the old row has."""
    pairs = zip(before or after, after, strict=True)
    return [old if new is UNCHANGED and old is not None else new for old, new in pairs]


class BadRow(Unwritable):
    """A single row or change cannot be converted to a record. Other rows of the table are unaffected."""

    def __init__(
        self, reason: str, advice: str = "correct the row and give its table a new label in `resnapshot`"
    ) -> None:
        super().__init__(reason)
        self.advice = advice


class _Field(NamedTuple):
    column_index: int
    name: str
    convert: Convert
    unchanged: Any
    null: Any = None


class Envelope:
    """Converts one table's changes to records, for one fixed set of columns. Raises Unwritable."""

    def __init__(
        self,
        prefix: str,
        database: str,
        schema: str,
        table: str,
        columns: Sequence[Column],
        types: Mapping[int, Type],
        masking: Masking,
    ) -> None:
        self.table = name_of(schema, table)
        self._old: list[_Field] = []
        self._new: list[_Field] = []
        self._keys: list[_Field] = []
        for column_index, column in enumerate(columns):
            if column.left_out:
                continue
            form = form_of(column.type_oid, column.type_modifier, types)
            convert = masking.value_converter(self.table, column.name, form)
            field = _Field(column_index, column.name, convert, form.unchanged)
            self._new.append(field)
            # An old row may carry only its key. Its other NOT NULL columns then get their type's zero.
            self._old.append(field if column.nullable or column.identity else field._replace(null=form.zero))
            if column.key:
                self._keys.append(
                    field._replace(convert=masking.key_converter(self.table, column.name, form))
                )
        self._keys.sort(key=lambda field: columns[field.column_index].key)
        self.keyed = bool(self._keys)
        self._source: dict[str, Any] = {
            "version": "rivven",
            "connector": "postgresql",
            "name": prefix,
            "db": database,
            "schema": schema,
            "table": table,
            **dict.fromkeys(("xmin", "origin", "origin_lsn")),
        }

    def records(
        self,
        op: str,
        before: Row | None,
        after: Row | None,
        lsn: int,
        txid: int | None,
        commit_us: int,
        snapshot: str = "false",
        last_commit_lsn: int | None = None,
    ) -> list[Change]:
        """Returns the records for one change. `op` is Debezium's: r, c, u, d or t.

        A delete also yields a tombstone. A changed key yields a delete, a tombstone and a create.
        """
        self._set_source_position(lsn, txid, commit_us, snapshot, last_commit_lsn)
        if before is None:
            return [(self._key(after), self._value(op, None, after), [])]
        old_key = self._key(before)
        if after is None:
            return self._deletion(old_key, before, [])
        if UNCHANGED in after:
            after = with_old_values(before, after)
        key = self._key(after)
        if key == old_key:
            return [(key, self._value(op, before, after), [])]
        creation: Change = (key, self._value("c", None, after), [("__debezium.oldkey", old_key)])
        return [*self._deletion(old_key, before, [("__debezium.newkey", key)]), creation]

    def deletion_of(
        self, key: bytes, lsn: int, txid: int | None, commit_us: int, snapshot: str
    ) -> list[Change]:
        """Returns a delete record and a tombstone for an encoded key, whose columns may no longer exist."""
        self._set_source_position(lsn, txid, commit_us, snapshot, None)
        try:
            before = orjson.loads(key)
        except orjson.JSONDecodeError:
            before = None
        return [(key, self._serialize_event("d", before, None), []), (key, None, [])]

    def has_key(self, row: Row | None) -> bool:
        """Whether a row has a value for every key column.

        One may be missing because it was null, or not in the table's replica identity.
        """
        return row is None or all(row[field.column_index] is not None for field in self._keys)

    def unsent_columns(self, row: Row) -> list[int]:
        """Returns the indexes of the columns for which this row's record would have a placeholder."""
        return [field.column_index for field in self._new if row[field.column_index] is UNCHANGED]

    def key_if_any(self, row: Row | None) -> bytes | None:
        try:
            return self._key(row)
        except Unwritable:
            return None

    def only_key(self, row: Row) -> Row:
        key_indexes = {field.column_index for field in self._keys}
        return [text if column_index in key_indexes else None for column_index, text in enumerate(row)]

    def _set_source_position(
        self, lsn: int, txid: int | None, commit_us: int, snapshot: str, last: int | None
    ) -> None:
        source = self._source
        source["ts_ms"], source["ts_us"], source["ts_ns"] = commit_us // 1000, commit_us, commit_us * 1000
        source["snapshot"], source["txId"], source["lsn"] = snapshot, txid, lsn
        source["sequence"] = f'["{last}","{lsn}"]' if last else f'[null,"{lsn}"]'

    def _deletion(self, key: bytes | None, row: Row, headers: list[tuple[str, bytes | None]]) -> list[Change]:
        deletion = (key, self._value("d", row, None), headers)
        return [deletion] if key is None else [deletion, (key, None, headers)]

    def _key(self, row: Row | None) -> bytes | None:
        if row is None or not self._keys:
            return None
        for field in self._keys:  # A made-up key would change or delete another row.
            if isinstance(row[field.column_index], Damaged):
                raise BadRow(
                    f"the key's column {field.name} of {self.table} has bytes that are not valid text"
                )
            if not isinstance(row[field.column_index], str):
                raise BadRow(
                    f"a change of {self.table} lacks the key's column {field.name}",
                    "give the table a new label in `resnapshot`",
                )
        return orjson.dumps(self._convert_row(self._keys, row))

    def _value(self, op: str, before: Row | None, after: Row | None) -> bytes:
        return self._serialize_event(
            op,
            None if before is None else self._convert_row(self._old, before),
            None if after is None else self._convert_row(self._new, after),
        )

    def _serialize_event(self, op: str, before: object, after: object) -> bytes:
        now = time.time_ns()
        return orjson.dumps(
            {
                "before": before,
                "after": after,
                "source": self._source,
                "transaction": None,
                "op": op,
                "ts_ms": now // 1_000_000,
                "ts_us": now // 1000,
                "ts_ns": now,
            }
        )

    def _convert_row(self, fields: list[_Field], row: Row) -> dict[str, Any]:
        converted = {}
        for column_index, name, convert, unchanged, null in fields:
            text = row[column_index]
            try:
                converted[name] = null if text is None else unchanged if text is UNCHANGED else convert(text)
            except ValueError, LookupError, ArithmeticError:
                break  # Raise outside the handler: the caught error quotes the value.
        else:
            return converted
        raise BadRow(f"a value in the column {name} of {self.table} does not have the form of its type")
