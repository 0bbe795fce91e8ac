"""Reads and writes Kafka's offsets file: the CSV of `kafka-consumer-groups --export` and `--from-file`.

A row is `topic,partition,offset`. Kafka's export of several groups has the group's name before that.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator, Mapping
from io import BufferedIOBase

import click

from rivven_cli.produce.csv_header import guess_separator
from rivven_cli.produce.lines import blocks_of_lines
from rivven_client.types import PartitionByName

_HEADER = ["topic", "partition", "offset"]
_NUMBER = re.compile(r"[0-9]{1,19}")


def format_offsets(offsets: Mapping[PartitionByName, int]) -> str:
    """Returns the text of an offsets file. A topic's name has no character that CSV must quote."""
    return "".join(
        f"{topic},{partition},{offset}\n" for (topic, partition), offset in sorted(offsets.items())
    )


def read_offsets(stream: BufferedIOBase, name: str, group: str) -> dict[PartitionByName, int]:
    """Returns the offsets that a file has for a group. Raises UsageError if it has none, or a wrong row."""
    offsets: dict[PartitionByName, int] = {}
    for where, cells in _read_rows(stream, name):
        if [cell.strip().lower() for cell in cells[-3:]] == _HEADER:
            continue
        if len(cells) not in (3, 4):
            raise click.UsageError(f"{where}: write TOPIC,PARTITION,OFFSET or GROUP,TOPIC,PARTITION,OFFSET.")
        topic, partition, offset = (cell.strip() for cell in cells[-3:])
        if not (topic and _NUMBER.fullmatch(partition) and _NUMBER.fullmatch(offset)):
            raise click.UsageError(f"{where}: a topic, and a partition and an offset in digits, are needed.")
        if len(cells) == 4 and cells[0] != group:
            continue
        if offsets.setdefault((topic, int(partition)), int(offset)) != int(offset):
            raise click.UsageError(f"{where}: an earlier line has another offset for {topic}-{partition}.")
    if not offsets:
        raise click.UsageError(f"{name} has no offsets for the group {group}.")
    return offsets


def _read_rows(stream: BufferedIOBase, name: str) -> Iterator[tuple[str, list[str]]]:
    """Yields the place and the cells of each row that is not empty, in whatever way the file was saved."""
    lines = (line for block in blocks_of_lines(stream) for line in block)
    for number, line in enumerate(lines, 1):
        where = f"{name}, line {number}"
        try:
            text = line.decode()
            cells = next(csv.reader([text], delimiter=guess_separator(text), strict=True), [])
        except (UnicodeDecodeError, csv.Error):
            raise click.UsageError(f"{where} is not a row of CSV in UTF-8.") from None
        if any(cell.strip() for cell in cells):
            yield where, cells
