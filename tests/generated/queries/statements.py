"""A small grammar of SQL. Each statement has one right answer: windows and limits order by a key at last.

In a template, `{time}` stands for any expression of that kind, and `{a_time}` for a constant.
"""

import re
from itertools import count
from typing import NamedTuple

from tests.generated.queries.shapes import DAYS, INSTANTS, WORDS, ZONES

KINDS = ["time", "time", "time", "date", "number", "number", "text", "flag"]
"""Times are most often chosen, because in JSON they are texts."""

AS_WRITTEN = "/*as written*/"
"""Follows a time of JSON that a string function takes. The truth then reads the column with its text."""
_WITHOUT_CASTS = "SELECT DISTINCT|GROUP BY|UNION|INTERSECT|EXCEPT|ORDER BY ALL"

_OF_ANY_KIND = [
    "coalesce({same}, {same})",
    "CASE WHEN {flag} THEN {same} ELSE {same} END",
    "greatest({same}, {same})",
    "least({same}, {same})",
    "nullif({same}, {same})",
]
_EXPRESSIONS = {
    "time": [
        "({time})::TIMESTAMP",
        "({time})::TIMESTAMPTZ",
        "try_cast({time} AS TIMESTAMP)",
        "({date})::TIMESTAMP",
        "({time} + INTERVAL 100 MINUTE)",
        "date_trunc('hour', {time})",
        "time_bucket(INTERVAL 2 HOUR, {time})",
    ],
    "date": ["({time})::DATE", "CAST({time} AS DATE)", "({date})::DATE", "({date} + 1)"],
    "number": [
        "({number} + {number})",
        "({number} * 2)",
        "({number})::DOUBLE",
        "({flag})::INT",
        "length({text})",
        "hour({time})",
        "day({date})",
        "extract(day FROM {time})",
        "epoch({time})::BIGINT % 86400",
        "epoch({time} - {time})",
        "date_diff('minute', {time}, {time})",
        "({date} - {date})",
    ],
    "text": [
        "substr({written}, 9, 8)",
        "({written})::TEXT",
        "upper({text})",
        "({text} || '!')",
        "strftime({time}, '%d %H:%M')",
        "dayname({date})",
    ],
    "flag": [
        "({time} {compares} {time})",
        "({time} {compares} {a_time})",
        "({time} {compares} {a_date})",
        "({time} {compares} TIMESTAMPTZ {a_time})",
        "({time} {compares} {date})",
        "({time} BETWEEN {time} AND {a_time})",
        "({time} IN ({a_time}, {a_time}, {a_time}))",
        "({time} IS DISTINCT FROM {time})",
        "({date} {compares} {a_date})",
        "({date} {compares} {date})",
        "({number} {compares} {a_number})",
        "({number} {compares} {number})",
        "({text} {compares} {a_text})",
        "({text} LIKE '%n')",
        "({written} LIKE '%+0%')",
        "({any} IS NULL)",
        "(NOT {flag})",
        "({flag} OR {flag})",
        "({flag} AND {flag})",
    ],
}
_WINDOWS = [
    "lag({same}) OVER ({order})",
    "lead({same}) OVER (PARTITION BY {any} {order})",
    "first_value({same}) OVER ({order})",
    "max({same}) OVER (PARTITION BY {any})",
    "min({same}) OVER ({order} ROWS 2 PRECEDING)",
]
_COUNTING_WINDOWS = [
    "row_number() OVER ({order})",
    "rank() OVER (ORDER BY {any})",
    "sum({number}) OVER ({order})",
    "count(*) OVER (ORDER BY {time} RANGE INTERVAL 1 HOUR PRECEDING)",
]
_AGGREGATES = [
    "min({same})",
    "max({same})",
    "max({same}) FILTER ({flag})",
    "first({same} {order})",
    "list({same} {order})[2]",
    "quantile_disc({same}, 0.5)",
]
_COUNTING_AGGREGATES = ["count(*)", "count(DISTINCT {any})", "count(*) FILTER ({flag})", "sum({number})"]


class Column(NamedTuple):
    sql: str
    kind: str
    fields: frozenset = frozenset()
    """The topic and the name of the field from which it comes."""


class Source(NamedTuple):
    """What follows FROM. No two of its rows are equal in the columns `key`."""

    sql: str
    columns: list[Column]
    key: list[Column]


class Statement(NamedTuple):
    sql: str
    columns: list[Column]
    key: list[Column] = []
    ordered: bool = False
    topics: frozenset = frozenset()
    fields: frozenset = frozenset()

    @property
    def needs_two_types(self):
        """Whether it takes a time as text, and has a clause in which no cast can make the text a time."""
        return AS_WRITTEN in self.sql and bool(re.search(_WITHOUT_CASTS, self.sql))


def everything(topic, columns):
    """Reads each column of a topic."""
    columns = [Column("_offset", "number"), *(each for each in columns if each.kind != "written")]
    sql = f"SELECT {_listed(columns)} FROM {topic}"
    fields = frozenset().union(*(each.fields for each in columns))
    return Statement(sql, columns, topics=frozenset({topic}), fields=fields)


def _listed(columns):
    return ", ".join(each.sql for each in columns)


def _select_item(item, column):
    return item.sql if item.sql.rpartition(".")[2] == column.sql else f"{item.sql} AS {column.sql}"


class Writer:
    """Writes one statement over `tables`, which has the columns of each topic."""

    def __init__(self, random, tables):
        self._random, self._tables = random, tables
        self._numbers = count(1)
        self._common = []
        self._topics, self._fields = set(), set()

    def statement(self):
        select = self._combined(1) if self._chance(0.1) else self._select(2)
        sql, ordered = select.sql, self._chance(0.5)
        if ordered:
            sql += self._ordering(select.columns)
        if self._common:
            sql = f"WITH {', '.join(self._common)} {sql}"
        return Statement(sql, select.columns, [], ordered, frozenset(self._topics), frozenset(self._fields))

    def _chance(self, probability):
        return self._random.random() < probability

    def _kinds(self, least, most):
        return self._random.choices(KINDS, k=self._random.randint(least, most))

    def _ordering(self, columns):
        """Orders by all columns of the result, so that only equal rows can change places."""
        names = [self._random.choice([each.sql, str(position)]) for position, each in enumerate(columns, 1)]
        self._random.shuffle(names)
        terms = ", ".join(name + self._random.choice(["", " DESC"]) for name in names)
        return f" ORDER BY {'ALL' if self._chance(0.15) else terms}" + self._random.choice(["", " LIMIT 5"])

    def _source(self, depth):
        choice = self._random.random()
        if depth == 0 or choice < 0.45:
            return self._table(qualified=self._chance(0.3))
        if choice < 0.8:
            return self._derived(depth - 1)
        left = self._table(qualified=True)
        right = self._table(qualified=True) if self._chance(0.6) else self._derived(depth - 1)
        kind = self._random.choice(KINDS)
        one, other = (self._expression(kind, side, 0) for side in (left, right))
        join = self._random.choice(["JOIN", "LEFT JOIN"])
        sql = f"{left.sql} {join} {right.sql} ON {one} {self._random.choice('==<')} {other}"
        return Source(sql, left.columns + right.columns, left.key + right.key)

    def _table(self, qualified):
        topic = self._random.choice(list(self._tables))
        self._topics.add(topic)
        sql, key = topic, [Column("_offset", "number")]
        if self._chance(0.1):
            sql = f"(SELECT * FROM {topic})"
        return (
            self._named(sql, self._tables[topic], key) if qualified else Source(sql, self._tables[topic], key)
        )

    def _derived(self, depth):
        select = self._combined(depth) if self._chance(0.15) else self._select(depth, keyed=True)
        sql = f"({select.sql})"
        if self._chance(0.5):
            name = f"common{next(self._numbers)}"
            self._common.append(f"{name} AS {sql}")
            sql = name
        return self._named(sql, select.columns, select.key)

    def _named(self, sql, columns, key):
        name = f"t{next(self._numbers)}"
        columns, key = ([each._replace(sql=f"{name}.{each.sql}") for each in part] for part in (columns, key))
        return Source(f"{sql} {name}", columns, key)

    def _select(self, depth, keyed=False):
        source = self._source(depth)
        rows = f"FROM {source.sql}{self._filter(source, depth)}"
        choice = self._random.random()
        if choice < 0.35:
            return self._grouped(source, rows)
        windows = self._window if choice < 0.7 else None
        items = [Column(self._expression(kind, source, 2, windows), kind) for kind in self._kinds(2, 4)]
        if self._chance(0.15):
            sql, columns = self._aliased(items)
            return Statement(f"SELECT DISTINCT {sql} {rows}", columns, columns)
        if self._chance(0.15):
            rows += self._fill(" QUALIFY row_number() OVER (PARTITION BY {any} {order}) = 1", "", source, 0)
        sql, columns = self._aliased(items + source.key if keyed else items)
        return Statement(f"SELECT {sql} {rows}", columns, columns[len(items) :])

    def _grouped(self, source, rows):
        groups = [Column(self._expression(kind, source, 1), kind) for kind in self._kinds(0, 2)]
        items = [
            Column(self._expression(kind, source, 2, self._aggregate), kind) for kind in self._kinds(1, 3)
        ]
        sql, columns = self._aliased(groups + items)
        key = columns[: len(groups)]
        if groups:
            positions = ", ".join(str(position + 1) for position in range(len(groups)))
            rows += f" GROUP BY {self._random.choice([positions, _listed(groups)])}"
        if self._chance(0.2):
            rows += f" HAVING {self._expression('flag', source, 1, self._aggregate)}"
        return Statement(f"SELECT {sql} {rows}", columns, key)

    def _combined(self, depth):
        kinds, selects = self._kinds(1, 2), []
        for _ in range(2):
            source = self._source(depth)
            sql, columns = self._aliased([Column(self._expression(kind, source, 1), kind) for kind in kinds])
            selects.append(Statement(f"SELECT {sql} FROM {source.sql}{self._filter(source, 0)}", columns))
        first, second = selects
        operator = self._random.choice(["UNION", "INTERSECT", "EXCEPT"])
        return Statement(f"{first.sql} {operator} {second.sql}", first.columns, first.columns)

    def _aliased(self, items):
        """A plain column often keeps its name."""
        columns = []
        for sql, kind, _ in items:
            own = sql.rpartition(".")[2]
            keeps = re.fullmatch(r"(t\d+\.)?\w+", sql) and own not in [each.sql for each in columns]
            columns.append(Column(own if keeps and self._chance(0.6) else f"c{next(self._numbers)}", kind))
        return ", ".join(map(_select_item, items, columns)), columns

    def _filter(self, source, depth):
        choice = self._random.random()
        if choice < 0.55:
            return ""
        if choice < 0.85 or depth == 0:
            return f" WHERE {self._expression('flag', source, 2)}"
        kind, inner = self._random.choice(KINDS), self._table(qualified=True)
        own, other = self._expression(kind, source, 0), self._expression(kind, inner, 1)
        tests = [
            f"{own} IN (SELECT {other} FROM {inner.sql} WHERE {inner.key[0].sql} % 3 = 0)",
            f"{own} <= (SELECT max({other}) FROM {inner.sql} WHERE {inner.key[0].sql} < 3)",
        ]
        return f" WHERE {self._random.choice(tests)}"

    def _expression(self, kind, source, depth, leaf=None):
        """`leaf` writes what stands in place of a column, such as an aggregate."""
        if depth <= 0 or self._chance(0.3):
            return (leaf or self._column)(kind, source)
        templates = _OF_ANY_KIND if self._chance(0.25) else _EXPRESSIONS[kind]
        return self._fill(self._random.choice(templates), kind, source, depth - 1, leaf)

    def _column(self, kind, source):
        columns = [each for each in source.columns if each.kind == kind]
        if columns:
            column = self._random.choice(columns)
            self._fields |= column.fields
            return column.sql
        if kind == "flag":
            return self._fill(self._random.choice(_EXPRESSIONS[kind]), kind, source, 0)
        if kind == "written":
            return self._constant("time")
        name = {"time": "TIMESTAMPTZ", "date": "DATE", "number": "INT", "text": "TEXT"}[kind]
        return f"CAST({self._constant(kind)} AS {name})"

    def _window(self, kind, source):
        if self._chance(0.4):
            return self._column(kind, source)
        templates = _WINDOWS + _COUNTING_WINDOWS if kind == "number" else _WINDOWS
        return self._fill(self._random.choice(templates), kind, source, self._random.randrange(2))

    def _aggregate(self, kind, source):
        templates = _AGGREGATES + _COUNTING_AGGREGATES * 2 if kind == "number" else _AGGREGATES
        return self._fill(self._random.choice(templates), kind, source, self._random.randrange(2))

    def _fill(self, template, kind, source, depth, leaf=None):
        def part(found):
            name = found[1]
            if name == "compares":
                return self._random.choice(["=", "<>", "<", "<=", ">", ">="])
            if name == "order":
                first = self._expression(self._random.choice(KINDS), source, 0)
                terms = [first + self._random.choice(["", " DESC"]), *(each.sql for each in source.key)]
                return f"ORDER BY {', '.join(terms)}"
            if name == "written":
                return self._column("written", source) if leaf is None else self._constant("time")
            if name.startswith("a_"):
                return self._constant(name.removeprefix("a_"))
            wanted = {"same": kind, "any": self._random.choice(KINDS)}.get(name, name)
            return self._expression(wanted, source, depth, leaf)

        return re.sub(r"\{(\w+)\}", part, template)

    def _constant(self, kind):
        if kind == "number":
            return str(self._random.randrange(8))
        if kind == "time":
            return f"'{self._random.choice(INSTANTS).astimezone(self._random.choice(ZONES)).isoformat()}'"
        return f"'{self._random.choice(DAYS if kind == 'date' else WORDS)}'"
