"""Tables that are unfit or new, beside others that go on, on a real PostgreSQL and a real broker."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from types import SimpleNamespace

import pytest
from psycopg2.errors import LockNotAvailable

from rivven_client.admin.topics import alter_topic, create_topic
from rivven_connect.config import section
from rivven_connect.postgres import capture, stopped_tables, tables, unfollowed_changes
from rivven_connect.postgres.database import Database
from rivven_connect.postgres.settings import PostgresSettings
from tests.connect.changes import brief
from tests.connect.postgres import PASSWORD, Postgres
from tests.connect.shop import Shop, line_of
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

NOTES = "create table notes (id int primary key, note text); insert into notes values (1, 'a'), (2, 'b')"


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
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
    monkeypatch.setattr(capture, "CATALOG_S", 0.2)
    monkeypatch.setattr(capture, "IDLE_S", 0.2)
    monkeypatch.setattr(stopped_tables, "RETRY_S", 1)


@pytest.fixture
def shop(postgres, broker):
    return Shop(postgres, broker)


def wait(shop, condition):
    return until(
        lambda: shop.source.result() if shop.source.done() else condition(), 60, lambda: str(shop.status)
    )


def is_stopped(shop, words, table="public.notes"):
    wait(shop, lambda: words in shop.status.stopped_tables.get(table, ""))


def orders_go_on(shop):
    shop.sql("insert into orders select count(*) from orders")
    shop.agrees()


def is_repaired(shop):
    shop.agrees("notes")
    wait(shop, lambda: not shop.status.stopped_tables)


def test_keyless_table_under_a_pattern_stays_writable_and_stops_no_other(shop):
    shop.sql("create table notes (id int); insert into notes values (1), (2)")
    with shop.streaming("*"):
        is_stopped(shop, "no replica identity")
        shop.sql("delete from notes where id = 1")
        orders_go_on(shop)
        shop.sql("alter table notes add primary key (id)")
        is_repaired(shop)
        shop.sql("alter table notes drop constraint notes_pkey")
        is_stopped(shop, "no replica identity")
        shop.sql("update notes set id = 3")
        orders_go_on(shop)
        shop.sql("alter table notes add primary key (id)")
        is_repaired(shop)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("fault", "words", "remedy"),
    [
        ("revoke select on notes from {}", "may not read", "grant select on notes to {}"),
        ("alter table notes enable row level security", "row-level security", "alter user {} bypassrls"),
        ("alter publication p drop table notes", "lacks changes", "alter publication p add table notes"),
        ("alter table notes set schema s", "there is no table", "alter table s.notes set schema public"),
    ],
)
def test_named_table_that_becomes_unfit_is_stopped_across_a_restart_and_repaired(shop, fault, words, remedy):
    shop.sql(f"{NOTES}; create schema s; create publication p for table orders, notes")
    shop.sql(f"create user {shop.name} replication password %s", PASSWORD)
    shop.sql(f"grant select on orders, notes to {shop.name}")
    options = {"user": shop.name, "publication": "p"}
    with shop.streaming("orders", "notes", **options):
        shop.sql(fault.format(shop.name))
        is_stopped(shop, words)
        shop.sql("set search_path = public, s; delete from notes where id = 1")
        orders_go_on(shop)
    with shop.streaming("orders", "notes", **options):
        is_stopped(shop, words)
        shop.sql(remedy.format(shop.name))
        is_repaired(shop)


def test_table_whose_topic_refuses_a_row_is_stopped_and_repaired(shop):
    topic = f"{shop.name}.public.notes"
    create_topic(shop.connection(), topic, 1, {"max.message.bytes": "10000"}, validate_only=False)
    shop.sql(NOTES)
    with shop.streaming("orders", "notes"):
        shop.sql("insert into notes values (3, repeat('x', 20000)); delete from notes where id = 1")
        is_stopped(shop, "too large")
        orders_go_on(shop)
        alter_topic(shop.connection(), topic, {"max.message.bytes": "100000"}, [])
        is_repaired(shop)


@pytest.mark.nightly
def test_table_whose_topic_may_no_longer_be_written_is_stopped_and_repaired(shop):
    account, topic = Account(shop.name, "A long password 4 the runner"), f"topic:{shop.name}.public"
    rights = {f"topic:connect.{shop.name}.position": ["create", "produce", "consume"]}
    rights |= {f"transactional-id:connect.{shop.name}": ["produce"], f"{topic}.*": ["create", "consume"]}
    shop.sql(NOTES)
    with admin_of(shop.broker) as admin:
        admin.put_user(account.user, account.password)
        admin.create_role(shop.name, rights | {f"{topic}.orders": ["produce"]})
        admin.create_role(f"{shop.name}-notes", {f"{topic}.notes": ["produce"]})
        for role in (shop.name, f"{shop.name}-notes"):
            admin.grant(role, f"user:{account.user}")
        with shop.streaming("*", account=account):
            admin.revoke(f"{shop.name}-notes", f"user:{account.user}")
            shop.sql("insert into orders values (0); delete from notes where id = 1")
            is_stopped(shop, "may not write")
            orders_go_on(shop)
            admin.grant(f"{shop.name}-notes", f"user:{account.user}")
            is_repaired(shop)


@pytest.mark.nightly
def test_new_table_does_not_take_the_topic_of_a_followed_one(shop):
    shop.sql("create table a_b (id int primary key)")
    with shop.streaming("*"):
        shop.sql('create table "a b" (id int primary key); insert into "a b" values (1)')
        is_stopped(shop, "collides", "public.a b")
        shop.sql("insert into a_b values (2)")
        shop.agrees("a_b")


@pytest.mark.nightly
def test_without_snapshots_a_refused_row_loses_nothing_and_a_gap_needs_a_label(shop):
    topic = f"{shop.name}.public.notes"
    create_topic(shop.connection(), topic, 1, {"max.message.bytes": "10000"}, validate_only=False)
    shop.sql(f"{NOTES}; create publication p for all tables")
    options = {"snapshot": "never", "publication": "p"}
    with shop.streaming("*", **options) as source:
        shop.sql("insert into notes values (3, repeat('x', 20000))")
        assert "too large" in line_of(source)
    alter_topic(shop.connection(), topic, {"max.message.bytes": "100000"}, [])
    with shop.streaming("*", **options):
        assert [op for op, _ in brief(shop.read(3, "notes"))] == ["c"]
        shop.sql("alter table notes drop constraint notes_pkey; insert into notes values (4)")
        is_stopped(shop, "no replica identity")
        orders_go_on(shop)
        shop.sql("alter table notes add primary key (id)")
        is_stopped(shop, "`resnapshot`")
        orders_go_on(shop)
    with shop.streaming("*", resnapshot={"notes": 1}, **options):
        is_repaired(shop)


@pytest.fixture
def warnings(monkeypatch):
    lines = []
    for module in (capture, tables, unfollowed_changes):
        monkeypatch.setattr(module, "_log", SimpleNamespace(warning=lines.append, info=lambda *_, **__: None))
    return lines


def operations(shop, last, table):
    return [each and (each[0], each[1] and each[1]["id"]) for each in brief(shop.read(last, table))]


@pytest.mark.nightly_variants
@pytest.mark.parametrize("published", ["all tables", "tables in schema public"])
@pytest.mark.parametrize("is_down", [False, True])
def test_first_changes_of_new_and_departed_tables_arrive(shop, monkeypatch, warnings, published, is_down):
    def migrate():
        shop.sql(f"{NOTES}; update notes set note = 'c' where id = 1; insert into notes values (3)")
        shop.sql(NOTES.replace("notes", "brief") + "; drop table brief")
        shop.sql(NOTES.replace("notes", "moved") + "; alter table moved set schema s")
        shop.sql(NOTES.replace("notes", "draft") + "; alter table draft rename to final")
        shop.sql("insert into orders values (1); drop table orders")

    monkeypatch.setattr(capture, "CATALOG_S", 1000)
    shop.sql(f"create schema s; create publication p for {published}")
    with shop.streaming("*", publication="p", snapshot="never"):
        if not is_down:
            migrate()
            shop.read(1)
    if is_down:
        migrate()
    with shop.streaming("*", publication="p", snapshot="never"):
        assert operations(shop, 1, "orders") == [("c", 1)]
        assert operations(shop, 3, "notes") == [("c", 1), ("c", 2), ("u", 1), ("c", 3)]
        for table in ("brief", "moved", "final"):
            assert operations(shop, 2, table) == [("c", 1), ("c", 2)]
        assert not late_tables(shop, warnings)


def late_tables(shop, warnings):
    return {line.split()[3] for line in warnings if "may lack" in line}


@pytest.mark.nightly
@pytest.mark.parametrize("snapshot", ["initial", "chunked"])
def test_new_departed_and_replaced_tables_beside_snapshots(shop, warnings, snapshot):
    shop.sql("create publication p for all tables")
    with shop.streaming("*", publication="p", snapshot=snapshot):
        shop.sql(NOTES.replace("notes", "brief") + f"; drop table brief; {NOTES}")
        shop.agrees("notes")
        assert operations(shop, 2, "brief") == [("c", 1), ("c", 2)]
        shop.sql(f"drop table notes; {NOTES}; delete from notes where id = 1")
        shop.agrees("notes")
    assert any("public.brief was dropped or renamed" in line for line in warnings)


@pytest.mark.nightly
def test_departed_partition_of_an_excluded_table_is_not_written(shop, warnings):
    shop.sql("create publication p for all tables")
    shop.sql("create table secrets (id int primary key) partition by list (id)")
    with shop.streaming("*", publication="p", exclude_tables=["secrets"]):
        shop.sql(
            "create table part partition of secrets default; "
            "insert into secrets values (1); drop table secrets"
        )
        orders_go_on(shop)
    assert any("public.part" in line and "are missing" in line for line in warnings)
    with admin_of(shop.broker) as admin:
        assert f"{shop.name}.public.part" not in str(admin.topics())


@pytest.mark.nightly_variants
@pytest.mark.parametrize("options", [{}, {"publication": "p"}], ids=["published late", "selected late"])
def test_without_snapshots_the_source_names_a_table_whose_first_changes_it_lacks(shop, warnings, options):
    shop.sql("create schema s; create publication p for all tables")
    with shop.streaming("*", snapshot="never", **options):
        shop.sql(f"set search_path = s; {NOTES}")
        orders_go_on(shop)
        shop.sql("alter table s.notes set schema public; create table unused (id int primary key)")
        wait(shop, lambda: late_tables(shop, warnings))
        shop.sql("insert into notes values (3)")
        assert operations(shop, 3, "notes") == [("c", 3)]
        assert late_tables(shop, warnings) == {"public.notes"}
    with shop.streaming("*", snapshot="never", **options):
        has_doubt(shop, "may lack the changes")


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    "rest",
    [
        "alter table counts alter n type int using n + 1",
        "alter table counts set unlogged; update counts set n = 7; alter table counts set logged",
    ],
)
def test_rewrite_in_the_transaction_of_a_truncate_gets_a_snapshot(shop, rest):
    shop.sql("create table counts (id int primary key, n int); create publication p for all tables")
    with shop.streaming("counts", publication="p"):
        shop.sql(f"truncate counts; insert into counts values (1, 1); {rest}")
        shop.agrees("counts")


def has_doubt(shop, words, table="public.notes"):
    wait(shop, lambda: words in " ".join(shop.status.doubts.get(table, ())))


@pytest.mark.nightly_variants
@pytest.mark.parametrize("rest", ["", "insert into events values (2)"])
def test_partition_that_is_truncated_again_in_the_transaction_of_its_table_gets_a_snapshot(shop, rest):
    shop.sql("create table events (id int primary key) partition by list (id)")
    shop.sql("create table part partition of events default")
    with shop.streaming("events"):
        shop.sql(f"truncate events; insert into events values (1); truncate part; {rest}")
        shop.sql("insert into events values (3)")
        shop.read(3, "events")
        shop.agrees("events")


@pytest.mark.nightly
def test_without_snapshots_the_source_names_the_rows_of_an_earlier_table_in_a_topic(shop, warnings):
    shop.sql("create publication p for all tables")
    options = {"snapshot": "never", "publication": "p"}
    with shop.streaming("*", **options):
        shop.sql(NOTES)
        shop.read(2, "notes")
        shop.sql("drop table notes")
        orders_go_on(shop)
    shop.stream("orders", **options)
    shop.sql("create table notes (id int primary key)")
    with shop.streaming("*", **options):
        has_doubt(shop, "from before the source followed")
    with shop.streaming("*", resnapshot={"notes": 1}, **options):
        shop.agrees("notes")


@pytest.mark.nightly
def test_snapshot_that_may_not_truncate_names_the_rows_without_a_key_that_it_repeats(shop):
    shop.sql("create table notes (id int); alter table notes replica identity full")
    shop.sql("insert into notes values (1)")
    with shop.streaming("notes", skip_truncates=True):
        shop.sql("alter table notes alter id type bigint")
        has_doubt(shop, "`skip_truncates`")
    with shop.streaming("notes", resnapshot={"notes": 1}):
        shop.agrees("notes")
        wait(shop, lambda: "skip_truncates" not in str(shop.status.doubts))


@pytest.mark.nightly
def test_generated_column_that_the_catalog_never_showed_reveals_no_masked_field(postgres_18, broker):
    shop = Shop(postgres_18, broker)
    shop.sql("create table people (id int primary key, profile jsonb)")
    transforms = [{"type": "MaskField", "config": {"fields": ["note"]}}]
    shop.stream("*", transforms=transforms)
    shop.sql("alter table people add contact text generated always as (profile ->> 'note') stored")
    shop.sql("""insert into people values (1, '{"note": "private"}')""")
    shop.sql("drop table people")
    with shop.streaming("*", transforms=transforms):
        assert "private" not in str(shop.read(1, "people"))


@pytest.mark.nightly
@pytest.mark.parametrize("migration", ["drop table people", "alter table people drop contact"])
def test_generated_column_that_is_gone_reveals_no_masked_field_of_a_document(postgres_18, broker, migration):
    shop = Shop(postgres_18, broker)
    contact = "contact text generated always as (profile ->> 'note') stored"
    shop.sql(f"create table people (id int primary key, profile jsonb, {contact})")
    transforms = [{"type": "MaskField", "config": {"fields": ["note"]}}]
    shop.stream("*", transforms=transforms)
    shop.sql("""insert into people values (1, '{"note": "private"}')""")
    shop.sql(migration)
    with shop.streaming("*", transforms=transforms):
        assert "private" not in str(shop.read(1, "people"))


def published(shop):
    return {name for (name,) in shop.sql("select tablename from pg_publication_tables")}


@contextmanager
def locked(shop, table):
    """As by VACUUM, but until the block ends."""
    with closing(shop.postgres.connect(shop.name)) as connection:
        connection.cursor().execute(f"begin; lock {table} in share update exclusive mode")
        yield


@contextmanager
def index_being_built(shop, table):
    """CREATE INDEX CONCURRENTLY reads the table's rows until the block ends, and must then succeed."""
    shop.sql(
        "create function gated(n int) returns int immutable language plpgsql as 'begin "
        "while exists (select from pg_locks where locktype = ''advisory'' and objid = 7) loop "
        "perform pg_sleep(0.05); end loop; return n; end'"
    )
    with ThreadPoolExecutor(1) as pool, closing(shop.postgres.connect(shop.name)) as gate:
        gate.cursor().execute("select pg_advisory_lock(7)")
        building = pool.submit(shop.sql, f"create index concurrently on {table} (gated(id))")
        until(lambda: shop.sql("select 1 from pg_stat_activity where wait_event = 'PgSleep'"))
        yield
    building.result()


@pytest.mark.parametrize("server", ["postgres", "postgres_18"])
def test_new_table_is_published_while_an_index_of_another_is_built(request, broker, server):
    shop = Shop(request.getfixturevalue(server), broker)
    with shop.streaming("*"):
        orders_go_on(shop)
        with index_being_built(shop, "orders"):
            shop.sql(NOTES)
            wait(shop, lambda: published(shop) == {"orders", "notes"})
        shop.agrees("notes")
        orders_go_on(shop)
    assert "r" not in {value["op"] for _, value in shop.read(1)}


@pytest.mark.parametrize("is_first_run", [False, True])
def test_new_table_whose_index_is_being_built_waits_alone(shop, is_first_run):
    if not is_first_run:
        shop.stream("*")
    shop.sql(NOTES)
    with ExitStack() as migration:
        migration.enter_context(index_being_built(shop, "notes"))
        with shop.streaming("*"):
            is_stopped(shop, "locked")
            orders_go_on(shop)
            shop.sql("insert into notes values (3, 'c')")
            migration.close()
            is_repaired(shop)


def test_source_whose_only_table_is_locked_tries_again(shop):
    with ExitStack() as vacuum:
        vacuum.enter_context(locked(shop, "orders"))
        with shop.running():
            wait(shop, lambda: shop.status.state == "retrying")
            vacuum.close()
            wait(shop, lambda: shop.status.state == "streaming")
            orders_go_on(shop)


def test_locked_table_leaves_the_publication_later_and_holds_up_no_other(shop):
    shop.sql(NOTES)
    shop.stream("*")
    with ExitStack() as vacuum:
        vacuum.enter_context(locked(shop, "notes"))
        with shop.running("orders"):
            orders_go_on(shop)
            assert published(shop) == {"orders", "notes"}
            vacuum.close()
            wait(shop, lambda: published(shop) == {"orders"})


@pytest.fixture(scope="module")
def vacuuming_postgres():
    settings = {"autovacuum_naptime": 1, "autovacuum_max_workers": 10, "deadlock_timeout": "500ms"}
    with Postgres(autovacuum="on", **settings) as server:
        yield server


@pytest.fixture
def vacuumed_shop(vacuuming_postgres, broker):
    """Its tables belong to the user `shop.name`, who is no superuser."""
    shop = Shop(vacuuming_postgres, broker)
    shop.sql(f"create user {shop.name} replication password %s", PASSWORD)
    shop.sql(f"{NOTES}; grant create on database {shop.name} to {shop.name}")
    shop.sql(f"alter table orders owner to {shop.name}; alter table notes owner to {shop.name}")
    yield shop
    shop.sql("drop table notes")  # This ends its autovacuum.


def begin_endless_autovacuum(shop):
    """The function of a new index sleeps when autovacuum calls it."""
    shop.sql(
        "create function endless(n int) returns int immutable language plpgsql as 'begin "
        "perform pg_sleep(600) from pg_stat_activity where pid = pg_backend_pid() and usesysid is null; "
        "return n; end'; create index on notes (endless(id));"
        "alter table notes set (autovacuum_analyze_threshold = 0)"
    )
    sleeping = "select 1 from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"
    until(lambda: shop.sql(sleeping))


@pytest.mark.parametrize("publication", [{}, {"publication": "named"}])
def test_table_is_published_during_its_autovacuum(vacuumed_shop, publication):
    shop = vacuumed_shop
    begin_endless_autovacuum(shop)
    with shop.streaming("*", user=shop.name, **publication):
        shop.agrees("notes")


def test_table_that_has_lost_its_key_is_withdrawn_during_its_autovacuum(vacuumed_shop):
    shop = vacuumed_shop
    shop.stream("*", user=shop.name)
    shop.sql("alter table notes drop constraint notes_pkey")
    begin_endless_autovacuum(shop)
    with shop.streaming("*", user=shop.name):
        wait(shop, lambda: published(shop) == {"orders"})
        shop.sql("update notes set note = 'c'")


@pytest.mark.parametrize("build_s", [0, 0.3], ids=["the source finds the deadlock", "the source times out"])
def test_index_build_that_gets_the_lock_after_an_autovacuum_does_not_fail(vacuumed_shop, build_s):
    shop = vacuumed_shop
    shop.sql(
        "create publication late; create function slow(n int) returns int immutable language plpgsql "
        f"as 'begin perform pg_sleep({build_s}); return n; end'"
    )
    begin_endless_autovacuum(shop)
    settings = section(shop.postgres.source_config(shop.name, ["notes"]), PostgresSettings)
    with closing(Database(settings)) as database, ThreadPoolExecutor(1) as pool:
        table, ask, builds = database.table("public.notes"), database.ask, []

        def ask_after_index_build(statement, *parameters):
            if "alter publication" in statement and not builds:
                builds.append(pool.submit(shop.sql, "create index concurrently on notes (slow(id))"))
                until(lambda: builds[0].done() or shop.sql("select 1 from pg_locks where not granted"))
                time.sleep(0.25)  # Half of `deadlock_timeout`: the build begins while the source waits.
            return ask(statement, *parameters)

        database.ask = ask_after_index_build
        with suppress(LockNotAvailable):
            database.publish_table("late", table, is_listed=False)
        builds[0].result()


@pytest.mark.parametrize("content", ["tables in schema public", "table orders where (id > 5), notes"])
def test_own_publication_with_a_schema_or_a_filter_is_made_equal_to_the_tables(shop, content):
    shop.sql(f"{NOTES}; create publication {shop.slot} for {content}")
    with shop.streaming("orders"):
        orders_go_on(shop)
    assert published(shop) == {"orders"}


def test_statement_for_the_owner_of_a_new_table_locks_no_other(shop):
    shop.sql(f"create user {shop.name} replication password %s", PASSWORD)
    shop.sql(f"{NOTES}; grant select on orders, notes to {shop.name}")
    shop.follow_advice("may not publish", "orders", user=shop.name)
    shop.stream("orders", user=shop.name)
    statement = shop.refusal("orders", "notes", user=shop.name).partition(" run: ")[2]
    with locked(shop, "orders"):
        shop.sql(f"set lock_timeout = '1s'; {statement}")
    with shop.streaming("orders", "notes", user=shop.name):
        shop.agrees("notes")


@pytest.mark.parametrize(("held", "other"), [("notes", "orders"), ("orders", "notes")])
def test_snapshot_that_waits_for_one_table_of_a_migration_locks_no_other(shop, monkeypatch, held, other):
    shop.sql(NOTES)
    with closing(shop.postgres.connect(shop.name)) as connection:
        migration, create_slot = connection.cursor(), Database.create_slot

        def begin_migration_after_slot(database, name, *, for_snapshot=False):
            made = create_slot(database, name, for_snapshot=for_snapshot)
            if for_snapshot:  # The slot would wait for an earlier migration.
                monkeypatch.setattr(Database, "create_slot", create_slot)
                migration.execute(f"begin; alter table {held} add state text")
            return made

        monkeypatch.setattr(Database, "create_slot", begin_migration_after_slot)
        with shop.running("*"):
            wait(shop, lambda: shop.status.waits_for)
            migration.execute(f"lock {other} nowait; alter table {other} add state text; commit")
            shop.agrees("notes")
            orders_go_on(shop)
