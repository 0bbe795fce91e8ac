"""The last record of each key gives the table, or the source stops with advice, which each test follows."""

import re
from contextlib import closing
from threading import Event

import pytest

from rivven_client.admin.topics import alter_topic, create_topic, delete_topic
from rivven_connect.config import section
from rivven_connect.masking import Masking
from rivven_connect.postgres import capture
from rivven_connect.postgres.checks import check_database
from rivven_connect.postgres.database import Database
from rivven_connect.postgres.settings import PostgresSettings
from rivven_connect.postgres.snapshot import Snapshot
from tests.connect.changes import Changes, brief
from tests.connect.postgres import Postgres
from tests.connect.shop import Shop, line_of
from tests.features.transforms.runners import CommittedReader, Runner
from tests.shipped.connection import Account
from tests.shipped.earlier import THIRD_RELEASE, program_of
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

UNSTABLE = re.compile(rb'"sequence":".*?]"|"ts_ms":\d+,"ts_us":\d+,"ts_ns":\d+}$')
"""What differs between two slots and two runs."""
ROWS = "insert into orders values (1, 'a'), (2, 'b'), (3, 'c')"
FULL = "alter table orders replica identity full"
EVENTS = """create table events (id int primary key, note text) partition by range (id);
create table early partition of events for values from (0) to (10);
create table late partition of events for values from (10) to (20);
insert into events values (1, 'a'), (11, 'b')"""
USERS = """create table users (shop int, mail text not null,
login text generated always as (lower(mail)) stored, primary key (shop, login));
insert into users values (1, 'A'), (1, 'B')"""


@pytest.fixture(scope="module")
def postgres():
    with Postgres(max_prepared_transactions=1, max_replication_slots=100) as server:
        yield server


@pytest.fixture(scope="module")
def postgres_18():
    with Postgres(version_18=True) as server:
        yield server


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"auto.create.topics.enable": False, "num.partitions": 1}
    with PlainLoginBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as started:
        yield started


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(capture, "CATALOG_S", 0.3)
    monkeypatch.setattr(capture, "IDLE_S", 0.3)


@pytest.fixture
def shop(postgres, broker):
    return Shop(postgres, broker)


@pytest.fixture
def shop_18(postgres_18, broker):
    return Shop(postgres_18, broker)


def test_postgres_source_check_changes_nothing_in_the_database(shop):
    settings = section(shop.postgres.source_config(shop.name, ["ord*", "none*"]), PostgresSettings)
    with closing(Database(settings)) as database:
        database.ask("set default_transaction_read_only = on")
        found = check_database("shop", settings, Masking([]), database)
    assert (found.topics, found.sets_tables) == ({"public.orders": "shop.public.orders"}, True)
    assert found.warnings == ["the pattern none* in `tables` matches no table"]


@pytest.mark.nightly
def test_postgres_source_creates_no_publication_on_a_server_that_cannot_stream(broker):
    with Postgres(wal_level="replica") as postgres:
        shop = Shop(postgres, broker)
        assert "wal_level is not logical" in shop.refusal()
        assert not shop.sql("table pg_publication")


@pytest.mark.nightly
def test_postgres_18_generated_columns_keep_updates_working_and_cdc_keys_complete(shop_18):
    shop = shop_18
    shop.sql(f"{USERS}; {ROWS}; {FULL}; alter table orders add twice int generated always as (id * 2) stored")
    with shop.streaming("orders", "users"):
        shop.sql(
            "update orders set note = 'x'; delete from users where mail = 'A'; update users set shop = 2"
        )
        shop.agrees(rows=shop.rows("(select id, note from orders)"))
        assert shop.agrees("users")[-1][0] == {"shop": 2, "login": "b"}


@pytest.mark.nightly
def test_postgres_source_refuses_virtual_columns_or_publications_lacking_generated_ones(shop_18):
    shop = shop_18
    shop.sql(
        f"{USERS}; {ROWS}; {FULL}; alter table orders add twice int generated always as (id * 2) virtual"
    )
    assert "virtual column twice" in shop.refusal()
    shop.sql("update orders set note = 'x'")
    shop.follow_advice("virtual column twice")
    shop.sql("create publication theirs for table orders, users")
    shop.follow_advice("lacks changes of public.users", "orders", "users", publication="theirs")
    with shop.streaming("orders", "users", publication="theirs"):
        shop.sql("update users set shop = 2")
        shop.agrees("users")


@pytest.mark.nightly
def test_table_without_a_replica_identity_leaves_the_publication_until_it_has_one(shop):
    shop.sql(ROWS)
    with shop.streaming() as source:
        shop.sql("alter table orders drop constraint orders_pkey")
        assert "has no replica identity" in line_of(source)
    shop.sql("delete from orders where id = 1; alter table orders add primary key (id)")
    with shop.streaming():
        shop.agrees()


@pytest.mark.nightly
def test_generated_key_column_before_postgres_18_needs_another_replica_identity_index(shop):
    shop.sql(USERS)
    if int(shop.sql("show server_version_num")[0][0]) >= 180_000:
        pytest.skip("this PostgreSQL streams generated columns")
    assert "has the generated column login" in shop.refusal("users")
    shop.sql(
        "create unique index mails on users (mail); alter table users replica identity using index mails"
    )
    with shop.streaming("users"):
        shop.sql("delete from users where mail = 'A'")
        assert shop.agrees("users", rows=[{"shop": 1, "mail": "B"}])[-1] == ({"mail": "A"}, None)


@pytest.mark.nightly
@pytest.mark.parametrize(
    "mend",
    [
        "create unique index notes on orders (note); alter table orders replica identity using index notes",
        "alter table orders drop constraint orders_pkey, add primary key (id)",
    ],
)
def test_postgres_source_refuses_a_deferrable_key(shop, mend):
    shop.sql(f"{ROWS}; {FULL}; alter table orders alter note set not null")
    shop.sql("alter table orders drop constraint orders_pkey, add primary key (id) deferrable")
    assert "is deferrable" in shop.refusal()
    shop.sql(mend)
    with shop.streaming():
        shop.sql("update orders set id = id - 1")
        shop.agrees()


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    "migration",
    [
        f"{FULL}; alter table orders add big bigint; update orders set big = id + 10; "
        "alter table orders drop constraint orders_pkey, add primary key (big)",
        "alter table orders rename id to number",
        "alter table orders alter id type text",
        "alter table orders alter id type int using id + 7",
        "alter table orders alter note type text using upper(note)",
        f"{FULL}; alter table orders drop constraint orders_pkey",
        f"{FULL}; alter table orders add big serial; alter table orders drop id, add primary key (big)",
    ],
)
def test_cdc_topic_matches_the_table_after_a_migration_while_the_source_was_stopped(shop, migration):
    shop.sql(ROWS)
    shop.stream()
    shop.sql("update orders set note = 'before' where id = 1")
    shop.sql(migration)
    shop.sql("delete from orders where note ilike 'b'; update orders set note = 'after' where note ilike 'c'")
    with shop.streaming():
        records = shop.agrees()
    assert brief(records)[3] == ("u", {"id": 1, "note": "before"})
    assert records[3][0] == {"id": 1}


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    ("published", "begin", "end"),
    [
        ("table orders", "alter publication p drop table orders", "alter publication p add table orders"),
        (
            "all tables",
            "alter publication p set (publish = 'insert')",
            "alter publication p set (publish = 'insert, update, delete, truncate')",
        ),
        (
            "table orders",
            "alter publication p set table orders where (id > 5)",
            "alter publication p set table orders",
        ),
        ("all tables", "alter table orders set unlogged", "alter table orders set logged"),
        (
            "tables in schema public",
            "alter table orders set schema s",
            "alter table s.orders set schema public",
        ),
    ],
)
def test_postgres_source_recovers_from_a_gap_in_the_publication(shop, published, begin, end):
    shop.sql(f"{ROWS}; create schema s; create publication p for {published}")
    shop.stream(publication="p")
    for statement in (begin, "set search_path = public, s; delete from orders where id = 1", end):
        shop.sql(statement)
    with shop.streaming(publication="p"):
        assert [op for op, _ in filter(None, brief(shop.agrees()))] == list("rrrdrr")


@pytest.mark.nightly
def test_postgres_source_works_once_an_incomplete_publication_is_fixed_as_its_error_advises(shop):
    shop.sql(
        f"{ROWS}; create publication p for table orders where (id > 1) "
        "with (publish = 'insert, update, delete')"
    )
    for _ in ("TRUNCATE", "the filter"):
        shop.follow_advice("lacks changes of public.orders", publication="p")
    shop.stream(publication="p")
    shop.sql("alter publication p drop table orders; delete from orders where id = 1")
    shop.follow_advice("lacks changes of public.orders", publication="p")
    assert "a new label in `resnapshot`" in shop.refusal(publication="p", snapshot="never")
    with shop.streaming(publication="p", snapshot="never", resnapshot={"orders": 1}):
        shop.agrees()


@pytest.mark.nightly
@pytest.mark.parametrize(
    "migration",
    [
        [
            "create table more (like events including all); insert into more values (21)",
            "alter table events attach partition more default",
        ],
        ["drop table early"],
        ["truncate early"],
        [
            "alter table events detach partition early",
            "delete from early",
            "alter table events attach partition early default",
        ],
        ["alter table early set unlogged", "update early set note = 'x'", "alter table early set logged"],
        [
            "create table more partition of events default",
            "insert into events values (21)",
            "drop table more",
        ],
    ],
)
def test_cdc_topic_matches_the_table_after_partition_changes_absent_from_the_stream(shop, migration):
    shop.sql(EVENTS)
    shop.stream("events")
    for statement in (*migration, "insert into events values (12)"):
        shop.sql(statement)
    with shop.streaming("events"):
        shop.agrees("events")


@pytest.mark.nightly
def test_harmless_postgres_maintenance_triggers_no_new_snapshot(shop):
    shop.sql(f"{EVENTS}; {ROWS}")
    shop.stream("events", "orders")
    for statement in (
        "vacuum full events",
        "truncate orders; insert into orders values (1)",
        "reindex table concurrently orders",
        "create table more (like events including all)",
        "alter table events attach partition more default",
        "insert into events values (21); alter table events add city text",
    ):
        shop.sql(statement)
    with shop.streaming("events", "orders"):
        for number in (2, 3):  # The second comes after the first look has been judged.
            shop.sql("insert into events values (%s)", number)
            events = shop.read(number, "events")
        assert [value["op"] for _, value in events] == list("rrccc")
        assert [value["op"] for _, value in shop.agrees()] == list("rrrtc")


def judged(shop, table, first):
    """The operations in the topic, once the source has judged a look at the catalog from after now."""
    for number in range(first, first + 4):
        shop.sql(f"insert into {table} values (%s)", number)
        records = shop.read(number, table)
        seen = shop.status.lsn
        shop.sql("select pg_logical_emit_message(true, '', '')")
        until(lambda: shop.status.lsn > seen)  # noqa: B023
    return "".join(value["op"] for _, value in records if value)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("columns", "published"), [("", "table hot"), (", note text", "table hot"), (", note text", "all tables")]
)
def test_postgres_vacuum_full_of_a_table_with_only_recent_rows_triggers_no_cdc_snapshot(
    shop, columns, published
):
    shop.sql(f"create table hot (id int primary key, n int {columns}); insert into hot values (0)")
    shop.sql(f"create publication p for {published}")
    shop.stream("hot", publication="p")
    for statement in ("update hot set n = 1", "vacuum full hot", "cluster hot using hot_pkey"):
        shop.sql(statement)
    with shop.streaming("hot", publication="p"):
        assert judged(shop, "hot", 1) == "rucccc"


@pytest.mark.nightly
@pytest.mark.parametrize("columns", ["", ", note text"])
@pytest.mark.parametrize(
    "hidden",
    [
        "alter table hot alter n type int using 7",
        "alter table hot set unlogged; update hot set n = 7; alter table hot set logged",
    ],
)
def test_postgres_source_detects_a_table_rewrite_despite_vacuum_full(shop, columns, hidden):
    shop.sql(f"create table hot (id int primary key, n int {columns}); insert into hot values (0)")
    options = {} if "using" in hidden else {"publication": "p"}
    shop.sql("create publication p for all tables")
    shop.stream("hot", **options)
    shop.sql(hidden)
    shop.sql("vacuum full hot")
    with shop.streaming("hot", **options):
        shop.agrees("hot")


@pytest.mark.nightly
def test_vacuum_full_of_an_unused_partition_triggers_no_snapshot_and_hides_no_truncation(shop):
    shop.sql(f"{EVENTS}; create table spare partition of events for values from (20) to (30)")
    with shop.streaming("events"):
        assert judged(shop, "events", 2) == "rrcccc"
        shop.sql("vacuum full events")
        assert judged(shop, "events", 6) == "rr" + 8 * "c"
    for statement in ("insert into events values (21)", "truncate spare", "vacuum full events"):
        shop.sql(statement)
    with shop.streaming("events"):
        shop.read(21, "events")
        shop.agrees("events")


STATES = """create type state as enum ('new', 'paid'); create domain checked as state;
create type pair as (state state, n int); create type span as range (subtype = state)"""
RENAME = "alter type state rename value 'new' to 'open'"


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    ("kind", "value", "migration"),
    [
        ("state", "new", [RENAME]),
        ("checked[]", "{new}", [RENAME]),
        ("pair", "(new,1)", [RENAME]),
        ("span_multirange", "{[new,paid)}", [RENAME]),
        ("pair", "(new,1)", ["alter type pair add attribute more int"]),
        (
            "state",
            "new",
            [RENAME, "update tickets set id = 2", "alter type state rename value 'open' to 'new'"],
        ),
        (
            "checked",
            "new",
            [
                "alter type state add value 'lost'",
                "update tickets set state = 'lost'",
                "alter type state rename value 'lost' to 'gone'",
            ],
        ),
    ],
)
def test_postgres_type_change_that_alters_row_values_triggers_a_new_snapshot(shop, kind, value, migration):
    shop.sql(f"{STATES}; create table tickets (id int primary key, state {kind})")
    shop.sql("insert into tickets values (1, %s)", value)
    shop.stream("tickets")
    for statement in (*migration, "insert into tickets values (9)"):
        shop.sql(statement)
    state = "state::text" if kind == "pair" else "to_jsonb(state)"
    rows = [{"id": number, "state": text} for number, text in shop.sql(f"select id, {state} from tickets")]
    with shop.streaming("tickets"):
        shop.agrees("tickets", rows=rows)


@pytest.mark.nightly
def test_new_postgres_enum_label_triggers_no_snapshot(shop):
    shop.sql(f"{STATES}; create table tickets (id int primary key, state state)")
    with shop.streaming("tickets"):
        shop.sql("insert into tickets values (0, 'new')")
        shop.read(0, "tickets")
        shop.sql("alter type state add value 'früh' before 'new'")
        shop.sql("update tickets set state = 'früh'")
        assert judged(shop, "tickets", 1) == "cucccc"


def warnings_of(shop, *tables):
    settings = section(shop.postgres.source_config(shop.name, tables), PostgresSettings)
    with closing(Database(settings)) as database:
        return check_database("shop", settings, Masking([]), database).warnings


def test_postgres_source_names_partitions_that_lack_their_tables_replica_identity(shop):
    shop.sql(f"{EVENTS}; alter table events replica identity full")
    for lacking in ("public.early, public.late", "public.late"):
        (warning,) = warnings_of(shop, "events")
        assert f"public.events does not reach its partitions {lacking}, so" in warning
        shop.sql(warning.partition("run for each: ")[2])
    assert not warnings_of(shop, "events")


def test_postgres_source_reports_when_it_counts_as_a_synchronous_standby(shop):
    counts = {"*": True, 'any 1 (a,"*")': True, '2 (a, "Rivven-Connect")': True, 'a, "b,*"': False}
    try:
        for names, expected in counts.items():
            shop.postgres.configure(synchronous_standby_names=names)
            assert ("synchronous_standby_names" in "".join(warnings_of(shop, "orders"))) == expected, names
    finally:
        shop.postgres.configure(synchronous_standby_names="")


@pytest.mark.nightly
def test_dropped_postgres_partition_keeps_its_records_with_skip_truncates(shop):
    shop.sql(EVENTS)
    shop.stream("events", skip_truncates=True)
    shop.sql("drop table early; truncate late")
    with shop.streaming("events", skip_truncates=True):
        for number in (12, 13):
            shop.sql("insert into events values (%s)", number)
            events = shop.read(number, "events")
    assert [value["op"] for _, value in events] == list("rrcc")


@pytest.mark.nightly
def test_postgres_source_refuses_unlogged_partitions_and_inheriting_child_tables(shop):
    shop.sql(
        f"{EVENTS}; alter table late set unlogged; create table old (primary key (id)) inherits (orders)"
    )
    shop.follow_advice("public.late is unlogged", "events")
    assert "public.late is a partition of public.events" in shop.refusal("events", "late")
    assert "public.old inherits from public.orders" in shop.refusal()
    assert not shop.sql("table pg_publication")
    shop.stream("events", "orders", exclude_tables=["old"])
    with shop.streaming("events", "orders", "old"):
        shop.sql("insert into old values (1); update events set note = 'x'")
        shop.agrees("old")
        shop.agrees("events")


@pytest.mark.nightly
def test_postgres_source_refuses_unsupported_ways_of_listing_partitions_and_gives_advice(shop):
    shop.sql(f"{EVENTS}; create publication p for table events with (publish_via_partition_root)")
    assert "publishes public.late as part of public.events; list that" in shop.refusal(
        "late", publication="p"
    )
    shop.sql(
        """create foreign data wrapper nothing; create server far foreign data wrapper nothing;
        create table logs (id int) partition by list (id); create table near partition of logs default;
        create foreign table remote partition of logs for values in (1) server far;
        alter table near replica identity full; insert into logs values (2)"""
    )
    shop.sql("alter publication p add table logs")
    assert "public.remote is a foreign partition" in shop.refusal("events", "logs", publication="p")
    shop.sql("alter table logs detach partition remote")
    with shop.streaming("events", "logs", publication="p"):
        shop.agrees("events")
        shop.agrees("logs")


@pytest.mark.nightly
def test_postgres_partitions_with_their_own_keys_need_replica_identity_full(shop):
    shop.sql(
        """create table logs (id int, note text) partition by list (note);
        create table rest partition of logs (primary key (id)) default; insert into logs values (1, 'a')"""
    )
    shop.follow_advice("public.logs has no key", "logs")
    assert ["each new partition" in each for each in warnings_of(shop, "logs")] == [True]
    with shop.streaming("logs"):
        shop.sql("update logs set note = 'b'")
        shop.agrees("logs")


def test_postgres_source_follows_tables_with_unusual_names_and_table_patterns(shop):
    odd = '"Größe %s"."a.b ""c"" {}"'
    shop.sql(
        f'create schema "Größe %s"; create table {odd} (id int primary key); insert into {odd} values (1)'
    )
    shop.sql("create table ord_scratch (id int)")
    with shop.streaming(odd, "ord*", exclude_tables=["*_scratch"], publication='it\'s "ours"'):
        shop.sql(f"insert into {odd} values (2)")
        records = shop.agrees(odd, f"{shop.name}.Gr__e__s.a.b__c____")
    assert (records[1][1]["source"]["schema"], records[1][1]["source"]["table"]) == ("Größe %s", 'a.b "c" {}')


@pytest.mark.nightly
def test_postgres_table_pattern_follows_tables_that_are_created_and_dropped(shop):
    shop.sql("create table old (id int primary key)")
    with shop.streaming("*"):
        shop.sql("insert into old values (1); drop table old; create table new (id int primary key)")
        shop.sql(f"insert into new values (1); {ROWS}")
        shop.agrees("new")
        shop.agrees()


@pytest.mark.nightly
def test_postgres_tables_with_colliding_topic_names_get_different_topics(shop):
    shop.sql(
        'create table "a.b" (id int primary key); create table a_b as table "a.b"; insert into a_b values (1)'
    )
    shop.sql("alter table a_b add primary key (id)")
    assert "give public.a_b another topic in `topics`" in shop.refusal('"a.b"', "a_b")
    shop.stream('"a.b"')
    assert "another topic in `topics`" in shop.refusal("a_b")
    with shop.streaming('"a.b"', "a_b", topics={"a_b": f"{shop.name}.other"}):
        shop.agrees("a_b", f"{shop.name}.other")


@pytest.mark.nightly
def test_blocked_postgres_snapshot_reports_what_it_waits_for(shop):
    shop.sql(EVENTS)
    shop.stream()
    shop.sql("begin; insert into orders values (1); prepare transaction 'forgotten'")
    with shop.running("orders", "events"):
        try:
            until(lambda: shop.status.waits_for == "the prepared transaction 'forgotten'")
        finally:
            shop.sql("rollback prepared 'forgotten'")
        shop.agrees("events")


@pytest.mark.nightly
def test_automatic_postgres_snapshot_does_not_block_an_alter_table(shop, monkeypatch):
    shop.sql(ROWS)
    shop.stream()
    shop.sql("alter table orders rename id to number")
    sweep, migrated = Snapshot.sweep, Event()
    monkeypatch.setattr(Snapshot, "sweep", lambda *arguments: migrated.wait(120) and sweep(*arguments))
    with shop.running():
        until(lambda: shop.status.snapshot)
        try:
            shop.sql("set lock_timeout = '60s'; alter table orders rename number to code")
        finally:
            migrated.set()
        shop.agrees()


@pytest.mark.nightly
def test_new_postgres_snapshot_does_not_unmask_a_renamed_column(shop):
    mask = [{"type": "MaskField", "config": {"fields": ["note"]}}]
    shop.sql(f"{ROWS}; {EVENTS}")
    shop.stream("orders", "events", transforms=mask)
    shop.sql("alter table orders rename note to remark")
    with shop.running("orders", "events", transforms=mask, resnapshot={"*": 1}):
        assert "is now remark" in shop.stop_of("public.orders")
    assert [after["note"] for _, after in brief(shop.read(3))] == 3 * ["****"]


def written(shop, topic):
    """How many records the topic has, aborted ones and markers included."""
    with CommittedReader(shop.broker.connection(), topic) as reader:
        reader.consumer.list_topics(topic, 30)
        return reader.consumer.get_watermark_offsets(reader.consumer.assignment()[0], 30)[1]


@pytest.mark.nightly_variants
@pytest.mark.parametrize("when", ["snapshot", "stream"])
def test_postgres_snapshot_retry_resends_no_rows_and_a_bad_row_can_be_skipped(shop, when):
    topic = f"{shop.name}.public.orders"
    create_topic(shop.connection(), topic, 1, {"max.message.bytes": "50000"}, validate_only=False)
    shop.sql(FULL)
    if when == "stream":
        shop.stream()
    shop.sql("insert into orders select n, repeat('x', n / 500 * 60000) from generate_series(1, 501) n")
    assert "add public.orders to `skip_bad_rows`" in shop.refusal()
    until(lambda: written(shop, topic) > 300)
    for number in (500, 501):  # A row that is written again has another place in the table.
        shop.sql("update orders set id = id where id = %s", number)
        assert "a row is too large" in shop.refusal()
    assert written(shop, topic) < 510
    with shop.streaming(skip_bad_rows=["*"]):
        shop.sql("update orders set note = 'mended' where id = 500; delete from orders where id = 501")
        shop.agrees()
    with Changes(shop.broker, f"{shop.name}.skipped") as skipped:
        key, value = skipped.until(500)[0]
    assert (key, value["table"], value["partly"]) == ({"id": 500}, "public.orders", False)
    assert value["reason"] == f"a row is too large for {topic}"


@pytest.mark.nightly
def test_postgres_source_retries_alone_a_record_that_the_topic_refuses(shop):
    topic = f"{shop.name}.public.orders"
    create_topic(shop.connection(), topic, 1, {"cleanup.policy": "compact"}, validate_only=False)
    shop.stream()
    shop.sql(
        "insert into orders select generate_series(1, 5000); truncate orders; insert into orders values (0)"
    )
    for _ in range(3):
        assert f"{topic} refuses a record" in shop.refusal()
    assert written(shop, topic) < 6000
    with shop.streaming(skip_truncates=True):
        assert len(shop.read(0)) == 5001


@pytest.mark.nightly
def test_postgres_source_needs_extra_topic_rights_for_resnapshots_and_bad_rows(shop):
    account, topic = Account(shop.name, "A long password 4 the runner"), f"{shop.name}.public.orders"
    rights = {f"topic:connect.{shop.name}.position": ["create", "produce", "consume"]}
    rights |= {
        f"transactional-id:connect.{shop.name}": ["produce"],
        f"topic:{shop.name}.*": ["create", "produce"],
    }
    shop.sql("insert into orders select n, repeat('x', n / 2000 * 3000000) from generate_series(1, 2000) n")
    with admin_of(shop.broker) as admin:

        def grant(role, rights):
            admin.create_role(f"{shop.name}-{role}", rights)
            admin.grant(f"{shop.name}-{role}", f"user:{account.user}")

        admin.put_user(account.user, account.password)
        grant("least", rights)
        for _ in range(3):  # Only the broker's refusal tells which row it is.
            assert "a row is too large" in shop.refusal(account=account)
        assert written(shop, topic) < 3000
        assert "DESCRIBE_CONFIGS" in shop.refusal(account=account, skip_bad_rows=["orders"])
        grant("limits", {f"topic:{topic}": ["DESCRIBE_CONFIGS"]})
        shop.stream(account=account, skip_bad_rows=["orders"])
        alter_topic(shop.connection(), topic, {"max.message.bytes": "4000000"}, [])
        assert f"let the runner consume {topic}" in shop.refusal(account=account, resnapshot={"orders": 1})
        grant("reader", {f"topic:{topic}": ["consume"]})
    with shop.streaming(account=account, resnapshot={"orders": 1}):
        shop.agrees()


@pytest.mark.nightly
@pytest.mark.parametrize(("encoding", "text"), [("SQL_ASCII", "\ufffd\ufffd"), ("WIN1252", "ö\ufffd")])
def test_postgres_source_replaces_invalid_text_bytes_except_in_a_key(postgres, broker, encoding, text):
    shop = Shop(postgres, broker, f"encoding '{encoding}' template template0")
    odd = f"convert_from('\\xf681', '{encoding}')"
    shop.sql(f'create table "tö" ("nö" text primary key); insert into orders values (1, {odd})')
    with shop.streaming("orders", "tö"):
        shop.sql(f"insert into orders values (2, {odd}), (3, 'Köln')")
        assert [after["note"] for _, after in brief(shop.read(3))] == [text, text, "Köln"]
        shop.sql(f'insert into "tö" values ({odd})')
        assert "give its table a new label in `resnapshot`" in shop.stop_of("public.tö")
    shop.sql("""update "tö" set "nö" = 'ö'""")
    with shop.streaming("orders", "tö", resnapshot={"tö": "mended"}, skip_bad_rows=["tö"]):
        shop.sql(f"""insert into "tö" values ({odd}), ('ü')""")
        shop.agrees('"tö"', f"{shop.name}.public.t_", [{"nö": "ö"}, {"nö": "ü"}])
    with Changes(broker, f"{shop.name}.skipped") as skipped:
        ((key, value),) = until(skipped.read)
    assert (key, value["op"], value["table"]) == (None, "c", "public.tö")


@pytest.mark.nightly
def test_postgres_resnapshot_setting_snapshots_a_table_once_per_label(shop):
    shop.sql(f"{ROWS}; {EVENTS}")
    shop.stream("orders", "events")
    shop.sql("drop table orders; create table orders (id int primary key); insert into orders values (2)")
    shop.sql("insert into events values (2)")
    with shop.running("orders", "events"):
        assert "give public.orders a new label in `resnapshot`" in shop.stop_of("public.orders")
    shop.stream("orders", "events", resnapshot={"orders": "swapped"})
    with shop.streaming("orders", "events", resnapshot={"orders": "swapped"}):
        shop.sql("insert into orders values (4)")
        assert [value["op"] for _, value in shop.agrees() if value] == list("rrrddrc")
        assert [value["op"] for _, value in shop.agrees("events")] == list("rrc")


@pytest.mark.nightly
def test_postgres_source_starting_over_emits_deletes_for_rows_removed_meanwhile(shop):
    shop.sql(ROWS)
    shop.stream()
    shop.sql(f"drop publication {shop.slot}; delete from orders where id = 1")
    assert "is gone; to start over" in shop.refusal()
    shop.sql("select pg_drop_replication_slot(%s)", shop.slot)
    delete_topic(shop.connection(), f"connect.{shop.name}.position")
    with shop.streaming():
        shop.agrees()


@pytest.mark.nightly
@pytest.mark.parametrize("server", ["postgres", "postgres_18"])
def test_postgres_source_resumes_from_the_previous_releases_position_and_writes_the_same_bytes(
    request, server, broker, tmp_path
):
    shop = Shop(request.getfixturevalue(server), broker)
    shop.sql(f"{ROWS}; {EVENTS}; alter table orders add twice int generated always as (id * 2) stored")
    config = shop.postgres.source_config(shop.name, ["orders", "events"])
    sources = {
        name: {"connector": "postgres-cdc", "config": config} for name in (shop.name, f"old{shop.name}")
    }
    released = program_of(THIRD_RELEASE, tmp_path)
    with Runner(broker, tmp_path / "runner", program=released, sources=sources) as runner:
        runner.until(lambda: runner.logged().count("the source streams") == 2)
        runner.stop()
    shop.sql("update orders set id = 4 where id = 1; delete from orders where id = 2; truncate orders")
    shop.sql("insert into orders values (5, 'e'); insert into events values (2)")
    del sources[shop.name]

    def records(source):
        with CommittedReader(broker.connection(), f"{source}.public.orders") as reader:
            until(lambda: len(reader.values()) >= 10)
        return [
            (
                each.key(),
                each.headers(),
                each.value() and UNSTABLE.sub(b"", each.value()).replace(b'"old', b'"'),
            )
            for each in reader.messages[3:]
        ]

    with (
        shop.streaming("orders", "events"),
        Runner(broker, tmp_path / "old", program=released, sources=sources),
    ):
        assert records(shop.name) == records(f"old{shop.name}")
        shop.sql("insert into events values (3)")
        assert [value["op"] for _, value in shop.read(3, "events")] == list("rrcc")


@pytest.mark.nightly
def test_truncating_and_reloading_a_partitioned_table_triggers_no_snapshot(shop):
    shop.sql(EVENTS)
    with shop.streaming("events"):
        shop.sql("truncate events")  # A write in the same transaction would need a snapshot.
        shop.sql("insert into events values (1), (11)")
        assert judged(shop, "events", 2) == "rrt" + 6 * "c"
