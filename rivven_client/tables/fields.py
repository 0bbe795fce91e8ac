"""Lists the columns of a topic's table, and the fields nested in them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

import pyarrow as pa

from rivven_client.tables import columns, field_statistics
from rivven_client.tables.column_uses import How, Uses
from rivven_client.tables.columns import ITEMS, TEXT, UNKNOWN, Path, Type
from rivven_client.tables.field_statistics import FieldTally
from rivven_client.tables.topic import TopicTable

TIMES = {field_statistics.DATE, field_statistics.TIME}


class TableField(NamedTuple):
    """A column of a topic's table, or a field nested in one. `names` is its path as SQL writes it."""

    table: TopicTable
    path: Path
    names: Path
    type: Type

    @property
    def tally(self) -> FieldTally:
        return self.table.census.tallies.get(self.path) or FieldTally()

    @property
    def is_time(self) -> bool:
        """Whether this field has the type text, and all its values are known to be times."""
        kinds = self.tally.counts.keys()
        return self.type == TEXT and self.table.is_surveyed(self.path) and bool(kinds) and kinds <= TIMES

    @property
    def is_date(self) -> bool:
        return field_statistics.TIME not in self.tally.counts

    def __str__(self) -> str:
        plain = (n if re.fullmatch(r"\w+", n, re.ASCII) else ascii(n[:100]) for n in self.names)
        return ".".join(plain)


def fields_of(table: TopicTable) -> Iterator[TableField]:
    for root, (name, kind) in table.roots.items():
        for path, inner in columns.walk(kind, root):
            yield TableField(
                table, path, (name, *(step for step in path[len(root) :] if step != ITEMS)), inner
            )


def null_types(table: TopicTable, uses: Uses) -> dict[Path, Type]:
    """Returns the types that let a statement compute with the fields that are always null.

    A field that is only shown has none, and so is text.
    """
    fields, found = {each.path: each for each in fields_of(table)}, {}
    computed = {name for use in uses.all if use.how is not How.SHOWN for name in use.path}
    if uses.stars - {How.SHOWN}:
        computed = uses.names
    for path, field in fields.items():
        if field.type == UNKNOWN and field.names[-1].lower() in computed:
            # Debezium's `before` has the fields of `after`, which `before.*` needs.
            after = fields.get((*path[:-1], "after")) if path[-1] == "before" else None
            inner = columns.fields_of(after.type) if after else {}
            asked = {b for use in uses.all for a, b in pairwise(use.path) if a == "before"}
            known = inner and asked <= set(map(str.lower, inner))
            found[path] = pa.struct([(each, UNKNOWN) for each in inner]) if known else UNKNOWN
    return found
