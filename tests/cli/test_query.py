"""`rivven query` and `Query` against the shipped broker, with records from confluent-kafka."""

import csv
import io
import json
import os
import pty
import shutil
import signal
import struct
import subprocess
import sys
import threading
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import uuid4

import confluent_kafka
import pytest
import yaml
from confluent_kafka.serialization import SerializationContext

from rivven.testing import Broker
from rivven_cli.exits import Exit
from rivven_cli.main import run
from rivven_client import ClientFailed, NotAllowed, Query, Refused
from rivven_client.admin import rest
from rivven_client.client_thread import in_thread
from rivven_client.connection import Connection
from rivven_client.consumer.record_reader import NO_GROUP
from rivven_client.credentials import profile_for
from tests.cli.messy_json import MessyJson, plain
from tests.cli.query_site import FIELDS, answer, rows_of, running_site
from tests.conformance.client import Client, fresh
from tests.features.data_rules.canary import CANARY, CARDS, plant
from tests.shipped import trail
from tests.shipped.broker import RIVVEN
from tests.shipped.registry import confluent_client, record, user_with
from tests.shipped.tenants import make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("query")) as site:
        site.topic("orders", *({"n": n, "item": ["tea", "jam"][n % 2]} for n in range(5)), partitions=3)
        yield site


@pytest.fixture
def command(site, capsys):
    def printed(*words, code=0):
        ended, (out, err) = run(site.arguments(*words)), capsys.readouterr()
        assert ended == code, err
        return out + err

    return printed


def test_sql_query_supports_joins_and_common_table_expressions_over_topics(site):
    site.topic("shop.prices-2", {"item": "tea", "price": 2}, {"item": "jam", "price": 3})
    sql = """WITH orders AS (FROM orders a JOIN orders b USING (n, item) WHERE n >= ?)
        SELECT item, sum(price) FROM orders JOIN "shop.prices-2" USING (item) GROUP BY 1 ORDER BY 1"""
    assert site.rows(sql, [1]) == [("jam", 6), ("tea", 4)]
    assert site.rows("WITH RECURSIVE t(n) AS (SELECT 1 UNION SELECT 2 FROM t) SELECT max(n) FROM t") == [(2,)]


@pytest.mark.nightly
def test_sql_query_result_converts_to_pandas_and_polars(site, tmp_path):
    """In a process of its own, which ends with a query that is half read."""
    program = """if True:
        import pandas, polars
        from rivven_client import Query
        frame = polars.DataFrame(Query("FROM orders"))
        print(frame["n"].sum(), pandas.DataFrame.from_arrow(Query("FROM orders"))["n"].sum())
        next(batches := iter(Query("FROM orders, range(10000000)")))
    """
    broker = site.broker
    env = {"RIVVEN_SERVERS": broker.connection().bootstrap, "RIVVEN_CA": str(broker.pki.ca)}
    env |= {"RIVVEN_USER": broker.admin.user, "RIVVEN_PASSWORD": broker.admin.password}
    env |= {"HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
    done = subprocess.run([sys.executable, "-c", program], env=env, capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "10 10\n", "")
    assert not list(tmp_path.glob("rivven-*"))


@pytest.mark.nightly
def test_sql_query_schema_inference_includes_fields_and_types_of_the_last_record(site):
    early = {"a": 1, "b": 1, "c": {"x": 1}, "d": [1], "e": 1, "f": []}
    late = {"a": 1.5, "b": "x", "c": {"y": [{}]}, "d": 2, "e": 2**70, "f": [None, True], "late": True}
    site.topic("late", *[early] * 20_000, late)
    assert site.rows(f"SELECT {FIELDS} FROM late WHERE _offset >= 19999") == [
        (1.0, "1", {"x": 1, "y": None}, "[1]", 1, [], None),
        (1.5, "x", {"x": None, "y": ["{}"]}, "2", 2**70, [None, True], True),
    ]
    assert site.rows("SELECT late FROM late LIMIT 1") == [(None,)]
    read = []
    assert len(site.rows("FROM late LIMIT 3", progress=lambda _, done, total: read.append(done))) == 3
    assert max(read) < 20_000


def test_sql_query_with_a_limit_has_the_columns_and_types_of_the_first_few_thousand_records(site):
    site.topic("sampled", *[{"price": 1}] * 8_000, {"price": 1.5, "coupon": "X"})
    [row] = site.query("FROM sampled LIMIT 1").read_all().to_pylist()
    assert (repr(row["price"]), row["coupon"]) == ("1.0", None)


def test_sql_query_prints_a_filtered_table_with_aligned_columns(site, capsys):
    site.topic("widening", *({"name": "n" * (1 + n // 300), "last": n} for n in range(3_000)))
    assert run(site.arguments("SELECT name, last FROM widening WHERE last % 100 = 99")) == 0
    lines = capsys.readouterr().out.splitlines()
    assert (len(lines), len({line.rindex(" ") for line in lines})) == (31, 1)


def test_sql_query_never_interprets_field_names_as_sql(site):
    names = ['"; SELECT 1; --', "a", "A", "", "_offset", "x\0y", "{}", "a.b"]
    site.topic("select", dict.fromkeys(names, 7) | {"inner": {"k": 1, "K": 2}})
    [row] = site.query('FROM "select"', latest_per_key=True).read_all().to_pylist()
    renamed = [names[0], "a", "A_1", "_1", "_offset_1", "x_y", "{}", "a.b"]
    assert [name for name in row if row[name] == 7] == renamed
    assert (row["_offset"], row["inner"]) == (0, '{"k":1,"K":2}')


def test_sql_query_counts_undecodable_records_once(site, caplog):
    site.topic("broken", {"n": 1}, b"{secret", b"\0\0\0\x7f\x7fx", b"", b"[" * 100_000, None)
    query = site.query("SELECT n FROM broken UNION ALL SELECT n + 1 FROM broken")
    assert rows_of(query) == [(1,), (None,), (2,), (None,)]
    assert "4 could not be decoded (first at partition 0, offset 1: the value is no JSON" in caplog.text
    assert query.left_out[0].undecodable == 4 and "secret" not in caplog.text
    with pytest.raises(Refused, match="once"):
        query.read_all()
    assert site.rows("SELECT value FROM broken WHERE _offset = 1", raw=True) == [("{secret",)]


@pytest.mark.skipif(not shutil.which("kcat"), reason="kcat is not installed")
def test_sql_query_handles_a_header_name_that_is_not_utf8(site, tmp_path):
    site.topic("headers", {"n": 1})
    settings = site.broker.connection().librdkafka_file(tmp_path / "kcat.properties")
    subprocess.run(["kcat", "-F", settings, "-Pt", "headers", "-H", b"\xff=1"], input=b"{}\n", check=True)
    query = site.query("SELECT n FROM headers")
    assert (rows_of(query), query.left_out[0].undecodable) == ([(1,)], 1)


def test_sql_query_handles_text_binary_keys_headers_and_records_with_too_many_fields(site):
    site.topic("lines")
    assert site.rows("SELECT count(*) FROM lines") == [(0,)]
    site.send("lines", "héllo", key=(255).to_bytes(8), headers=[("h", b"1"), ("h", b"2"), ("none", None)])
    assert site.rows("SELECT value, _key, _headers['h'] FROM lines") == [("héllo", (255).to_bytes(8), "2")]
    site.topic("wide", *({"n": n, "by": {str(n): n}} for n in range(1200)))
    assert site.rows("""SELECT "by"->>'$."7"' FROM wide WHERE n = 7""") == [("7",)]


def test_sql_query_filters_by_time_range_and_selects_the_latest_record_per_key(site):
    site.topic("state", partitions=2)
    start = round(datetime.now(UTC).timestamp()) - 100
    at = [datetime.fromtimestamp(start + second, UTC) for second in range(10)]
    for key, value, second, partition in [
        *[("a", {"n": 1}, 5, 0), ("a", {"n": 2}, 1, 0), ("b", {"n": 3}, 2, 0), ("b", None, 6, 0)],
        *[("c", {"n": 4}, 3, 0), ("c", {"n": 5}, 7, 1), ("d", {"n": 6}, 7, 1), ("d", b"?", 7, 1)],
        *[(None, {"n": 7}, 7, 1), (None, {"n": 8}, 7, 1)],
    ]:
        site.send("state", value, key=key, timestamp=1000 * (start + second), partition=partition)
    sql = "SELECT list(n ORDER BY n) FROM state"
    assert site.rows(sql, latest_per_key=True) == [([2, 5, 7, 8],)]
    assert site.rows(sql, latest_per_key=True, until=at[6]) == [([2, 3, 4],)]
    assert site.rows("SELECT n, _time FROM state", since=at[2], until=at[5]) == [(3, at[2]), (4, at[3])]
    assert site.rows("SELECT n FROM state", since=at[9]) == []


def test_sql_query_reads_up_to_the_last_stable_offset(site):
    site.topic("paid")
    producer = confluent_kafka.Producer(site.broker.connection().librdkafka(transactional_id="paying"))
    producer.init_transactions(60)
    for n, end in enumerate([producer.commit_transaction, producer.abort_transaction, producer.flush]):
        producer.begin_transaction()
        producer.produce("paid", json.dumps({"n": n}))
        producer.flush(60)
        end(60)
    site.send("paid", {"n": 3})
    query = site.query("SELECT n FROM paid")
    producer.commit_transaction(60)
    assert (rows_of(query), query.left_out) == ([(0,)], [])


def test_sql_query_merges_avro_records_of_different_schema_versions(site):
    from confluent_kafka.schema_registry.avro import AvroSerializer

    same = [
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "sum", "type": {"type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2}},
        {"name": "id", "type": {"type": "string", "logicalType": "uuid"}},
        {"name": "tags", "type": {"type": "map", "values": ["null", "int", "string"]}},
        {"name": "next", "type": ["null", "Order"], "default": None},
    ]
    day = {"name": "day", "type": {"type": "int", "logicalType": "date"}, "default": 1}
    old = record(*same, {"name": "n", "type": "int"}, "dropped")
    new = record(*same, {"name": "count", "type": "long", "aliases": ["n"]}, day)
    values = {"at": NOON, "sum": Decimal("1.50"), "id": str(uuid4()), "tags": {"a": 1}}
    site.topic("avro")
    with confluent_client(site.broker) as registry:
        key = AvroSerializer(registry, record("shop"))({"shop": "s"}, SerializationContext("avro", "key"))
        for schema, own in ((old, {"n": 1, "dropped": "x"}), (new, {"count": 2**40, "day": NOON.date()})):
            value = AvroSerializer(registry, schema)(values | own, SerializationContext("avro", "value"))
            site.send("avro", value, value[:-3], key=key)
    reader = user_with(site.broker, {"topic:avro": ["consume"]})
    query = site.query(f"SELECT {FIELDS}, _key.shop FROM avro", account=reader)
    shared = NOON, Decimal("1.50"), values["id"], [("a", "1")], None
    assert rows_of(query) == [
        (*shared, 1, date(1970, 1, 2), "x", "s"),
        (*shared, 2**40, NOON.date(), None, "s"),
    ]
    assert query.left_out[0].undecodable == 2
    assert denials(site, reader) == []
    with pytest.raises(ClientFailed, match="avro-value"):
        site.query("FROM avro", admin_url=None)


def test_sql_query_merges_protobuf_records_of_different_schema_versions(site):
    text = """syntax = "proto3"; package shop; import "google/protobuf/timestamp.proto"; import "part.proto";
        import "confluent/meta.proto"; import "confluent/type/decimal.proto"; import "google/type/date.proto";
        message Order {{ uint64 {} = 1 [(confluent.field_meta).tags = "T"]; google.protobuf.Timestamp at = 2;
        repeated Part parts = 3; map<int32, Kind> kinds = 4; Order next = 5; confluent.type.Decimal sum = 6;
        {} enum Kind {{ A = 0; B = 1; }} }}"""
    site.topic("proto")
    site.admin.register_schema("part", 'syntax = "proto3"; message Part { bytes b = 1; }', "PROTOBUF")
    references = [{"name": "part.proto", "subject": "part", "version": 1}]
    old, new = (
        site.admin.register_schema("proto-value", text.format(*own), "PROTOBUF", references=references)
        for own in (("n", ""), ("count", "bool paid = 7;"))
    )
    full = bytes.fromhex("0807 12020801 1a030a0178 220408021001 2a00 32050a010f1801")
    site.send("proto", old.to_bytes(5) + b"\0" + full, new.to_bytes(5) + b"\2\x08")
    site.send("proto", b"\x38\x01", headers={"__value_schema_id": new.to_bytes(5) + b"\0"})
    query = site.query(f"SELECT {FIELDS} FROM proto")
    zeros = '{"count":"0","parts":[],"kinds":{},"paid":false}'
    assert rows_of(query) == [
        (7, datetime.fromtimestamp(1, UTC), [{"b": b"x"}], [(2, "B")], zeros, "1.5", False),
        (0, None, [], [], None, None, True),
    ]
    assert (str(query.schema.field("count").type), query.left_out[0].undecodable) == ("uint64", 1)


def test_sql_query_takes_column_types_from_a_json_schema_even_without_records(site):
    time = {"$ref": "#/definitions/time"}
    schema = {"properties": {"price": {"type": ["number", "null"]}, "at": time, "masked": time}}
    schema["definitions"] = {"time": {"type": "string", "format": "date-time"}}
    site.topic("typed")
    mark = site.admin.register_schema("typed-value", json.dumps(schema), "JSON").to_bytes(5)
    assert site.rows("DESCRIBE typed")[0][:2] == ("price", "DOUBLE")
    site.send("typed", mark + b'{"price": 1, "at": "2026-01-31T13:00:00+01:00", "masked": "****", "more": 2}')
    assert site.rows(f"SELECT {FIELDS} FROM typed") == [(1.0, NOON, "****", 2)]


def denials(site, account):
    """The user's denials so far. A last one is provoked, which shows that the trail has all before it."""
    with pytest.raises(NotAllowed):
        site.query("FROM forbidden", account=account)
    trail.wait_for(site.broker, lambda event: account.user in str(event) and "forbidden" in str(event))
    own = [text for text in map(str, trail.events(site.broker)) if account.user in text]
    return [text for text in own if "denied" in text and "forbidden" not in text]


def test_sql_query_logs_no_authorization_denial(site):
    reader = user_with(site.broker, {"topic:orders": ["consume"]})
    assert site.rows("SELECT count(*) FROM orders", account=reader) == [(5,)]
    consume = "consume", "orders", "--from-beginning", "--exit-at-end"
    assert len(rivven_as(site.broker, reader, *consume, check=True).stdout.splitlines()) == 5
    assert denials(site, reader) == []
    assert rivven_as(site.broker, reader, *consume, "--group", NO_GROUP).returncode == Exit.DENIED
    trail.wait_for(site.broker, lambda event: all(w in str(event) for w in (reader.user, NO_GROUP, "denied")))


def test_sql_query_applies_masks_and_reports_withheld_records(site):
    site.admin.apply_data_rules([CARDS])
    with Client(site.broker.connection()) as owner:
        planted = plant(owner, topic := owner.create_topic(fresh("masked")))
    reader = user_with(site.broker, {f"topic:{topic}": ["consume"]})
    done = rivven_as(site.broker, reader, "query", f'FROM "{topic}"', "-o", "json", check=True)
    shown = [(row["_offset"], row["card"]) for row in json.loads(done.stdout)]
    assert shown == [(offset, value and "****") for offset, value in planted.shown]
    assert done.stderr.splitlines() == [
        f"rivven: {topic}: you read it masked, so sums and searches may be wrong; DESCRIBE marks the columns",
        f"rivven: {topic}: records left out: {planted.withheld} withheld by a mask",
    ]
    assert CANARY.decode() not in done.stdout


def test_sql_query_warns_when_a_masking_rule_is_added_while_it_runs(site):
    site.topic("racing", {"card": "1"}, b'{"card"')
    rules = [[CARDS | {"name": "racing", "topics": ["racing"]}]]

    def mask(_, done, total):
        if done == total and rules:
            site.admin.apply_data_rules(rules.pop())

    reader = user_with(site.broker, {"topic:racing": ["consume"]})
    query = site.query("SELECT card FROM racing", account=reader, progress=mask)
    assert (rows_of(query), query.left_out[0].vanished) == ([("****",)], 1)
    assert "you read it masked" in query.warnings[0]


def marks(site, sql, **options):
    return {row[0]: row[5] for row in site.rows(sql, **options) if row[5]}


def test_sql_query_reports_a_masked_read_and_marks_the_masked_columns(site, caplog):
    site.topic("pay", {"salary": 1, "rare": 5, "n": 1, "name": "x", "bank": {"iban": "1", "open": True}})
    site.send("pay", *[{"salary": 1, "n": 1, "name": "x", "bank": {"iban": "1"}}] * 250, key="ada")
    config = {"fields": ["salary", "iban", "rare", "only_elsewhere"]}
    site.admin.apply_data_rules([{"name": "pay", "topics": ["pay"], "type": "MaskField", "config": config}])
    reader = user_with(site.broker, {"topic:pay": ["consume"]})
    for admin_url in (site.broker.admin_url(), None):
        caplog.clear()
        assert site.rows("SELECT sum(salary) FROM pay", account=reader, admin_url=admin_url) == [(0,)]
        assert "pay: you read it masked" in caplog.text
    assert marks(site, "DESCRIBE pay", account=reader) == {
        **dict.fromkeys(["salary", "_key", "_headers"], "masked"),
        "rare": "may be masked",
        "bank": "masked: iban",
    }
    unsure = marks(site, "FROM (DESCRIBE pay) WHERE column_name <> 'name'", account=reader, admin_url=None)
    assert unsure == dict.fromkeys(["salary", "rare", "bank", "_key", "_headers"], "may be masked")
    assert denials(site, reader) == []
    caplog.clear()
    assert (marks(site, "DESCRIBE pay"), caplog.text) == ({}, "")


def test_sql_query_reports_a_write_mask_to_every_reader(site):
    config = {"fields": ["salary"], "when": "write", "key": "clear"}
    site.admin.apply_data_rules([{"name": "w", "topics": ["stored"], "type": "MaskField", "config": config}])
    site.topic("stored", {"salary": 5, "n": 1})
    assert "stored masked" in answer(site, "SELECT sum(salary) FROM stored")[1]
    assert marks(site, "DESCRIBE stored") == {"salary": "masked", "_headers": "masked"}


@pytest.mark.nightly
def test_sql_query_on_an_imported_topic_reports_masks_but_not_their_fields(site):
    owner, importer = (make_tenant(site.broker, name) for name in ("owner", "importer"))
    rule = {"name": "m", "topics": ["pay"], "type": "MaskField", "config": {"fields": ["salary"]}}
    with owner.admin() as own, importer.admin() as other:
        own.create_topic("pay")
        own.apply_data_rules([rule])
        producer = confluent_kafka.Producer(owner.connection().librdkafka())
        producer.produce("pay", b'{"salary": 5, "n": 1}')
        assert producer.flush(60) == 0
        own.export_topic("pay", to="importer/prod")
        other.import_topic("owner/prod/pay", alias="theirs")
        unsure = dict.fromkeys(["salary", "_key", "_headers"], "may be masked")
        assert marks(site, "DESCRIBE theirs", account=importer.account()) == unsure
        assert rest.topic_masks(importer.api(), "theirs", query={"columns": "true"})["columns"] is None
        own.export_topic("pay", to="importer/prod", unmask=["m"])
        assert answer(site, "SELECT salary FROM theirs", account=importer.account()) == ([(5,)], "")


TIMES = ["2026-01-31T13:00:00+05:00", "2026-01-31T11:00:00Z", "2026-01-31T09:30:00.5-03:00"]
"""From the earliest to the latest, which as text is the other way round."""


@pytest.fixture(scope="module")
def visits(site):
    records = ({"n": n, "ts": t, "a": {"b": [{"t": t}], "ts": n}, "day": t[:10]} for n, t in enumerate(TIMES))
    site.topic("visits", *records)


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    "expected",
    [
        {
            "SELECT ts, left(ts, 13) FROM visits WHERE ts >= '2026-01-31 12:00:00'": [
                (TIMES[2], TIMES[2][:13])
            ],
            "SELECT min(ts), max(ts) || '', max(ts) - min(ts) > INTERVAL 4 HOUR FROM visits": [
                (TIMES[0], TIMES[2], True)
            ],
            "SELECT e.t FROM (SELECT unnest(a.b) e FROM visits) ORDER BY 1 LIMIT 1": [
                (NOON.replace(hour=8),)
            ],
        },
        {
            "SELECT v.ts FROM visits v, visits w ORDER BY ts LIMIT 1": [(NOON.replace(hour=8),)],
            "SELECT ts FROM visits UNION ALL SELECT ts FROM visits ORDER BY ts LIMIT 1": [
                (NOON.replace(hour=8),)
            ],
            "SELECT [ts], struct_pack(ts) FROM visits LIMIT 1": [([TIMES[0]], {"ts": TIMES[0]})],
            "SELECT coalesce(ts, _time) FROM visits LIMIT 1": [(NOON.replace(hour=8),)],
            "SELECT n FROM visits ORDER BY ts DESC": [(2,), (1,), (0,)],
            "SELECT n FROM visits WHERE a.b[1].t < '2026-01-31T10:00:00+01:00'": [(0,)],
            "SELECT n FROM visits v WHERE v.ts = '2026-01-31T12:00:00+01:00' AND a.ts = 1": [(1,)],
            "SELECT n FROM visits WHERE ts LIKE '%T11%' AND ts[1:4] = '2026' AND ts <> ''": [(1,)],
            "SELECT ts::VARCHAR, concat(ts), coalesce(ts, 'none') FROM visits LIMIT 1": [(TIMES[0],) * 3],
            "SELECT hour(ts), hour(ts::TIMESTAMP), day + 1 FROM visits LIMIT 1": [(8, 8, date(2026, 2, 1))],
            "SELECT strptime(day, '%Y-%m-%d')::DATE::TEXT FROM visits LIMIT 1": [("2026-01-31",)],
            "SELECT count(*) FROM visits WHERE day < '2026-01-31 12:00' AND day >= '2026-01'": [(3,)],
            "WITH v AS (SELECT n, ts AS x FROM visits) SELECT arg_max(n, x) FROM v": [(2,)],
            "WITH v AS (FROM visits) SELECT substr(ts, 12, 2) h FROM v ORDER BY ts LIMIT 1": [("13",)],
            "SELECT ts FROM visits WHERE ts = (SELECT max(ts) FROM visits)": [(TIMES[2],)],
            "SELECT ts FROM visits QUALIFY ts = max(ts) OVER ()": [(TIMES[2],)],
            "SELECT max(ts) OVER () FROM visits LIMIT 1": [(TIMES[2],)],
            "SELECT left(ts, 10), max(ts) FROM visits GROUP BY ALL": [("2026-01-31", TIMES[2])],
            "SELECT a->>'$.b[0].t', a->'b'->0->>'t' FROM visits LIMIT 1": [(TIMES[0],) * 2],
            "SELECT column_type FROM (DESCRIBE visits) WHERE column_name = 'day'": [("DATE",)],
        },
    ],
)
def test_sql_query_compares_iso_times_as_times_and_slices_them_as_text(site, visits, expected):
    assert {sql: answer(site, sql) for sql in expected} == {sql: (rows, "") for sql, rows in expected.items()}


EVEN = ["2026-01-31T08:00:00", "2026-01-31T12:30:00"]


@pytest.fixture(scope="module")
def shifts(site):
    short = ["2026-01-31T13:00+05:00", "2026-01-31T11:00:30Z"]
    site.topic("shifts", *({"n": n, "ts": EVEN[n], "short": short[n], "l": EVEN, "w": "x"} for n in (1, 0)))


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    "expected",
    [
        {
            "SELECT ts FROM shifts GROUP BY ts ORDER BY 1": EVEN,
            "WITH a AS (SELECT ts t FROM shifts), b AS (SELECT t z FROM a) SELECT z || '' FROM b": EVEN[::-1],
            "SELECT n FROM (SELECT n, ts AS t FROM shifts) WHERE t > '2026-01-31 09:00'": [1],
        },
        {
            "SELECT DISTINCT ts AS t FROM shifts ORDER BY t": EVEN,
            "SELECT max(ts) AS last FROM shifts GROUP BY n ORDER BY last": EVEN,
            "SELECT ts FROM shifts a JOIN shifts b USING (ts) ORDER BY ts": EVEN,
            "SELECT ts FROM shifts WHERE ts IN (SELECT min(ts) FROM shifts)": EVEN[:1],
            "SELECT unnest(l) FROM shifts WHERE n = 0": EVEN,
            "SELECT short FROM (SELECT * FROM shifts ORDER BY 1) LIMIT 1": ["2026-01-31T13:00+05:00"],
            "SELECT n FROM (SELECT * FROM shifts ORDER BY 3)": [0, 1],
            "SELECT max(short) FROM shifts": ["2026-01-31T11:00:30Z"],
            "SELECT n FROM shifts WHERE ts <> upper(w) ORDER BY short": [0, 1],
        },
    ],
)
def test_sql_query_returns_timestamps_in_their_original_text_unless_that_could_mislead(
    site, shifts, expected
):
    wanted = {sql: ([(value,) for value in values], "") for sql, values in expected.items()}
    assert {sql: answer(site, sql) for sql in expected} == wanted


def test_sql_query_warns_about_the_date_of_a_time_with_a_utc_offset(site, visits):
    assert "ts has offsets" in answer(site, "SELECT ts::DATE FROM visits")[1]
    assert answer(site, "SELECT ts::TIMESTAMPTZ::DATE, day::DATE FROM visits")[1] == ""


def test_sql_query_time_cast_changes_neither_column_names_nor_parameters(site, visits):
    query = site.query("SELECT max(ts), min(ts) < ? FROM visits WHERE ts < ?", [NOON, "2026-01-31 12:00"])
    assert query.read_all().to_pylist() == [{"max(ts)": TIMES[1], "(min(ts) < $1)": True}]


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM visits WHERE ts >= strftime(DATE '2026-01-31', '%Y-%m-%dT')",
        "SELECT count(*) FROM visits WHERE ts >= '2026-01'",
        "SELECT count(x || '') FROM (SELECT ts AS x FROM visits) WHERE x > '2026-01-31'",
        "SELECT count(*) FROM (SELECT ts FROM visits) v(x) WHERE x || '' LIKE '%T%'",
    ],
)
def test_sql_query_uses_one_time_both_as_text_and_as_an_instant(site, visits, sql):
    assert answer(site, sql) == ([(3,)], "")


def test_sql_query_warns_of_values_of_an_unexpected_type_that_affect_its_result(site, command):
    usual = [{"price": price, "in": {"at": TIMES[0]}, "off": 0.5, "n": 1} for price in (9, 120)]
    site.topic("odd", *usual, {"price": "secret", "in": {"at": "secret"}, "off": float("nan"), "n": 1})
    assert answer(site, "SELECT sum(n), max(try_cast(price AS INT)), count(off) FROM odd") == (
        [(3, 120, 3)],
        "",
    )
    _, said = answer(site, 'SELECT max(price), sum(off), max("in".at) FROM odd')
    assert [line.split()[1] for line in said.splitlines()] == ["price", "in.at", "off"]
    assert said.count("partition 0, offset 2") == 3 and "secret" not in said
    assert "odd: price became text" in command("SELECT sum(price) FROM odd", code=Exit.USAGE)


def test_sql_query_handles_times_and_mixed_types_in_schema_records_keys_and_headers(site):
    site.topic("texts-avro")
    schema = record("at", {"name": "n", "type": ["int", "string"]})
    mark = site.admin.register_schema("texts-avro-value", schema).to_bytes(5)
    at = bytes([2 * len(TIMES[0])]) + TIMES[0].encode()
    site.send("texts-avro", mark + at + b"\0\2", mark + at + b"\2\2x", key=TIMES[0], headers={"t": TIMES[0]})
    sql = """SELECT max(t.at), max(n), max(_key), max(_headers['t']), max(_schema_id) FROM "texts-avro" t"""
    [row], said = answer(site, sql)
    assert [line.split()[1] for line in said.splitlines()] == ["at", "n", "_key", "_headers.t"]
    assert row[-1] == int.from_bytes(mark)
    site.topic("texts-json")
    schema = json.dumps({"properties": {"ts": {"type": "string"}}})
    mark = site.admin.register_schema("texts-json-value", schema, "JSON").to_bytes(5)
    site.send("texts-json", *(mark + json.dumps({"ts": t, "x": float("nan")}).encode() for t in TIMES), {})
    sql = 'SELECT max(ts), count(x), count(_schema_id), count(_key_schema_id) FROM "texts-json"'
    assert answer(site, sql) == ([(TIMES[2], 3, 3, 0)], "")


def test_sql_query_warns_of_masks_and_odd_values_on_a_protobuf_topic(site):
    site.topic("wages")
    text = 'syntax = "proto3"; message Wage { string paid = 1; double rate = 2; int32 salary = 3; }'
    mark = site.admin.register_schema("wages-value", text, "PROTOBUF").to_bytes(5) + b"\0"
    for time, rate in zip(TIMES, (1, float("nan"), 1), strict=True):
        site.send(
            "wages", mark + bytes([10, len(time)]) + time.encode() + struct.pack("<BdBB", 17, rate, 24, 5)
        )
    rows, said = answer(site, "SELECT max(paid), sum(rate), sum(salary), max(_schema_id) FROM wages")
    assert rows[0][2:] == (15, int.from_bytes(mark[:5]))
    assert [line.partition(";")[0] for line in said.splitlines()] == [
        "wages: paid has times, but compares as text: it is text by its type",
        "wages: rate has NaN or Infinity, first at partition 0, offset 1",
    ]
    config = {"fields": ["salary"]}
    site.admin.apply_data_rules([{"name": "g", "topics": ["wages"], "type": "MaskField", "config": config}])
    reader = user_with(site.broker, {"topic:wages": ["consume"]})
    rows, said = answer(site, "SELECT sum(salary) FROM wages", account=reader)
    assert rows == [(0,)] and said.startswith("wages: you read it masked")
    assert marks(site, "DESCRIBE wages", account=reader) == dict.fromkeys(
        ["salary", "_key", "_headers"], "masked"
    )


def test_sql_query_accepts_an_always_null_field_in_any_expression(site):
    site.topic("inserts", {"before": None, "after": {"id": 1, "ts": TIMES[0], "x": None}, "l": [], "s": None})
    sql = """SELECT coalesce(before.id, after.id), before.*, before.ts < after.ts, after.x.y + 1, l[1].z, s
        FROM inserts"""
    query = site.query(sql, latest_per_key=True)
    assert (rows_of(query), str(query.schema.field("s").type)) == ([(1, *[None] * 7)], "string")
    sql = "SELECT coalesce(s, 0), year(after.x), date_trunc('day', before.dropped) FROM inserts"
    assert site.rows(sql) == [(0, None, None)]


@pytest.mark.nightly_variants
@pytest.mark.parametrize("seed", range(6))
def test_sql_query_matches_the_duckdb_json_reader_except_where_warned_of_or_documented(site, tmp_path, seed):
    messy = MessyJson(seed, tmp_path)
    site.topic(topic := f"messy{seed}", *messy.lines)
    compared = 0
    for field, sql in messy.queries(6 if seed == 0 else 30):
        if (theirs := messy.answer(sql)) is None or messy.is_documented(field):
            continue
        try:
            rows, said = answer(site, sql.format(topic), admin_url=None)
        except ClientFailed:  # That is no wrong answer, but it needs a reason too.
            rows, said = None, answer(site, f"DESCRIBE {topic}", admin_url=None)[1]
        doubts = [line for line in said.splitlines() if "gives the day in UTC" not in line]  # So does DuckDB.
        if not any(line.split()[1].endswith(field.name) for line in doubts):
            assert plain(rows) == theirs, (seed, sql, field, said)
            compared += 1
        else:
            assert field.messy, (seed, sql, said)
    assert compared


@pytest.mark.nightly
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
@pytest.mark.parametrize("part", ["value", "headers"])
def test_sql_query_over_highly_compressed_records_uses_bounded_memory(part):
    program = """if True:
        import sys
        from rivven_client import Query
        query = Query(sys.argv[2], servers=sys.argv[1], tls=False, memory_limit=64 << 20)
        print(query.read_all()[0][0], open("/proc/self/status").read().split("VmHWM:")[1].split()[0])
    """
    text, column = b"x" * 100_000, "value" if part == "value" else "_headers['h']"
    with Broker(topics={"t": 8}) as broker:
        producer = confluent_kafka.Producer(broker.settings_for("confluent") | {"compression.type": "zstd"})
        for n in range(8000):
            producer.produce("t", partition=n // 1000, **{part: text if part == "value" else {"h": text}})
            if n % 500 == 499:
                assert producer.flush(60) == 0
        del producer
        words = [sys.executable, "-c", program, broker.bootstrap_servers, f"SELECT sum(len({column})) FROM t"]
        total, peak_kib = map(int, subprocess.run(words, capture_output=True, check=True).stdout.split())
    assert total == 800_000_000 and peak_kib < 500 << 10


@pytest.mark.nightly
def test_a_topic_that_is_deleted_during_a_query_is_an_error(site):
    site.topic("doomed", {"n": 1})
    topics = ["doomed"]

    def delete(_, done, total):
        if done == total and topics:
            site.admin.delete_topic(topics.pop())

    with pytest.raises(ClientFailed, match="doomed"):
        site.rows("SELECT count(*) FROM doomed", progress=delete, timeout_s=15)


def test_closing_a_query_does_not_wait_forever_for_a_stuck_scan(site, monkeypatch):
    from rivven_client.tables import engine

    def progress(doing, *_):
        if doing == "orders":
            stuck.set()
            assert freed.wait(60)

    monkeypatch.setattr(engine, "CLOSE_S", 0.2)
    stuck, freed = threading.Event(), threading.Event()
    own = engine.QueryEngine(Connection(profile_for(site.login()), 60), 64 << 20, progress)
    started = in_thread(
        lambda: own.start("SELECT sum(n) FROM orders", (), engine.TableOptions()) or own.next_batch()
    )
    try:
        assert stuck.wait(60)
        in_thread(own.close).result(30)
    finally:
        freed.set()
    assert isinstance(started.exception(60), Refused)
    own._reader.stopped.clear()  # Now DuckDB can be closed.
    own.close()


def test_tenant_query_sees_only_the_tenants_topics_as_tables(site):
    tenant = make_tenant(site.broker, "acme")
    with pytest.raises(Refused, match="orders"):
        site.query("FROM orders", account=tenant.account())
    with tenant.admin() as admin:
        admin.create_topic("orders")
        mark = admin.register_schema("orders-value", record("own")).to_bytes(5)
    producer = confluent_kafka.Producer(tenant.connection().librdkafka())
    producer.produce("orders", mark + b"\2x")
    assert producer.flush(60) == 0
    assert site.rows(f"SELECT {FIELDS} FROM orders", account=tenant.account()) == [("x",)]


def test_sql_query_writes_each_output_format_safely_and_files_only_for_their_owner(site, command, tmp_path):
    from pyarrow.parquet import read_table

    rows = [{"=h": "=1+1", "n": -1}, {"=h": 'NaN,"\x1b[2J', "n": None}]
    site.topic("texts", *rows)
    sql = f"SELECT {FIELDS} FROM texts"
    assert command(sql).splitlines() == ["=h            n", "=1+1          -1", 'NaN,"\\x1b[2J  -']
    cells = list(csv.reader(io.StringIO(command(sql, "-o", "csv", "--since", "1h"))))
    assert cells == [["'=h", "n"], ["'=1+1", "-1"], ['NaN,"\\x1b[2J', ""]]
    assert json.loads(command(sql, "-o", "json")) == rows
    assert command(sql, "-o", "json", "--until", "1h") == "[]\n"
    assert yaml.safe_load(command("SELECT 'nan'::DOUBLE a, [1] a", "-o", "yaml")) == [
        {"a": "NaN", "a_1": [1]}
    ]
    assert command("DESCRIBE texts").splitlines()[2].split()[:2] == ["n", "BIGINT"]
    command(sql, "--file", file := tmp_path / "texts.parquet")
    failing = "SELECT if(range < 3000000, range, error('late')) FROM range(4000000)"
    assert "late" in command(failing, "--file", file, code=Exit.FAILED)
    assert read_table(file).to_pylist() == rows and list(tmp_path.iterdir()) == [file]
    assert file.stat().st_mode & 0o777 == 0o600
    assert "cannot write" in command(sql, "--file", tmp_path / "no/a.csv", code=Exit.FAILED)


def test_sql_query_can_access_nothing_but_topics(site, command, tmp_path):
    (file := tmp_path / "own.csv").write_text("a\n1\n")
    for sql, reason in {
        f"FROM read_csv('{file}')": "disabled",
        f"FROM '{file}'": "only topics",
        f"COPY (SELECT 1) TO '{file}'": "one SELECT",
        "SELECT 1; SELECT 2": "one SELECT",
        "": "one SELECT",
        "FROM web-orders": "double quotes",
        "FROM web.orders": '"web.orders"',
        "FROM orders, Orders": "apart",
        "SHOW TABLES": " topic list`",
        "SELECT itme FROM orders": "item",
    }.items():
        assert reason in command(sql, code=Exit.USAGE)
    settings = "SELECT DISTINCT value FROM duckdb_settings() WHERE name LIKE 'auto%known_extensions'"
    assert site.rows(settings) == [("false",)]
    assert site.rows("SELECT current_setting('disabled_optimizers')") == [("distinct_aggregate_rewrite",)]
    assert "nowhere" in command("FROM nowhere", code=Exit.NOT_FOUND)


@pytest.mark.nightly_variants
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_sql_query_interrupted_by_a_signal_leaves_no_spill_or_output_file(site, tmp_path, number):
    sql = "SELECT md5(range::VARCHAR), item FROM range(10000000000), orders ORDER BY 1"
    words = site.arguments(sql, "--memory-limit", "64MiB", "--file", tmp_path / "all.csv")
    env = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen([RIVVEN, *words], env=env, stderr=subprocess.PIPE, text=True) as process:
        try:
            spilled = until(lambda: list(tmp_path.glob("rivven-query-*/*")))
            assert spilled[0].parent.stat().st_mode & 0o777 == 0o700
            process.send_signal(number)
            assert process.communicate(timeout=60)[1] == "rivven: interrupted: the result is incomplete\n"
        finally:
            process.kill()
    assert (process.returncode, list(tmp_path.iterdir())) == (Exit.INTERRUPTED, [])


@pytest.mark.nightly
def test_sql_query_shows_progress_for_a_slow_broker_and_fails_for_a_lost_one(tmp_path, monkeypatch):
    with Broker(topics={"t": 1}) as broker:
        producer = confluent_kafka.Producer(broker.settings_for("confluent"))
        for n in range(90_000):
            producer.produce("t", b'{"n": %d, "text": "%s"}' % (n, b"x" * 500))
        assert producer.flush(60) == 0
        del producer
        screen, terminal = pty.openpty()
        with broker.slow(1.5, "ListOffsets"):
            words = ["--bootstrap-server", broker.bootstrap_servers, "query", "FROM t LIMIT 1"]
            subprocess.run([RIVVEN, *words], stderr=terminal, check=True)
        os.close(terminal)
        with open(screen, "rb", buffering=0) as shown:
            assert b"% of 90,000 offsets" in shown.read(4096)
        monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
        batches = iter(Query("FROM t WHERE n >= ?", [0], timeout_s=10, **broker.settings_for("rivven")))
        next(batches)
    with pytest.raises(ClientFailed, match="cannot connect"):
        list(batches)
    assert list(tmp_path.iterdir()) == []
