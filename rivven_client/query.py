"""SQL over topics, with the result as Arrow batches. It runs in this process, on DuckDB."""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Self, Unpack

from rivven_client.arguments import check, check_options
from rivven_client.connection import DEFAULT_TIMEOUT_S, Connection
from rivven_client.credentials import Login, profile_for
from rivven_client.failures import WrongArgument
from rivven_client.formats.schemas import import_optional
from rivven_client.tables.skipped_records import LeftOut

if TYPE_CHECKING:
    import pyarrow as pa

    from rivven_client.tables.engine import QueryEngine

MEMORY_LIMIT, MEMORY_LIMIT_MIN = 1 << 30, 32 << 20

_log = logging.getLogger("rivven_client")


class QueryOptions(Login, total=False):
    """What `Query` takes beside the login."""

    since: datetime | None
    until: datetime | None
    """The end of the query's time range. Records with exactly this timestamp are excluded."""
    latest_per_key: bool
    raw: bool
    """Decode nothing: the record's value is the column `value`."""
    context: str
    """The context of the registry that has the schemas."""
    memory_limit: int
    """The bytes that DuckDB uses before it spills to disk."""
    timeout_s: float
    progress: Callable[[str, int, int], object]
    """Called on any thread with what is being read, the offsets that are done, and their total."""


class Query:
    """A statement in which topics are tables, and each `?` is one of `parameters`.

    Its result can be read once: by iterating over its batches, by `read_all`, or by any library that takes an
    Arrow stream. The constructor blocks until the first rows are ready. All calls raise ClientFailed.
    """

    def __init__(self, sql: str, parameters: Sequence[Any] = (), **options: Unpack[QueryOptions]) -> None:
        check("sql", sql, str)
        check("parameters", parameters, list | tuple)
        check_options(options, QueryOptions)
        if (memory_limit := options.get("memory_limit", MEMORY_LIMIT)) < MEMORY_LIMIT_MIN:
            raise WrongArgument(f"memory_limit must be at least {MEMORY_LIMIT_MIN} bytes")
        engine = import_optional("rivven_client.tables.engine", "query")
        selection = engine.TableOptions(
            _ms(options.get("since")),
            _ms(options.get("until")),
            options.get("latest_per_key", False),
            options.get("raw", False),
            options.get("context", ""),
        )
        timeout_s, progress = options.get("timeout_s", DEFAULT_TIMEOUT_S), options.get("progress")
        connection = Connection(profile_for(options), timeout_s, "rivven-client")
        self._engine: QueryEngine = engine.QueryEngine(
            connection, memory_limit, progress or (lambda *_: None)
        )
        self._finish = weakref.finalize(self, _finish, self._engine)
        try:
            self._engine.start(sql, parameters, selection)
        except BaseException:
            self.close()
            raise

    @property
    def schema(self) -> pa.Schema:
        """The names and types of the result's columns, as Arrow has them."""
        return self._engine.schema

    @property
    def left_out(self) -> list[LeftOut]:
        """The topics with records that were withheld or undecodable. It is final once the result is read."""
        return self._engine.left_out

    @property
    def warnings(self) -> list[str]:
        """The reasons why the query's result may be wrong, worded as `rivven query` prints them.

        The list is final once the result is read.
        """
        return self._engine.warnings

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        with self:
            while (batch := self._engine.next_batch()) is not None:
                yield batch

    def read_all(self) -> pa.Table:
        """The whole result in memory."""
        import pyarrow as pa

        return pa.Table.from_batches(self, self.schema)

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        import pyarrow as pa

        return pa.RecordBatchReader.from_batches(self.schema, self).__arrow_c_stream__(requested_schema)

    def close(self) -> None:
        """Stops reading, removes the spill folder, and logs the warnings. Any thread may call it."""
        self._finish()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _finish(engine: QueryEngine) -> None:
    engine.close()
    for each in engine.warnings:
        _log.warning("%s", each)


def _ms(time: datetime | None) -> int | None:
    return None if time is None else round(1000 * time.timestamp())
