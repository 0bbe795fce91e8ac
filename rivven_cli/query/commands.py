"""`rivven query`: SQL over topics."""

from __future__ import annotations

import os
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import FORMATS, warn
from rivven_cli.progress import Progress
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import Instant, Size, warn_of_empty_range
from rivven_client.failures import WrongArgument
from rivven_shared.symlinks import file_to_replace

if TYPE_CHECKING:
    from rivven_client.tables.engine import QueryEngine

_FORMATS = (*FORMATS, "csv", "parquet")


@click.command()
@click.argument("sql")
@click.option(
    "--since",
    type=Instant(),
    help="Only records from then on: 15m (ago), 2026-01-31T12:00:00Z or milliseconds.",
)
@click.option("--until", type=Instant(), help="Only records before that time.")
@click.option("--latest-per-key", is_flag=True, help="Only each key's last record; a tombstone removes it.")
@click.option("--raw", is_flag=True, help="Decode nothing: the value is the column `value`.")
@click.option(
    "--context", default="", metavar="NAME", help="The context of the registry that has the schemas."
)
@click.option(
    "--memory-limit",
    type=Size(32 << 20),
    default="1GiB",
    show_default=True,
    help="Beyond this, sorts, joins and groups spill to a private folder in TMPDIR.",
)
@click.option(
    "--file",
    type=click.Path(dir_okay=False, readable=False, path_type=Path),
    help="Write to this file, which appears or is replaced only when the result is complete.",
)
@click.option(
    "-o",
    "--output",
    type=click.Choice(_FORMATS, case_sensitive=False),
    help="Output format. By default it follows the extension of --file, or else is table.",
)
@pass_session
def query(
    session: CliSession,
    sql: str,
    since: int | None,
    until: int | None,
    latest_per_key: bool,
    raw: bool,
    context: str,
    memory_limit: int,
    file: Path | None,
    output: str | None,
) -> None:
    """Query topics as SQL tables, as in "SELECT item, count(*) FROM orders GROUP BY 1".

    The columns are the fields of the values, and _key, _partition, _offset, _time and _headers. "DESCRIBE
    orders" lists them. The SQL is DuckDB's, and runs on this machine.
    """
    from rivven_shared.extras import MissingExtra, importing

    output = output or (file.suffix[1:].lower() if file else "table")
    if output not in _FORMATS:
        raise click.UsageError("The extension of --file is not a known output format: add -o.")
    if output == "parquet" and file is None and sys.stdout.isatty():
        raise click.UsageError("Parquet cannot be written to a terminal: add --file.")
    warn_of_empty_range(since, until)
    try:
        with importing("query"):
            from rivven_cli.query.output import WRITERS
            from rivven_client.tables.engine import QueryEngine
            from rivven_client.tables.topic import TableOptions
    except MissingExtra as missing:
        raise CommandFailed(str(missing), code=Exit.CONFIG) from None
    each, write = WRITERS[output]
    progress = Progress("offsets")
    engine = QueryEngine(session.connection, memory_limit, progress.bar)
    try:
        with _signals_as_interrupts(), progress, _open_destination(file) as stream, closing(engine):
            engine.start(sql, (), TableOptions(since, until, latest_per_key, raw, context), each)
            write(engine, _batches(engine, progress if stream.isatty() else None), stream)
    except WrongArgument as wrong:
        raise click.UsageError(wrong.reason) from None
    finally:
        for warning in engine.warnings:
            warn(warning)


def _batches(engine: QueryEngine, progress: Progress | None) -> Iterator[Any]:
    """Yields the query's result batches, and first erases the progress bar, which shares their terminal."""
    while True:
        batch = engine.next_batch()
        if progress is not None:
            progress.stop()
        if batch is None:
            return
        yield batch


@contextmanager
def _signals_as_interrupts() -> Iterator[None]:
    """Treats SIGTERM and SIGHUP as Ctrl-C, since their default would leave records on the disk."""
    numbers = signal.SIGTERM, signal.SIGHUP
    before = {n: handler for n in numbers if (handler := signal.getsignal(n)) is not signal.SIG_IGN}
    for number in before:
        signal.signal(number, signal.default_int_handler)
    try:
        yield
    except KeyboardInterrupt:
        raise CommandFailed("interrupted: the result is incomplete", code=Exit.INTERRUPTED) from None
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


@contextmanager
def _open_destination(file: Path | None) -> Iterator[IO[bytes]]:
    try:
        if file is None:
            yield sys.stdout.buffer
            sys.stdout.buffer.flush()
            return
        if file.exists() and not file.is_file():
            raise click.UsageError("--file must be a regular file; leave it out for standard output.")
        target = file_to_replace(file, may_create=True)
        descriptor, partial = tempfile.mkstemp(prefix=".rivven-query-", dir=target.parent)
        try:
            with open(descriptor, "wb") as stream:
                yield stream
                stream.flush()
                os.fsync(descriptor)
            os.replace(partial, target)
        finally:
            Path(partial).unlink(missing_ok=True)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise CommandFailed(f"cannot write {file or 'the result'}: {error.strerror or error}") from None
