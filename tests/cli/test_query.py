"""`rivven query` and `Query` against the shipped broker, with records from confluent-kafka."""

import csv
import io
import json
import os
import pty
import shutil
import signal
import subprocess
import sys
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
from rivven_client import TLS, ClientFailed, NotAllowed, Query, Refused
from rivven_client.consuming import NO_GROUP
from tests.conformance.client import Client, fresh
from tests.features.data_rules.canary import CANARY, CARDS, plant
from tests.shipped import trail
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.registry import confluent_client, record, user_with
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)
FIELDS = "* EXCLUDE (_key, _partition, _offset, _time, _headers)"


class Site:
    def __init__(self, broker, admin):
        self.broker, self.admin = broker, admin
        self.producer = confluent_kafka.Producer(broker.connection().librdkafka())

    def topic(self, name, *values, partitions=1):
        with Client(self.broker.connection()) as client:
            client.create_topic(name, partitions)
        self.producer.list_topics(name, 60)
        self.send(name, *values)

    def send(self, topic, *values, **more):
        for value in values:
            self.producer.produce(topic, json.dumps(value) if isinstance(value, dict) else value, **more)
        assert self.producer.flush(60) == 0

    def query(self, *arguments, account=None, **options):
        broker, account = self.broker, account or self.broker.admin
        login = {"servers": broker.connection().bootstrap, "auth": (account.user, account.password)}
        login |= {"tls": TLS(ca=broker.pki.ca), "admin_url": broker.admin_url(), "timeout_s": 60}
        return Query(*arguments, **login | options)

    def rows(self, *arguments, **options):
        return rows_of(self.query(*arguments, **options))

    def arguments(self, *words):
        settings = self.broker.connection().librdkafka_file(self.broker.directory / "query.properties")
        return ["--command-config", str(settings), "--timeout", "60", "query", *map(str, words)]


def rows_of(query):
    return [tuple(row.values()) for row in query.read_all().to_pylist()]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("query")).unharmed() as broker, admin_of(broker) as admin:
        site = Site(broker, admin)
        site.topic("orders", *({"n": n, "item": ["tea", "jam"][n % 2]} for n in range(5)), partitions=3)
        yield site
        del site.producer


@pytest.fixture
def command(site, capsys):
    def printed(*words, code=0):
        ended, (out, err) = run(site.arguments(*words)), capsys.readouterr()
        assert ended == code, err
        return out + err

    return printed


def test_joins_and_names_from_with(site):
    site.topic("shop.prices-2", {"item": "tea", "price": 2}, {"item": "jam", "price": 3})
    sql = """WITH orders AS (FROM orders a JOIN orders b USING (n, item) WHERE n >= ?)
        SELECT item, sum(price) FROM orders JOIN "shop.prices-2" USING (item) GROUP BY 1 ORDER BY 1"""
    assert site.rows(sql, [1]) == [("jam", 6), ("tea", 4)]
    assert site.rows("WITH RECURSIVE t(n) AS (SELECT 1 UNION SELECT 2 FROM t) SELECT max(n) FROM t") == [(2,)]


@pytest.mark.nightly
def test_pandas_and_polars_take_the_result(site, tmp_path):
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
def test_the_last_record_still_adds_fields_and_widens_types(site):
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


def test_names_of_fields_are_never_sql(site):
    names = ['"; SELECT 1; --', "a", "A", "", "_offset", "x\0y", "{}", "a.b"]
    site.topic("select", dict.fromkeys(names, 7) | {"inner": {"k": 1, "K": 2}})
    [row] = site.query('FROM "select"', latest_per_key=True).read_all().to_pylist()
    renamed = [names[0], "a", "A_1", "_1", "_offset_1", "x_y", "{}", "a.b"]
    assert [name for name in row if row[name] == 7] == renamed
    assert (row["_offset"], row["inner"]) == (0, '{"k":1,"K":2}')


def test_undecodable_records_are_counted_once(site, caplog):
    site.topic("broken", {"n": 1}, b"{secret", b"\0\0\0\x7f\x7fx", b"", b"[" * 100_000, None)
    query = site.query("SELECT n FROM broken UNION ALL SELECT n + 1 FROM broken")
    assert rows_of(query) == [(1,), (None,), (2,), (None,)]
    assert "4 could not be decoded (first at partition 0, offset 1: the value is no JSON" in caplog.text
    assert query.left_out[0].undecodable == 4 and "secret" not in caplog.text
    with pytest.raises(Refused, match="once"):
        query.read_all()
    assert site.rows("SELECT value FROM broken WHERE _offset = 1", raw=True) == [("{secret",)]


@pytest.mark.skipif(not shutil.which("kcat"), reason="kcat is not installed")
def test_a_header_name_that_is_no_text(site, tmp_path):
    site.topic("headers", {"n": 1})
    settings = site.broker.connection().librdkafka_file(tmp_path / "kcat.properties")
    subprocess.run(["kcat", "-F", settings, "-Pt", "headers", "-H", b"\xff=1"], input=b"{}\n", check=True)
    query = site.query("SELECT n FROM headers")
    assert (rows_of(query), query.left_out[0].undecodable) == ([(1,)], 1)


def test_text_binary_keys_headers_and_too_many_fields(site):
    site.topic("lines")
    assert site.rows("SELECT count(*) FROM lines") == [(0,)]
    site.send("lines", "héllo", key=(255).to_bytes(8), headers=[("h", b"1"), ("h", b"2"), ("none", None)])
    assert site.rows("SELECT value, _key, _headers['h'] FROM lines") == [("héllo", (255).to_bytes(8), "2")]
    site.topic("wide", *({"n": n, "by": {str(n): n}} for n in range(1200)))
    assert site.rows("""SELECT "by"->>'$."7"' FROM wide WHERE n = 7""") == [("7",)]


def test_times_and_the_latest_of_each_key(site):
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


def test_it_reads_to_the_last_stable_offset(site):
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


def test_avro_across_versions(site):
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


def test_protobuf_across_versions(site):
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
    assert rows_of(query) == [
        (7, datetime.fromtimestamp(1, UTC), [{"b": b"x"}], [(2, "B")], "{}", "1.5", None),
        (0, None, [], [], None, None, True),
    ]
    assert (str(query.schema.field("count").type), query.left_out[0].undecodable) == ("uint64", 1)


def test_json_schema_gives_types_even_without_records(site):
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


def test_reading_leaves_no_denial(site):
    reader = user_with(site.broker, {"topic:orders": ["consume"]})
    assert site.rows("SELECT count(*) FROM orders", account=reader) == [(5,)]
    consume = "consume", "orders", "--from-beginning", "--exit-at-end"
    assert len(rivven_as(site.broker, reader, *consume, check=True).stdout.splitlines()) == 5
    assert denials(site, reader) == []
    assert rivven_as(site.broker, reader, *consume, "--group", NO_GROUP).returncode == Exit.DENIED
    trail.wait_for(site.broker, lambda event: all(w in str(event) for w in (reader.user, NO_GROUP, "denied")))


def test_masks_apply_and_withheld_records_are_reported(site):
    site.admin.apply_data_rules([CARDS])
    with Client(site.broker.connection()) as owner:
        planted = plant(owner, topic := owner.create_topic(fresh("masked")))
    reader = user_with(site.broker, {f"topic:{topic}": ["consume"]})
    done = rivven_as(site.broker, reader, "query", f'FROM "{topic}"', "-o", "json", check=True)
    shown = [(row["_offset"], row["card"]) for row in json.loads(done.stdout)]
    assert shown == [(offset, value and "****") for offset, value in planted.shown]
    assert done.stderr == f"rivven: {topic}: records left out: {planted.withheld} withheld by a mask\n"
    assert CANARY.decode() not in done.stdout


def test_a_mask_that_comes_during_a_query_is_reported(site):
    site.topic("racing", {"card": "1"}, b'{"card"')
    rules = [[CARDS | {"name": "racing", "topics": ["racing"]}]]

    def mask(_, done, total):
        if done == total and rules:
            site.admin.apply_data_rules(rules.pop())

    reader = user_with(site.broker, {"topic:racing": ["consume"]})
    query = site.query("SELECT card FROM racing", account=reader, progress=mask)
    assert (rows_of(query), query.left_out[0].vanished) == ([("****",)], 1)


@pytest.mark.nightly
def test_a_topic_that_is_deleted_during_a_query_is_an_error(site):
    site.topic("doomed", {"n": 1})
    topics = ["doomed"]

    def delete(_, done, total):
        if done == total and topics:
            site.admin.delete_topic(topics.pop())

    with pytest.raises(ClientFailed, match="doomed"):
        site.rows("SELECT count(*) FROM doomed", progress=delete, timeout_s=15)


def test_a_tenant_has_its_own_tables(site):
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


def test_formats(site, command, tmp_path):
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


def test_a_query_reaches_nothing_but_topics(site, command, tmp_path):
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
        "SHOW TABLES": "rivven topic list",
        "SELECT itme FROM orders": "item",
    }.items():
        assert reason in command(sql, code=Exit.USAGE)
    settings = "SELECT DISTINCT value FROM duckdb_settings() WHERE name LIKE 'auto%known_extensions'"
    assert site.rows(settings) == [("false",)]
    assert site.rows("SELECT current_setting('disabled_optimizers')") == [("distinct_aggregate_rewrite",)]
    assert "nowhere" in command("FROM nowhere", code=Exit.NOT_FOUND)


@pytest.mark.nightly_variants
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_leaves_neither_spill_nor_file(site, tmp_path, number):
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
def test_a_slow_broker_shows_a_bar_and_a_lost_one_is_an_error(tmp_path, monkeypatch):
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
