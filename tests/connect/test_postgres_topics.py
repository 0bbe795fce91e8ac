"""A replay of a source's topic gives the table, or the source says why not: with changed forms, masks and
topics, on a real PostgreSQL and a real broker."""

import os
import re
import secrets
import signal
from contextlib import closing, contextmanager

import pytest
from confluent_kafka import TopicPartition

from rivven_client.admin import rest
from rivven_client.admin.topics import add_partitions, alter_topic, create_topic, delete_topic
from rivven_connect.config import SourceEntry, section
from rivven_connect.postgres import capture, stopped_tables
from rivven_connect.postgres.dry_run import check_source
from rivven_connect.postgres.topic_states import TopicMasks, TopicStates
from tests.conformance.client import Client
from tests.connect.postgres import Postgres
from tests.connect.shop import Shop, ShopWithAdminApi, line_of
from tests.features.transforms.runners import CommittedReader, Runner
from tests.shipped.connection import Account
from tests.shipped.earlier import EIGHTH_RELEASE, SEVENTH_RELEASE, program_of
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

ROWS = "insert into orders values (1, 'a'), (2, 'b')"
NOTES = "create table notes (id int primary key)"


@pytest.fixture(scope="module")
def postgres():
    with Postgres(max_replication_slots=100) as server:
        yield server


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"auto.create.topics.enable": False, "num.partitions": 1, "log.retention.ms": -1}
    settings["delete.topic.grace.ms"] = 3_600_000
    with PlainLoginBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as started:
        yield started


@pytest.fixture(scope="module")
def admin(broker):
    with admin_of(broker) as admin:
        yield admin


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(capture, "CATALOG_S", 0.2)
    monkeypatch.setattr(capture, "IDLE_S", 0.2)
    monkeypatch.setattr(stopped_tables, "RETRY_S", 1)


@pytest.fixture
def shop(postgres, broker):
    shop = ShopWithAdminApi(postgres, broker)
    shop.topic = f"{shop.name}.public.orders"
    shop.sql(ROWS)
    return shop


def wait(shop, condition):
    until(lambda: shop.source.result() if shop.source.done() else condition(), 60, lambda: str(shop.status))


def doubts(shop):
    return " ".join(shop.status.doubts.get("public.orders", ()))


def has_doubt(shop, words):
    wait(shop, lambda: words in doubts(shop))


def has_no_doubt(shop):
    wait(shop, lambda: shop.status.state == "streaming" and not doubts(shop))


def operations(records):
    return "".join(value["op"] for _, value in records if value)


def settled(shop, first=100):
    """The operations in the topic but for its own rows, once the source has acted on the present catalog."""
    for number in range(first, first + 3):
        shop.sql("insert into orders (id) values (%s)", number)
        records = shop.read(number)
        seen = shop.status.lsn
        shop.sql("select pg_logical_emit_message(true, '', '')")
        wait(shop, lambda: shop.status.lsn > seen)  # noqa: B023
    return operations([(key, value) for key, value in records if key["id"] < 100])


def warnings(shop, admin):
    block = {"connector": "postgres-cdc", "config": shop.postgres.source_config(shop.name, ["orders"])}
    results = check_source(shop.name, section(block, SourceEntry), admin)
    return " ".join(text for result, text in results if result != "ok")


def trim(shop):
    client = shop.connection().admin()
    for future in client.delete_records([TopicPartition(shop.topic, 0, -1)]).values():
        future.result()


@contextmanager
def broker_mask(admin, shop, topic=None, **config):
    rule = {"name": shop.name, "topics": [topic or shop.topic], "type": "MaskField"}
    admin.add_data_rules([rule | {"config": {"fields": ["note"], **config}}])
    try:
        yield
    finally:
        admin.remove_data_rules([shop.name])


def source_mask(tmp_path, secret, **config):
    (file := tmp_path / secret).write_text(secret * 32)
    file.chmod(0o600)
    return [{"type": "MaskField", "config": {"fields": ["id"], "token_key": f"file:{file}", **config}}]


def live_keys(shop):
    with CommittedReader(shop.broker.connection(), shop.topic) as reader:
        until(lambda: reader.values() is not None and reader.messages)
        last = {message.key(): message.value() for message in reader.messages}
    return {key for key, value in last.items() if value}


def test_new_mask_secret_or_domain_of_a_key_replaces_the_old_keys(shop, tmp_path):
    shop.stream()
    seen = live_keys(shop)
    for options in ({"secret": "a"}, {"secret": "b"}, {"secret": "b", "token_domain": "other"}):
        with shop.streaming(transforms=source_mask(tmp_path, **options)):
            wait(shop, lambda: len(keys := live_keys(shop)) == 2 and not keys & seen)  # noqa: B023
        seen |= live_keys(shop)
    with shop.streaming():
        shop.agrees()


@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    ("migration", "at"),
    [
        (["alter table orders alter at type timestamp(6)"], 1_000_000),
        (["alter table orders alter at type timestamptz"], "1970-01-01T00:00:01.000000Z"),
        (["alter table orders drop at", "alter table orders add at timestamp(3)"], None),
    ],
)
def test_new_form_of_a_column_leads_to_a_snapshot(shop, migration, at):
    shop.sql("alter table orders add at timestamp(3) default '1970-01-01 00:00:01'")
    with shop.streaming():
        for statement in migration:
            shop.sql(f"set timezone = 'UTC'; {statement}")
        shop.agrees(rows=[{"id": 1, "note": "a", "at": at}, {"id": 2, "note": "b", "at": at}])


@pytest.mark.nightly
def test_changes_that_keep_all_forms_and_keys_lead_to_no_snapshot_and_no_doubt(shop, tmp_path):
    shop.sql("alter table orders add code varchar(5), add price numeric(5, 2), add old int")
    shop.stream()
    shop.sql("alter table orders alter code type text, alter price type numeric(9, 2), drop old, add new int")
    with shop.streaming(transforms=source_mask(tmp_path, "a", fields=["note"])):
        assert settled(shop) == "rr"
        assert not doubts(shop)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("migration", "words"),
    [("rename note to remark", "under another name"), ("add paid int default 7", "lack the default")],
)
def test_column_that_older_records_lack_is_named_until_a_snapshot(shop, admin, migration, words):
    with shop.streaming():
        shop.sql(f"alter table orders {migration}")
        assert settled(shop) == "rr"
        has_doubt(shop, words)
    assert words in warnings(shop, admin)
    with shop.streaming(resnapshot={"orders": 1}):
        shop.agrees()
        has_no_doubt(shop)


def test_deleted_topic_is_filled_anew_whether_the_source_runs_or_rests(shop):
    shop.stream()
    delete_topic(shop.connection(), shop.topic)
    with shop.streaming():
        shop.agrees()
        delete_topic(shop.connection(), shop.topic)
        shop.agrees()
        has_no_doubt(shop)


@pytest.mark.nightly
def test_restored_topic_gets_a_snapshot_only_if_it_has_missed_changes(shop, admin):
    shop.stream()
    admin.delete_topic(shop.topic)
    (first,) = [each["id"] for each in admin.deleted_topics() if each["topic"] == shop.topic]
    admin.restore_topic(shop.topic)
    with shop.streaming():
        assert settled(shop) == "rr"
    admin.delete_topic(shop.topic)
    shop.sql("delete from orders where id = 1")
    with shop.streaming():
        shop.agrees()
    admin.delete_topic(shop.topic)
    admin.restore_topic(shop.topic, topic_id=first)
    with shop.streaming():
        shop.agrees()


def test_topic_that_expires_or_has_lost_records_is_no_complete_memory(shop, admin):
    assert "create the topic with cleanup.policy=compact" in warnings(shop, admin)
    create_topic(shop.connection(), shop.topic, 1, {"retention.ms": "604800000"}, validate_only=False)
    assert "expires (retention.ms=604800000)" in warnings(shop, admin)
    with shop.streaming():
        has_doubt(shop, "set cleanup.policy=compact, or retention.ms=-1")
        alter_topic(shop.connection(), shop.topic, {"retention.ms": "-1"}, [])
        has_no_doubt(shop)
        trim(shop)
        has_doubt(shop, "has lost records")
    with shop.streaming(resnapshot={"orders": 1}):
        has_doubt(shop, "could not delete")
        assert "has lost records" not in doubts(shop)
    assert "could not delete" in warnings(shop, admin)


@pytest.mark.nightly
def test_added_partitions_are_named_until_the_topic_is_replaced(shop):
    with shop.streaming():
        add_partitions(shop.connection(), shop.topic, 2)
        has_doubt(shop, "more partitions")
    with shop.streaming(resnapshot={"orders": 1}):
        has_doubt(shop, "more partitions")
        delete_topic(shop.connection(), shop.topic)
        shop.agrees()
        has_no_doubt(shop)


def test_new_detection_that_may_mask_keys_is_named_until_the_topic_is_replaced(shop, admin):
    config = {"patterns": ["email"], "actions": [{"type": "mask", "severity": "high"}]}
    rule = {"name": shop.name, "topics": [shop.topic], "type": "DetectPii", "config": config}
    with shop.streaming():
        has_no_doubt(shop)
        admin.add_data_rules([rule])
        has_doubt(shop, "that it detects")
    with shop.streaming(resnapshot={"orders": 1}):
        has_doubt(shop, "that it detects")
        delete_topic(shop.connection(), shop.topic)
        shop.agrees()
        has_no_doubt(shop)


@pytest.mark.nightly
def test_mask_of_all_fields_with_clear_keys_beside_detection_stops_no_table(shop, admin):
    detection = {"patterns": ["email"], "actions": [{"type": "mask", "severity": "high"}]}
    mask = {"except": [], "when": "write", "key": "clear"}
    shop.stream()
    admin.add_data_rules(
        [
            {"name": f"{shop.name}-{kind}", "topics": [shop.topic], "type": kind, "config": config}
            for kind, config in (("DetectPii", detection), ("MaskField", mask))
        ]
    )
    with shop.streaming():
        has_doubt(shop, "that it detects")
        assert not shop.status.stopped_tables


@pytest.mark.nightly
def test_new_detection_beside_an_unchanged_mask_of_keys_stops_no_table(shop, admin):
    config = {"patterns": ["email"], "actions": [{"type": "mask", "severity": "high"}]}
    rule = {"name": f"{shop.name}-pii", "topics": [shop.topic], "type": "DetectPii", "config": config}
    with broker_mask(admin, shop, when="write"), shop.streaming():
        admin.add_data_rules([rule])
        has_doubt(shop, "that it detects")
        assert not shop.status.stopped_tables


@pytest.mark.nightly
def test_snapshot_finds_a_mask_of_keys_that_is_newer_than_its_last_answer(shop, admin, monkeypatch):
    shop.stream()
    monkeypatch.setattr(TopicStates, "recent_masks", lambda _, topics: dict.fromkeys(topics, TopicMasks("")))
    with broker_mask(admin, shop, when="write"):
        assert "`key: clear`" in shop.refusal(resnapshot={"orders": 1})


def test_runner_without_the_admin_api_says_that_it_cannot_know_the_masks(postgres, broker):
    shop = Shop(postgres, broker)
    with shop.streaming():
        has_doubt(shop, "cannot tell whether the broker masks the keys")


def runner_of(shop, directory, **options):
    block = {"connector": "postgres-cdc", "config": shop.postgres.source_config(shop.name, ["orders"])}
    return Runner(shop.broker, directory, sources={shop.name: block}, **options)


@pytest.mark.nightly
def test_source_in_a_real_runner_notices_a_new_mask_on_keys(shop, admin, tmp_path):
    with runner_of(shop, tmp_path) as runner:
        runner.says("the source streams")
        with broker_mask(admin, shop, when="write"):
            runner.says("`key: clear`")


@pytest.mark.nightly
def test_source_that_learns_of_its_mask_by_an_upgrade_goes_on_without_a_snapshot(shop, admin, tmp_path):
    with broker_mask(admin, shop, when="write"):
        with runner_of(shop, tmp_path / "before", program=program_of(EIGHTH_RELEASE, tmp_path)) as runner:
            runner.says("the source streams")
            runner.stop()
        shop.released()
        shop.sql("insert into orders values (3, 'c')")
        reader = CommittedReader(shop.broker.connection(), shop.topic)
        with runner_of(shop, tmp_path / "after") as runner, reader:
            runner.until(lambda: len(reader.values()) >= 3)
    assert "snapshot" not in runner.logged()


def test_new_mask_of_the_broker_on_keys_stops_only_its_table_until_it_is_removed(shop, admin):
    shop.sql(NOTES)
    with shop.streaming("orders", "notes"):
        with broker_mask(admin, shop, when="write"):
            shop.sql("update orders set note = 'c' where id = 2; delete from orders where id = 1")
            wait(shop, lambda: "`key: clear`" in shop.status.stopped_tables.get("public.orders", ""))
            shop.sql("insert into notes values (1)")
            shop.agrees("notes")
        wait(shop, lambda: live_keys(shop) == {b'{"id":2}'} and not shop.status.stopped_tables)


@pytest.mark.nightly
@pytest.mark.parametrize("change", ["secret", "domain"])
def test_other_tokens_of_the_broker_stop_the_table_until_its_topic_is_replaced(shop, admin, change):
    with broker_mask(admin, shop, when="write"):
        shop.stream()
        tokens = live_keys(shop)
        with shop.streaming(resnapshot={"orders": 1}) as source:
            has_doubt(shop, "stores its keys as tokens")
            with CommittedReader(shop.broker.connection(), shop.topic) as reader:
                until(lambda: len(reader.values()) >= 4)
            assert {message.key() for message in reader.messages} == tokens, "no deletion is invented"
            if change == "secret":
                rest.rotate_secret(admin.api, "mask-token")
            else:
                config = {"fields": ["note"], "when": "write", "token_domain": "other"}
                rule = {"name": shop.name, "topics": [shop.topic], "type": "MaskField", "config": config}
                admin.add_data_rules([rule])
            assert f"delete the topic {shop.topic}" in line_of(source)
        shop.released()
        delete_topic(shop.connection(), shop.topic)
        with shop.streaming():
            wait(shop, lambda: len(live_keys(shop) - tokens) == 2)
            has_no_doubt(shop)


@pytest.fixture
def account(shop, admin):
    """A runner that may not unmask."""
    account = Account(shop.name, "A long password 4 the runner")
    topics = (f"topic:connect.{shop.name}.position", f"topic:{shop.name}.*")
    rights = {topic: ["create", "produce", "consume"] for topic in topics}
    admin.put_user(account.user, account.password)
    admin.create_role(shop.name, rights | {f"transactional-id:connect.{shop.name}": ["produce"]})
    admin.grant(shop.name, f"user:{account.user}")
    return account


@pytest.mark.parametrize("more", [{}, {"patterns": [{"name": "email"}]}], ids=["fields", "patterns"])
def test_source_runs_under_a_mask_that_changes_neither_keys_nor_position(shop, admin, account, more):
    with broker_mask(admin, shop, "*", key="clear", fields=["id", "note"], **more):
        with shop.streaming(account=account):
            has_doubt(shop, "DESCRIBE_CONFIGS")
            assert "masked" not in doubts(shop)
        shop.sql("delete from orders where id = 1")
        with shop.streaming(account=account, resnapshot={"orders": 1}):
            assert operations(shop.agrees()) == "rrdr"


def test_source_stops_if_a_mask_with_clear_keys_changes_its_position_or_withholds(shop, admin, account):
    with shop.streaming(account=account):
        shop.agrees()
    position = f"connect.{shop.name}.position"
    with broker_mask(admin, shop, position, key="clear", fields=["lsn"]):
        assert f"reads {position} masked" in shop.refusal(account=account)
    with Client(shop.broker.connection()) as client:
        client.produced(shop.topic, b'{"note": no JSON')
    with broker_mask(admin, shop, key="clear"):
        assert f"reads {shop.topic} masked" in shop.refusal(account=account, resnapshot={"orders": 1})


def test_source_does_not_read_its_own_topics_masked(shop, admin, account):
    with shop.streaming(account=account):
        has_doubt(shop, "DESCRIBE_CONFIGS")
    shop.sql("delete from orders where id = 1")
    for topic in (f"connect.{shop.name}.position", shop.topic):
        with broker_mask(admin, shop, topic):
            line = shop.refusal(account=account, resnapshot={"orders": 1})
        assert f"reads {topic} masked" in line and "`unmask`" in line
    with shop.streaming(account=account):
        assert operations(shop.agrees()) == "rrdr"


@pytest.mark.nightly
def test_mask_on_write_of_the_position_stops_the_source_before_it_makes_a_slot(shop, admin):
    with broker_mask(admin, shop, f"connect.{shop.name}.position", when="write"):
        assert "a mask on write changes the records" in shop.refusal()
        delete_topic(shop.connection(), f"connect.{shop.name}.position")
    assert not shop.sql("select from pg_replication_slots where slot_name = %s", shop.slot)
    shop.stream()


def start_over_in_another_database(shop):
    """Returns a database that lacks the row 2."""
    restored = Shop(shop.postgres, shop.broker)
    restored.sql("insert into orders values (1, 'a')")
    shop.sql("select pg_drop_replication_slot(%s)", shop.slot)
    delete_topic(shop.connection(), f"connect.{shop.name}.position")
    return restored


def test_source_that_starts_over_under_another_database_name_deletes_the_lost_rows(shop):
    shop.stream()
    restored = start_over_in_another_database(shop)
    with shop.running(database=restored.name):
        shop.agrees(rows=restored.rows("orders"))


@pytest.mark.nightly
def test_rows_in_a_topic_that_may_be_shared_are_named_and_not_deleted(shop):
    options = {"topic_prefix": shop.name}
    shop.stream(**options)
    options["database"] = start_over_in_another_database(shop).name
    with shop.running(**options):
        has_doubt(shop, "may be another source's; if they are not, give public.orders a new label")
    with shop.running(resnapshot={"orders": 1}, **options):
        has_doubt(shop, "may be another source's; if they are not, delete the topic")
    assert len(live_keys(shop)) == 2


@pytest.mark.nightly
def test_without_snapshots_a_rewrite_or_new_topic_is_named_and_a_new_mask_stops_the_table(shop, tmp_path):
    with shop.streaming(snapshot="never"):
        shop.sql("alter table orders alter note type text using upper(note)")
        has_doubt(shop, "it was rewritten")
        delete_topic(shop.connection(), shop.topic)
        has_doubt(shop, "was replaced")
        shop.sql("update orders set note = 'c' where id = 1")
        shop.read(1)
    options = {"snapshot": "never", "transforms": source_mask(tmp_path, "a")}
    assert "the masks of its key have changed" in shop.refusal(**options)
    with shop.streaming(resnapshot={"orders": 1}, **options):
        has_no_doubt(shop)
        assert len(live_keys(shop)) == 2


@pytest.mark.nightly
def test_position_of_0_7_0_opens_with_snapshots_only_of_changed_tables(shop, tmp_path):
    others = ("emptied", "retyped", "masked")
    shop.sql("create table emptied (id int primary key); insert into emptied values (1)")
    shop.sql("create table retyped (id int primary key, at time(3)); insert into retyped values (1, '0:0:1')")
    shop.sql("create table masked (mail text primary key); insert into masked values ('a')")
    config = shop.postgres.source_config(shop.name, ["orders", *others])
    block = {"connector": "postgres-cdc", "config": config}
    released = program_of(SEVENTH_RELEASE, tmp_path)
    with Runner(shop.broker, tmp_path / "before", program=released, sources={shop.name: block}) as runner:
        runner.until(lambda: "the source streams" in runner.logged())
        runner.stop()
    shop.released()
    delete_topic(shop.connection(), f"{shop.name}.public.emptied")
    shop.sql("alter table retyped alter at type time(6)")
    with shop.streaming("orders", *others, transforms=source_mask(tmp_path, "a", fields=["mail"])):
        shop.agrees("emptied")
        shop.agrees("retyped", rows=[{"id": 1, "at": 1_000_000}])
        shop.agrees("masked", rows=[{"mail": "****"}])
        assert settled(shop) == "rr"


LACKED = "lack large values"


def store_large_note(shop):
    shop.sql("alter table orders add state text")
    shop.sql("update orders set note = %s where id = 1", secrets.token_hex(5000))


def advised_statement(line):
    return re.search(r"ALTER TABLE \S+ REPLICA IDENTITY FULL", line)[0]


@pytest.mark.parametrize("change", ["state = 'paid'", "id = 7"])
def test_record_without_an_unchanged_large_value_is_reported_until_the_remedy(shop, admin, change):
    store_large_note(shop)
    with shop.streaming():
        settled(shop)
        assert not doubts(shop)  # The topic keeps every record, and each is whole.
        shop.sql(f"update orders set {change} where id = 1")
        has_doubt(shop, LACKED)
        settled(shop, 200)
    assert "__debezium_unavailable_value" in str(shop.read(200))
    shop.sql(advised_statement(warnings(shop, admin)))
    assert LACKED in warnings(shop, admin)
    with shop.streaming(resnapshot={"orders": "whole"}):
        shop.sql("update orders set state = 'sent'")
        shop.agrees()
        settled(shop, 300)
        has_no_doubt(shop)
    assert not warnings(shop, admin)


def test_remedy_for_large_values_keeps_a_key_that_is_only_a_replica_identity(shop):
    shop.sql(
        "alter table orders drop constraint orders_pkey; create unique index by_id on orders (id);"
        "alter table orders replica identity using index by_id"
    )
    store_large_note(shop)
    with shop.streaming():
        shop.sql("update orders set state = 'paid'")
        has_doubt(shop, "make its key a primary key")


def test_killed_runner_leaves_no_slot_of_a_snapshot_that_waits(shop, tmp_path):
    shop.stream()
    shop.sql(NOTES)
    config = shop.postgres.source_config(shop.name, ["orders", "notes"])
    runner = Runner(
        shop.broker, tmp_path, sources={shop.name: {"connector": "postgres-cdc", "config": config}}
    )
    temporary = "select 1 from pg_replication_slots where temporary and database = %s"
    with closing(shop.postgres.connect(shop.name)) as application:
        application.cursor().execute("begin; insert into orders values (3, 'open')")
        with runner:
            runner.says("before it can take a snapshot")
            assert shop.sql(temporary, shop.name)
            os.kill(runner.children(shop.name)[-1], signal.SIGKILL)
        until(lambda: not shop.sql(temporary, shop.name), 60)
