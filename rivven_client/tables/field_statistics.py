"""Counts which kinds of values each field of a topic's records holds, for SQL queries.

A column's type alone does not tell that.
"""

from __future__ import annotations

import math
import re
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from itertools import chain, compress, islice, product
from types import NoneType
from typing import Any

from rivven_client.tables.columns import DEPTH_MAX, FIELDS_MAX, ITEMS, Path, values_at

NUMBER, NAN, TEXT, DATE, TIME = "number", "NaN", "text", "date", "time"
ODD_TIME = "time in an unusual form"
PATHS_KEPT = 10 * FIELDS_MAX

_KINDS = {int: NUMBER, float: NUMBER, Decimal: NUMBER, bool: "boolean", dict: "object", list: "list"}
_KINDS |= {date: DATE, datetime: TIME}
_like_time = re.compile(r"\d{4}-?\d\d-?\d\d[Tt ]\d\d|\d{4}-\d\d-\d\d\Z", re.ASCII).match
_iso = re.compile(
    r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d(?::?\d\d)?)?)?", re.ASCII
).fullmatch
"""Matches the ISO dates and times that Python and DuckDB parse alike."""
_ZEROS, _DATE_SHAPE = str.maketrans("123456789", "000000000"), "0000-00-00"


@dataclass
class FieldTally:
    """The counts of the kinds of values in one field of a topic's records.

    The items of a list are counted as a nested field of that list.
    """

    counts: dict[str, int] = field(default_factory=dict)
    firsts: dict[str, tuple[int, int]] = field(default_factory=dict)
    """For each kind of value in this field, the partition and offset of the first record that had it."""
    blank: bool = True
    """Whether all values of this field look masked: zero, false or asterisks, which is what a mask writes
    by default."""
    forms: set[tuple[str, timedelta | None]] = field(default_factory=set)
    """A sample of the text formats and UTC offsets of the field's times. If all times share one format and
    offset, they sort correctly as text.
    """
    shifted: bool = False
    """Whether any time value in this field has a UTC offset other than zero."""

    def add(self, kind: str, records: list[Any]) -> None:
        if records:
            self.firsts.setdefault(kind, (records[0].partition(), records[0].offset()))
            self.counts[kind] = self.counts.get(kind, 0) + len(records)


class Census:
    """Counts the kinds of values in each field of a topic's records, for a bounded number of fields.

    `named` has the lowercase names that the query uses, for which there is extra room.
    """

    def __init__(self, named: Container[str]) -> None:
        self._named = named
        self.tallies: dict[Path, FieldTally] = {}

    def count_values(self, path: Path, values: list[Any], records: list[Any]) -> None:
        """Counts the kinds of one field's values, and of the fields within them.

        `records` has the message of each value.
        """
        room = PATHS_KEPT * (2 if path[-1].lower() in self._named else 1)
        if path not in self.tallies and (len(self.tallies) >= room or len(path) > DEPTH_MAX + 1):
            return
        tally, classes = self.tallies.setdefault(path, FieldTally()), set(map(type, values))
        # The values are taken class by class, so that each test runs over a whole list at once.
        for found in sorted(classes - {NoneType}, key=str):
            some, own = values, records
            if len(classes) > 1:
                chosen = [type(each) is found for each in values]
                some, own = list(compress(values, chosen)), list(compress(records, chosen))
            if found is str:
                _note_texts(tally, some, own)
                tally.blank = tally.blank and all("****" in each for each in some)
                continue
            if found is float and not all(finite := list(map(math.isfinite, some))):
                tally.add(NAN, [record for record, good in zip(own, finite, strict=True) if not good])
                own = list(compress(own, finite))
            tally.add(_KINDS.get(found, TEXT), own)
            tally.blank = tally.blank and not any(some)
            if found is dict:
                self.count_fields(path, some, own)
            elif found is list:
                each_item = [record for record, items in zip(own, some, strict=True) for _ in items]
                self.count_values((*path, ITEMS), list(chain.from_iterable(some)), each_item)

    def count_fields(self, path: Path, objects: list[Any], records: list[Any], *, every: bool = True) -> None:
        """Counts the kinds of values in each field of these objects.

        Without `every`, it counts only the fields that the query names, and all that they contain.
        """
        names = dict.fromkeys(chain.from_iterable(objects))
        every = every and len(names) <= FIELDS_MAX
        for name in names:
            if every or str(name).lower() in self._named:
                self.count_values((*path, str(name)), values_at(objects, name), records)


def _note_texts(tally: FieldTally, texts: list[str], records: list[Any]) -> None:
    if min(texts) >= ":" or not any(map(_like_time, texts)):  # The colon follows the digits.
        tally.add(TEXT, records)
        return
    shapes = set("\n".join(texts).translate(_ZEROS).split("\n"))
    if all(map(_iso, shapes)):
        with suppress(ValueError):
            offsets = set(map(datetime.utcoffset, map(datetime.fromisoformat, texts)))
            tally.shifted |= any(offsets)
            if len(tally.forms) < 2:
                tally.forms.update(islice(product(shapes, offsets), 2))
            if shapes == {_DATE_SHAPE} or _DATE_SHAPE not in shapes:
                tally.add(DATE if _DATE_SHAPE in shapes else TIME, records)
                return
    kinds = list(map(_kind_of, texts))
    for kind in dict.fromkeys(kinds):
        tally.add(kind, list(compress(records, map(kind.__eq__, kinds))))
    times = compress(texts, map(TIME.__eq__, kinds))
    tally.shifted = tally.shifted or any(datetime.fromisoformat(each).utcoffset() for each in times)


def _kind_of(text: str) -> str:
    if not _iso(text):
        return ODD_TIME if _like_time(text) else TEXT
    try:
        datetime.fromisoformat(text)
    except ValueError:
        return ODD_TIME
    return DATE if len(text) == len(_DATE_SHAPE) else TIME
