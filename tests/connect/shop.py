"""A database with a source that runs in a thread, without a runner."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from rivven_client.connection import Connection
from rivven_client.profile import Profile
from rivven_connect.config import SourceEntry, section
from rivven_connect.postgres.settings import SourceStopped
from rivven_connect.postgres.source import run
from rivven_connect.postgres.status import SourceStatus
from tests.connect.changes import Changes
from tests.connect.postgres import PASSWORD
from tests.shipped.waiting import until

ORDERS = "create table orders (id int primary key, note text)"


class Shop:
    """A database, and the source that has its name."""

    def __init__(self, postgres, broker, options=""):
        self.postgres, self.broker = postgres, broker
        self.name = postgres.new_database(options)
        self.slot = f"rivven_{self.name}"
        self.sql(ORDERS)

    def sql(self, statement, *parameters):
        return self.postgres.execute(statement, parameters or None, database=self.name)

    def connection(self, account=None):
        return Connection(Profile("test", self.broker.connection(account=account).librdkafka()))

    def changes(self, table="orders"):
        return Changes(self.broker, f"{self.name}.public.{table}")

    @contextmanager
    def running(self, *tables, transforms=(), account=None, **more):
        config = self.postgres.source_config(self.name, tables or ["orders"]) | more
        block = {"connector": "postgres-cdc", "config": config, "transforms": list(transforms)}
        stop, self.status = Event(), SourceStatus()
        with ThreadPoolExecutor(1) as pool:
            self.source = pool.submit(
                run, self.name, section(block, SourceEntry), self.connection(account), stop, self.status
            )
            try:
                yield self.source
            finally:
                stop.set()

    @contextmanager
    def streaming(self, *tables, **more):
        with self.running(*tables, **more) as source:
            active = (
                "select 1 from pg_replication_slots s join pg_stat_replication r on r.pid = s.active_pid "
            )
            active += "where slot_name = %s and state <> 'startup'"
            until(lambda: source.result() if source.done() else self.sql(active, self.slot))
            yield source
        self.released()

    def released(self):
        mine = "select 1 from pg_stat_activity where datname = %s and application_name = 'rivven-connect'"
        until(lambda: not self.sql(mine, self.name))

    def stream(self, *tables, **more):
        """Let the source start, and take its snapshots."""
        with self.streaming(*tables, **more):
            pass

    def refusal(self, *tables, **more):
        with self.running(*tables, **more) as source:
            return line_of(source)

    def stop_of(self, table):
        """Why the running source leaves out this table, once it does."""
        return until(
            lambda: self.source.result() if self.source.done() else self.status.stopped_tables.get(table)
        )

    def follow_advice(self, fault, *tables, **more):
        """Run the statement with which the source's line ends."""
        line = self.refusal(*tables, **more)
        assert fault in line
        self.sql(line.partition(" run: ")[2])

    def rows(self, table):
        return [row for (row,) in self.sql(f"select to_jsonb(t) from {table} t")]

    def agrees(self, table="orders", topic=None, rows=None):
        """Wait until the topic gives the table, and return its records."""
        expected = ordered(self.rows(table) if rows is None else rows)
        with Changes(self.broker, topic or f"{self.name}.public.{table}") as changes:
            until(
                lambda: (
                    self.source.result()
                    if self.source.done()
                    else ordered(rebuilt(changes.read())) == expected
                ),
                60,
                lambda: f"{ordered(rebuilt(changes.records))} is not {expected}: {self.status}",
            )
        return changes.records

    def read(self, number, table="orders"):
        """All records, up to the row with this id."""
        with self.changes(table) as changes:
            return changes.until(number, lambda: self.source.done() and self.source.exception())


class ShopWithAdminApi(Shop):
    def connection(self, account=None):
        settings = self.broker.connection(account=account).librdkafka()
        return Connection(Profile("test", settings, self.broker.admin_url()))


def line_of(source):
    stopped = source.exception(120)
    assert isinstance(stopped, SourceStopped), repr(stopped)
    assert "\n" not in str(stopped)
    assert PASSWORD not in str(stopped)
    return str(stopped)


def rebuilt(records):
    """The rows of a reader who keeps the last record of each key, or the values of rows without one."""
    keyed, keyless = {}, []
    for key, value in records:
        if value and value["op"] == "t":
            keyed, keyless = {}, []
        elif key is None:
            if value["before"] in keyless:
                keyless.remove(value["before"])
            keyless += filter(None, [value["after"]])
        else:
            keyed[json.dumps(key)] = value and value["after"]
    return [*filter(None, keyed.values()), *keyless]


def ordered(rows):
    """A column that was added later is missing from older records, and null in the table."""
    return sorted(
        sorted((name, repr(value)) for name, value in row.items() if value is not None) for row in rows
    )
