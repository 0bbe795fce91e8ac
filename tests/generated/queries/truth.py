"""Plain DuckDB over typed rows, and the comparison of its answers with those of a query."""

from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal

import duckdb
import pyarrow as pa

from tests.generated.queries import shapes
from tests.generated.queries.formats import WRITTEN
from tests.generated.queries.statements import AS_WRITTEN, Column

_TYPES = {
    shapes.INT: (pa.int32(), "number"),
    shapes.LONG: (pa.int64(), "number"),
    shapes.FLOAT: (pa.float32(), "number"),
    shapes.DOUBLE: (pa.float64(), "number"),
    shapes.TEXT: (pa.string(), "text"),
    shapes.ENUM: (pa.string(), "text"),
    shapes.FLAG: (pa.bool_(), "flag"),
    shapes.TIME: (pa.timestamp("us", "UTC"), "time"),
    shapes.DATE: (pa.date32(), "date"),
}
"""For each kind of field, its type in a table and in the grammar."""


class Truth:
    """Close it."""

    def __init__(self):
        self._database = duckdb.connect(config={"threads": 1})
        self._database.execute("SET TimeZone = 'UTC'")
        self.close = self._database.close

    def load(self, topic, format_, root, rows):
        """Makes the rows a table, and returns the columns that a statement may use."""
        types = _TYPES | {shapes.DATE: _TYPES[shapes.TIME]} if format_ == shapes.PROTOBUF else _TYPES
        texts = [each.name for each in root.fields if any(each.name + WRITTEN in row for row in rows)]
        beside = [("_offset", pa.int64()), *((name + WRITTEN, pa.string()) for name in texts)]
        schema = pa.schema([*_arrow_type(root, types), *beside])
        self._database.execute(f"DROP TABLE IF EXISTS {topic}")
        self._database.from_arrow(pa.Table.from_pylist(rows, schema)).create(topic)
        columns = [
            Column(sql, kind, frozenset({(topic, each.name)}))
            for each in root.fields
            for sql, kind in _leaves(each, each.name, types)
        ]
        columns += [Column(name + AS_WRITTEN, "written", frozenset({(topic, name)})) for name in texts]
        if format_ in (shapes.AVRO, shapes.PROTOBUF):
            return columns
        # In JSON, only a value shows that a field exists, or that it holds times.
        [counts] = self.answer(f"SELECT {', '.join(f'count({each.sql})' for each in columns)} FROM {topic}")
        return [column for column, values in zip(columns, counts, strict=True) if values]

    def answer(self, sql):
        return rows_of(self._database.sql(sql.replace(AS_WRITTEN, WRITTEN)).to_arrow_reader().read_all())


def _arrow_type(field, types):
    if field.kind == shapes.RECORD:
        item = pa.struct([(each.name, _arrow_type(each, types)) for each in field.fields])
    else:
        item = types[field.kind][0]
    return pa.list_(item) if field.repeated else item


def _leaves(field, sql, types):
    if field.repeated:
        sql += "[1]"
    if field.kind != shapes.RECORD:
        yield sql, types[field.kind][1]
    for each in field.fields:
        yield from _leaves(each, f"{sql}.{each.name}", types)


def rows_of(table):
    return list(zip(*(column.to_pylist() for column in table.columns), strict=True))


def comparable(rows, statement):
    """The rows in a form that is equal for equal answers."""
    kinds = [each.kind for each in statement.columns]
    plain = [tuple(_plain(*cell) for cell in zip(row, kinds, strict=True)) for row in rows]
    return plain if statement.ordered else sorted(plain, key=repr)


def _plain(value, kind):
    """The manual lets a result show a time as it was written, and a number in any type that holds it."""
    if isinstance(value, str) and kind in ("time", "date"):
        with suppress(ValueError):
            value = datetime.fromisoformat(value)
    if isinstance(value, datetime):
        return (value.astimezone(UTC) if value.tzinfo else value).replace(tzinfo=None).isoformat()
    if isinstance(value, date):
        return f"{value}T00:00:00"
    if isinstance(value, int | float | Decimal) and not isinstance(value, bool):
        # Adding zero takes the sign from -0.0.
        return round(float(value), 9) + 0.0
    return value
