"""A real primary and its standbys: after a promotion the topic gives the table, or the source stops."""

import random
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from threading import Event

import psycopg2
import pytest

from rivven_client.admin.topics import delete_topic
from rivven_connect.postgres import capture, database, hosts
from tests.connect.postgres import Postgres
from tests.connect.shop import Shop, line_of, ordered, rebuilt
from tests.features.transforms.runners import Runner
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.earlier import FOURTH_RELEASE, program_of
from tests.shipped.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]

BEHIND = "was promoted before it had all that the source has read"


class Servers:
    """A shop whose database has standbys. `shop.postgres` is the primary."""

    def __init__(self, stack, broker):
        self._stack = stack
        self.shop = Shop(stack.enter_context(Postgres(version_18=True)), broker)
        self.hosts = [self.shop.postgres.host]

    def standby(self, *, syncs=True):
        standby = self._stack.enter_context(Postgres(version_18=True, standby_of=self.shop.postgres))
        if syncs:
            standby.configure(hot_standby_feedback="on", sync_replication_slots="on")
        self.hosts.append(standby.host)
        return standby

    def wait_for(self, *standbys):
        self.shop.postgres.configure(synchronized_standby_slots=", ".join(each.name for each in standbys))

    def synced(self, standby):
        def has_slot():
            self.shop.sql("select txid_current(), pg_log_standby_snapshot()")
            standby.execute("select pg_reload_conf()")  # It wakes the worker, which naps for up to 30 s.
            ready = "select 1 from pg_replication_slots where slot_name = %s and synced and not temporary"
            return standby.execute(ready, [self.shop.slot])

        until(has_slot, 120, lambda: standby.log.read_text()[-2000:])

    def caught_up(self, standby):
        ((end,),) = self.shop.sql("select pg_current_wal_flush_lsn()")
        until(lambda: standby.execute("select pg_last_wal_replay_lsn() >= %s", [end])[0][0])

    def cut_off(self, standby):
        standby.configure(primary_conninfo="")
        until(lambda: not standby.execute("table pg_stat_wal_receiver"))

    def fail_over(self, standby, *followers):
        self.shop.postgres.stop(signal.SIGQUIT)
        self.promote(standby, *followers)

    def promote(self, standby, *followers):
        standby.promote()
        self.shop.postgres = standby
        for each in followers:
            standby.execute("select pg_create_physical_replication_slot(%s, true)", [each.name])
            each.configure(primary_conninfo=standby.conninfo())
        self.wait_for(*followers)

    def switch_over(self, standby):
        """Stop the primary cleanly, promote `standby`, and start the former primary as its standby."""
        former = self.shop.postgres
        former.configure(primary_conninfo=standby.conninfo(), primary_slot_name=former.name)
        former.configure(hot_standby_feedback="on", sync_replication_slots="on")
        former.stop()
        self.promote(standby)
        standby.execute("select pg_create_physical_replication_slot(%s, true)", [former.name])
        (former.data / "standby.signal").touch()
        former.start()
        self.wait_for(former)

    def runner(self, directory, **more):
        config = self.shop.postgres.source_config(self.shop.name, ["orders"], host=self.hosts)
        source = {"connector": "postgres-cdc", "config": config | more.pop("config", {})}
        return Runner(self.shop.broker, directory, sources={self.shop.name: source}, **more)

    def agree(self, why):
        """Wait until the topic gives the table, and return its records."""
        with self.shop.changes() as changes:
            until(lambda: ordered(rebuilt(changes.read())) == ordered(self.shop.rows("orders")), 120, why)
        return changes.records


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings={"num.partitions": 1}).unharmed() as up:
        yield up


@pytest.fixture
def servers(broker, monkeypatch):
    for module, name in ((capture, "CATALOG_S"), (capture, "IDLE_S"), (hosts, "LOOKOUT_S")):
        monkeypatch.setattr(module, name, 0.3)
    with ExitStack() as stack:
        yield Servers(stack, broker)


@contextmanager
def writing(shop):
    """Each transaction adds a row, counts up in the row 0, and may delete a row. It ends with its server."""
    done, choices = Event(), random.Random(1)
    statement = """
    update orders set note = note::int + 1 where id = 0;
    insert into orders select note::int, 'a' from orders where id = 0;
    delete from orders where id = %s"""

    def write(connection):
        with closing(connection), suppress(psycopg2.OperationalError, psycopg2.InterfaceError):
            while not done.wait(0.003):
                connection.cursor().execute(statement, [choices.randrange(1, 2000)])

    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(write, shop.postgres.connect(shop.name))
        try:
            yield
        finally:
            done.set()
        written.result(60)


def count_of(shop):
    return int(shop.sql("select note from orders where id = 0")[0][0])


def check(runner):
    words = ["connect", "--check", "--config", runner.config, "--command-config", runner.login]
    done = execute([RIVVEN, *words], timeout=120)
    return done.returncode, done.stdout + done.stderr


def test_cdc_topic_matches_the_table_after_each_of_three_postgres_failovers_under_writes(servers, tmp_path):
    shop = servers.shop
    shop.sql("insert into orders values (0, '0')")
    standbys = [servers.standby() for _ in range(3)]
    servers.wait_for(*standbys)
    with servers.runner(tmp_path) as runner:
        runner.says("the source streams")
        while standbys:
            goal = count_of(shop) + 200
            with writing(shop):
                for each in standbys:
                    servers.synced(each)
                code, said = check(runner)
                assert code == 0 and "the source will go on from its stored position" in said, said
                assert "the standby" not in said, said
                until(lambda: count_of(shop) > goal)  # noqa: B023
                shop.postgres.stop(signal.SIGQUIT)
            # Only the standby that has got furthest can lead the others.
            standbys.sort(key=lambda each: each.execute("select pg_last_wal_receive_lsn() - '0/0'"))
            servers.promote(standbys.pop(), *standbys)
            shop.sql("insert into orders values (%s)", -1 - len(standbys))
            records = servers.agree(runner.logged)
            counts = [int(value["after"]["note"]) for key, value in records if key == {"id": 0}]
            assert counts == list(range(count_of(shop) + 1))
        assert runner.logged().count("the source goes on after a failover") == 3
        assert runner.logged().count("the source takes a snapshot") == 1
        assert len(runner.children(shop.name)) == 1


def test_postgres_source_warns_of_its_slot_on_the_former_primary_after_a_switchover(servers, tmp_path):
    shop, former, standby = servers.shop, servers.shop.postgres, servers.standby()
    servers.wait_for(standby)
    with servers.runner(tmp_path) as runner:
        runner.says("the source streams")
        servers.synced(standby)
        servers.switch_over(standby)
        runner.says(f"the standby {former.host} has a slot {shop.slot} of its own")
        assert f"the standby {standby.host} has a slot" not in runner.logged()

        former.execute(re.search(r"on that standby, run: (SELECT .*?\))", runner.logged())[1])
        servers.synced(former)
        shop.sql("insert into orders values (1)")
        servers.agree(runner.logged)


def test_postgres_source_publishes_no_change_that_an_awaited_standby_lacks(servers):
    shop, standby = servers.shop, servers.standby()
    servers.wait_for(standby)
    with shop.streaming(host=servers.hosts):
        servers.synced(standby)
        shop.sql("insert into orders values (1)")
        shop.read(1)
        servers.cut_off(standby)
        shop.sql("insert into orders values (2)")
        until(lambda: standby.name in (shop.status.waits_for or ""))
        servers.fail_over(standby)
        shop.sql("insert into orders values (3)")
        assert [key["id"] for key, _ in shop.agrees()] == [1, 3]


def test_postgres_source_resumes_at_one_address_after_missing_two_failovers(servers):
    shop, first, second = servers.shop, servers.standby(), servers.standby()
    servers.wait_for(first, second)
    with shop.streaming():
        servers.synced(first)
        servers.synced(second)
    with shop.running(host=first.host):
        until(lambda: "is a standby" in (shop.status.reason or ""))
    for number, standbys in enumerate([(first, second), (second,)]):
        shop.sql("insert into orders values (%s)", number)
        shop.postgres.stop()
        servers.promote(*standbys)
        for each in standbys[1:]:
            servers.caught_up(each)
    with shop.streaming():
        assert [value["op"] for _, value in shop.agrees()] == ["c", "c"]


@pytest.mark.parametrize("published", ["a change", "a snapshot"])
def test_postgres_source_stops_when_the_promoted_standby_lacks_published_changes(servers, published):
    shop, standby = servers.shop, servers.standby()
    shop.sql("create table notes (id int primary key); create publication p for all tables")
    if published == "a snapshot":  # The stream then waits, and only the snapshot gets ahead.
        servers.wait_for(standby)
    options = {"host": servers.hosts, "publication": "p"}
    with shop.streaming(**options):
        servers.synced(standby)
    servers.caught_up(standby)
    servers.cut_off(standby)
    shop.sql("insert into orders values (1); insert into notes values (1)")
    tables = ["orders", "notes"] if published == "a snapshot" else ["orders"]
    with shop.running(*tables, **options):
        shop.read(1, tables[-1])
    servers.fail_over(standby)
    assert BEHIND in shop.refusal(*tables, **options)
    shop.sql("insert into orders select generate_series(2, 3000)")  # Its log passes the stored position.
    assert BEHIND in shop.refusal(*tables, **options)
    shop.sql("select pg_drop_replication_slot(%s)", shop.slot)
    delete_topic(shop.connection(), f"connect.{shop.name}.position")
    with shop.streaming(**options):
        shop.agrees()


def test_postgres_source_stops_on_an_unsynced_or_recreated_slot_after_failover(servers):
    shop, standby = servers.shop, servers.standby(syncs=False)
    servers.wait_for(standby)
    with shop.streaming(host=servers.hosts) as source:
        servers.caught_up(standby)
        servers.fail_over(standby)
        assert f"{standby.host} has no failover slot {shop.slot}" in line_of(source)
    shop.sql("insert into orders values (1)")
    shop.sql("select pg_create_logical_replication_slot(%s, 'pgoutput', failover => true)", shop.slot)
    assert "is ahead of the stored position" in shop.refusal(host=servers.hosts)


def test_postgres_source_never_reads_again_from_an_old_primary_that_is_still_up(servers):
    shop, old, standby = servers.shop, servers.shop.postgres, servers.standby()
    servers.wait_for(standby)
    with shop.streaming(host=servers.hosts) as source:
        servers.synced(standby)
        servers.promote(standby)
        assert f"{standby.host} and {old.host} are both primaries" in line_of(source)
    old.stop(signal.SIGQUIT)
    with shop.streaming(host=servers.hosts):
        shop.sql("insert into orders values (1)")
        shop.read(1)
    old.start().configure(synchronized_standby_slots="")
    old.execute("insert into orders select generate_series(100, 3000)", database=shop.name)
    with shop.streaming(host=servers.hosts):
        shop.sql("insert into orders values (2)")
        assert [key["id"] for key, _ in shop.agrees()] == [1, 2]
    standby.stop()
    assert f"{old.host} does not descend from that timeline" in shop.refusal(host=servers.hosts)


def test_postgres_source_leaves_a_frozen_primary_for_the_promoted_standby(servers, monkeypatch):
    monkeypatch.setattr(database, "ANSWER_S", 3)
    shop, old, standby = servers.shop, servers.shop.postgres, servers.standby()
    servers.wait_for(standby)
    with shop.streaming(host=servers.hosts) as source:
        servers.synced(standby)
        shop.sql("insert into orders values (1)")
        shop.read(1)
        with old.frozen():
            standby.execute("select pg_sleep(2)")  # The source asks for the catalog meanwhile, and waits.
            servers.promote(standby)
            shop.sql("insert into orders values (2)")
            assert len(servers.agree(lambda: source.done() and source.exception())) == 2


def test_postgres_source_skips_a_host_that_hangs_after_login(servers, monkeypatch):
    monkeypatch.setattr(database, "ANSWER_S", 3)
    shop, old, standby = servers.shop, servers.shop.postgres, servers.standby()
    servers.promote(standby)
    (holder := old.connect(shop.name)).cursor().execute("begin; lock pg_settings")
    with shop.running(host=servers.hosts), closing(holder):
        until(lambda: shop.status.state == "streaming")
        assert shop.status.host == standby.host


@pytest.mark.parametrize("fork", ["the same", "another"])
def test_postgres_source_stops_at_a_second_standby_promoted_to_the_same_timeline(servers, fork):
    shop, first, second = servers.shop, servers.standby(), servers.standby()
    with shop.streaming(host=servers.hosts):
        servers.synced(first)
        servers.synced(second)
    if fork == "another":
        servers.cut_off(second)
        shop.sql("create table other ()")
    shop.postgres.stop()
    servers.promote(first)
    with shop.streaming(host=servers.hosts):
        shop.sql("insert into orders values (1)")
        shop.read(1)
    servers.promote(second)
    shop.sql("insert into orders select generate_series(2, 3000)")
    assert "are both primaries" in shop.refusal(host=servers.hosts)
    first.stop()
    line = "lacks what the source has read" if fork == "the same" else "does not descend from that timeline"
    assert line in shop.refusal(host=servers.hosts)


def test_postgres_failover_check_names_each_setting_for_an_unprivileged_user(servers, tmp_path):
    shop, standby = servers.shop, servers.standby(syncs=False)
    shop.sql("create user reader replication password 'word'; grant select on orders to reader")
    shop.sql("create publication p for table orders")
    servers.caught_up(standby)
    config = {"user": "reader", "password": f"file:{tmp_path / 'word'}", "publication": "p"}
    (tmp_path / "word").write_text("word")
    runner = servers.runner(tmp_path / "runner", config=config)
    standby.configure(primary_slot_name="")
    alone = servers.runner(tmp_path / "alone", config=config | {"host": shop.postgres.host})
    for code, said in map(check, (runner, alone)):
        assert code == 0, said
        for name in ("synchronized_standby_slots", "hot_standby_feedback", "sync_replication_slots"):
            assert name in said
        assert "primary_slot_name" in said and "dbname in primary_conninfo" in said
    standby.configure(primary_slot_name=standby.name, hot_standby_feedback="on", sync_replication_slots="on")
    assert f"add {standby.name} to synchronized_standby_slots" in check(runner)[1]
    servers.wait_for(standby)
    with runner:
        servers.synced(standby)
        code, said = check(runner)
        assert code == 0 and "can go on after a failover" in said and "may stop" not in said, said
        shop.postgres.configure(synchronous_standby_names="*")
        runner.says("synchronous_standby_names lets the source count as a synchronous standby")
        shop.postgres.configure(synchronous_standby_names="")
        servers.fail_over(standby)
        shop.sql("insert into orders values (1)")
        servers.agree(runner.logged)


def test_postgres_slot_and_position_from_0_4_0_survive_a_failover_after_the_upgrade(servers, tmp_path):
    shop, standby = servers.shop, servers.standby()
    servers.wait_for(standby)
    shop.sql("insert into orders values (1)")
    released = {"program": program_of(FOURTH_RELEASE, tmp_path), "config": {"host": "127.0.0.1"}}
    with servers.runner(tmp_path / "old", **released) as runner:
        runner.says("the source streams")
        runner.stop()
    with shop.streaming(host=servers.hosts):
        servers.synced(standby)
        servers.caught_up(standby)
        servers.fail_over(standby)
        shop.sql("insert into orders values (2)")
        shop.read(2)
    shop.sql("insert into orders values (3)")
    with servers.runner(tmp_path / "again", config=released["config"]) as runner:
        assert [value["op"] for _, value in servers.agree(runner.logged)] == list("rcc")
