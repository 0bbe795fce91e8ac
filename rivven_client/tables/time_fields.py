"""Gives the text fields that hold only ISO times a type of their own, and chooses the types of their columns.

While a statement is bound, such a field has a tagged type: a map whose type names the field, its origin.
The binder carries that through aliases, subqueries, joins, lists and structs, and merges the origins.

When the statement runs, the field is the text that was written, with a cast wherever it means an instant.
No cast fits in a *key*, such as those of DISTINCT, GROUP BY, UNION and USING. So a key's field is one of
these, or the statement is refused:

- text, if all its values have one format and offset;
- a column of times, if the statement does not need its text;
- text, if a scan shows that its texts compare as its instants do.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterable, Sequence
from typing import Any

import pyarrow as pa

from rivven_client.failures import WrongArgument
from rivven_client.tables import columns
from rivven_client.tables.columns import ITEMS, Path, Type
from rivven_client.tables.field_warnings import TIMES_AS_TEXT
from rivven_client.tables.fields import TableField, fields_of
from rivven_client.tables.syntax import literal, quoted
from rivven_client.tables.topic import TopicTable

type Origins = frozenset[str]
"""Where an expression's values come from: the labels of fields, OTHER_TIME and OTHER_TEXT."""
NULL = '"NULL"'
"""The SQL type of a field that is always null."""
OTHER_TIME, OTHER_TEXT = "other_time", "other_text"

_TAG = f"time_{secrets.token_hex(8)}"  # No field's name can imitate the tag.
_TAGGED = re.compile(rf"MAP\(BOOLEAN, STRUCT\({_TAG} BOOLEAN, ([\w, ]+)\)\)")
_EQUAL_ALIKE = "SELECT count(DISTINCT t) = count(DISTINCT t::TIMESTAMPTZ) FROM ({})"
_ORDERED_ALIKE = """
    SELECT count(*) = 0 FROM (
        FROM (SELECT DISTINCT t FROM ({})) QUALIFY t::TIMESTAMPTZ <= lag(t::TIMESTAMPTZ) OVER (ORDER BY t)
    )
"""


def origins_in(kind: str) -> list[Origins]:
    """Returns the origins of each tagged type in an SQL type, which may be a list or a struct."""
    return [_members(each) for each in _TAGGED.finditer(kind)]


def _members(found: re.Match[str]) -> Origins:
    return frozenset(each.split()[0] for each in found[1].split(","))


def all_origins(*kinds: str) -> Origins:
    return frozenset[str]().union(*(origins for kind in kinds for origins in origins_in(kind)))


def is_tagged(kind: str) -> bool:
    return bool(_TAGGED.fullmatch(kind))


def text_type(kind: str) -> str:
    return _TAGGED.sub("VARCHAR", kind)


def tagged_type(origins: Iterable[str]) -> str:
    members = ", ".join(f"{each} BOOLEAN" for each in (_TAG, *sorted(origins)))
    return f"MAP(BOOLEAN, STRUCT({members}))"


class TimeFields:
    """The time fields of a statement's tables, and what the statement needs of them."""

    def __init__(self, tables: Sequence[TopicTable]) -> None:
        found = [field for table in tables for field in fields_of(table) if field.is_time]
        self._fields = {f"field_{number}": field for number, field in enumerate(found)}
        self.all = frozenset(self._fields)
        self.texts: set[str] = set()
        """The fields whose text is needed."""
        self.times: set[str] = set()
        """The fields that become columns of times, unless their text is needed."""
        self.mixed: set[Origins] = set()
        """The fields that meet in one expression, and so need one type."""
        self._keys: set[tuple[Origins, bool]] = set()
        self.warnings: dict[TableField, str] = {}

    def __bool__(self) -> bool:
        return bool(self._fields)

    def fields(self, origins: Origins) -> list[TableField]:
        return [self._fields[label] for label in sorted(origins & self.all)]

    def are_dates(self, origins: Origins) -> bool:
        return all(each.is_date for each in self.fields(origins))

    def have_one_format(self, origins: Origins) -> bool:
        """Whether all values have one format and offset, so that their texts compare as their instants do."""
        return (
            origins <= self.all
            and len({form for each in self.fields(origins) for form in each.tally.forms}) == 1
        )

    def instant_type(self, kind: str) -> str:
        return _TAGGED.sub(lambda each: "DATE" if self.are_dates(_members(each)) else "TIMESTAMPTZ", kind)

    def add_key(self, origins: Origins, *, ordered: bool) -> None:
        if origins & self.all and not self.have_one_format(origins):
            self.times |= origins
            self.mixed.add(origins)
            self._keys.add((origins, ordered))

    def add_keys(self, kind: str, *, ordered: bool = False) -> None:
        for origins in origins_in(kind):
            self.add_key(origins, ordered=ordered)

    def match(self, *kinds: str, keyed: bool = True, ordered: bool = False) -> None:
        """Notes that values of these types meet where no cast fits."""
        origins = all_origins(*kinds)
        self.mixed.add(origins)
        if not all(origins_in(kind) or kind == NULL for kind in kinds):
            origins |= {OTHER_TIME}
        if keyed or OTHER_TIME in origins:
            self.add_key(origins, ordered=ordered)

    def warn(self, origins: Origins, why: str) -> None:
        self.warnings |= dict.fromkeys(self.fields(origins), f"{TIMES_AS_TEXT}: {why}")

    def tagged_types(self, table: TopicTable) -> dict[Path, Type]:
        return {
            field.path: pa.map_(pa.bool_(), pa.struct([(_TAG, pa.bool_()), (label, pa.bool_())]))
            for label, field in self._fields.items()
            if field.table is table
        }

    def column_types(self, table: TopicTable) -> dict[Path, Type]:
        own = [each for each in self.fields(self._typed()) if each.table is table]
        return {each.path: pa.date32() if each.is_date else columns.TIME for each in own}

    def _typed(self) -> Origins:
        return self._with_mixed(self.times) - self._with_mixed(self.texts)

    def _with_mixed(self, labels: set[str]) -> Origins:
        found = self.all & labels
        while more := [
            origins for origins in self.mixed if origins & found and not origins & self.all <= found
        ]:
            found = self.all & found.union(*more)
        return found

    def check_keys(self, database: Any) -> None:
        """Raises WrongArgument if a key that stays text would compare differently from its instants."""
        typed = self._typed()
        for origins, ordered in self._keys:
            if origins & typed:
                continue
            fields = self.fields(origins)
            values = " UNION ALL ".join(map(_select_values, fields))
            check = (_ORDERED_ALIKE if ordered else _EQUAL_ALIKE).format(values)
            if database.execute(check).fetchall() != [(True,)]:
                field, doing = fields[0], "ordered" if ordered else "grouped or matched"
                raise WrongArgument(
                    f"{field.table.topic}: {field} is used as text, and also {doing}, where its texts "
                    f"and its times disagree; there, write {field}::TIMESTAMPTZ or {field}::TEXT"
                )
            if not origins <= self.all:  # The scan has not seen the other values.
                self.warn(origins, "the query also uses it as text; cast it to TIMESTAMPTZ")


def _select_values(field: TableField) -> str:
    root = next(root for root in field.table.roots if field.path[: len(root)] == root)
    sql = f"SELECT {quoted(field.names[0])} AS t FROM {quoted(field.table.topic)}"  # noqa: S608
    for step in field.path[len(root) :]:
        inner = "unnest(t)" if step == ITEMS else f"t[{literal(step)}]"
        sql = f"SELECT {inner} AS t FROM ({sql})"  # noqa: S608
    return sql
