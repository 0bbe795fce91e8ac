"""A time in a query means its instant in every expression, and keeps its text for string functions."""

from datetime import UTC, date, datetime

import pytest

from rivven_client import JSON, Query, Refused, sync

pytestmark = [pytest.mark.slow, pytest.mark.rivven(topics=["trips", "twins", "odd"])]

# 08:00, 11:00 and 12:30 in UTC. As text they sort the other way round.
TIMES = ["2026-03-27T13:00:00+05:00", "2026-03-27T11:00:00Z", "2026-03-27T09:30:00-03:00"]
TWINS = [TIMES[0], "2026-03-27T08:00:00Z"]
FIRST = datetime(2026, 3, 27, 8, tzinfo=UTC)


@pytest.fixture(scope="module")
def login(rivven_broker_module):
    login = rivven_broker_module.settings_for("rivven")
    with sync.Producer(values=JSON, **login) as producer:
        for n, time in enumerate(TIMES):
            stop = {"t": time, 'odd") name': n}
            day, late = f"2026-03-{27 + n}", time if n == 2 else None
            producer.send("trips", {"n": n, "ts": time, "day": day, "late": late, "stop": stop, "l": [time]})
        for time in TWINS:
            producer.send("twins", {"ts": time, "stops": [{"t": time}]})
        for time in TIMES[0], "n/a":
            producer.send("odd", {"ts": time}, key=time, headers={"at": time})
    return login


def answer(login, sql, *parameters):
    query = Query(sql, parameters, **login)
    return query.read_all().column(0).to_pylist(), query.warnings


@pytest.mark.parametrize(
    "source",
    [
        "SELECT {} FROM trips WHERE n = 0",
        "WITH a AS (FROM trips WHERE n = 0), b(x) AS (SELECT {} FROM a) FROM b",
    ],
)
@pytest.mark.parametrize(
    "value",
    [
        "min(ts)",
        "lag(ts, 0) OVER (ORDER BY n)",
        "coalesce(late, ts)",
        "CASE WHEN n = 0 THEN stop.t END",
        "(SELECT min(ts) FROM trips)",
        "[stop][1].t",
        "stop->>'$.t'",
        "list_filter(l, lambda y: y < '2026-03-27 09:00')[1]",
    ],
)
def test_time_keeps_its_instant_and_its_text_through_what_hands_it_on(login, source, value):
    both = f"SELECT [hour(x::TIMESTAMP)::TEXT, x || ''] FROM ({source.format(value)}) t(x)"
    assert answer(login, both) == ([["8", TIMES[0]]], [])


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        (
            "SELECT date_diff('minute', (lag(ts) OVER (ORDER BY n))::TIMESTAMP, ts::TIMESTAMP) FROM trips",
            [None, 180, 90],
        ),
        ("SELECT hour(min(ts)::TIMESTAMP_MS) FROM trips", [8]),
        ("SELECT n FROM trips ORDER BY coalesce(ts, 'never')", [0, 1, 2]),
        ("SELECT ts, left(ts, 4) FROM trips GROUP BY ALL ORDER BY 1", TIMES),
        ("SELECT max(ts) AS ts FROM trips GROUP BY left(ts, 13) ORDER BY ts", TIMES),
        ("SELECT day FROM trips GROUP BY ALL ORDER BY day LIMIT 1", [date(2026, 3, 27)]),
        ("WITH c AS (SELECT '2026-03-27 10:00' AS cut) SELECT n FROM trips, c WHERE ts < cut", [0]),
        ("SELECT n FROM trips WHERE ts < '2026-03-27T09'", [0]),
        ("SELECT n FROM trips WHERE ts IN ('2026-03-27T08:00:00Z', 'never')", [0]),
        ("SELECT n FROM trips WHERE ts IN ['2026-03-27T08:00:00Z']", [0]),
        ("SELECT n FROM trips WHERE nullif(ts, '2026-03-27T08:00:00Z') IS NULL", [0]),
        ("SELECT n FROM trips WHERE EXISTS (FROM twins WHERE twins.ts = trips.ts AND ts LIKE '%Z')", [0]),
        ("SELECT count(*) FROM trips JOIN twins USING (ts)", [2]),
        ("SELECT count(DISTINCT ts) FROM twins WHERE ts LIKE '2026%'", [1]),
        ("SELECT DISTINCT ts FROM twins", [FIRST]),
        ("SELECT DISTINCT ts::TEXT FROM twins ORDER BY 1 DESC", TWINS),
        ("SELECT n FROM trips WHERE COLUMNS('^ts$') < '2026-03-27T09:00Z'", [0]),
        ("SELECT n FROM trips WHERE #2 < '2026-03-27T09:00Z'", [0]),
        ("SELECT n FROM trips ORDER BY COLUMNS('^ts$')", [0, 1, 2]),
        ("SELECT n FROM trips ORDER BY json_extract_string(stop, '$.t')", [0, 1, 2]),
        ("SELECT n FROM trips ORDER BY {a: stop}->'a'->>'t'", [0, 1, 2]),
        ("SELECT n FROM trips WHERE (ts, n) > ('2026-03-27T08:00:00Z', 0)", [1, 2]),
        ("SELECT [x FOR x IN l IF x LIKE '%+%'] FROM trips", [TIMES[:1], [], []]),
        ("SELECT list_aggregate(l, 'string_agg') FROM trips", TIMES),
        (f'SELECT "{TIMES[0]}" FROM (PIVOT (SELECT ts FROM twins) ON ts IN ({TIMES[0]!r}))', [2]),
        ("SELECT hour(ts::TIMESTAMP_NS) FROM trips", [8, 11, 12]),
        ("SELECT left(greatest(day, day), 7) FROM trips LIMIT 1", ["2026-03"]),
        ("SELECT left(max(coalesce(late, ts)), 13) FROM trips", [TIMES[2][:13]]),
    ],
)
def test_times_are_compared_ordered_and_grouped_by_their_instants(login, sql, expected):
    assert answer(login, sql) == (expected, [])


@pytest.mark.parametrize("text", ["ts", "_key", "_headers['at']", "COLUMNS('^ts$')", "trim(ts)"])
def test_cast_to_timestamp_applies_the_offset_in_text_that_is_no_time_field(login, text):
    assert answer(login, f"SELECT hour(try_cast({text} AS TIMESTAMP)) FROM odd")[0] == [8, None]


@pytest.mark.parametrize(
    ("sql", "said"),
    [
        ("SELECT try_cast(ts AS DATE) FROM odd", "odd: ts has offsets, and ::DATE gives the day as written"),
        ("SELECT arg_max(_offset, ts) FROM odd", "odd: ts has times, but compares as text"),
        ("UNPIVOT (SELECT day, 'x' AS x FROM trips) ON day, x", "trips: day has times, but compares as text"),
    ],
)
def test_times_that_stay_text_are_warned_of(login, sql, said):
    assert said in "".join(answer(login, sql)[1])


def test_times_are_compared_with_a_list_parameter_by_their_instants(login):
    for condition in "ts IN ?", "ts = ANY(?)":
        assert answer(login, f"SELECT n FROM trips WHERE {condition}", TWINS[1:]) == ([0], [])


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("FROM trips WHERE day >= '20260329'", "'20260329' is no ISO time; write a time as"),
        ("FROM trips WHERE day = '29.03.2026'", "is no ISO time"),
        ("FROM trips WHERE day >= strftime(DATE '2026-03-29', '%Y%m%d')", "no ISO time; write a time as"),
        ("SELECT DISTINCT ts FROM twins WHERE ts LIKE '2026%'", "write ts::TIMESTAMPTZ or ts::TEXT"),
        ("SELECT DISTINCT stops FROM twins WHERE stops[1].t LIKE '2026%'", "stops.t is used as text"),
        ("SELECT ts, left(ts, 4) FROM trips ORDER BY ALL", "and also ordered"),
    ],
)
def test_statement_that_cannot_be_right_is_refused_with_the_way_to_write_it(login, sql, reason):
    with pytest.raises(Refused, match=reason):
        answer(login, sql)


@pytest.mark.parametrize(
    "sql",
    ["SELECT n FROM trips WHERE day > 'yesterday'", "SELECT day FROM trips UNION SELECT 'total'"],
)
def test_times_that_meet_other_text_are_warned_of(login, sql):
    [warning] = answer(login, sql)[1]
    assert warning.startswith("trips: day has times, but compares as text")
