"""`rivven connect` with a source, while runners, the broker and the database are killed.

A trigger writes each change into a ledger, in the change's own transaction. So the database itself says what
has happened, also where a commit got no answer.
"""

import random
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from threading import Event

import psycopg2
import pytest

from tests.connect.changes import Changes
from tests.connect.postgres import PASSWORD, Postgres
from tests.features.transforms.nodes import ThreeNodes
from tests.features.transforms.runners import Runner
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

SEEDS = seeds(1)

SCHEMA = """
create table orders (id int primary key, step bigserial, ssn text default '078-05-1120');
create table ledger (place bigserial, op text, id int, step bigint);
create function note() returns trigger language plpgsql as $$ begin
    insert into ledger (op, id, step) values (tg_op, coalesce(new.id, old.id), new.step);
    return null;
end $$;
create trigger note after insert or update or delete on orders for each row execute function note();
insert into orders select generate_series(1, 2000);
"""

CHANGES = (
    "insert into orders select generate_series(%s, %s) on conflict do nothing",
    "update orders set step = default where id between %s and %s",
    "delete from orders where id between %s and %s",
)
OPERATIONS = {"INSERT": "c", "UPDATE": "u", "DELETE": "d"}
MASK = {"type": "MaskField", "config": {"fields": ["ssn"], "mask_patterns": {"ssn": "***-**-{last4}"}}}


def write(postgres, database, choices, done):
    while not done.wait(0.05):
        with suppress(psycopg2.Error), closing(postgres.connect(database)) as connection:
            while not done.wait(0.02):
                first = choices.randrange(1, 3000)
                last = first + choices.choice([0, 0, 0, 3, 3, 40])
                connection.cursor().execute(choices.choice(CHANGES), (first, last))


def check(records, ledger):
    """The stream is the ledger's end, and the snapshot is the table as the ledger has it before that."""
    values = [(key["id"], value) for key, value in records if value]
    seen = [(value["op"], number, (value["after"] or {}).get("step")) for number, value in values]
    rows = sum(op == "r" for op, _, _ in seen)
    split = len(ledger) - len(seen[rows:])
    assert seen[rows:] == ledger[split:]
    table = {number: step for _, number, step in ledger[:split]}
    assert sorted(seen[:rows]) == sorted(("r", number, step) for number, step in table.items() if step)
    assert len(records) - len(values) == sum(op == "d" for op, _, _ in seen)
    assert {value["after"]["ssn"] for _, value in values if value["after"]} == {"***-**-1120"}


def one_broker(directory):
    return ShippedBroker(directory, settings={"num.partitions": 1})


def survive(directory, choices, victims, servers=one_broker):
    """A victim is a word, or a function that finds a node of the cluster."""
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres(tls=True))
        broker = stack.enter_context(servers(directory / "broker"))
        postgres.execute(SCHEMA, database=(database := postgres.new_database()))
        config = postgres.source_config(database, ["orders"])
        sources = {"orders": {"connector": "postgres-cdc", "config": config, "transforms": [MASK]}}
        done = Event()
        writing = stack.enter_context(ThreadPoolExecutor(1))
        writer = writing.submit(write, postgres, database, random.Random(choices.random()), done)
        stack.callback(done.set)
        runners = [stack.enter_context(Runner(broker, directory / name, sources=sources)) for name in "ab"]
        changes = stack.enter_context(Changes(broker, "orders.public.orders"))

        def logged():
            return "".join(runner.logged() for runner in runners)

        def goes_on(count=1000):
            enough = len(changes.read()) + count
            until(lambda: len(changes.read()) >= enough, 120, logged)

        runners[0].until(lambda: "stands by" in logged(), 120)
        for victim in victims:
            if callable(victim):
                goes_on()
                broker.lose(victim(broker), goes_on)
                continue
            goes_on(choices.choice([0, 1, 50, 300]))
            chosen = {"broker": [broker], "database": [postgres], "runners": runners}.get(victim)
            for each in chosen or [choices.choice(runners)]:
                each.kill()
                each.start()
        done.set()
        writer.result()
        postgres.execute("insert into orders values (0)", database=database)
        ledger = postgres.execute("select op, id, step from ledger order by place", database=database)
        check(changes.until(0, logged), [(OPERATIONS[op], number, step) for op, number, step in ledger])
        assert "has stopped" not in logged()
        assert PASSWORD not in logged()


@pytest.mark.slow
def test_cdc_change_is_delivered_once_after_runner_broker_and_database_are_each_killed(tmp_path):
    survive(tmp_path, random.Random(5), ["database", "broker", "runners", "runner"])


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_cdc_change_is_delivered_exactly_once_after_many_kills(tmp_path, seed):
    choices = random.Random(seed)
    survive(tmp_path, choices, choices.choices(["broker", "database", "runner", "runners"], k=16))


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.timeout(900)
def test_cdc_change_is_delivered_once_after_leaders_and_the_coordinator_are_killed(tmp_path):
    victims = [
        lambda nodes: nodes.leader("orders.public.orders"),
        lambda nodes: nodes.transaction_coordinator("connect.orders"),
        "runners",
        lambda nodes: nodes.leader("connect.orders.position"),
    ]
    survive(tmp_path, random.Random(5), victims, ThreeNodes)


@pytest.mark.nightly
def test_postgres_source_memory_stays_bounded_in_a_large_snapshot_and_huge_transaction(tmp_path):
    rows = "insert into orders select n, repeat(md5(n::text), 64) from generate_series(%s, %s) n"
    with Postgres() as postgres, one_broker(tmp_path / "broker") as broker:
        postgres.execute("create table orders (id int primary key, note text)")
        postgres.execute(rows, (1, 100_000))
        source = {"connector": "postgres-cdc", "config": postgres.source_config("postgres", ["orders"])}
        with Runner(broker, tmp_path / "runner", sources={"large": source}) as runner:
            runner.until(lambda: "the source streams" in runner.logged(), 200)
            postgres.execute(rows, (100_001, 200_000))
            ((end,),) = postgres.execute("select pg_current_wal_flush_lsn()")
            confirmed = "select 1 from pg_replication_slots where confirmed_flush_lsn >= %s"
            runner.until(lambda: postgres.execute(confirmed, (end,)), 200)
            (child,) = runner.children("large")
            peak_kb = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{child}/status").read_text())[1])
    assert peak_kb < 150_000, "the snapshot and the transaction have 240 MB each"
