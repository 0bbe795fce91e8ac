"""The columns, times and warnings of `Query`, over a few records, so that `make quick` can afford them."""

import json
from datetime import UTC, date, datetime

import pytest

from rivven_cli.exits import Exit
from rivven_client import JSON, Query, Refused, sync
from tests.cli.in_process import run_command

pytestmark = [pytest.mark.medium, pytest.mark.rivven(topics=["visits", "mixed", "keyed"])]

# As text the first time is the latest. As a time it is the earliest.
VISITS = [
    {"n": 1, "at": "2026-01-31T13:00:00+05:00", "day": "2026-01-31", "who": {"name": "ann"}, "tags": ["a"]},
    {"n": 2, "at": "2026-01-31T09:00:00Z", "day": "2026-02-01", "who": {"name": "bob"}, "tags": ["a", "b"]},
    {"n": 3, "at": "2026-01-31T10:00:00Z", "day": "2026-02-02", "who": None, "tags": [], "discount": None},
]
MIXED = [
    {"amount": 1, "ratio": 1, "when": "2026-01-31T09:00:00Z", "shape": {"a": 1}, "id": 1, "ID": 2},
    {"amount": 2, "ratio": 0.5, "when": "2026-01-31T10:00:00Z", "shape": [1]},
    {"amount": "15", "ratio": 2, "when": "soon", "shape": 3},
]


@pytest.fixture(scope="module")
def login(rivven_broker_module):
    login = rivven_broker_module.settings_for("rivven")
    with sync.Producer(values=JSON, **login) as producer:
        for topic, values in ("visits", VISITS), ("mixed", MIXED):
            for value in values:
                producer.send(topic, value)
    with sync.Producer(**login) as producer:
        for key, value in ("a", b'{"n": 1}'), ("b", b'{"n": 2}'), ("a", b'{"n": 3}'), ("b", None):
            producer.send("keyed", value, key=key, headers={"trace": b"t1"})
    return login


def rows(query):
    return [tuple(row.values()) for row in query.read_all().to_pylist()]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ('SELECT n FROM visits ORDER BY "at" DESC', [(3,), (2,), (1,)]),
        ("""SELECT n FROM visits WHERE "at" < '2026-01-31T09:30:00Z' AND "at" LIKE '%+05:00'""", [(1,)]),
        ('SELECT min("at"), max(day + 1) FROM visits', [(VISITS[0]["at"], date(2026, 2, 3))]),
        ('WITH v AS (SELECT n, "at" AS t FROM visits) SELECT arg_min(n, t) FROM v', [(1,)]),
        (
            'SELECT "at" FROM visits WHERE n = 1 UNION SELECT "at" FROM visits WHERE n = 1',
            [(datetime(2026, 1, 31, 8, tzinfo=UTC),)],
        ),
        (
            'SELECT a.n FROM visits a JOIN visits b USING (n) WHERE a."at" = (SELECT max("at") FROM visits)',
            [(3,)],
        ),
        (
            """SELECT CASE WHEN n = 3 THEN coalesce(who.name, 'nobody') ELSE who.name END, len(tags),
               row_number() OVER (ORDER BY "at") FROM visits ORDER BY n""",
            [("ann", 1, 1), ("bob", 2, 2), ("nobody", 0, 3)],
        ),
        ("SELECT sum(discount), count(year(discount)) FROM visits", [(None, 0)]),
    ],
)
def test_iso_texts_compare_as_times_and_are_shown_as_written(login, sql, expected):
    query = Query(sql, **login)
    assert rows(query) == expected
    assert query.warnings == []


def test_field_with_several_types_gets_one_that_holds_them_all(login):
    types = {row[0]: row[1] for row in rows(Query("DESCRIBE mixed", **login))}
    expected = {"amount": "VARCHAR", "ratio": "DOUBLE", "shape": "JSON", "id": "BIGINT", "ID_1": "BIGINT"}
    assert expected.items() <= types.items()


def test_only_the_compared_fields_with_an_odd_value_get_a_warning_that_names_the_record(login):
    query = Query('SELECT count(*) FROM mixed WHERE amount > ? OR "when" > amount', ["1"], **login)
    assert rows(query) == [(3,)]
    assert [warning.split()[1] for warning in query.warnings] == ["amount", "when"]
    assert all("offset 2" in warning for warning in query.warnings)


def test_latest_per_key_keeps_the_last_record_and_drops_a_key_with_a_tombstone(login):
    query = Query("SELECT _key, n, _headers['trace'] FROM keyed", latest_per_key=True, **login)
    assert rows(query) == [("a", 3, "t1")]


@pytest.mark.parametrize("sql", ["DROP TABLE visits", "SELECT 1; SELECT 2", "SELEC 1", "FROM absent"])
def test_statement_that_is_not_one_query_of_existing_topics_is_refused(login, sql):
    with pytest.raises(Refused):
        Query(sql, **login)


def test_query_command_writes_the_same_rows_as_json_and_as_parquet(login, tmp_path):
    from pyarrow.parquet import read_table

    expected = [{"n": 1, "name": "ann"}, {"n": 2, "name": "bob"}, {"n": 3, "name": None}]
    command = ["--bootstrap-server", login["servers"], "query", "SELECT n, who.name FROM visits"]
    assert json.loads(run_command([*command, "-o", "json"]).out) == expected
    run_command([*command, "--file", str(tmp_path / "visits.parquet")])
    assert read_table(tmp_path / "visits.parquet").to_pylist() == expected
    run_command([*command, "--file", str(tmp_path / "visits.doc")], Exit.USAGE)
    assert [file.name for file in tmp_path.iterdir()] == ["visits.parquet"]
