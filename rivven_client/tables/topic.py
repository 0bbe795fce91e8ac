"""One topic as a stream of Arrow batches.

A stream must declare its columns first, and any record may bring a new field or type. So a survey reads the
records once for their columns, and each scan reads the same offsets again. Neither keeps records.
"""

from __future__ import annotations

import math
import secrets
from collections.abc import Generator, Iterator, Mapping
from contextlib import closing, suppress
from itertools import chain, islice, repeat
from types import NoneType
from typing import Any, NamedTuple
from uuid import UUID

import pyarrow as pa
from confluent_kafka import Message

from rivven_client.admin.groups import target_offsets
from rivven_client.consumer.record_reader import UNMASKED_READER, readable_ends
from rivven_client.failures import ClientFailed
from rivven_client.formats.registry import in_context
from rivven_client.formats.schema_ids import SchemaId
from rivven_client.records import UNREADABLE, raw_headers
from rivven_client.tables import columns
from rivven_client.tables.column_uses import How, Uses
from rivven_client.tables.columns import TEXT, UNKNOWN, Path, Type
from rivven_client.tables.field_statistics import Census
from rivven_client.tables.range_reader import BATCH_BYTES, MaskedTopic, RangeReader, Ranges
from rivven_client.tables.record_decoding import (
    NOT_JSON,
    bytes_to_text,
    decode_batch,
    decode_object,
    decode_objects,
    is_sealed,
    is_text,
    keys_values_headers,
    schema_ids,
    shared_head,
    split_schema_id,
    visible_headers,
)
from rivven_client.tables.record_signs import RecordSigns
from rivven_client.tables.registered_schema import RegisteredSchema
from rivven_client.tables.schemas import TopicSchemas
from rivven_client.tables.skipped_records import LeftOut
from rivven_client.tables.statement import Peek

MARKED_READER, WITHHELD_HEADER = "rivven-transform-", "rivven.withheld"
"""How a query counts the records that a mask withholds.

To a client id made of this prefix and a random token, the broker sends a placeholder for each such record,
with the token in this header.
"""
SAMPLE = 1000
"""How many records are read to find a topic's columns, when a query needs only a few rows or none."""
SAMPLE_OF_SMALL = 8192
"""A query with a plain LIMIT goes on up to so many records, as long as they have less than `BATCH_BYTES`."""
SCAN_ROWS = 8192
"""The rows that DuckDB gets at once. A printed table can widen its columns with each such batch."""

_OWN = ("_key", "_partition", "_offset", "_time", "_headers", "_rivven_gone")
_ID_COLUMNS = {"_schema_id": "value", "_key_schema_id": "key"}
"""The columns of schema ids. They exist only if a statement names them, so `*` leaves them out."""
_EVENT_FIELDS = {"op", "source"}
"""The fields by which the values of a topic are known as a database's change events."""
_TIME_MAX_MS = 253_402_300_800_000  # Python's dates end at the year 10000.


class TableOptions(NamedTuple):
    """The options that say which records of a topic become rows of its table, and how they are decoded."""

    since_ms: int | None = None
    until_ms: int | None = None
    latest_per_key: bool = False
    raw: bool = False
    context: str = ""


class TopicTable:
    """A topic as a table for DuckDB, up to the last stable offsets at its creation.

    Calls raise ClientFailed.
    """

    def __init__(self, reader: RangeReader, topic: str, options: TableOptions, uses: Uses) -> None:
        self._reader, self.topic, self.options, self._uses = reader, topic, options, uses
        self._starred = topic.lower() in uses.starred
        self.census = Census(uses.names)
        self.masked = False
        """Whether the broker has masked its records for this reader."""
        self.roots: dict[Path, tuple[str, Type]] = {}
        """The name and the type of each column that comes from a key, a value or headers."""
        self._has_guids = False
        # To name the default context ends a doubt about ids, as it does for any other.
        subject = f":.:{topic}" if options.context == "." else in_context(options.context, topic)
        self._keys = TopicSchemas(reader.connection, f"{subject}-key")
        self._values = TopicSchemas(reader.connection, f"{subject}-value")
        # In this order, a record that arrives between the two questions does not seem to be held back.
        written = readable_ends(reader.connection, [topic], uncommitted=True)
        self._ends = readable_ends(reader.connection, [topic])
        tails = {part[1]: range(end, written.get(part, end)) for part, end in self._ends.items()}
        self.held_back: Ranges = {number: tail for number, tail in tails.items() if len(tail) > 1}
        """The offsets from each partition's first open transaction on, if any record follows its first."""
        self.signs = RecordSigns()
        self.earliest_ms = math.inf
        """The earliest timestamp among the first records of each partition."""
        self._ranges: Ranges = {}
        self.count = 0
        self._json = UNKNOWN
        self._binary: set[str] = set()
        """The parts of a record (key, value, headers) in which bytes that are not UTF-8 were seen.

        Their columns are binary.
        """
        self._has_values = self._has_ids = self._has_sealed = False
        self._plain_keys = options.raw or not reader.connection.profile.admin_url
        self._scans: list[Generator[pa.RecordBatch]] = []
        self.left_out = LeftOut(topic)
        self.failure: Exception | None = None
        """The error that ended a scan. It is kept here because DuckDB passes on only its text."""

    def is_surveyed(self, path: Path) -> bool:
        """Whether all values of this field were counted in the first pass over the topic, which finds its
        columns.
        """
        return path[0] == "value" and self._values.all_json

    @property
    def schemas_used(self) -> dict[str, dict[SchemaId, RegisteredSchema]]:
        """The schemas with which scans have decoded the keys and the values."""
        return {"key": self._keys.used, "value": self._values.used}

    @property
    def unknown_schemas(self) -> list[str]:
        return self._values.unknown

    def infer_columns(self, peek: Peek | None) -> None:
        """Reads the topic a first time, to find its columns and the offsets to scan.

        It also counts the records that a mask withholds.
        """
        mark, ranges = secrets.token_hex(8), self._ranges_since(self.options.since_ms)
        placeholder, doing = [(WITHHELD_HEADER, mark.encode())], f"{self.topic} (columns)"
        sampled_bytes = 0
        with closing(self._read(ranges, doing, mark)) as batches:
            for chosen in map(self._filter_by_time, batches):
                messages = self._drop_placeholders(placeholder, chosen)
                self.left_out.withheld += len(chosen) - len(messages)
                self.count += len(messages)
                self._inspect_records(messages)
                lasts: dict[Any, Any] = dict(zip(map(Message.partition, messages), messages, strict=True))
                if lasts.keys() - self._ranges.keys():
                    self.earliest_ms = min(self.earliest_ms, *(each.timestamp()[1] for each in messages))
                for number, last in lasts.items():
                    self._ranges[number] = range(ranges[number].start, last.offset() + 1)
                if peek is None:
                    continue
                sampled_bytes += sum(map(len, messages))
                is_sampled = self.count >= SAMPLE_OF_SMALL or sampled_bytes >= BATCH_BYTES
                if is_sampled and self.count >= peek.rows + SAMPLE:
                    if self._satisfies_limit(peek):
                        self.held_back = {}  # The answer needs no further record.
                        return
                    peek = None
        if not self.count:  # A query of a quiet hour has no rows, but it needs its columns.
            newest = {number: offsets[-SAMPLE:] for number, offsets in self._ranges_since(None).items()}
            for messages in self._read(newest, doing, mark):
                self._inspect_records(self._drop_placeholders(placeholder, messages))
            self.signs = RecordSigns()  # Those records are no rows.
        if self.options.since_ms is not None or self.options.until_ms is not None:
            tails = self.held_back.items()
            self.held_back = {number: tail for number, tail in tails if self._is_in_time(number, tail)}
        self._finalize_columns()

    def _is_in_time(self, partition: int, offsets: range) -> bool:
        """Whether any record at these offsets, committed or not, is within the query's time range."""
        with closing(self._reader.with_aborted().read(self.topic, {partition: offsets}, "")) as batches:
            return any(map(self._filter_by_time, batches))

    def _drop_placeholders(self, placeholder: list[tuple[str, bytes]], messages: list[Any]) -> list[Any]:
        if not self.masked:  # Only a masked read has placeholders.
            return messages
        return [each for each in messages if each.value() or raw_headers(each) != placeholder]

    def _read(self, ranges: Ranges, doing: str, mark: str) -> Generator[list[Any]]:
        """Yields batches of the records in these offset ranges, and sets `masked` if the broker masks them.

        It asks for unmasked records first, because only a refusal tells a consumer that masks apply.
        """
        if not self.masked:
            try:
                yield from self._reader.read(self.topic, ranges, doing, UNMASKED_READER)
                return
            except MaskedTopic as refusal:
                ranges = refusal.left
        for messages in self._reader.read(self.topic, ranges, doing, MARKED_READER + mark):
            self.masked = True  # Until now, the reader might have had no right to read at all.
            yield messages

    def _probe(self) -> None:
        """Reads one record unmasked, to notice a mask that was added after the topic was surveyed."""
        last = {number: offsets[-1:] for number, offsets in list(self._ranges.items())[:1]}
        try:
            with suppress(ClientFailed):
                list(self._reader.read(self.topic, last, "", UNMASKED_READER))
        except MaskedTopic:
            self.masked = True

    def _satisfies_limit(self, peek: Peek) -> bool:
        """Whether the records read so far answer a simple LIMIT query: they have its columns, and enough
        rows.
        """
        self._finalize_columns()
        named = peek.columns <= {name.lower() for name in self.schema.names}
        return named and sum(map(len, self._scan(probe=False))) >= peek.rows

    def _ranges_since(self, since_ms: int | None) -> Ranges:
        to = "time" if since_ms is not None and since_ms > 0 else "earliest"
        starts = target_offsets(self._reader.connection, [self.topic], to=to, value=since_ms)
        return {partition[1]: range(starts.get(partition, 0), end) for partition, end in self._ends.items()}

    def _filter_by_time(self, messages: list[Any]) -> list[Any]:
        """Keeps the records within the query's time range.

        Each is tested, because producers choose timestamps, in any order.
        """
        since, until = self.options.since_ms, self.options.until_ms
        if since is None and until is None:
            return messages
        first, end = -math.inf if since is None else since, math.inf if until is None else until
        return [each for each in messages if first <= each.timestamp()[1] < end]

    def _inspect_records(self, messages: list[Any]) -> None:
        keys, values, headers = keys_values_headers(messages)
        self.signs.note_seals(messages, headers)
        shown = chain.from_iterable(visible_headers(each).values() for each in headers if each)
        for part, contents in (("key", keys), ("value", values), ("headers", shown)):
            if not is_text(contents):
                self._binary.add(part)
        if not self._plain_keys:
            found = [
                split_schema_id(k, h, "key") for k, h in zip(keys, headers, strict=True) if k is not None
            ]
            # A binary key may look as if it named a schema, so one key is tried before all are looked up.
            marked = list(filter(None, found))
            self._plain_keys = marked != found or not all(
                map(self._keys.collect_schemas, (marked[:1], marked))
            )
        for name, part in _ID_COLUMNS.items():
            if name in self._uses.names:
                ids = schema_ids(keys if part == "key" else values, headers, part)
                self._has_guids |= any(isinstance(each, UUID) for each in ids)
        if not self.options.raw:
            self._note_values(messages, values, headers)

    def _note_values(self, messages: list[Any], values: list[Any], headers: list[Any]) -> None:
        self._has_values |= any(values)
        head = shared_head(self._values, values, headers, "value")
        if head is not None and head.schema.format != "JSON":
            # In Avro and Protobuf the schema alone gives the columns, so one record stands for all.
            at = next(at for at, value in enumerate(values) if value is not None)
            messages, values, headers = [messages[at]], [values[at]], [headers[at]]
        objects, plain, marked, with_ids = decode_objects(values, headers), messages, [], []
        if objects is None:
            objects, plain = [], []
            for message, value, pairs in zip(messages, values, headers, strict=True):
                sealed = is_sealed(pairs)
                self._has_sealed |= sealed
                if value is not None and not sealed and (payload := split_schema_id(value, pairs, "value")):
                    marked.append(payload)
                    with_ids.append(message)
                else:
                    with suppress(*NOT_JSON):
                        objects.append(decode_object(value))
                        plain.append(message)
        self._has_ids |= bool(marked)
        self._has_guids |= any(isinstance(each, UUID) for each, _ in marked)
        documents: dict[int, Any] = {}
        self._values.collect_schemas(marked, documents)
        self._json = columns.widen_type(self._json, objects)
        self.census.count_fields(("value",), objects, plain, every=self._starred)
        self._count_values(list(documents.values()), [with_ids[at] for at in documents], self._starred)

    def _count_values(self, values: list[Any], messages: list[Any], every: bool) -> None:
        if set(map(type, values)) <= {dict, NoneType}:
            self.census.count_fields(("value",), [each or {} for each in values], messages, every=every)
        else:
            self.census.count_values(("value",), values, messages)

    def _count_scanned(
        self, messages: list[Any], keys: list[Any], values: list[Any], shown: list[Any]
    ) -> None:
        """Counts, during a scan, the kinds of the keys, headers and values that the first pass did not
        decode.
        """
        if not self._values.all_json:
            self._count_values(values, messages, self._starred and self._uses.stars != {How.SHOWN})
        if "_key" in self._uses.names:
            self.census.count_values(("key",), list(map(bytes_to_text, keys)), messages)
        if "_headers" in self._uses.names:
            texts = [{name: bytes_to_text(text) for name, text in (each or {}).items()} for each in shown]
            self.census.count_fields(("headers",), texts, messages, every=False)

    def _finalize_columns(self) -> None:
        """Fixes the names and types of the table's columns, from the keys and values that were seen."""
        asks = self._reader.connection.profile.admin_url and not self.options.raw
        # The registry's latest schema may have fields that no record has yet, and an empty topic has no
        # other source of columns. Values without schema ids do not follow it.
        if asks and (self._has_ids or not self._has_values):
            self._values.note_latest()
        self._keys.build_decoders()
        self._values.build_decoders()
        key, value, header = (pa.binary() if p in self._binary else TEXT for p in ("key", "value", "headers"))
        kind = columns.merge_types(self._values.type, self._json)
        self._raw = kind == UNKNOWN and not (self._has_ids or self._has_sealed)
        # Each field of a structured value becomes a column. Any other value is the single column `value`.
        self._fields = columns.fields_of(kind)
        named = self._fields or {"value": value if self._raw else kind}
        key = key if self._plain_keys else self._keys.type
        paths: list[Path] = [("value", name) for name in self._fields] or [("value",)]
        names = columns.unique_names(named, _OWN)
        self.roots = dict(zip(paths, zip(names, named.values(), strict=True), strict=True))
        self.roots |= {("key",): ("_key", key), ("headers",): ("_headers", pa.map_(TEXT, header))}
        # A column of schema ids exists only on request, so that `*` leaves it out, and never hides a field.
        wanted = self._uses.names | ({"_schema_id"} if self._uses.describes and self._has_ids else set())
        self._id_columns = [name for name in _ID_COLUMNS if name in wanted - set(map(str.lower, names))]
        self.retype({})

    def retype(self, chosen: Mapping[Path, Type]) -> None:
        """Overrides the column types of these fields, and resets all other fields to the types found in
        the records."""
        *values, key, headers = (
            (name, columns.to_duckdb_type(kind, path, chosen)) for path, (name, kind) in self.roots.items()
        )
        position = [("_partition", pa.int32()), ("_offset", pa.int64()), ("_time", pa.timestamp("ms", "UTC"))]
        ids = [(name, TEXT if self._has_guids else pa.int64()) for name in self._id_columns]
        self.schema = pa.schema([*values, key, *position, headers, *ids, ("_rivven_gone", pa.bool_())])

    def __arrow_c_schema__(self) -> object:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Gives DuckDB the records. Each call starts a new scan, so a topic can be joined with itself."""
        self._scans.append(scan := self._scan())
        return pa.RecordBatchReader.from_batches(self.schema, _joined(scan)).__arrow_c_stream__(
            requested_schema
        )

    def close(self) -> None:
        """Closes the consumers of scans that a LIMIT or an error has ended early."""
        for scan in self._scans:
            scan.close()

    def _scan(self, *, probe: bool = True) -> Generator[pa.RecordBatch]:
        count, own, total = 0, LeftOut(self.topic), self.left_out
        try:
            with closing(self._reader.read(self.topic, self._ranges, self.topic)) as batches:
                for messages in filter(None, map(self._filter_by_time, batches)):
                    count += len(messages)
                    batch = self._batch(messages, own)
                    if own.undecodable > total.undecodable:  # Scans meet the same records.
                        total.undecodable, total.first = own.undecodable, own.first
                    yield batch
        except Exception as error:
            self.failure = error
            raise
        total.vanished = max(total.vanished, self.count - count)
        if probe and not self.masked:
            self._probe()

    def _batch(self, messages: list[Any], left_out: LeftOut) -> pa.RecordBatch:
        keys, contents, headers = keys_values_headers(messages)
        values = contents if self._raw else decode_objects(contents, headers)
        bad = {at: "a header's name is not UTF-8" for at, each in enumerate(headers) if each is UNREADABLE}
        ids = [
            schema_ids(keys if n == "_key_schema_id" else contents, headers, _ID_COLUMNS[n])
            for n in self._id_columns
        ]
        if not self._plain_keys:
            keys = decode_batch(self._keys, keys, headers, "key", bad)
        if values is None:
            values = decode_batch(self._values, contents, headers, "value", bad)
        shown = [each and visible_headers(each) for each in headers]
        self._count_scanned(messages, keys, values, shown)
        rows = [each or {} for each in values] if self._fields else []
        if self._fields.keys() >= _EVENT_FIELDS:
            self.signs.note_change_events(messages, rows)
        cells = [columns.values_at(rows, name) for name in self._fields] or [values]
        cells += [
            keys,
            list(map(Message.partition, messages)),
            list(map(Message.offset, messages)),
            [time if 0 <= time < _TIME_MAX_MS else None for _, time in map(Message.timestamp, messages)],
            shown,
            *ids,
        ]
        # Behind the value and the key, only the headers can have a value that does not fit.
        paths = chain(self.roots, repeat(("headers",)))
        arrays = [
            columns.column(each, kind, self.signs.misfits, path)
            for each, kind, path in zip(cells, self.schema.types, paths, strict=False)
        ]
        # The latest record of a key hides the earlier ones even if it is a tombstone or undecodable.
        latest = self.options.latest_per_key
        gone = [latest and each is None for each in contents]
        for index in sorted(bad):
            gone[index] = True
            left_out.add_undecodable(messages[index].partition(), messages[index].offset(), bad[index])
        batch = pa.record_batch([*arrays, pa.array(gone, pa.bool_())], schema=self.schema)
        return batch.filter([not each for each in gone]) if bad and not latest else batch


def _joined(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Joins the reader's small batches to `SCAN_ROWS` or `BATCH_BYTES`. The first does not wait, so that a
    result begins at once.
    """
    yield from islice(batches, 1)
    held, rows, size = [], 0, 0
    for batch in batches:
        held.append(batch)
        rows, size = rows + len(batch), size + batch.nbytes
        if rows >= SCAN_ROWS or size >= BATCH_BYTES:
            yield pa.concat_batches(held)
            held, rows, size = [], 0, 0
    if held:
        yield pa.concat_batches(held)
