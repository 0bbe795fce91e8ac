"""Warns of the fields whose values may make a statement's result mislead."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pyarrow as pa

from rivven_client.tables import field_statistics
from rivven_client.tables.column_uses import How, Uses
from rivven_client.tables.columns import ITEMS, JSON, TEXT, UNKNOWN, Path
from rivven_client.tables.fields import TIMES, TableField, fields_of
from rivven_client.tables.topic import TopicTable

WARNED_FIELDS = 10
"""How many fields of a topic get a warning of their own."""
TIMES_AS_TEXT = "has times, but compares as text"

_ONE = {field_statistics.NAN: field_statistics.NAN, "object": "an object"}
_FAMILIES = dict.fromkeys((*TIMES, field_statistics.ODD_TIME), field_statistics.TEXT) | {
    field_statistics.NAN: field_statistics.NUMBER
}


def field_warnings(uses: Uses, tables: list[TopicTable], of_times: Mapping[TableField, str]) -> list[str]:
    """Returns the warnings about the tables' fields. `of_times` has those about the fields that are times."""
    fields = [field for table in tables for field in fields_of(table)]
    named = [each for each in _undeclared_fields(fields) if each.names[-1].lower() in uses.names]
    fields += [each for each in named if each.path[-1] != ITEMS]
    hows, found = _find_uses(uses, fields), []
    for table in tables:
        own = []
        for field in fields:
            if field.table is table and table.count:
                warning = of_times.get(field) if field.is_time else _field_warning(field, hows[field])
                if warning:
                    own.append(f"{table.topic}: {field} {warning}")
        found += own[:WARNED_FIELDS]
        if more := len(own[WARNED_FIELDS:]):
            found.append(f"{table.topic}: {more:,} more fields have such warnings; name them to see why")
    return found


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


def _find_uses(uses: Uses, fields: list[TableField]) -> dict[TableField, set[How]]:
    """Returns the ways in which the statement uses each field, itself or as a part of an object or list."""
    by_name: dict[str, list[TableField]] = {}
    for field in fields:
        by_name.setdefault(field.names[-1].lower(), []).append(field)
    own: dict[tuple[TopicTable, Path], set[How]] = {}
    for path, how in uses.all:
        for field in _resolve_column(path, by_name.get(path[-1], [])):
            own.setdefault((field.table, field.path), set()).add(how)
    found = {}
    for field in fields:
        hows = set(own.get((field.table, field.path), ()))
        for size in range(1, len(field.path)):
            above = own.get((field.table, field.path[:size]), set()) - {How.PASSED}
            hows |= {How.COMPARED if how is How.COMPUTED else how for how in above}
        if field.table.topic.lower() in uses.starred or field.names[0].lower() in uses.names:
            hows |= uses.stars
        found[field] = hows
    return found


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


def _field_warning(field: TableField, hows: set[How]) -> str:
    counts, firsts = dict(field.tally.counts), field.tally.firsts
    if not counts:
        return ""

    def locate(*kinds: str) -> str:
        return "partition {}, offset {}".format(*min(firsts[kind] for kind in kinds if kind in firsts))

    # The result is a warning about how this field's uses may mislead, or "". The cases are, in order:
    # values of mixed kinds, numbers that compare as text, NaN, times that compare as text, and days.
    families: dict[str, list[str]] = {}
    for kind in counts:
        families.setdefault(_FAMILIES.get(kind, kind), []).append(kind)
    shown_as = "text" if field.type == TEXT else "JSON" if field.type == JSON else ""
    used = hows - {How.CAST, How.CAST_TO_DATE} - ({How.PASSED} if field.type == TEXT else set())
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
    if shown_as and field_statistics.NUMBER in counts and How.COMPARED in hows:
        where = locate(field_statistics.NUMBER)
        return f"has numbers, as at {where}, but compares as text; try_cast gives numbers"
    if not shown_as and field_statistics.NAN in counts and hows & {How.COMPARED, How.COMPUTED}:
        where = locate(field_statistics.NAN)
        return f"has NaN or Infinity, first at {where}; sums and comparisons include it"
    if shown_as and How.COMPARED in hows:
        times = sum(counts.get(kind, 0) for kind in (*TIMES, field_statistics.ODD_TIME))
        others = counts.keys() - TIMES
        # Warn if at least a tenth are times. Plain dates have the right order even as text.
        if 10 * times >= sum(counts.values()) and counts.keys() != {field_statistics.DATE}:
            why = (
                f"the value at {locate(*others)} is no ISO time"
                if others
                else f"it is {shown_as} by its type"
            )
            return f"{TIMES_AS_TEXT}: {why}; try_cast it to TIMESTAMPTZ"
    if shown_as and field.tally.shifted and How.CAST_TO_DATE in hows:
        return "has offsets, and ::DATE gives the day as written; ::TIMESTAMPTZ::DATE gives it in UTC"
    return ""
