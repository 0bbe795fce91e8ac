"""Generates messy JSON and queries of it, and answers them with DuckDB's own reader."""

import json
import math
import random
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple

import duckdb

MANUAL = Path(__file__).parents[2] / "docs/reference/query.md"
NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)


def _time(rng):
    zone = timezone(timedelta(minutes=rng.choice([0, 0, 60, -300, 330, 840])))
    return (NOON + timedelta(minutes=30 * rng.randrange(-40, 40))).astimezone(zone)


VALUES = {
    "integer": lambda rng: rng.randrange(-5, 200),
    "huge": lambda rng: 2**70 + rng.randrange(9),
    "number": lambda rng: rng.choice([rng.randrange(200), rng.randrange(800) / 4]),
    "boolean": lambda rng: rng.random() < 0.5,
    "word": lambda rng: rng.choice(["tea", "Jam", "", "é'\"", "NaN"]),
    "null": lambda rng: None,
    "time": lambda rng: _time(rng).isoformat(rng.choice("T ")).replace("+00:00", "Z"),
    "fine time": lambda rng: (_time(rng) + timedelta(microseconds=rng.randrange(1, 10**6))).isoformat(),
    "short offset": lambda rng: _time(rng).strftime("%Y-%m-%dT%H:%M:%S%z"),
    "local time": lambda rng: _time(rng).replace(tzinfo=None).isoformat(),
    "date": lambda rng: _time(rng).date().isoformat(),
    "nanoseconds": lambda rng: _time(rng).strftime("%Y-%m-%dT%H:%M:%S.123456789%z"),
    "other date": lambda rng: _time(rng).strftime("%d-%m-%Y"),
}
ODD = [math.nan, math.inf, "15", "n/a", "", 7, True, {"x": 1}, [1], "2026-02-30T00:00:00Z"]
DOCUMENTED = {
    "huge": "Integers beyond 64 bits stay exact",
    "nanoseconds": "A time with nanoseconds",
    "other date": "`31-01-2026`",
}
"""The kinds of values that the readers take differently, and how the manual says so."""

_ANY = [
    "SELECT count({0}), count(DISTINCT {0}) FROM {{}}",
    "SELECT min({0}), max({0}) FROM {{}}",
    "SELECT id FROM {{}} ORDER BY {0} DESC, id",
    "SELECT {0}, count(*) FROM {{}} GROUP BY 1 ORDER BY 1",
    "SELECT x FROM (SELECT id, {0} AS x FROM {{}}) ORDER BY x, id LIMIT 5",
    "SELECT id FROM {{0}} WHERE {0} = (SELECT max({0}) FROM {{0}}) ORDER BY id",
    "SELECT rank() OVER (ORDER BY {0}) FROM {{}} ORDER BY id",
]
_NUMBERS = ["SELECT sum({0}), avg({0}) FROM {{}}", "SELECT count(*) FROM {{}} WHERE {0} > 50"]
_TIMES = [
    "SELECT count(*) FROM {{}} WHERE {0} >= '2026-01-31 00:00:00'",
    "SELECT id FROM {{}} WHERE {0} BETWEEN DATE '2026-01-31' AND '2026-01-31 15:00:00+02'::TIMESTAMPTZ",
    "SELECT date_trunc('hour', {0}), {0}::DATE FROM {{}} ORDER BY id",
    "SELECT epoch(max({0})) - epoch(min({0})) FROM {{}}",
]


class MessyField(NamedTuple):
    name: str
    sql: str
    kind: str
    messy: bool


class MessyJson:
    def __init__(self, seed, folder):
        self._rng = rng = random.Random(seed)
        records, self.fields = [{"id": n, "o": {"p": {}}, "l": [{}]} for n in range(30)], []
        for number, kind in enumerate([*VALUES, *VALUES]):
            name, place = f"f{number}_", rng.choice(["", "o.p.", "l[1]."])
            odd = rng.sample(range(30), rng.choice([1, 2])) if number >= len(VALUES) else []
            for n, record in enumerate(records):
                holder = {"": record, "o.p.": record["o"]["p"], "l[1].": record["l"][0]}[place]
                if n in odd:
                    holder[name] = rng.choice(ODD)
                elif n == 0 or rng.random() < 0.9:
                    holder[name] = VALUES[kind](rng) if rng.random() < 0.9 else None
            self.fields.append(MessyField(name, place + name, kind, bool(odd)))
        self.lines = list(map(json.dumps, records))
        (file := folder / "messy.json").write_text("\n".join(self.lines))
        self._database = duckdb.connect()
        self._database.execute("SET TimeZone = 'UTC'")
        self._database.execute("CREATE TABLE t AS FROM read_json(?, sample_size = -1)", [str(file)])

    def queries(self, count):
        """Each has `{}` for the table."""
        for turn in range(count):
            field = self._rng.choice([each for each in self.fields if each.messy == (turn % 3 == 2)])
            timed = any(word in field.kind for word in ("time", "date", "offset"))
            own = _TIMES if timed else _NUMBERS if field.kind in ("integer", "number", "null") else []
            yield field, self._rng.choice(_ANY + own).format(field.sql)

    def answer(self, sql):
        """None if DuckDB's reader has none either."""
        with suppress(duckdb.Error):
            table = self._database.sql(sql.format("t")).to_arrow_table()
            return plain(zip(*(column.to_pylist() for column in table.columns), strict=True))
        return None

    def is_documented(self, field):
        return field.kind in DOCUMENTED and DOCUMENTED[field.kind] in MANUAL.read_text()


def plain(rows):
    """The rows with each time as an instant, since a query shows times as they were written."""
    return rows and [tuple(map(_plain, row)) for row in rows]


def _plain(value):
    if isinstance(value, str | date) and str(value)[4:5] == "-":
        with suppress(ValueError):
            time = datetime.fromisoformat(str(value))
            return time if time.tzinfo else time.replace(tzinfo=UTC)
    return f"{value:.12g}" if isinstance(value, float | Decimal | int) else value
