"""Writes the batches of a query as they come. JSON and Parquet get their end only after the last row."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import IO, Any

import pyarrow as pa

from rivven.text import cell, csv_line, escape_json, json_text, yaml_text
from rivven_cli.exits import CommandFailed
from rivven_cli.output import table_lines
from rivven_client.tables.engine import QueryEngine

Batches = Iterator[pa.RecordBatch]

ROW_GROUP_BYTES = 16 << 20
_NUMERIC = re.compile(r"u?((tiny|small|big|huge)int|integer)|float|double|decimal")
_TEXT_OR_NO_NUMBER = re.compile(r'("(?:[^"\\]|\\.)*+")|(NaN|-?Infinity)')


def _rows(batch: pa.RecordBatch) -> Iterator[tuple[Any, ...]]:
    return zip(*(column.to_pylist() for column in batch.columns), strict=True)


def _write_table(engine: QueryEngine, batches: Batches, stream: IO[bytes]) -> None:
    """Writes the result as a text table, batch by batch. A column may widen, but never narrows."""
    rows, widths = [list(map(cell, engine.schema.names))], [0] * len(engine.schema)
    for batch in batches:
        rows += [["-" if text is None else cell(text) for text in row] for row in _rows(batch)]
        stream.write("".join(f"{line}\n" for line in table_lines(rows, widths)).encode())
        stream.flush()
        rows = []
    stream.write("".join(f"{line}\n" for line in table_lines(rows, widths)).encode())


def _write_csv(engine: QueryEngine, batches: Batches, stream: IO[bytes]) -> None:
    """Writes the result as CSV, and guards cells that a spreadsheet would take for formulas.

    A negative number is no formula, so only other columns are guarded.
    """
    numeric = [bool(_NUMERIC.fullmatch(kind)) for kind in engine.types]
    stream.write(f"{csv_line(engine.schema.names)}\r\n".encode())
    for batch in batches:
        lines = (",".join(map(_csv_cell, row, numeric)) or '""' for row in _rows(batch))
        stream.write("".join(f"{line}\r\n" for line in lines).encode())


def _csv_cell(text: str | None, numeric: bool) -> str:
    return "" if text is None else text if numeric or text.isalnum() else csv_line([text]) or '""'


def _json_objects(batch: pa.RecordBatch) -> str:
    """Renders a batch of query rows as JSON objects, separated by commas.

    NaN and Infinity become strings, because JSON has no numbers for them.
    """
    names = [f"{json_text(name)}: " for name in batch.schema.names]
    members = (
        [name + (text or "null") for name, text in zip(names, row, strict=True)] for row in _rows(batch)
    )
    text = ",\n".join("  {" + ", ".join(each) + "}" for each in members)
    # A JSON value may have these between its tokens, where `escape_json` must not escape them.
    text = text.replace("\t", " ").replace("\r", " ")
    if "NaN" in text or "Infinity" in text:
        return _TEXT_OR_NO_NUMBER.sub(lambda found: found[1] or f'"{found[2]}"', text)
    return text


def _write_json(_engine: QueryEngine, batches: Batches, stream: IO[bytes]) -> None:
    before = "["
    for batch in filter(len, batches):
        stream.write(f"{before}\n{escape_json(_json_objects(batch))}".encode())
        before = ","
    stream.write(b"[]\n" if before == "[" else b"\n]\n")


def _write_yaml(_engine: QueryEngine, batches: Batches, stream: IO[bytes]) -> None:
    written = 0
    for batch in filter(len, batches):
        written += stream.write(yaml_text(json.loads(f"[{_json_objects(batch)}]")).encode())
    stream.write(b"" if written else b"[]\n")


def _write_parquet(engine: QueryEngine, batches: Batches, stream: IO[bytes]) -> None:
    from pyarrow.parquet import ParquetWriter

    sink = SimpleNamespace(write=stream.write, closed=False)
    try:
        writer = ParquetWriter(pa.PythonFile(sink, "w"), engine.schema, compression="zstd")
        held, size = [], 0
        for batch in batches:
            held.append(batch)
            if (size := size + batch.nbytes) >= ROW_GROUP_BYTES:
                writer.write_table(pa.Table.from_batches(held))
                held, size = [], 0
        writer.write_table(pa.Table.from_batches(held, engine.schema))
        writer.close()
    except pa.ArrowException as error:
        raise CommandFailed(f"Parquet cannot hold the result: {error}", "cast that column") from None
    finally:
        sink.write = len  # A dropped writer adds its footer, with which a part would pass for the whole.


WRITERS: dict[str, tuple[str, Callable[[QueryEngine, Batches, IO[bytes]], None]]] = {
    "table": ("{}::VARCHAR", _write_table),
    "csv": ("{}::VARCHAR", _write_csv),
    "json": ("to_json({})", _write_json),
    "yaml": ("to_json({})", _write_yaml),
    "parquet": ("", _write_parquet),
}
"""For each format, the expression by which DuckDB renders a column, and the writer."""
