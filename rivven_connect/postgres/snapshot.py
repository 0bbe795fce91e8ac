"""Reads tables as of one LSN of the write-ahead log, and makes their topics match those rows.

Creating a replication slot exports a database snapshot together with its exact LSN. Every transaction is then
either in the snapshot or streamed after it, and never both. `Snapshot.begin` makes a slot only for this.

For each table, `sweep` first writes deletes for the keys that the topic has and the table has lost, and
`copy` then writes every row. Nothing is committed here: `capture` commits, together with the source's
position.

The topic is the source's only memory of old keys. Where that memory is incomplete, or a key cannot be written
as it is stored, the sweep invents no deletion: it reports a flaw (`doubts`), or stops the table.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from functools import partial
from threading import Event
from time import time_ns
from typing import Any, NamedTuple

import orjson
from psycopg2.errors import LockNotAvailable

from rivven.telemetry.logs import get_logger
from rivven_client.failures import NotAllowed
from rivven_connect.postgres.database import Database
from rivven_connect.postgres.doubts import NEW_LABEL, NEW_TOPIC, Flaw
from rivven_connect.postgres.outbox import Outbox, ReadsMasked, StopRequested
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped
from rivven_connect.postgres.source_table import SourceTable
from rivven_connect.postgres.status import SnapshotProgress, SourceStatus
from rivven_connect.postgres.stream import StreamEnded
from rivven_connect.postgres.writer import TableWriter

_IS_TOKEN = f"cast(key as text) glob '{26 * '[A-Z2-7]'}'"
"""Matches a key that the broker has replaced. The source's own keys are JSON objects."""

_log = get_logger("rivven.connect")


class TopicPast(NamedTuple):
    """What a sweep needs to know of the records that a table's topic already has."""

    is_first: bool
    """Whether the position does not know the table, as after starting over."""
    is_own: bool
    """Whether the topic has its default name, so that no other source writes to it."""
    is_replaced: bool
    """Whether the last snapshot went to an earlier topic of this name."""
    has_same_keys: bool
    """False if a row's key is known to be stored otherwise than before."""
    tokens: str | None
    """What the broker does to keys now, as in `TopicMasks`."""
    offsets: dict[int, int]
    """From these offsets on, the topic must have all its records to know every key that a sink has."""


class Waiting:
    """Runs statements that other transactions can block, and reports the blocker in the source's status."""

    def __init__(self, catalog: Database, status: SourceStatus, stop: Event) -> None:
        self._catalog, self._status, self._stop = catalog, status, stop

    def run[Result](self, purpose: str, database: Database, statement: Callable[[], Result]) -> Result:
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
        self._lock(tables, waiting)
        for table in tables:  # A table that was rewritten since the snapshot would look empty.
            if not table == reader.table(table.name) == catalog.table(table.name):
                raise StreamEnded(f"{table.name} was altered while its snapshot began")
        self._origin = (self.lsn, None, time_ns() // 1000, "true")

    def _lock(self, tables: Sequence[SourceTable], waiting: Waiting) -> None:
        """Never waits for one table while it holds another. A migration that alters both would deadlock with
        the snapshot, and PostgreSQL could abort the migration.
        """
        reader, first = self._reader, tables[0]
        reader.ask("savepoint unlocked")
        while True:
            lock_first = partial(reader.ask, f"lock {first.sql} in access share mode")
            waiting.run("lock the tables of its snapshot", reader, lock_first)
            try:
                for table in tables:
                    reader.ask(f"lock {table.sql} in access share mode nowait")
                return
            except LockNotAvailable:
                reader.ask("rollback to unlocked")
                first = table
                self._check_stop()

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

    def sweep(
        self, table: SourceTable, writer: TableWriter, past: TopicPast, sent: Callable[[], None]
    ) -> dict[str, str]:
        """Writes deletes for the keys that are in the topic but no longer in the table.

        Returns the flaws that remain. Raises SourceStopped if the old keys can no longer be written. The
        deletes precede the snapshot's rows, so a row whose key a data rule has changed is not lost.
        """
        envelope, topic = writer.envelope, writer.topics.rows
        # SQLite keeps the keys in a temporary file without a name, so that memory stays bounded.
        with closing(sqlite3.connect("")) as keys:
            try:
                self._load_keys(topic, past, keys)
            except (NotAllowed, ReadsMasked) as denial:
                return _unread(table.name, topic, past, denial)
            has_tokens = _check_tokens(table.name, topic, past, keys)

            def keep(_: str, row: list[Any]) -> None:
                self._check_stop()
                keys.execute("delete from live where key = ?", (envelope.key_if_any(row),))

            if table.key and not has_tokens and _has_any(keys, "key <> x''"):
                self._reader.read(table, keep, only_key=True)
            flaws: dict[str, str] = {}
            if _has_any(keys, "ours and key = x''"):
                if self._settings.skip_truncates:
                    flaws[Flaw.KEYLESS] = ""
                else:
                    self._outbox.send(topic, envelope.records("t", None, None, *self._origin))
            if has_tokens:  # A deletion would be stored under the token of a token.
                return flaws if past.is_replaced else flaws | {Flaw.TOKENS: ""}
            for key, partition in keys.execute("select key, part from live where ours and key <> x''"):
                self._outbox.send(topic, envelope.deletion_of(key, *self._origin), partition=partition)
                sent()
            if _has_any(keys, "not ours"):
                flaws[Flaw.SHARED] = NEW_LABEL if past.is_first else NEW_TOPIC
        return flaws

    def _load_keys(self, topic: str, past: TopicPast, keys: sqlite3.Connection) -> None:
        """Loads the topic's live keys. The empty key stands for keyless rows, which a truncate removes."""
        keys.execute(
            "create table live (key blob, part int, ours int, primary key (key, part)) without rowid"
        )
        database = b'"db":' + orjson.dumps(self._settings.database)
        for key, value, partition in self._outbox.read(topic):
            if value is None:
                keys.execute("delete from live where key = ? and part = ?", (key, partition))
                continue
            # A topic with a chosen name may be shared. The database's name then tells the sources apart,
            # but does not prove that this source has ever written there.
            ours = past.is_own or (not past.is_first and database in value)
            if key is not None:
                keys.execute("insert or replace into live values (?, ?, ?)", (key, partition, ours))
            elif b'"transaction":null,"op":"t"' in value:
                keys.execute("delete from live where key = x'' and part = ?", (ours,))
            else:  # Keyless rows have no fixed partition, so that column keeps ours apart from others.
                keys.execute("insert or replace into live values (x'', ?, ?)", (ours, ours))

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


def _has_any(keys: sqlite3.Connection, condition: str) -> bool:
    query = f"select 1 from live where {condition} limit 1"  # noqa: S608 - constants of this module
    return keys.execute(query).fetchone() is not None


def _unread(table: str, topic: str, past: TopicPast, denial: Exception) -> dict[str, str]:
    """Returns the flaw of a first snapshot that may not read its topic. A later one raises SourceStopped."""
    is_masked = isinstance(denial, ReadsMasked)
    remedy = str(denial) if is_masked else f"let the runner consume {topic}"
    if past.is_first or past.is_replaced:
        return {Flaw.UNREAD: remedy}
    raise SourceStopped(f"a snapshot of {table} deletes the keys that the table has lost; {remedy}") from None


def _check_tokens(table: str, topic: str, past: TopicPast, keys: sqlite3.Connection) -> bool:
    """Returns whether the topic has keys, and the broker stores keys as tokens.

    Raises SourceStopped if the snapshot's rows would then stand beside the old ones, and not replace them.
    """
    if past.tokens == "" or not _has_any(keys, "ours and key <> x''"):
        return False
    if past.tokens is None and not _has_any(keys, f"ours and {_IS_TOKEN}"):
        return False
    if not past.has_same_keys or _has_any(keys, f"ours and key <> x'' and not {_IS_TOKEN}"):
        raise SourceStopped(
            f"the old keys of {table} cannot be deleted, because a mask of the broker stores the keys of "
            f"{topic} as other tokens; give that mask `key: clear`, or {NEW_TOPIC.format(topic=topic)}"
        )
    return True
