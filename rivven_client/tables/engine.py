"""Runs one statement in a DuckDB that reaches nothing but its topics and its spill folder."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any, TypeVar

import duckdb
import pyarrow as pa

from rivven_client.connection import POLL_S, Connection
from rivven_client.failures import ClientFailed, Refused, WrongArgument
from rivven_client.process import inherited
from rivven_client.tables.columns import distinct
from rivven_client.tables.left_out import LeftOut
from rivven_client.tables.ranges import OnProgress, RangeReader
from rivven_client.tables.statement import reads
from rivven_client.tables.topic import TableOptions, TopicTable

Result = TypeVar("Result")

BATCH_ROWS = 2048
THREAD_BYTES = 128 << 20
"""The memory that a thread of DuckDB needs to sort or group on disk."""
_CLOSED = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "allow_community_extensions": False,
    "allow_persistent_secrets": False,
    "python_enable_replacements": False,
}
# This rewrite of count(DISTINCT ...) keeps a copy of all its input.
_BUFFERING = "distinct_aggregate_rewrite"
_LOCK = """
    SET TimeZone = 'UTC'; SET enable_progress_bar = false;
    SET enable_external_access = false; SET lock_configuration = true
"""
_ALL = 'SELECT * EXCLUDE (_rivven_gone) FROM "topic {}"'
# Offsets order the records of one partition. Only time can compare those of several.
_LATEST = """
    SELECT * EXCLUDE (_rivven_gone) FROM (
        FROM (
            FROM "topic {}"
            QUALIFY _key IS NULL
                OR row_number() OVER (PARTITION BY _key, _partition ORDER BY _offset DESC) = 1
        )
        QUALIFY _key IS NULL OR row_number() OVER (PARTITION BY _key ORDER BY _time DESC, _partition DESC) = 1
    ) WHERE NOT _rivven_gone
"""


class QueryEngine:
    """Its calls raise ClientFailed. DuckDB runs on another thread, so that the caller's sees signals."""

    def __init__(self, connection: Connection, memory_limit: int, progress: OnProgress) -> None:
        self._reader = RangeReader(connection, progress)
        self._memory_limit = memory_limit
        self._tables: list[TopicTable] = []
        self._pid = os.getpid()
        self._thread = ThreadPoolExecutor(1, "rivven-query")
        self._running: Future[Any] | None = None
        self._folder = ""
        self._database: Any = None
        self._result: Any = None
        self.schema: pa.Schema = None
        self.types: list[str] = []
        """DuckDB's types of the result's columns, before `each` is applied."""

    @property
    def left_out(self) -> list[LeftOut]:
        return [table.left_out for table in self._tables if table.left_out]

    def start(self, sql: str, parameters: Sequence[Any], options: TableOptions, each: str = "") -> None:
        """`each` is an expression for every column of the result, such as `{}::VARCHAR`."""
        topics, peek = self._call(self._open, sql)
        self._tables = [TopicTable(self._reader, topic, options) for topic in topics]
        for table in self._tables:
            table.survey(None if options.latest_per_key else peek)
        self._call(self._register, topics, _LATEST if options.latest_per_key else _ALL)
        self._call(self._execute, sql, parameters, each)

    def next_batch(self) -> pa.RecordBatch | None:
        batch = self._call(next, self._result, None)
        return None if batch is None else batch.rename_columns(self.schema.names)

    def close(self) -> None:
        if os.getpid() != self._pid or self._reader.stopped.is_set():
            return
        self._reader.stopped.set()
        try:
            while self._running is not None and wait([self._running], POLL_S).not_done:
                if self._database is not None:
                    self._database.interrupt()
            self._thread.shutdown(wait=False)
            for part in (self._result, self._database, *self._tables, self._reader.connection):
                if part is not None:
                    part.close()
        finally:
            self._result = self._database = None
            if self._folder:
                shutil.rmtree(self._folder, ignore_errors=True)

    def _open(self, sql: str) -> Any:
        self._folder = tempfile.mkdtemp(prefix="rivven-query-")
        threads = max(1, min(os.cpu_count() or 1, self._memory_limit // THREAD_BYTES))
        limits = {
            "memory_limit": f"{self._memory_limit}B",
            "threads": threads,
            "temp_directory": self._folder,
        }
        config: dict[str, Any] = {**_CLOSED, **limits}
        self._database = duckdb.connect(config=config)
        if (_BUFFERING,) in self._database.execute("SELECT name FROM duckdb_optimizers()").fetchall():
            self._database.execute(f"SET disabled_optimizers = '{_BUFFERING}'").fetchall()
        self._database.execute(_LOCK).fetchall()
        parse = "SELECT json_serialize_sql(?, skip_null := true, skip_empty := true)"
        return reads(self._database.execute(parse, [sql]).fetchall()[0][0])

    def _register(self, topics: list[str], view: str) -> None:
        for number, (topic, table) in enumerate(zip(topics, self._tables, strict=True)):
            self._database.register(f"topic {number}", table)
            self._database.register(topic, self._database.sql(view.format(number)))

    def _execute(self, sql: str, parameters: Sequence[Any], each: str) -> None:
        relation = self._database.sql(sql, params=list(parameters) or None)
        names, self.types = distinct(relation.columns), [kind.id for kind in relation.types]
        if each:
            relation = relation.project(", ".join(each.format(f"#{n + 1}") for n in range(len(names))))
        self._result = relation.to_arrow_reader(BATCH_ROWS)
        self.schema = pa.schema(map(pa.Field.with_name, self._result.schema, names))

    def _call(self, function: Callable[..., Result], *arguments: Any) -> Result:
        if os.getpid() != self._pid:
            raise inherited("query")
        if self._reader.stopped.is_set():
            raise Refused("the query is closed: its result can be read once")
        self._running = running = self._thread.submit(function, *arguments)
        while wait([running], POLL_S).not_done:  # Another thread may get the signal, which wakes nobody.
            pass
        for table in self._tables:
            if table.failure is not None:
                raise table.failure
        if self._reader.stopped.is_set():
            raise Refused("the query was closed")
        try:
            return running.result()
        except (duckdb.Error, pa.ArrowException, OSError, RecursionError) as error:
            reason = str(error).partition("\n\n")[0]
            if "Out of Memory" in reason:
                raise ClientFailed(f"the query needs a higher memory limit: {reason}") from None
            wrong = isinstance(error, duckdb.ProgrammingError | duckdb.PermissionException)
            raise (WrongArgument if wrong else ClientFailed)(reason) from None
