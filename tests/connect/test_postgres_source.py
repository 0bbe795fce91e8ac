"""The source on a real PostgreSQL and a real broker. Here it runs in a thread, without a runner."""

import os
import shutil
import signal
import time
from contextlib import closing

import pytest

from rivven_client.admin.topics import alter_topic, create_topic, delete_topic
from rivven_connect.config import section
from rivven_connect.postgres import capture
from rivven_connect.postgres.database import Database, lsn_of
from rivven_connect.postgres.outbox import Outbox
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped
from tests.connect.changes import Changes, brief
from tests.connect.postgres import PASSWORD, Postgres
from tests.connect.shop import ORDERS, Shop, line_of
from tests.shipped.authority import Authority
from tests.shipped.connection import Account
from tests.shipped.pki import make_pki
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

CONFIRMED = "select confirmed_flush_lsn from pg_replication_slots where slot_name = %s"


@pytest.fixture(scope="module")
def postgres():
    with Postgres(tls=True) as server:
        yield server


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"auto.create.topics.enable": False, "num.partitions": 1}
    with PlainLoginBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as started:
        yield started


@pytest.fixture
def shop(postgres, broker):
    return Shop(postgres, broker)


def test_postgres_source_sends_a_snapshot_and_then_streams_changes(shop):
    shop.sql("insert into orders values (1, 'old')")
    with shop.streaming():
        assert shop.sql(
            "select bool_and(ssl) from pg_stat_ssl join pg_stat_activity using (pid) "
            "where application_name = 'rivven-connect'"
        ) == [(True,)]
        shop.sql("insert into orders values (2, 'new'); update orders set note = null where id = 1")
        shop.sql("begin; insert into orders values (7, 'never'); rollback")
        shop.sql("update orders set id = 3 where id = 2")
        shop.read(3)
    shop.sql("delete from orders where id = 1; truncate orders; insert into orders values (4, '')")
    with shop.streaming():
        records = shop.read(4)
    assert brief(records) == [
        ("r", {"id": 1, "note": "old"}),
        ("c", {"id": 2, "note": "new"}),
        ("u", {"id": 1, "note": None}),
        *(("d", None), None, ("c", {"id": 3, "note": "new"})),
        *(("d", None), None),
        ("t", None),
        ("c", {"id": 4, "note": ""}),
    ]
    assert [key and key["id"] for key, _ in records] == [1, 2, 1, 2, 2, 3, 1, 1, None, 4]


def test_postgres_snapshot_and_stream_encode_values_alike_under_any_database_settings(postgres, broker):
    shop = Shop(postgres, broker, "encoding 'LATIN1' template template0")
    odd = {"DateStyle": "German", "TimeZone": "Asia/Kathmandu", "bytea_output": "escape"}
    for name, value in (odd | {"IntervalStyle": "sql_standard", "extra_float_digits": "-10"}).items():
        shop.sql(f"alter database {shop.name} set {name} = %s", value)
    shop.sql(
        """alter table orders add day date default '1970-01-03', add raw bytea default '\\x00ff',
        add at timestamptz default '2020-01-01 00:00Z', add span interval default '1 second',
        add "a ""third"" %" float8 default 1 / 3::float8, add paid bool default true,
        add twice int generated always as (id * 2) stored"""
    )
    note = "Größe\t\\N\n\\"
    shop.sql("insert into orders (id, note) values (1, %s)", note)
    with shop.streaming():
        shop.sql("insert into orders (id, note) values (2, %s)", note)
        (_, snapshot), (_, stream) = brief(shop.read(2))
    assert snapshot.pop("at").startswith("2020-01-01T00:00:00")
    assert stream.pop("at").startswith("2020-01-01T00:00:00")
    row = {"note": note, "day": 2, "raw": "AP8=", "span": 1_000_000, 'a "third" %': 1 / 3, "paid": True}
    assert (snapshot, stream) == (row | {"id": 1}, row | {"id": 2})


def test_postgres_source_handles_toast_values_and_columns_changed_while_it_was_stopped(shop):
    shop.stream()
    large = os.urandom(20_000).hex()
    shop.sql("insert into orders values (1, %s)", large)
    for statement in (
        "alter table orders add amount int",
        "update orders set amount = 5",
        "alter table orders replica identity full",
        "update orders set amount = 6",
        "alter table orders replica identity default, drop note, alter amount type text",
        "insert into orders values (2, 'six')",
        "alter table orders drop constraint orders_pkey, add primary key (amount, id)",
        "insert into orders values (3, 'x')",
        "alter table orders drop constraint orders_pkey, add primary key (id)",
        "insert into orders values (4, 'y')",
    ):
        shop.sql(statement)
    with shop.streaming():
        records = shop.read(4)
    assert [after for _, after in brief(records)][:4] == [
        {"id": 1, "note": large},
        {"id": 1, "note": "__debezium_unavailable_value", "amount": 5},
        {"id": 1, "note": large, "amount": 6},
        {"id": 2, "amount": "six"},
    ]
    assert records[4][0] == {"id": 3, "amount": "x"}


def test_partitioned_postgres_table_listed_later_gets_its_snapshot(shop):
    shop.sql("create table lines (id int primary key) partition by range (id)")
    shop.sql("create table low partition of lines for values from (0) to (10); insert into lines values (1)")
    shop.stream()
    shop.sql("insert into orders values (1); insert into lines values (2)")
    with shop.streaming("orders", "public.lines"):
        shop.sql("create table high partition of lines default; insert into lines values (3), (30)")
        expected = [(op, {"id": number}) for op, number in (("r", 1), ("r", 2), ("c", 3), ("c", 30))]
        assert brief(shop.read(30, "lines")) == expected
        assert brief(shop.read(1)) == [("c", {"id": 1, "note": None})]
    shop.stream("lines")
    assert shop.sql("select tablename from pg_publication_tables") == [("lines",)]


def test_postgres_table_without_a_key_is_refused_until_it_has_replica_identity_full(shop):
    shop.sql("create table notes (note text); insert into notes values ('a')")
    line = shop.refusal("notes")
    assert line.endswith("ALTER TABLE public.notes REPLICA IDENTITY FULL")
    shop.sql("update notes set note = 'b'")
    shop.sql("alter table notes replica identity full")
    with shop.streaming("notes"), shop.changes("notes") as changes:
        shop.sql("delete from notes")
        until(lambda: len(changes.read()) == 2)
    assert [(key, value["op"]) for key, value in changes.records] == [(None, "r"), (None, "d")]


@pytest.mark.nightly
def test_renamed_or_replaced_table_stops_the_postgres_source(shop):
    with shop.streaming() as source:
        shop.sql("alter table orders rename to sales; insert into sales values (1)")
        assert "there is no table public.orders" in line_of(source)
    shop.sql(ORDERS)
    assert "public.orders was replaced" in shop.refusal()
    with shop.streaming("sales"):
        assert brief(shop.read(1, "sales")) == [("r", {"id": 1, "note": None})]


def test_masked_postgres_column_stays_masked_when_it_is_renamed(shop):
    def mask(field):
        return [{"type": "MaskField", "config": {"fields": [field]}}]

    shop.stream(transforms=mask("note"))
    shop.sql("insert into orders values (1, 'secret')")
    shop.sql("alter table orders rename note to remark; insert into orders values (2, 'secret')")
    assert "MaskField names note" in shop.refusal(transforms=mask("note"))
    with shop.streaming(transforms=mask("remark")):
        assert brief(shop.read(2)) == [("c", {"id": 1, "note": "****"}), ("c", {"id": 2, "remark": "****"})]


def test_postgres_source_notices_a_renamed_column_whose_name_another_table_still_has(shop):
    def mask(*fields):
        return [{"type": "MaskField", "config": {"fields": list(fields)}}]

    shop.sql("create table sales (like orders including all)")
    shop.stream("orders", "sales", transforms=mask("note"))
    shop.sql("alter table orders rename note to remark; insert into orders values (1, 'secret')")
    with shop.running("orders", "sales", transforms=mask("note")):
        assert "note of public.orders is now remark" in shop.stop_of("public.orders")
        shop.sql("insert into sales values (1)")
        shop.read(1, "sales")
    with shop.streaming("orders", "sales", transforms=mask("note", "remark")):
        assert brief(shop.read(1)) == [("r", {"id": 1, "remark": "****"})]


@pytest.mark.nightly
def test_masked_postgres_column_stays_masked_after_renames_while_the_source_was_stopped(shop):
    mask = [{"type": "MaskField", "config": {"fields": ["note"]}}]
    shop.sql("alter table orders add city text; insert into orders values (1, 'secret', 'Oslo')")
    shop.stream(transforms=mask)
    shop.sql(
        """alter table orders rename note to old; alter table orders add note text;
        update orders set note = upper(old); alter table orders drop old;
        alter table orders rename city to town; insert into orders (id) values (2)"""
    )
    with shop.streaming(transforms=mask):
        assert brief(shop.read(2))[1] == ("u", {"id": 1, "old": "****", "city": "Oslo", "note": "****"})


@pytest.mark.nightly
def test_psycopg2_replication_reader_confirms_a_transaction_before_it_is_stored(shop):
    """This is why `ChangeStream` calls libpq. A keepalive comes amid a transaction that began earlier."""
    shop.sql("create publication orders for table orders")
    config = section(shop.postgres.source_config(shop.name, ["orders"]), PostgresSettings)
    with closing(Database(config, replication=True)) as database, database.connection.cursor() as cursor:
        start, _ = database.create_slot(shop.slot)
        with closing(shop.postgres.connect(shop.name)) as long:
            long.cursor().execute(
                "begin; insert into orders select n, repeat('x', 1000000) from generate_series(11, 70) n"
            )
            shop.sql("insert into orders values (1)")
            shop.sql("insert into orders values (2)")
            long.cursor().execute("commit")
        options = {"proto_version": "1", "publication_names": "orders"}
        cursor.start_replication(shop.slot, start_lsn=start, options=options)

        def end_of_transaction(ask=False):
            while not (message := until(cursor.read_message)).payload.startswith(b"C"):
                cursor.send_feedback(reply=ask)
            return message.data_start

        stored, unstored = end_of_transaction(), end_of_transaction()
        cursor.send_feedback(flush_lsn=stored)
        end_of_transaction(ask=True)
        until(lambda: lsn_of(shop.sql(CONFIRMED, shop.slot)[0][0]) >= unstored > stored)


def fail_after_commit(monkeypatch, when):
    """Stop the source once, right after it has committed a position for which `when` holds."""
    commit = Outbox.commit

    def failing(outbox, position):
        commit(outbox, position)
        if when(position):
            monkeypatch.setattr(Outbox, "commit", commit)
            raise SourceStopped("cut off")

    monkeypatch.setattr(capture, "SPLIT_CHANGES", 100)
    monkeypatch.setattr(Outbox, "commit", failing)


def test_huge_postgres_transaction_is_split_and_resumes_from_its_middle(shop, monkeypatch):
    shop.stream()
    shop.sql("insert into orders select generate_series(1, 450)")
    fail_after_commit(monkeypatch, lambda position: position.changes >= 200)
    assert shop.refusal() == "cut off"
    with shop.streaming():
        assert [key["id"] for key, _ in shop.read(450)] == list(range(1, 451))


@pytest.mark.nightly
def test_postgres_snapshot_that_outlasts_a_kafka_transaction_needs_chunked_mode(shop, monkeypatch):
    shop.sql("insert into orders select generate_series(1, 250)")
    with monkeypatch.context() as patch:
        send = Outbox.send
        patch.setattr(Outbox, "send", lambda *arguments: time.sleep(0.02) or send(*arguments))
        assert "`snapshot: chunked`" in shop.refusal(transaction_timeout_secs=3)
    assert "`snapshot: chunked`" in shop.refusal(transaction_timeout_secs=3), "it is not tried again"
    fail_after_commit(monkeypatch, lambda position: position.tables)
    assert shop.refusal(snapshot="chunked") == "cut off"
    shop.sql("delete from orders where id = 1")
    with shop.streaming(snapshot="chunked"):
        shop.sql("insert into orders values (251)")
        records = shop.read(251)
    assert [key["id"] for key, _ in records] == [*range(1, 101), *range(2, 251), 1, 1, 251]


@pytest.mark.nightly
def test_oversized_row_stops_the_postgres_source_and_is_not_skipped(shop):
    topic = f"{shop.name}.public.orders"
    create_topic(shop.connection(), topic, 1, {"max.message.bytes": "10000"}, validate_only=False)
    shop.sql("insert into orders values (0)")
    with shop.streaming(snapshot="never", skip_truncates=True) as source:
        shop.sql("truncate orders")
        shop.sql("insert into orders values (1, repeat('x', 2000000)), (2, '')")
        assert f"a row is too large for {topic}" in line_of(source)
    alter_topic(shop.connection(), topic, {"max.message.bytes": "3000000"}, [])
    with shop.streaming(skip_truncates=True):
        assert [len(after["note"]) for _, after in brief(shop.read(2))] == [2_000_000, 0]


def test_idle_postgres_source_releases_wal_while_another_database_is_busy(shop, postgres, monkeypatch):
    monkeypatch.setattr(capture, "IDLE_S", 0.1)
    with shop.streaming():
        postgres.execute(f"create table {shop.name} as select generate_series(1, 10000)")
        ((end,),) = postgres.execute("select pg_current_wal_flush_lsn()")
        freed = "select 1 from pg_replication_slots where slot_name = %s and restart_lsn >= %s"
        until(lambda: postgres.execute("checkpoint") or shop.sql(freed, shop.slot, end))
    shop.stream()


@pytest.mark.nightly
def test_postgres_can_shut_down_and_the_source_resumes_afterwards(shop, postgres):
    with shop.streaming():
        shop.sql("insert into orders values (1)")
        postgres.stop()
        postgres.start()
        shop.sql("insert into orders values (2)")
        assert [key["id"] for key, _ in shop.read(2)] == [1, 2]


def test_advanced_or_dropped_slot_stops_the_postgres_source_until_it_starts_over(shop):
    shop.stream()
    shop.sql("insert into orders values (1)")
    shop.sql("select pg_replication_slot_advance(%s, pg_current_wal_flush_lsn())", shop.slot)
    assert f"the slot {shop.slot} is ahead of the stored position" in shop.refusal()
    shop.sql("select pg_drop_replication_slot(%s)", shop.slot)
    assert f"the slot {shop.slot} is lost" in shop.refusal()
    delete_topic(shop.connection(), f"connect.{shop.name}.position")
    with shop.streaming():
        assert brief(shop.read(1)) == [("r", {"id": 1, "note": None})]


@pytest.mark.nightly
def test_different_database_or_foreign_slot_stops_the_postgres_source(shop, postgres, broker):
    shop.stream()
    other = Shop(postgres, broker)
    assert "is that of another database" in shop.refusal(database=other.name)
    assert "has no position for it" in other.refusal(slot=shop.slot)


@pytest.mark.nightly
def test_publication_that_omits_changes_stops_the_postgres_source(shop):
    shop.sql("create publication theirs for table orders where (id > 5)")
    assert "the publication theirs lacks changes of public.orders" in shop.refusal(publication="theirs")
    shop.sql("alter publication theirs set table orders")
    shop.stream(publication="theirs")
    shop.sql("alter publication theirs drop table orders")
    assert "the publication theirs lacks changes of public.orders" in shop.refusal(publication="theirs")


@pytest.mark.nightly
def test_restored_database_or_invalidated_slot_stops_the_postgres_source(broker):
    with Postgres(max_slot_wal_keep_size="1MB") as postgres:
        shop = Shop(postgres, broker)
        shop.stream()
        postgres.stop()
        backup = shutil.copytree(postgres.data, postgres.directory / "backup")
        postgres.start()
        with shop.streaming():
            shop.sql("insert into orders select generate_series(1, 1000)")
            shop.read(1000)
        for _ in range(3):
            shop.sql("insert into orders values (0); delete from orders; select pg_switch_wal(); checkpoint")
        assert "the database has invalidated it" in shop.refusal()
        postgres.stop(signal.SIGQUIT)
        owner = postgres.data.stat()
        shutil.rmtree(postgres.data)
        for path in (backup.rename(postgres.data), *postgres.data.rglob("*")):
            os.chown(path, owner.st_uid, owner.st_gid)
        postgres.start()
        assert "the database lacks what the source has read" in shop.refusal()
        shop.sql("insert into orders select generate_series(1, 3000)")  # Its log passes the stored position.
        for _ in range(2):
            assert "the database lacks what the source has read" in shop.refusal()


def test_postgres_source_verifies_tls_regardless_of_environment_variables(
    shop, postgres, tmp_path, monkeypatch
):
    (tmp_path / ".postgresql").mkdir()
    shutil.copy(postgres.pki.ca, tmp_path / ".postgresql/root.crt")
    (passwords := tmp_path / ".pgpass").write_text(f"*:*:*:*:{PASSWORD}\n")
    passwords.chmod(0o600)
    weak = {
        "PGSSLMODE": "disable",
        "PGSSLROOTCERT": postgres.pki.ca,
        "PGPASSWORD": PASSWORD,
        "HOME": tmp_path,
    }
    for name, value in (weak | {"PGSERVICE": "none", "WRONG": "not the password"}).items():
        monkeypatch.setenv(name, str(value))
    assert "certificate verify failed" in shop.refusal(tls={})
    assert "certificate verify failed" in shop.refusal(tls={"ca_path": str(make_pki(tmp_path / "pki").ca)})
    assert "no password supplied" in shop.refusal(password=None)
    assert "password authentication failed" in (line := shop.refusal(password="env:WRONG"))
    assert "not the password" not in line
    for name in ("PGSERVICE", "PGSSLMODE"):  # The test's own connections would heed them.
        monkeypatch.delenv(name)
    shop.stream(password="env:PGPASSWORD", tls={"mode": "require"})


@pytest.mark.nightly
def test_postgres_source_refuses_a_server_certificate_for_another_host_name(shop, postgres, tmp_path):
    def serve(certificate, key):
        postgres.stop()
        postgres.pki.certificate.write_bytes(certificate)
        postgres.pki.key.write_bytes(key)
        postgres.start()

    authority = Authority("database")
    (tmp_path / "ca.crt").write_bytes(authority.pem)
    tls = {"ca_path": str(tmp_path / "ca.crt")}
    usual = postgres.pki.certificate.read_bytes(), postgres.pki.key.read_bytes()
    other = authority.issue("other", dns=("other.test",), addresses=())
    serve(other.pem, other.key_pem)
    try:
        assert "does not match host name" in shop.refusal(tls=tls)
        shop.stream(tls=tls | {"mode": "verify-ca"})
    finally:
        serve(*usual)


@pytest.mark.nightly
def test_postgres_source_logs_in_with_a_client_certificate_and_uses_its_topic_prefix(broker, tmp_path):
    authority, postgres = Authority("clients"), Postgres(tls=True, ssl_ca_file="../clients.crt")
    (postgres.directory / "clients.crt").write_bytes(authority.pem)
    certificate, key = authority.issue("runner").write(tmp_path, "client")
    key.chmod(0o600)
    tls = {"ca_path": str(postgres.pki.ca), "cert_path": str(certificate), "key_path": str(key)}
    with postgres, (shop := Shop(postgres, broker)).streaming(tls=tls, topic_prefix="prefix"):
        assert ("/CN=runner",) in shop.sql("select client_dn from pg_stat_ssl")
        shop.sql("insert into orders values (1)")
        with Changes(broker, "prefix.public.orders") as changes:
            assert len(changes.until(1)) == 1


@pytest.mark.nightly
def test_row_level_security_policy_stops_the_postgres_snapshot(shop):
    shop.sql(f"create user {shop.name} password %s", PASSWORD)
    assert "give the user REPLICATION" in shop.refusal(user=shop.name)
    shop.sql(f"alter user {shop.name} replication")
    shop.follow_advice("may not read public.orders", user=shop.name, publication="theirs")
    shop.sql(shop.refusal(user=shop.name, publication="theirs").partition("owner run: ")[2])
    shop.sql("alter table orders enable row level security; insert into orders values (1)")
    shop.follow_advice("row-level security", user=shop.name, publication="theirs")
    with shop.streaming(user=shop.name, publication="theirs"):
        assert len(shop.read(1)) == 1


@pytest.mark.nightly
def test_documented_rights_of_the_postgres_source_are_necessary_and_sufficient(shop):
    account = Account(shop.name, "A long password 4 the runner")
    own = {f"topic:connect.{shop.name}.position": ["create", "produce", "consume"]}
    own[f"transactional-id:connect.{shop.name}"] = ["produce"]
    shop.sql("insert into orders values (1)")
    with admin_of(shop.broker) as admin:
        admin.put_user(account.user, account.password)
        for role, rights in (("own", own), ("data", {f"topic:{shop.name}.*": ["create", "produce"]})):
            assert "or let the runner create it" in shop.refusal(account=account)
            admin.create_role(f"{shop.name}-{role}", rights)
            admin.grant(f"{shop.name}-{role}", f"user:{account.user}")
    with shop.streaming(account=account):
        assert len(shop.read(1)) == 1
