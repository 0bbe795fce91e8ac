"""Fetches the registered schemas of one topic's keys or values, and decodes them for SQL queries."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind, WrongArgument
from rivven_client.formats.registry import RegistryApi
from rivven_client.formats.schema_ids import SchemaId, split_indexes
from rivven_client.formats.schemas import import_optional
from rivven_client.tables.columns import MISFITS, UNKNOWN, Type, decoded_document, merge_types, widen_type
from rivven_client.tables.json_schema import declared_type
from rivven_client.tables.registered_schema import LASTING, RegisteredSchema

SCHEMAS_MAX = 1000
"""How many schema ids of a topic are looked up, and how many Protobuf messages are told apart."""

_Writer = tuple[SchemaId, tuple[int, ...]]
"""Identifies what a record was written with: its schema id and, in Protobuf, its message indexes."""


class Undecodable(ValueError):
    """A record cannot be decoded. The text never quotes it."""


class Head(NamedTuple):
    """The bytes before a payload: its schema id and, in Protobuf, its message indexes."""

    size: int
    schema: RegisteredSchema
    writer: _Writer


@contextmanager
def _unless_invalid() -> Iterator[None]:
    """Skips a schema that its library refuses. `load` then reports each of its records."""
    try:
        yield
    except ClientFailed as failure:
        if not isinstance(failure, WrongArgument):
            raise
    except Exception:  # noqa: BLE001, S110 - the libraries have no common class
        pass


class TopicSchemas:
    """Fetches the schemas that a topic's keys or values name, and decodes with them.

    Pass all payloads to `collect_schemas`, then call `build_decoders`, and then `load`. A registry outage
    raises ClientFailed.
    """

    def __init__(self, connection: Connection, subject: str) -> None:
        self._connection, self._subject = connection, subject
        self._schemas: dict[SchemaId, RegisteredSchema | str] = {}
        """The fetched schemas by id, or for each one that could not be fetched, the reason."""
        self._writers: dict[_Writer, RegisteredSchema] = {}
        self._loaders: dict[_Writer, Callable[[bytes], Any]] = {}
        self._latest: SchemaId | None = None
        self.used: dict[SchemaId, RegisteredSchema] = {}
        """The schemas with which records have been decoded."""
        self.type: Type = UNKNOWN

    @cached_property
    def _registry(self) -> RegistryApi:
        return RegistryApi.of(self._connection)

    @property
    def all_json(self) -> bool:
        """Whether all schemas seen are JSON Schemas, in which case `collect_schemas` has already decoded the
        payloads.
        """
        return all(schema.format == "JSON" for schema in self._writers.values())

    @property
    def unknown(self) -> list[str]:
        """For each schema that could not be fetched, its id and the reason."""
        return [each for each in self._schemas.values() if isinstance(each, str)]

    def collect_schemas(
        self, payloads: list[tuple[SchemaId, bytes]], documents: dict[int, Any] | None = None
    ) -> bool:
        """Collects the schemas that these payloads name, and returns whether every payload has a usable one.

        Payloads under a JSON Schema are decoded into `documents`, by their index.
        """
        documents, complete = {} if documents is None else documents, True
        for index, (schema_id, content) in enumerate(payloads):
            try:
                schema, writer, payload = self._split(schema_id, content)
                if writer not in self._writers and len(self._writers) < SCHEMAS_MAX:
                    self._writers[writer] = schema
                    if schema.format == "JSON":
                        self.type = merge_types(self.type, declared_type(schema.text, schema.references))
                if schema.format == "JSON":
                    documents[index] = decoded_document(payload)
            except ClientFailed:
                raise
            except (*MISFITS, msgspec.DecodeError):
                complete = False
        self.type = widen_type(self.type, list(documents.values()))
        return complete

    def note_latest(self) -> None:
        """Adds the latest schema of the topic's subject to those that define the columns, even if no
        record uses it yet."""
        try:
            self._latest = latest = self._registry.version(self._subject)["id"]
        except ClientFailed as failure:
            if failure.kind not in (*LASTING, FailureKind.SETTINGS):
                raise
            return
        if all(indexes in ((), (0,)) for _, indexes in self._writers):
            self.collect_schemas([(latest, b"\0")])  # In Protobuf this is the first message.
        else:  # It adds no columns of other message types, but reads those that the records have.
            with suppress(Undecodable):
                self._schema(latest)

    def build_decoders(self) -> None:
        if not self._writers:
            return
        avro = import_optional("rivven_client.tables.avro", "query").AvroVersions()
        protobuf = import_optional("rivven_client.tables.protobuf", "query").ProtobufVersions()
        latest = self._schemas.get(self._latest or 0)
        if isinstance(latest, RegisteredSchema) and latest.format == "PROTOBUF":
            with _unless_invalid():
                protobuf.note(latest)
        by_age = sorted(self._writers, key=self._age)
        for writer in reversed(by_age):
            schema, kind, load = self._writers[writer], UNKNOWN, decoded_document
            with _unless_invalid():
                if schema.format == "AVRO":
                    kind, load = avro.add(schema)
                elif schema.format == "PROTOBUF":
                    kind, load = protobuf.add(schema, writer[1])
                self.type, self._loaders[writer] = merge_types(self.type, kind), load

    def _age(self, writer: _Writer) -> tuple[bool, int]:
        """Sorts schemas from oldest to newest. GUIDs have no order, and stay in that of their records."""
        schema_id = writer[0]
        return schema_id == self._latest, schema_id if isinstance(schema_id, int) else 0

    def load(self, schema_id: SchemaId, content: bytes) -> Any:
        """Decodes a key or value with the schema of this id. Raises Undecodable."""
        self.used[schema_id], writer, payload = self._split(schema_id, content)
        try:
            return self._loaders[writer](payload)
        except Exception:  # noqa: BLE001 - the libraries raise many kinds, whose texts may quote the record
            raise Undecodable(f"the record cannot be read with schema {schema_id}") from None

    def head_of(self, content: bytes, schema_id: SchemaId, rest: bytes) -> Head:
        """Takes a key or value that consists of this schema id and this rest. Raises Undecodable."""
        schema, writer, payload = self._split(schema_id, rest)
        return Head(len(content) - len(payload), schema, writer)

    def load_all(self, head: Head, contents: list[bytes | None]) -> list[Any] | None:
        """Decodes keys or values that begin with one head, or returns None if any of them is undecodable."""
        size, self.used[head.writer[0]], writer = head
        with suppress(Exception):  # `load` gives the reason for each.
            load = self._loaders[writer]
            return [None if each is None else load(each[size:]) for each in contents]
        return None

    def _split(self, schema_id: SchemaId, content: bytes) -> tuple[RegisteredSchema, _Writer, bytes]:
        schema = self._schema(schema_id)
        found = split_indexes(content) if schema.format == "PROTOBUF" else ((), content)
        if found is None:
            raise Undecodable("the record names no message of its Protobuf schema")
        return schema, (schema_id, found[0]), found[1]

    def _schema(self, schema_id: SchemaId) -> RegisteredSchema:
        if schema_id not in self._schemas:
            if len(self._schemas) >= SCHEMAS_MAX:
                raise Undecodable(f"the topic's records use more than {SCHEMAS_MAX} schemas")
            self._schemas[schema_id] = self._fetch(schema_id)
        schema = self._schemas[schema_id]
        if isinstance(schema, str):
            raise Undecodable(schema)
        return schema

    def _fetch(self, schema_id: SchemaId) -> RegisteredSchema | str:
        try:
            return RegisteredSchema(self._registry, schema_id, self._subject)
        except ClientFailed as failure:
            reason = f"schema {schema_id} of {self._subject}: {failure.reason}"
            if failure.kind not in LASTING:
                raise ClientFailed(reason, failure.kind) from None
            return reason
