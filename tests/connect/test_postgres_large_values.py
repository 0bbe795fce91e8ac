"""A compacted topic keeps the large values that an update did not change, on a real PostgreSQL and broker."""

import json
import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from threading import Timer

import pytest
from psycopg2.errors import QueryCanceled

from rivven_client.admin.topics import alter_topic, create_topic
from rivven_connect.postgres import capture, new_tables, stopped_tables
from rivven_connect.postgres.topic_states import TopicStates
from rivven_connect.postgres.values import PLACEHOLDER
from tests.connect.postgres import PASSWORD, Postgres
from tests.connect.shop import ShopWithAdminApi, rebuilt
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

NOTE = secrets.token_hex(5000) + "\t'\\N %s\nü"
OTHER = secrets.token_hex(5000)
PAY = "update orders set state = 'paid'"


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"auto.create.topics.enable": False, "num.partitions": 1, "log.retention.ms": -1}
    with PlainLoginBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as started:
        yield started


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(capture, "CATALOG_S", 0.2)
    monkeypatch.setattr(capture, "IDLE_S", 0.2)
    monkeypatch.setattr(capture, "LOCKED_S", 0.05)
    monkeypatch.setattr(stopped_tables, "RETRY_S", 1)


@pytest.fixture
def shop(postgres, broker):
    shop = ShopWithAdminApi(postgres, broker)
    shop.topic = f"{shop.name}.public.orders"
    create_topic(shop.connection(), shop.topic, 1, {"cleanup.policy": "compact"}, validate_only=False)
    shop.sql("alter table orders add state text; insert into orders values (1, %s, 'new')", NOTE)
    return shop


def wait(shop, condition):
    until(lambda: shop.source.result() if shop.source.done() else condition(), 60, lambda: str(shop.status))


def operations(records):
    return "".join(value["op"] for _, value in records if value)


def new_rows(records):
    return [value["after"] for _, value in records if value and value["after"]]


def caught_up(shop, *statements, **settings):
    """The topic's records, once it has the table again after changes that the source has read late."""
    shop.stream(**settings)
    for statement in statements:
        shop.sql(statement)
    with shop.streaming(**settings):
        records = shop.agrees()
        wait(shop, lambda: not shop.status.doubts)
    return records


@contextmanager
def locked(shop):
    with closing(shop.postgres.connect(shop.name)) as migration, migration.cursor() as cursor:
        cursor.execute("begin; lock orders")
        yield cursor
        cursor.execute("commit")


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        ([PAY], "ru"),
        (["update orders set id = 7"], "rdc"),
        ([PAY, "update orders set id = 7", "update orders set id = 8"], "rudcdc"),
        ([PAY, "delete from orders", "insert into orders values (2)"], "rudc"),
        ([PAY, f"update orders set note = '{OTHER}'", "update orders set state = 'sent'"], "ruuu"),
        ([PAY, "update orders set note = null"], "ruu"),
        ([PAY, "alter table orders drop state; update orders set id = 7"], "rudc"),
    ],
    ids=["update", "new key", "new keys before the read", "deleted", "replaced", "emptied", "other column"],
)
def test_last_record_of_a_row_has_its_large_value_without_a_new_snapshot(shop, statements, expected):
    assert operations(caught_up(shop, *statements)) == expected


def test_large_value_outlasts_compaction(shop):
    eager = {"max.compaction.lag.ms": "500", "segment.ms": "500"}
    alter_topic(shop.connection(), shop.topic, eager, [], validate_only=False)
    numbers = iter(range(2, 10_000))

    def compacted():
        shop.sql("insert into orders values (%s)", number := next(numbers))
        rows = [row for row in new_rows(shop.read(number)) if row["id"] == 1]
        return len(rows) == 1 and rows

    with shop.streaming():
        shop.sql(PAY)
        assert until(compacted, 120) == [{"id": 1, "note": NOTE, "state": "paid"}]


@pytest.mark.parametrize(
    "table",
    [
        "(id int primary key, note text, state text) partition by range (id);"
        "create table rest partition of orders default",
        "(id int not null, note text, state text); create unique index by_id on orders (id);"
        "alter table orders replica identity using index by_id",
        """(id int, note text, state text, "5% '" text default 'a''%s\\', primary key ("5% '", id))""",
        "(id int, note text, state text, path ltree default 'a.b', primary key (path, id))",
        f"(id int, note text, state text, name text default '{OTHER[:2400]}', primary key (id, name))",
    ],
    ids=["partitions", "identity index", "odd key", "key of an extension's type", "large key"],
)
def test_row_is_found_by_every_kind_of_key(shop, table):
    shop.sql(f"create extension ltree; drop table orders; create table orders {table}")
    shop.sql("insert into orders values (1, %s), (2, %s)", NOTE, OTHER)
    assert operations(caught_up(shop, PAY)) == "rruu"


@pytest.mark.parametrize(
    "migration",
    [
        "alter table orders drop note",
        "alter table orders rename note to text",
        "alter table orders alter note type int using length(note)",
        "alter table orders drop constraint orders_pkey, add number int primary key default 5",
    ],
    ids=["dropped", "renamed", "retyped", "other key"],
)
def test_column_that_was_altered_before_the_read_brings_a_new_snapshot(shop, migration):
    assert operations(caught_up(shop, PAY, migration)).endswith("r")


def test_value_that_is_read_again_is_masked(shop):
    mask = {"type": "MaskField", "config": {"fields": ["note"]}}
    with shop.streaming(transforms=[mask]):
        shop.sql(PAY)
        records = shop.agrees(rows=[{"id": 1, "note": "****", "state": "paid"}])
    assert operations(records) == "ru" and NOTE[:20] not in json.dumps(records)


def test_masked_column_that_takes_the_name_of_a_large_one_is_not_read_in_its_place(shop):
    shop.sql("alter table orders add ssn text default '078-05-1120'")
    masks = [{"type": "MaskField", "config": {"fields": ["ssn"]}}]
    shop.stream(transforms=masks)
    shop.sql(PAY)
    with locked(shop) as migration, shop.streaming(transforms=masks):
        wait(shop, lambda: shop.status.waits_for)
        migration.execute("alter table orders drop note; alter table orders rename ssn to note; commit")
        assert "ssn" in str(shop.source.exception(60))
    with shop.streaming(transforms=[{"type": "MaskField", "config": {"fields": ["note"]}}]):
        records = shop.agrees(rows=[{"id": 1, "note": "****", "state": "paid"}])
    assert "078-05-1120" not in json.dumps(records)


@pytest.mark.parametrize("narrowed", ["(id, state)", "where (id > 5)"], ids=["column list", "row filter"])
def test_publication_that_was_narrowed_for_a_while_loses_no_large_value(shop, narrowed):
    narrow = f"alter publication {shop.slot} set table orders {narrowed}"
    assert new_rows(caught_up(shop, narrow, PAY, "update orders set id = 7"))[-1]["note"] == NOTE


@pytest.mark.parametrize("restarts", [False, True], ids=["goes on", "stopped meanwhile"])
def test_source_waits_for_a_locked_table_and_holds_up_no_migration(shop, monkeypatch, restarts):
    monkeypatch.setattr(capture, "SPLIT_S", 0.1)
    shop.stream()
    shop.sql(f"insert into orders values (2); {PAY} where id = 1; insert into orders values (3)")
    with locked(shop) as migration, shop.streaming():
        wait(shop, lambda: shop.status.waits_for == "a lock on public.orders")
        assert operations(shop.read(2)) == "rc"
        migration.execute("create index on orders (state)")
        if not restarts:
            migration.execute("commit")
            shop.agrees()
            wait(shop, lambda: shop.status.waits_for is None)
    with shop.streaming():
        assert operations(shop.agrees()) == "rcuc"


def test_value_is_not_read_before_other_sessions_see_its_change(shop, monkeypatch):
    """A commit is streamed while it still waits for its standby, and the table has the old key until then."""
    waited = []
    monkeypatch.setattr(new_tables, "sleep", waited.append)
    monkeypatch.setattr(new_tables, "_VISIBLE_S", 600)
    shop.sql(f"alter database {shop.name} set synchronous_commit = local")
    with shop.streaming(), closing(shop.postgres.connect(shop.name)) as application:
        shop.postgres.configure(synchronous_standby_names="absent")
        with ThreadPoolExecutor(1) as pool:
            try:
                until(lambda: commit_waits(shop.postgres))
                change = "set synchronous_commit = on; update orders set id = 7"
                pool.submit(application.cursor().execute, change)
                wait(shop, lambda: waited)
            finally:
                shop.postgres.configure(synchronous_standby_names="")
        assert operations(shop.agrees()) == "rdc"


def commit_waits(postgres):
    """Whether the server's processes have learnt of the synchronous standby."""
    with closing(postgres.connect()) as probe, probe.cursor() as cursor:
        timer = Timer(0.5, probe.cancel)
        timer.start()
        with suppress(QueryCanceled):
            cursor.execute("select pg_logical_emit_message(true, '', '')")
        timer.join()
        return any("synchronous replication" in notice for notice in probe.notices)


def test_other_topic_gets_the_placeholder_and_a_snapshot_once_it_is_compacted(shop):
    alter_topic(shop.connection(), shop.topic, {"cleanup.policy": "delete"}, [], validate_only=False)
    with shop.streaming():
        shop.sql(PAY)
        shop.agrees(rows=[{"id": 1, "note": PLACEHOLDER, "state": "paid"}])
        wait(shop, lambda: "make the topic compacted" in str(shop.status.doubts))
        alter_topic(shop.connection(), shop.topic, {"cleanup.policy": "compact"}, [], validate_only=False)
        assert operations(shop.agrees()) == "rur"
        wait(shop, lambda: not shop.status.doubts)


def test_runner_that_may_not_read_the_topics_settings_keeps_large_values(shop, monkeypatch):
    monkeypatch.setattr(TopicStates, "_settings", lambda *_: {})
    with shop.streaming():
        shop.sql(PAY)
        assert operations(shop.agrees()) == "ru"


def test_user_without_select_is_told_what_the_topic_lacks(shop):
    shop.sql(f"create user {shop.name} replication password %s", PASSWORD)
    shop.sql("create publication given for table orders")
    with shop.streaming(user=shop.name, snapshot="never", publication="given"):
        shop.sql(PAY)
        wait(shop, lambda: "give it SELECT" in str(shop.status.doubts))
        shop.sql(f"grant select on orders to {shop.name}; update orders set state = 'sent'")
        assert rebuilt(shop.agrees())[0]["note"] == NOTE
