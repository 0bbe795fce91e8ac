"""Random tables, changes and migrations on a real server, while the source is behind, killed or live.

After each round the tables that a reader rebuilds from the topics must equal the database. No migration here
gives the source a reason to stop, and none may make a change of the application fail.
"""

import itertools
import random
import re
from contextlib import ExitStack, closing

import pytest

from tests.connect.changes import Changes
from tests.connect.postgres import Postgres
from tests.connect.shop import ordered, rebuilt
from tests.features.transforms.runners import Runner
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

SEEDS = seeds(2)

NAMES = {"plain": "plain", '"Order Lines"': "Order_Lines", '"a.ö"': "a._", '"x""%"': "x__"}
"""As SQL has them, and as their topics end."""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(
        tmp_path_factory.mktemp("broker"), settings={"num.partitions": 1}
    ).unharmed() as started:
        yield started


class Table:
    """Each method returns statements, of which each is one transaction. `n` is unique and never null."""

    def __init__(self, name, choices, numbers):
        self.name, self.choices, self.numbers = name, choices, numbers
        self.partitioned = choices.random() < 0.4
        self.key = "k"
        self.part = f"part{next(numbers)}"

    def create(self):
        rest = "partition by list (zone)" if self.partitioned else ""
        yield f"create table {self.name} (k int, n int not null, zone int, note text default 'a') {rest}"
        yield self.rekey(first=True)
        if self.partitioned:
            yield f"create table {self.part}_rest partition of {self.name} for values in (1, 2)"
            yield f"create table {self.part} partition of {self.name} for values in (0)"
        elif self.choices.random() < 0.5:
            yield f"alter table {self.name} replica identity full"
        yield from (self.insert() for _ in range(6))

    def rekey(self, first=False):
        columns = self.choices.choice([[self.key], ["n"], ["n", self.key]])
        drop = "" if first else f"drop constraint {self.part}_key, "
        key = ", ".join(columns + ["zone"] * self.partitioned)
        return f"alter table {self.name} {drop}add constraint {self.part}_key primary key ({key})"

    def insert(self, into=None, zone=None):
        number, zone = next(self.numbers), self.choices.randrange(3) if zone is None else zone
        return f"insert into {into or self.name} ({self.key}, n, zone) values ({number}, {number}, {zone})"

    def change(self):
        some, number = f"where n % 3 = {self.choices.randrange(3)}", next(self.numbers)
        return self.choices.choice(
            [
                self.insert(),
                self.insert(),
                f"update {self.name} set note = 'v{number}' {some}",
                f"update {self.name} set zone = {number % 3} {some}",
                f"update {self.name} set {self.key} = -{self.key}::int {some}",
                f"delete from {self.name} where n % 5 = {self.choices.randrange(5)}",
            ]
        )

    def migrate(self, publication):
        name, part, number = self.name, self.part, next(self.numbers)
        attach = f"alter table {name} attach partition {part} for values in (0)"
        kinds = [
            "rekey",
            "rename",
            "new key",
            "column",
            "rewrite",
            "truncate",
            "vacuum",
            "table",
            "operation",
        ]
        match self.choices.choice(kinds + ["detach", "unlog", "empty"] * self.partitioned):
            case "rekey":
                return [self.rekey()]
            case "rename":
                old, self.key = self.key, f"k{number}"
                return [f"alter table {name} rename {old} to {self.key}", self.rekey()]
            case "new key":
                old, self.key = self.key, f"k{number}"
                fill = f"alter table {name} add {self.key} int; update {name} set {self.key} = n + 1000"
                return [fill, f"{self.rekey()}; alter table {name} drop {old}"]
            case "column":
                return [
                    f"alter table {name} add c{number} int",
                    f"update {name} set c{number} = n where n % 2 = 0",
                ]
            case "rewrite":
                return [f"alter table {name} alter note type text using note || '{number}'"]
            case "truncate":
                return [f"truncate {name}", self.insert()]
            case "vacuum":
                return [f"vacuum full {name}"]
            case "table":  # One transaction, or the source would put the table back first.
                alter = f"alter publication {publication}"
                return [f"{alter} drop table {name}; {self.change()}; {alter} add table {name}"]
            case "operation":
                alter = f"alter publication {publication} set (publish = 'insert"
                return [f"{alter}')", self.change(), f"{alter}, update, delete, truncate')"]
            case "detach":
                return [f"alter table {name} detach partition {part}", self.insert(part, 0), attach]
            case "unlog":
                return [f"alter table {part} set unlogged; {self.change()}; alter table {part} set logged"]
        return [f"truncate {part}"]


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", SEEDS)
def test_cdc_topics_match_the_tables_after_random_changes_and_migrations(broker, tmp_path, seed):
    choices, numbers, source = random.Random(seed), itertools.count(1), f"seed{seed}"
    tables = [Table(name, choices, numbers) for name in choices.sample(sorted(NAMES), 3)]
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres(version_18=seed % 2 == 1))
        cursor = stack.enter_context(closing(postgres.connect())).cursor()
        history = []

        def execute(statements):
            for statement in statements:
                history.append(statement)
                cursor.execute(statement)

        def rows(table):
            cursor.execute(f"select to_jsonb(t) from {table.name} t")
            return ordered(row for (row,) in cursor.fetchall())

        for table in tables:
            execute(table.create())
        config = postgres.source_config("postgres", ["*"], snapshot=choices.choice(["initial", "chunked"]))
        sources = {source: {"connector": "postgres-cdc", "config": config}}
        runner = stack.enter_context(Runner(broker, tmp_path, sources=sources))
        runner.says("the source streams")
        topics = {
            table: stack.enter_context(Changes(broker, f"{source}.public.{NAMES[table.name]}"))
            for table in tables
        }
        for mode in choices.sample(["behind", "killed", "live"], 3):
            history.append(f"-- {mode}")
            if mode == "behind":
                runner.stop()
            for step in range(24):
                table = choices.choice(tables)
                execute(table.migrate(f"rivven_{source}") if choices.random() < 0.2 else [table.change()])
                if mode == "killed" and step == 12:
                    runner.kill()
                    runner.start()
            if mode == "behind":
                runner.start()
            for table, topic in topics.items():
                expected = rows(table)
                until(
                    lambda topic=topic, expected=expected: ordered(rebuilt(topic.read())) == expected,
                    120,
                    lambda table=table: "\n".join([table.name, *history, runner.logged()]),
                )
        assert not re.findall("has stopped: .*", runner.logged())
