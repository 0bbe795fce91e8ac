"""The steps: an application's writes and migrations, and what an operator does to source, topics and servers.

Most histories have only some `THEMES`, so that those meet often, and one fault does not hide the others.
"""

from dataclasses import replace
from math import inf

from tests.generated.driver import step
from tests.generated.source.comparison import Operator
from tests.generated.source.model import (
    EXPIRED,
    NEW_COLUMN,
    READS_MASKED,
    TOPIC_DELETED,
    TOPIC_USED,
    UNFIT,
    Cause,
    Layout,
    Mask,
    Table,
)
from tests.generated.source.site import SOURCE

THEMES = (
    "types",
    "columns",
    "keys",
    "tables",
    "unfit tables",
    "rewrites",
    "publication",
    "masks",
    "rules",
    "expiry",
    "deleted topics",
    "starting over",
    "outages",
)
COMPACTED, EXPIRING = "people", "orders"
"""The operator makes these tables' topics. A compacted one takes no TRUNCATE and no row without a key."""
NAMES = (EXPIRING, "refunds", "Order Lines", "zoll.ö", 'odd"%')
EVERYTHING = "everything"
"""A publication FOR ALL TABLES."""

TYPES = {
    "at": ["timestamp(3)", "timestamp(6)", "timestamp(0)", "timestamp", "timestamptz", "date"],
    "opens": ["time(3)", "time(6)", "time(0)"],
    "amount": ["numeric(8,2)", "numeric(12,2)", "numeric(12,4)", "numeric", "int", "bigint"],
}
"""Some changes among these rewrite the rows. Others change only the unit or the form of the values."""
_STARTING_TYPES = 2


class SourceHistory(Operator):
    def __init__(self, site, config, themes, *, hurried):
        super().__init__(site, config, hurried=hurried)
        self.themes = themes
        self.labels = ["calm", "glad"]

    def begin(self):
        self.note(f"{self.config} with {', '.join(self.themes)}")
        self.site.open(self.prefix)
        compacted = {"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0"}
        self.site.create_topic(f"{self.prefix}.public.{COMPACTED}", 3, compacted)
        self.site.create_topic(f"{self.prefix}.public.{EXPIRING}", 1, {"retention.ms": "604800000"})
        self.sql("create type mood as enum ('calm', 'glad')")
        if "publication" in self.config:
            self.sql(f"create publication {EVERYTHING} for all tables with (publish_via_partition_root)")
        for name in (COMPACTED, EXPIRING, self.pick(NAMES[1:])):
            self.create(name, rows=0 if self.never else 4)
        self.start()
        self.site.runner.says("the source streams")
        for topic in self.topics.values():
            topic.causes.clear()
        self.settle(self.touch)

    def finish(self):
        self.settle(self.touch)
        assert self.verdicts["equal"] > self.verdicts["excused"], self.verdicts
        assert not any("Traceback" in line for line in self.site.log()), self.site.runner.logged()

    def about(self, theme):
        self.require(theme in self.themes)

    def fit(self, *, compacted=True):
        """The tables that may be updated and migrated."""
        tables = [table for table in self.tables.values() if not table.repair]
        return [table for table in tables if compacted or table.name != COMPACTED]

    def free_name(self):
        return self.pick(name for name in NAMES if name not in self.tables)

    def insert(self, table, into=None, zone=None):
        n = next(self.clock)
        zone = self.random.randrange(3) if zone is None else zone
        values = f"{n}, {n}, {n}, {zone}, 'user{n}@example.com', {n}.25, '{self.pick(self.labels)}'"
        columns = f"n, written, {table.number}, zone, email, amount, mood"
        return f"insert into {into or table.sql} ({columns}) values ({values})"

    def change(self, table):
        now = next(self.clock)
        update = f"update {table.sql} set written = {now}"
        some = f"where n % 3 = {self.random.randrange(3)}"
        if table.repair or self.chance(0.3):
            return self.insert(table)
        return self.pick(
            [
                f"{update}, note = 'v{now}' {some}",
                f"{update}, zone = {now % 3} {some}",
                f"{update}, {table.number} = -{table.number}::int {some}",
                f"{update}, email = 'x' || email {some}",
                f"delete from {table.sql} {some}",
                f"delete from {table.sql} where n = (select min(n) from {table.sql})",
            ]
        )

    def touch(self, table):
        self.sql(self.insert(table))

    def create(self, name, rows, unfit=None):
        """The table has its key and its first rows from the start, as one transaction makes it."""
        part = f"part{next(self.clock)}"
        columns = {"n": "int not null", "written": "int", "k": "int", "zone": "int", "email": "text"}
        columns |= {"note": "text default 'a'", "mood": "mood"}
        columns |= {column: self.pick(kinds[:_STARTING_TYPES]) for column, kinds in TYPES.items()}
        columns["at"] += " default '2026-03-29 01:02:03.456789'"
        columns["opens"] += " default '09:30:00.123456'"
        table = Table(name, part, not unfit and self.chance(0.3), [Layout({each: each for each in columns})])
        listed = ", ".join(f"{column} {kind}" for column, kind in columns.items())
        statements = [f"create table {table.sql} ({listed})"]
        if table.partitioned:
            statements[0] += " partition by list (zone)"
            statements.append(f"create table {part} partition of {table.sql} for values in (0)")
            statements.append(f"create table {part}_rest partition of {table.sql} for values in (1, 2)")
        if unfit:
            statements.append(unfit(table))
        else:
            statements.append(self.new_key(table))
            if not table.partitioned and self.chance(0.3):
                statements.append(f"alter table {table.sql} replica identity full")
        self.adopt(table)
        if unfit:
            self.cause(name, UNFIT)
        if (
            unfit or "publication" not in self.config
        ):  # PostgreSQL streams nothing from before it is published.
            self.needs_snapshot(name)
        self.sql("; ".join([*statements, *(self.insert(table) for _ in range(rows))]))

    def adopt(self, table):
        """Gives a table the topic of its name."""
        topic = self.topic_of(table.name)
        if topic.used:
            self.inherit(table.name)
        self.tables[table.name], topic.used = table, True

    def inherit(self, name):
        """The table's next snapshot is its first, but its topic has records."""
        self.needs_snapshot(name)
        if any(cause.reason is TOPIC_DELETED for cause in self.topics[name].causes):
            self.empty_follower(name)
        if "topic_prefix" in self.config:
            self.cause(name, TOPIC_USED)

    def empty_follower(self, name):
        """Without the table's position and its topic, no source can know that a sink has rows of it."""
        self.note(f"the follower of {name} is emptied")
        self.site.follow(self.topics[name].name)

    def new_key(self, table):
        alter = f"alter table {table.sql}"
        keys = [[table.number], ["n"], ["n", table.number], ["email"], ["email"]]
        if not table.partitioned and table.name != COMPACTED:
            keys.append([])
        drop = f"{alter} drop constraint {table.part}_key; " if table.key else ""
        table.key = self.pick(keys) + ["zone"] * table.partitioned
        if not table.key:
            return f"{drop}{alter} replica identity full"
        return f"{drop}{alter} add constraint {table.part}_key primary key ({', '.join(table.key)})"

    @step(4)
    def write(self):
        for _ in range(self.random.randint(1, 3)):
            tables = [self.pick(self.tables.values()) for _ in range(self.random.randint(1, 3))]
            self.sql("; ".join(map(self.change, tables)))

    @step(0.7)
    def compare(self):
        self.settle(self.touch)

    @step(2)
    def retype(self):
        self.about("types")
        table, column = self.pick(self.fit()), self.pick(TYPES)
        self.needs_snapshot(table.name)
        self.sql(f"alter table {table.sql} alter {column} type {self.pick(TYPES[column])}")

    @step(0.5)
    def rename_label(self):
        self.about("types")
        for name in self.tables:
            self.needs_snapshot(name)
        self.labels.append(f"mood{next(self.clock)}")
        self.sql(f"alter type mood rename value '{self.labels.pop(0)}' to '{self.labels[-1]}'")

    @step(2)
    def alter_column(self):
        self.about("columns")
        table, new = self.pick(self.fit()), f"c{next(self.clock)}"
        alter = f"alter table {table.sql}"
        added = [column for column in table.columns if column.startswith("c")]
        self.needs_snapshot(table.name)
        self.cause(table.name, NEW_COLUMN)
        if not added or self.chance(0.4):
            self.sql(f"{alter} add {new} int {self.pick(['', 'default 7', 'default random() * 100'])}")
            table.alter_column(next(self.clock), None, new)
            self.sql(f"update {table.sql} set written = {next(self.clock)}, {new} = n where n % 2 = 0")
        elif self.chance(0.5):
            self.sql(f"{alter} rename {added[0]} to {new}")
            table.alter_column(next(self.clock), added[0], new)
        else:
            self.sql(f"{alter} drop {added[0]}")
            table.alter_column(next(self.clock), added[0], None)

    @step(2)
    def alter_key(self):
        self.about("keys")
        table = self.pick(self.fit())
        alter, old, new = f"alter table {table.sql}", table.number, f"k{next(self.clock)}"
        self.needs_snapshot(table.name)
        match self.pick(["other columns", "rename", "retype", "new column"]):
            case "other columns":
                self.sql(self.new_key(table))
            case "rename":
                self.cause(table.name, NEW_COLUMN)
                self.sql(f"{alter} rename {old} to {new}")
                table.alter_column(next(self.clock), old, new)
                table.number = new
            case "retype":
                kind = self.pick(["bigint", "text"])
                self.sql(f"{alter} alter {old} type {kind} using {old}::{kind}")
            case "new column":
                table.alter_column(next(self.clock), None, new)
                fill = f"update {table.sql} set written = {next(self.clock)}, {new} = n + 100000"
                self.sql(f"{alter} add {new} int; {fill}")
                table.number = new
                self.sql(f"{self.new_key(table)}; {alter} drop {old}")
                table.alter_column(next(self.clock), old, None)

    @step(1.5)
    def create_table(self):
        self.about("tables")
        self.create(self.free_name(), rows=self.random.randrange(4))

    @step(0.7)
    def drop_table(self):
        self.about("tables")
        table = self.pick(table for table in self.tables.values() if table.name != COMPACTED)
        self.sql(f"drop table {table.sql}")
        del self.tables[table.name]
        self.forget(table.name, UNFIT)
        if self.chance(0.5):
            self.create(table.name, rows=2)

    @step(0.7)
    def rename_table(self):
        self.about("tables")
        old = self.pick(self.fit(compacted=False))
        new = replace(old, name=self.free_name(), followed=False)
        self.adopt(new)
        self.needs_snapshot(new.name)
        del self.tables[old.name]
        self.sql(f"alter table {old.sql} rename to {new.sql}")

    @step(1)
    def create_unfit_table(self):
        self.about("unfit tables")

        def unfit(table):
            alter, key = f"alter table {table.sql}", self.new_key(table)
            if table.key and self.chance(0.3):
                table.repair = f"{alter} drop constraint {table.part}_key; {key}"
                return f"{key} deferrable"
            if self.chance(0.5):
                table.repair = f"{alter} set logged"
                return f"{key}; {alter} set unlogged"
            table.repair = key
            return f"{alter} replica identity default"

        self.create(self.free_name(), rows=2, unfit=unfit)

    @step(1)
    def lose_identity(self):
        self.about("unfit tables")
        table = self.pick(table for table in self.fit() if not table.partitioned)
        self.cause(table.name, UNFIT)
        self.needs_snapshot(table.name)
        table.repair = f"alter table {table.sql} replica identity {'default' if table.key else 'full'}"
        table.followed = False
        self.sql(f"alter table {table.sql} replica identity nothing")

    @step(1)
    def repair_table(self):
        self.repair(self.pick(table for table in self.tables.values() if table.repair))

    @step(3)
    def rewrite(self):
        """Each of these gives the table a new file. Some keep its rows, and only TRUNCATE is streamed."""
        self.about("rewrites")
        table = self.pick(self.fit())
        rewrite = f"alter table {table.sql} alter note type text using note || '{next(self.clock)}'"
        statements = [rewrite, f"vacuum full {table.sql}"]
        if table.name != COMPACTED:
            refill = f"truncate {table.sql}; {self.insert(table)}"
            statements += [refill, f"{refill}; {rewrite}"]
        if table.partitioned:
            alter = f"alter table {table.part}"
            statements.append(f"truncate {table.part}")
            statements.append(f"{alter} set unlogged; {self.change(table)}; {alter} set logged")
        self.needs_snapshot(table.name)
        self.sql(self.pick(statements))

    @step(1)
    def detach_partition(self):
        self.about("rewrites")
        table = self.pick(table for table in self.fit() if table.partitioned)
        self.needs_snapshot(table.name)
        self.sql(f"alter table {table.sql} detach partition {table.part}")
        self.sql(self.insert(table, table.part, zone=0))
        self.sql(f"alter table {table.sql} attach partition {table.part} for values in (0)")

    @step(1)
    def alter_publication(self):
        """With `snapshot: never` the source stops for this, which tests/connect shows."""
        self.about("publication")
        self.require(not self.never and "publication" not in self.config)
        table, alter = (
            self.pick(each for each in self.fit() if each.followed),
            f"alter publication rivven_{SOURCE}",
        )
        if self.chance(0.5):  # One transaction, or the source would put the table back first.
            self.sql(f"{alter} drop table {table.sql}; {self.change(table)}; {alter} add table {table.sql}")
        else:
            self.sql(f"{alter} set (publish = 'insert')")
            self.sql(self.change(table))
            self.sql(f"{alter} set (publish = 'insert, update, delete, truncate')")

    @step(2)
    def change_mask(self):
        self.about("masks")
        self.stop()
        old = self.masks[-1]
        old.until = now = next(self.clock)
        if old.fields and self.chance(0.5):
            other_key = "clear" if old.key == "token" else "token"
            changed = self.pick([{"secret": now}, {"domain": f"domain{now}"}, {"key": other_key}])
            new = replace(old, until=inf, **changed)
        else:
            new = Mask(self.pick({(), ("email",), ("note",), ("email", "note")} - {old.fields}))
        self.note(str(new))
        self.masks.append(new)
        for name in self.tables:  # A key of text may hold a document, in which any mask can apply.
            self.needs_snapshot(name)
        if self.chance(0.7):
            self.start()

    @step(1)
    def mask_on_read(self):
        self.about("rules")
        self.require("mask_on_read" not in self.taken)
        topics = self.pick(["*", f"{self.prefix}.*"])
        self.note(f"the broker masks email in {topics}, and the runner may not unmask")
        rule = {"name": "addresses", "topics": [topics], "type": "MaskField", "config": {"fields": ["email"]}}
        self.read_mask = Cause(READS_MASKED, next(self.clock), self.site.first_line)
        self.site.add_rule(rule)

    @step(2)
    def expire(self):
        self.about("expiry")
        existing = [topic for topic in self.topics.values() if topic.exists]
        topic = self.pick(topic for topic in existing if self.site.retention(topic.name))
        self.note(f"the records of {topic.name} expire")
        self.cause(topic.table, EXPIRED)
        self.site.expire(topic.name)

    @step(1)
    def delete_topic(self):
        self.about("deleted topics")
        topic = self.pick(topic for topic in self.topics.values() if topic.exists)
        self.note(f"{topic.name} is deleted")
        self.cause(topic.table, TOPIC_DELETED)
        self.needs_snapshot(topic.table)
        topic.exists = False
        self.site.delete_topic(topic.name)
        if topic.table not in self.tables or not self.tables[topic.table].followed:
            self.empty_follower(topic.table)

    @step(1)
    def resnapshot(self):
        """The snapshot replaces the deletion, which the source has not sent."""
        table = self.pick(self.fit())
        self.ask_for_snapshot(table.name)
        self.sql(f"delete from {table.sql} where n = (select min(n) from {table.sql})")
        self.start()

    @step(1)
    def start_over(self):
        self.about("starting over")
        self.require(not self.never)
        self.settle(self.touch)  # The position's topic exists then.
        self.stop()
        database = self.pick([self.site.database, f"restored{next(self.clock)}"])
        self.note(f"the slot and the position are removed, and the database is named {database}")
        for name, table in self.tables.items():
            table.followed = False
            self.inherit(name)
        self.site.forget_position(database)
        self.write()

    @step(1)
    def stop_source(self):
        self.require(self.site.running)
        self.stop()

    @step(1)
    def start_source(self):
        self.require(not self.site.running)
        self.start()

    @step(1)
    def kill_source(self):
        self.about("outages")
        self.require(self.site.running)
        self.write()
        self.note("the source is killed")
        self.site.stop_source(kill=True)
        self.start()

    @step(1)
    def restart_server(self):
        self.about("outages")
        self.write()
        name, how = self.pick(["broker", "postgres"]), self.pick(["stop", "kill"])
        self.note(f"{name}: {how} and start")
        server = getattr(self.site, name)
        getattr(server, how)()
        server.start()
