"""`rivven connect`: a transform, and the source `postgres-cdc`. The database's CPU time counts too."""

from __future__ import annotations

import shlex
from contextlib import closing
from functools import cache, partial

from psycopg2.extensions import make_dsn

from benches.features import inputs
from benches.features.inputs import JSON
from benches.features.rows import Peer, Row
from benches.features.testbed import Testbed, Word, require
from benches.harness import measures
from tests.connect.postgres import Postgres, programs
from tests.features.transforms import guests, modules
from tests.features.transforms.runners import Runner, transform_runner
from tests.shipped.tenants import admin_of

TABLE = """create table orders (id bigserial primary key, reference text, customer text, email text,
    total numeric(10,2), paid boolean, placed timestamptz, details jsonb)"""
INSERT = """insert into orders (reference, customer, email, total, paid, placed, details)
    select 'R-' || n, 'Customer ' || n, 'buyer' || n || '@example.org', n * 0.75, n > 5, now(),
    '{{"item": "lamp"}}' from generate_series(1, {}) n"""


@cache
def _transform_runner(testbed: Testbed) -> Runner:
    with admin_of(testbed.broker) as admin:
        modules.import_module(admin, guests.copy(), "copy")
    runner = testbed.stack.enter_context(transform_runner(testbed.broker, testbed.directory / "runner"))
    _copy_by(runner, testbed, 1)  # Now it has started.
    return runner


def _copy_by(runner: Runner, testbed: Testbed, count: int) -> float:
    source, name = testbed.topic(JSON, count, partitions=1), testbed.new_name("copy")
    testbed.create_topic(name, partitions=1)
    with admin_of(testbed.broker) as admin:
        with testbed.meter(runner.process.pid) as meter:
            admin.deploy_transform(name, module="copy", input=source, outputs=[name], start="earliest")
            testbed.wait_for_offset(name, count)
        admin.delete_transform(name)
    runner.until(lambda: len(measures.family(runner.process.pid)) == 1)
    return meter.seconds


def _transform(testbed: Testbed, count: int) -> float:
    return _copy_by(_transform_runner(testbed), testbed, count)


def _kcat_into_kcat(testbed: Testbed, count: int) -> float:
    source, kcat = testbed.topic(JSON, count, partitions=1), shlex.join(map(str, testbed.kcat))
    with testbed.sink(JSON, count, partitions=1) as topic:
        return testbed.run("sh", "-c", f"{kcat} -C -t {source} -c {count} | {kcat} -P -t {topic}")


@cache
def _postgres(testbed: Testbed) -> Postgres:
    return testbed.stack.enter_context(Postgres())


def _pid(server: Postgres) -> int:
    return int((server.data / "postmaster.pid").read_text().split()[0])


def _database(testbed: Testbed, rows: int) -> tuple[Postgres, str]:
    server = _postgres(testbed)
    database = server.new_database()
    server.execute(f"{TABLE}; {INSERT.format(rows)}", database=database)
    return server, database


def _source(testbed: Testbed, server: Postgres, database: str) -> tuple[Runner, str]:
    """A runner that has not started, and the topic that it will fill."""
    testbed.create_topic(topic := f"{database}.public.orders", partitions=1)
    sources = {database: {"connector": "postgres-cdc", "config": server.source_config(database, ["orders"])}}
    return Runner(testbed.broker, testbed.directory / database, sources=sources), topic


def _snapshot(testbed: Testbed, count: int) -> float:
    server, database = _database(testbed, count)
    runner, topic = _source(testbed, server, database)
    with runner, testbed.meter(_pid(server)) as meter:
        meter.servers.append(runner.process.pid)  # From its start on.
        testbed.wait_for_offset(topic, count)
    return meter.seconds


def _stream(testbed: Testbed, count: int) -> float:
    server, database = _database(testbed, 1)
    runner, topic = _source(testbed, server, database)
    with runner, closing(server.connect(database)) as connection, connection.cursor() as cursor:
        testbed.wait_for_offset(topic, 1)
        with testbed.meter(_pid(server), runner.process.pid) as meter:
            inserting = -measures.processor_seconds(connection.get_backend_pid())
            cursor.execute(INSERT.format(count))
            inserting += measures.processor_seconds(connection.get_backend_pid())
            testbed.wait_for_offset(topic, count + 2)  # The snapshot has left a row and a marker.
    return meter.seconds - inserting


def _run_client(testbed: Testbed, server: Postgres, database: str, program: str, *words: Word) -> float:
    with testbed.meter(_pid(server)) as meter:
        testbed.execute(programs() / program, "-d", make_dsn(server.conninfo(), dbname=database), *words)
    return meter.seconds


def _copy_as_json(testbed: Testbed, count: int) -> float:
    server, database = _database(testbed, count)
    statement = "copy (select row_to_json(orders) from orders) to stdout"
    seconds = _run_client(testbed, server, database, "psql", "-X", "-c", statement)
    require(testbed.output().count(b"\n") == count, "the rows")
    return seconds


def _receive_changes(testbed: Testbed, count: int) -> float:
    server, database = _database(testbed, 1)
    execute = partial(server.execute, database=database)
    execute("create publication changes for table orders")
    execute(f"select pg_create_logical_replication_slot('{database}', 'pgoutput')")
    execute(INSERT.format(count))
    [(end,)] = execute("select pg_current_wal_lsn()")
    options = "-o", "proto_version=1", "-o", "publication_names=changes"
    words = "--slot", database, "--start", "--endpos", end, "--no-loop", "-f", "-", *options
    seconds = _run_client(testbed, server, database, "pg_recvlogical", *words)
    require(testbed.output().count(b"@example.org") == count, "the changes")
    return seconds


_postgres_row = partial(Row, large=50_000, unit="rows", turns_max=2)

ROWS = [
    Row(
        "transform-copy",
        "runner",
        "a transform that copies",
        _transform,
        Peer("`kcat` into `kcat`", _kcat_into_kcat),
        inputs.ORDERS,
        turns_max=2,
    ),
    _postgres_row(
        "postgres-snapshot",
        "runner",
        "`postgres-cdc`: a snapshot",
        _snapshot,
        Peer("`COPY` as JSON", _copy_as_json),
        large=100_000,
    ),
    _postgres_row(
        "postgres-stream",
        "runner",
        "`postgres-cdc`: one transaction",
        _stream,
        Peer("`pg_recvlogical`", _receive_changes),
    ),
]
