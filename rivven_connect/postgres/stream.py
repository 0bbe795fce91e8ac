"""Reads a replication slot's stream, and parses the messages of pgoutput's protocol version 1.

psycopg2 starts the stream, and its libpq is then called directly. psycopg2's own reader confirms the LSNs of
keepalives automatically, which would move the slot ahead of what the broker has committed.
"""

from __future__ import annotations

import ctypes
import select
import struct
from ctypes import POINTER, byref, c_char_p, c_int, c_void_p
from typing import Any, NamedTuple

import psycopg2
from psycopg2 import _psycopg

from rivven_connect.postgres.database import Database, decode_text
from rivven_connect.postgres.names import name_of, quoted
from rivven_connect.postgres.values import UNCHANGED, Column, Type

EPOCH_US = 946_684_800_000_000
"""PostgreSQL's epoch, 2000-01-01, in microseconds of Unix time."""

_SQLSTATE, _MESSAGE, _TEXT, _NULL = b"CMtn"
_length = struct.Struct(">I").unpack_from
_libpq = ctypes.CDLL(_psycopg.__file__)


def _function(name: str, result: Any, *arguments: Any) -> Any:
    return ctypes.CFUNCTYPE(result, c_void_p, *arguments)((name, _libpq))


_consume = _function("PQconsumeInput", c_int)
_get = _function("PQgetCopyData", c_int, POINTER(c_void_p), c_int)
_put = _function("PQputCopyData", c_int, c_char_p, c_int)
_flush = _function("PQflush", c_int)
_free = _function("PQfreemem", None)
_result = _function("PQgetResult", c_void_p)
_field = _function("PQresultErrorField", c_char_p, c_int)
_clear = _function("PQclear", None)


class Relation(NamedTuple):
    """A table as it was at the changes that follow its Relation message."""

    name: str
    replica_identity: bytes
    columns: list[Column]


class StreamEnded(psycopg2.OperationalError):
    """The database has ended the stream. `state` is its SQLSTATE."""

    def __init__(self, reason: str = "the connection is lost", state: str = "08006") -> None:
        super().__init__(reason)
        self.state = state


class ChangeStream:
    """Streams the transactions that commit at or after `lsn`. Do not use it once its connection is closed."""

    def __init__(self, database: Database, slot: str, publication: str, lsn: int) -> None:
        self._connection = database.connection
        database.ask(f"set client_encoding = '{database.encoding}'")
        names = quoted(publication).replace("'", "''")
        start = f"START_REPLICATION SLOT {quoted(slot)} LOGICAL {lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"
        self._cursor = self._connection.cursor()
        self._cursor.start_replication_expert(
            f"{start} (proto_version '1', publication_names '{names}')".encode(database.codec)
        )
        self._pointer = self._connection.pgconn_ptr
        self._buffer = c_void_p()

    def read(self, wait_s: float) -> bytes | None:
        """Returns the next replication message, or None if none arrives within `wait_s`."""
        size = _get(self._pointer, byref(self._buffer), 1)
        if not size:
            select.select([self._connection], [], [], wait_s)
            if not _consume(self._pointer):
                raise StreamEnded
            size = _get(self._pointer, byref(self._buffer), 1)
        if size < 0:
            raise self._why_ended()
        if not size:
            return None
        message = ctypes.string_at(self._buffer, size)
        _free(self._buffer)
        return message

    def confirm(self, lsn: int, *, ask: bool) -> None:
        """Confirms `lsn`, so that the server may drop earlier WAL. `ask` requests a keepalive in reply."""
        status = struct.pack(">cQQQq?", b"r", lsn, lsn, lsn, 0, ask)
        if _put(self._pointer, status, len(status)) < 0 or _flush(self._pointer) < 0:
            raise StreamEnded

    def _why_ended(self) -> StreamEnded:
        result = _result(self._pointer)
        state, message = _field(result, _SQLSTATE), _field(result, _MESSAGE)
        _clear(result)
        if not state or not message:
            return StreamEnded()
        return StreamEnded(message.decode(errors="replace"), state.decode())


def type_of(data: bytes, at: int) -> Type:
    """Parses a Type message from `at`, after the OID. Returns the underlying built-in type, if any."""
    return Type() if data[at] else Type(data[at + 1 : -1].decode())


def relation_of(data: bytes, at: int, codec: str) -> Relation:
    """Parses a Relation message from `at`, after the OID."""
    schema, table, _ = data[at:].split(b"\0", 2)
    at += len(schema) + len(table) + 2
    identity, count = struct.unpack_from(">cH", data, at)
    at += 3
    columns = []
    for _ in range(count):
        end = data.index(0, at + 1)
        type_oid, modifier = struct.unpack_from(">Ii", data, end + 1)
        name = decode_text(data[at + 1 : end], codec)
        columns.append(Column(name, type_oid, modifier, identity=bool(data[at] & 1)))
        at = end + 9
    return Relation(name_of(decode_text(schema, codec), decode_text(table, codec)), identity, columns)


def rows_of(data: bytes, at: int, codec: str) -> tuple[list[Any] | None, list[Any] | None]:
    """Parses a change from `at`, after the table's OID. Returns the old and the new row; None if absent."""
    before = after = None
    if data[at] in b"KO":
        before, at = _row(data, at + 1, codec)
    if at < len(data):
        after, _ = _row(data, at + 1, codec)
    return before, after


def _row(data: bytes, at: int, codec: str) -> tuple[list[Any], int]:
    row: list[Any] = []
    count = data[at] << 8 | data[at + 1]
    at += 2
    for _ in range(count):
        if data[at] == _TEXT:
            end = at + 5 + _length(data, at + 1)[0]
            row.append(decode_text(data[at + 5 : end], codec))
            at = end
        else:
            row.append(None if data[at] == _NULL else UNCHANGED)
            at += 1
    return row, at
