"""Decides which text fields an SQL statement treats as times, and warns where the result may still mislead.

An ISO time in JSON stays the text that was written, and gets a cast where the statement compares it or
computes with it. Where no cast can be written and the text could mislead, its column becomes a time.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from copy import deepcopy
from enum import Enum, auto
from itertools import pairwise
from typing import NamedTuple

import pyarrow as pa

from rivven_client.tables import columns, field_statistics
from rivven_client.tables.column_uses import AS_TEXT, How, Use, Uses
from rivven_client.tables.columns import ITEMS, JSON, TEXT, UNKNOWN, Path, Type
from rivven_client.tables.field_statistics import FieldTally
from rivven_client.tables.syntax import Node, Syntax, nodes, replace
from rivven_client.tables.topic import TopicTable

WARNED_FIELDS = 10
"""How many fields of a topic get a warning of their own."""

_AS_TIME = {How.COMPARED, How.COMPUTED, How.ORDERED, How.OPAQUE}
_ORDERED = {How.COMPARED, How.ORDERED, How.OPAQUE, How.TEXT_COMPARED}
_WITHIN = {How.ORDERED: How.KEYED} | dict.fromkeys((How.CUT, How.COMPARED, How.COMPUTED), How.OPAQUE)
"""Maps the way a statement uses an object or list to the way it thereby uses the fields inside."""
_TIMES_AS_TEXT = "has times, but compares as text"
_TIMES = {field_statistics.DATE, field_statistics.TIME}
_ONE = {field_statistics.NAN: field_statistics.NAN, "object": "an object"}
_FAMILIES = dict.fromkeys((*_TIMES, field_statistics.ODD_TIME), field_statistics.TEXT) | {
    field_statistics.NAN: field_statistics.NUMBER
}


class Typing(Enum):
    """The ways of typing a statement's text fields that hold times, best first.

    They are tried in turn, because the statement's analysis may miss a use of a field, and DuckDB then
    refuses it.
    """

    CASTS = auto()
    COLUMNS = auto()
    """The statement gets no casts. Instead, the fields that it uses as times become columns of times."""
    NULLS = auto()
    """Times are text, and only fields that are always null get their own type."""
    TEXT = auto()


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
        return self.type == TEXT and self.table.is_surveyed(self.path) and bool(kinds) and kinds <= _TIMES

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


def _undeclared_fields(known: list[TableField]) -> Iterator[TableField]:
    """Yields the fields that were seen in the records inside map and JSON columns, whose types do not list
    them."""
    holders = {(f.table, f.path): f for f in known if f.type == JSON or pa.types.is_map(f.type)}
    for table in dict.fromkeys(table for table, _ in holders):
        for path in list(table.census.tallies):
            for size in range(1, len(path)):
                if holder := holders.get((table, path[:size])):
                    names = (*holder.names, *(step for step in path[size:] if step != ITEMS))
                    item = JSON if holder.type == JSON else holder.type.item_type
                    yield TableField(
                        table, path, names, item if item == JSON or size + 1 == len(path) else UNKNOWN
                    )


_TableFieldPath = tuple[TopicTable, Path]


class QueryPlan:
    """Decides which text fields an SQL statement treats as times, once the topics' columns are known.

    `rewrite` and `types` prepare the statement, and `warnings` is called after it has run.
    """

    def __init__(self, uses: Uses, tables: Sequence[TopicTable]) -> None:
        self._uses, self._tables = uses, tables
        self._fields = [field for table in tables for field in fields_of(table)]
        self._casts: list[tuple[Use, list[TableField]]] = []
        """The places in the SQL statement where a name gets a cast to a time, each with the fields that
        the name may refer to."""
        self._hows = self._find_field_uses(self._fields, self._casts)
        self._times = {(each.table, each.path) for each in self._fields if each.is_time}
        self.typing = Typing.CASTS

    def _find_field_uses(
        self, fields: list[TableField], casts: list[tuple[Use, list[TableField]]]
    ) -> dict[_TableFieldPath, set[How]]:
        """Returns the ways in which the statement uses each field, and adds to `casts` the uses that need a
        cast.

        A comparison of times where no cast can be written counts as `How.OPAQUE`.
        """
        uses, by_name, own = self._uses, dict[str, list[TableField]](), dict[_TableFieldPath, set[How]]()
        for field in fields:
            by_name.setdefault(field.names[-1].lower(), []).append(field)
        for use in uses.with_aliases():
            meant, how = _resolve_column(use.path, by_name.get(use.path[-1], [])), use.how
            castable = use.node is not None and use.path[0] not in uses.aliases and bool(meant)
            opposites = [path for path in uses.opposites.get(id(use.node), ()) if path[0] not in uses.aliases]
            if how is How.COMPARED and any(
                _are_plain_text(_resolve_column(p, by_name.get(p[-1], []))) for p in opposites
            ):
                how = How.TEXT_COMPARED  # A cast would fail at the first value that is no time.
            if how in (How.COMPARED, How.COMPUTED, How.ORDERED) or use.taker is not None:
                if castable and all(each.is_time for each in meant):
                    casts.append((use, meant))
                elif how is not How.CAST and any(each.is_time for each in meant):
                    how = How.KEYED if how is How.ORDERED else How.OPAQUE
            if how is How.KEYED and not _are_alike(meant):
                how = How.OPAQUE
            for field in meant:
                own.setdefault((field.table, field.path), set()).add(how)
        found = {}
        for field in fields:
            table, path = field.table, field.path
            hows = set(own.get((table, path), ()))
            above = set[How]().union(*(own.get((table, path[:size]), ()) for size in range(1, len(path))))
            hows |= {_WITHIN.get(how, how) for how in above - {How.PASSED}}
            if path[-1] == ITEMS and How.CUT in hows:  # That was a function of the list.
                hows.remove(How.CUT)
            if table.topic.lower() in uses.starred or field.names[0].lower() in uses.names:
                hows |= uses.stars
            position = str(table.schema.get_field_index(field.names[0]) + 1)
            if (table.topic.lower(), position) in uses.positions:
                hows.add(How.KEYED)
            if How.KEYED in hows and not _are_alike([field]):
                hows.add(How.OPAQUE)
            found[table, path] = hows
        return found

    def _is_typed(self, hows: set[How]) -> bool:
        """Whether a text field that holds times, and is used in these ways, becomes a column of a time
        type.
        """
        if self.typing is Typing.CASTS:
            return How.OPAQUE in hows and not hows & AS_TEXT
        return self.typing is Typing.COLUMNS and bool(hows) and not hows & AS_TEXT

    def types(self, table: TopicTable) -> dict[Path, Type]:
        """Returns the text fields whose columns get another type for this statement, each with that type."""
        found, fields = {}, {each.path: each for each in self._fields if each.table is table}
        nulls = self.typing is not Typing.TEXT
        for path, field in fields.items():
            hows, name = self._hows[table, path], field.names[-1].lower()
            if (table, path) in self._times and self._is_typed(hows):
                found[path] = pa.date32() if field.is_date else columns.TIME
            elif nulls and field.type == UNKNOWN and name in self._uses.names and hows != {How.SHOWN}:
                # Debezium's `before` has the fields of `after`, which `before.*` needs.
                after = fields.get((*path[:-1], "after")) if path[-1] == "before" else None
                inner = columns.fields_of(after.type) if after else {}
                asked = {b for use in self._uses.all for a, b in pairwise(use.path) if a == "before"}
                known = inner and asked <= set(map(str.lower, inner))
                found[path] = pa.struct([(each, UNKNOWN) for each in inner]) if known else UNKNOWN
        return found

    def rewrite(self, syntax: Syntax, tree: Node) -> bool:
        """Adds the planned casts to times to the statement's syntax tree. Returns whether there were any."""
        casts = [(use, all(each.is_date for each in meant)) for use, meant in self._casts]
        casts += [(use, False) for use in self._null_uses() if self._uses.needs_time(use)]
        changed = {id(use.node) for use, _ in casts}
        items = [item for node in nodes(tree) for item in node.get("select_list", ()) if not item["alias"]]
        named = [item for item in items if item["class"] != "STAR" and changed & set(map(id, nodes(item)))]
        for item, name in [(item, syntax.text(item)) for item in named]:
            item["alias"] = name
        for use, dates in casts:
            assert use.node is not None
            cast = syntax.cast(
                deepcopy(use.node), "DATE" if dates and use.how is How.COMPUTED else "TIMESTAMPTZ"
            )
            if use.taker is None or use.how is How.CAST:
                replace(use.node, cast)
            else:  # The earliest or latest time, as it was written.
                name = "arg_" + use.taker["function_name"].lower()
                use.taker.update(function_name=name, qualified_name={"path": [name]})
                use.taker["arguments"].append({"name": "", "expression": cast})
        return bool(changed)

    def _null_uses(self) -> Iterator[Use]:
        """Returns the places where the SQL statement computes with a field that is null in all records, or
        with a field nested in it."""
        nulls = {each.names[-1].lower() for each in self._fields if each.type == UNKNOWN}
        for use in self._uses.all:
            if use.how is How.COMPUTED and nulls.intersection(use.path):
                named = [each for each in self._fields if each.names[-1].lower() == use.path[-1]]
                if all(each.type == UNKNOWN for each in _resolve_column(use.path, named)):
                    yield use

    def warnings(self) -> list[str]:
        loose = (
            each for each in _undeclared_fields(self._fields) if each.names[-1].lower() in self._uses.names
        )
        fields = [*self._fields, *(each for each in loose if each.path[-1] != ITEMS)]
        hows, found = self._find_field_uses(fields, []), []
        for table in self._tables:
            doubts = (
                (each, self._field_warning(each, hows[table, each.path]))
                for each in fields
                if each.table is table
            )
            own = [f"{table.topic}: {field} {doubt}" for field, doubt in doubts if doubt and table.count]
            found += own[:WARNED_FIELDS]
            if more := len(own[WARNED_FIELDS:]):
                found.append(f"{table.topic}: {more:,} more fields have such warnings; name them to see why")
        return found

    def _field_warning(self, field: TableField, hows: set[How]) -> str:
        counts, firsts = dict(field.tally.counts), field.tally.firsts
        if not counts:
            return ""

        def locate(*kinds: str) -> str:
            return "partition {}, offset {}".format(*min(firsts[kind] for kind in kinds if kind in firsts))

        # The result is a warning about how this field's uses may mislead, or "". The cases are, in order:
        # values of mixed kinds, numbers that compare as text, NaN, and times that compare as text.
        families: dict[str, list[str]] = {}
        for kind in counts:
            families.setdefault(_FAMILIES.get(kind, kind), []).append(kind)
        shown_as = "text" if field.type == TEXT else "JSON" if field.type == JSON else ""
        used = hows - {How.CAST} - ({How.PASSED} if field.type == TEXT else set())
        if shown_as and len(families) > 1 and used:
            odd, *_, usual = sorted(
                families,
                key=lambda f: (sum(map(counts.__getitem__, families[f])), f != field_statistics.TEXT),
            )
            name = families[odd][0] if len(families[odd]) == 1 else odd
            return (
                f"became {shown_as}, and compares as text: among its {usual} values, "
                f"{locate(*families[odd])} has {_ONE.get(name, 'a ' + name)}; try_cast gives one type"
            )
        if shown_as and field_statistics.NUMBER in counts and hows & _ORDERED:
            where = locate(field_statistics.NUMBER)
            return f"has numbers, as at {where}, but compares as text; try_cast gives numbers"
        if not shown_as and field_statistics.NAN in counts and hows & _AS_TIME:
            where = locate(field_statistics.NAN)
            return f"has NaN or Infinity, first at {where}; sums and comparisons include it"
        if (field.table, field.path) in self._times:
            needed = {How.OPAQUE} if self.typing is Typing.CASTS else _AS_TIME
            as_text = hows & needed and not self._is_typed(hows)
            if as_text or (How.TEXT_COMPARED in hows and not field.is_date):
                return f"{_TIMES_AS_TEXT}: the query also uses it as text; cast it to TIMESTAMPTZ"
            if field.tally.shifted and any(
                _is_cast_to_date(use) and field in meant for use, meant in self._casts
            ):
                return "has offsets, and ::DATE gives the day in UTC; write ::TIMESTAMPTZ::DATE, or use left"
        elif shown_as and hows & _ORDERED:
            times = sum(counts.get(kind, 0) for kind in (*_TIMES, field_statistics.ODD_TIME))
            others = counts.keys() - _TIMES
            # Warn if at least a tenth are times. Plain dates have the right order even as text.
            if 10 * times >= sum(counts.values()) and counts.keys() != {field_statistics.DATE}:
                why = (
                    f"the value at {locate(*others)} is no ISO time"
                    if others
                    else f"it is {shown_as} by its type"
                )
                return f"{_TIMES_AS_TEXT}: {why}; try_cast it to TIMESTAMPTZ"
        return ""


def _are_alike(fields: list[TableField]) -> bool:
    """Whether all values of these fields are times in one format, so that comparing the texts compares the
    times.
    """
    forms = {form for each in fields for form in each.tally.forms}
    return all(each.is_time for each in fields) and len(forms) == 1


def _are_plain_text(fields: list[TableField]) -> bool:
    return bool(fields) and all(each.type == TEXT and not each.is_time for each in fields)


def _is_cast_to_date(use: Use) -> bool:
    return (
        use.how is How.CAST
        and use.taker is not None
        and use.taker["type_expr"]["type_name"].lower() == "date"
    )


def _resolve_column(path: Path, fields: list[TableField]) -> list[TableField]:
    """Returns the fields that a column reference may mean, among `fields`, which share its last name.

    The reference `path` may begin with a table's name.
    """

    def fields_named(names: Path) -> list[TableField]:
        return [each for each in fields if tuple(name.lower() for name in each.names) == names]

    if exact := fields_named(path):
        return exact
    qualified = fields_named(path[1:]) if path[0] else []
    return qualified + [each for each in fields if ITEMS in each.path] if qualified else fields
