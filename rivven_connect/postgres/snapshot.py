"""Reads tables as of one LSN of the write-ahead log, and makes their topics match those rows.

Creating a replication slot exports a database snapshot together with its exact LSN. Every transaction is then
either in the snapshot or streamed after it, and never both. `Snapshot.begin` makes a slot only for this.

For each table, `sweep` first writes deletes for the keys that the topic has and the table has lost, and
`copy` then writes every row. Nothing is committed here: `capture` commits, together with the source's
position.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from threading import Event
from time import time_ns
from typing import Any, TypeVar

import orjson

from rivven.telemetry.logs import get_logger
from rivven_connect.postgres.database import Database, SourceTable
from rivven_connect.postgres.outbox import Outbox, StopRequested
from rivven_connect.postgres.settings import PostgresSettings
from rivven_connect.postgres.status import SnapshotProgress, SourceStatus
from rivven_connect.postgres.stream import StreamEnded
from rivven_connect.postgres.writer import TableWriter

Result = TypeVar("Result")

_log = get_logger("rivven.connect")


class Waiting:
    """Runs statements that other transactions can block, and reports the blocker in the source's status."""

    def __init__(self, catalog: Database, status: SourceStatus, stop: Event) -> None:
        self._catalog, self._status, self._stop = catalog, status, stop

    def run(self, purpose: str, database: Database, statement: Callable[[], Result]) -> Result:
        """Runs `statement` on a thread. It must use `database`, which must not be the catalog connection."""
        pid = database.connection.get_backend_pid()
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(statement)
            try:
                while not wait([running], 1).done:
                    if self._stop.is_set():
                        raise StopRequested
                    if (blocker := self._catalog.blocker_of(pid)) and blocker != self._status.waits_for:
                        self._status.waits_for = blocker
                        _log.warning(f"the source waits for {blocker} to end, before it can {purpose}")
            except BaseException:
                database.cancel()
                raise
            finally:
                self._status.waits_for = None
        return running.result()


class Snapshot:
    """A database snapshot of all commits before `lsn`. Its tables cannot be altered until it is closed."""

    def __init__(self, settings: PostgresSettings, outbox: Outbox, stop: Event) -> None:
        self._settings, self._outbox, self._stop = settings, outbox, stop
        self._reader = Database(settings)
        self._pid = self._reader.connection.get_backend_pid()
        self.lsn = 0
        self._origin: tuple[Any, ...] = ()
        """What each record says about its origin: the LSN, no transaction id, the time,
        and `snapshot: true`.
        """

    def close(self) -> None:
        self._reader.close()

    def begin(self, tables: Sequence[SourceTable], catalog: Database, waiting: Waiting) -> None:
        """Takes the snapshot and locks the tables. Raises StreamEnded if one was altered in between."""
        reader = self._reader
        with closing(Database(self._settings, replication=True)) as exporter:
            if exporter.server_start_time() != catalog.server_start_time():
                raise StreamEnded("the database's host name leads to another server than before")
            slot = f"rivven_snapshot_{exporter.connection.get_backend_pid()}"
            self.lsn, name = waiting.run(
                "take a snapshot", exporter, lambda: exporter.create_slot(slot, for_snapshot=True)
            )
            reader.ask("begin isolation level repeatable read, read only")
            reader.ask("set transaction snapshot %s", name)
        lock = f"lock {', '.join(table.sql for table in tables)} in access share mode"
        waiting.run("lock the tables of its snapshot", reader, lambda: reader.ask(lock))
        for table in tables:  # A table that was rewritten since the snapshot would look empty.
            if not table == reader.table(table.name) == catalog.table(table.name):
                raise StreamEnded(f"{table.name} was altered while its snapshot began")
        self._origin = (self.lsn, None, time_ns() // 1000, "true")

    def abort_if_blocking(self, catalog: Database) -> None:
        """Ends the snapshot if its locks block a schema migration, because the application's queries would
        queue behind that migration."""
        if catalog.end_if_blocking(self._pid):
            _log.warning("the source gives up a snapshot for which a migration waits, and takes it later")

    def dry_run_suspects(self, table: SourceTable, writer: TableWriter, suspects: list[str]) -> None:
        """Reads a table as its snapshot (`copy`) would, but sends nothing.

        It raises the same RowsRefused, without filling the topic with aborted records.
        """
        self._reader.read(
            table, lambda mark, row: writer.write(mark, "r", None, row, *self._origin), suspects
        )
        self._outbox.flush()
        self._outbox.abort()

        def check(mark: str, row: list[Any]) -> None:
            self._check_stop()
            writer.check(mark, row, *self._origin)

        self._reader.read(table, check)

    def sweep(self, table: SourceTable, writer: TableWriter, sent: Callable[[], None]) -> None:
        """Writes deletes for the keys that are in the topic but no longer in the table.

        The deletes precede the snapshot's rows, so a row whose key a data rule has changed is not lost.
        """
        envelope, topic = writer.envelope, writer.topics.rows
        # SQLite keeps the keys in a temporary file without a name, so that memory stays bounded.
        with closing(sqlite3.connect("")) as keys:
            keys.execute("create table live (key blob, part int, primary key (key, part)) without rowid")
            if self._load_keys(topic, keys) and not self._settings.skip_truncates:
                truncation = envelope.records("t", None, None, *self._origin)
            else:
                truncation = []

            def keep(_: str, row: list[Any]) -> None:
                self._check_stop()
                keys.execute("delete from live where key = ?", (envelope.key_if_any(row),))

            if table.key and keys.execute("select 1 from live limit 1").fetchone():
                self._reader.read(table, keep, only_key=True)
            if truncation:
                self._outbox.send(topic, truncation)
            stale: Iterator[tuple[bytes, int]] = keys.execute("select key, part from live")
            for key, partition in stale:
                self._outbox.send(topic, envelope.deletion_of(key, *self._origin), partition=partition)
                sent()

    def _load_keys(self, topic: str, keys: sqlite3.Connection) -> bool:
        """Loads the topic's live keys. Returns whether it has keyless rows, which only a truncate removes."""
        ours, keyless = b'"db":' + orjson.dumps(self._settings.database), False
        for key, value, partition in self._outbox.read(topic):
            if value is None:
                keys.execute("delete from live where key = ? and part = ?", (key, partition))
            elif ours not in value:
                continue
            elif key is None:
                keyless = b'"transaction":null,"op":"t"' not in value
            else:
                keys.execute("insert or ignore into live values (?, ?)", (key, partition))
        return keyless

    def copy(
        self, table: SourceTable, writer: TableWriter, progress: SnapshotProgress, sent: Callable[[], None]
    ) -> None:
        """Writes every row of the table, and calls `sent` after each."""

        def take(mark: str, row: list[Any]) -> None:
            writer.write(mark, "r", None, row, *self._origin)
            progress.rows += 1
            sent()

        self._reader.read(table, take)

    def _check_stop(self) -> None:
        if self._stop.is_set():
            raise StopRequested
