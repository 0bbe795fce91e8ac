"""Sends one table's rows to its topic. A bad row stops the source, or is listed in the `skipped` topic."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import orjson

from rivven.telemetry.logs import get_logger
from rivven_connect.masking import Unwritable
from rivven_connect.postgres.envelope import BadRow, Change, Envelope, Row
from rivven_connect.postgres.outbox import Outbox, RowsRefused, TableTopics

_KEY_BYTES_MAX = 10_000
"""A longer key is omitted from a skipped row's record, so that this record is not too large itself."""

_log = get_logger("rivven.connect")


class TableWriter:
    """Sends one table's rows and changes to its topic.

    In its methods, `mark` is an id by which a refused row is found again for a retry, and `origin` is passed
    to `Envelope.records`.
    """

    def __init__(self, envelope: Envelope, topics: TableTopics, outbox: Outbox) -> None:
        self.envelope, self.topics, self._outbox = envelope, topics, outbox
        self._warned = False

    def write(self, mark: str, op: str, before: Row | None, after: Row | None, *origin: Any) -> None:
        """Sends the records of one change or snapshot row. Raises RowsRefused."""
        try:
            records = self._records(op, before, after, *origin)
        except Unwritable as fault:
            self._refuse(mark, fault)
            records = self._records_without_old_row(op, before, after, *origin)
            self._record_skip(str(fault), op, after or before, origin[0], bool(records))
        self._outbox.send(self.topics.rows, records, mark)

    def check(self, mark: str, row: Row, *origin: Any) -> None:
        """Raises RowsRefused as `write` would for a row of a snapshot, but sends nothing."""
        try:
            self._records("r", None, row, *origin)
        except Unwritable as fault:
            self._refuse(mark, fault)

    def _records(self, op: str, before: Row | None, after: Row | None, *origin: Any) -> list[Change]:
        records = self.envelope.records(op, before, after, *origin)
        if not self._outbox.fits(self.topics.rows, records):
            raise BadRow(f"a row is too large for {self.topics.rows}", "raise the topic's max.message.bytes")
        return records

    def _refuse(self, mark: str, fault: Unwritable) -> None:
        if not isinstance(fault, BadRow):
            raise RowsRefused(str(fault), [mark], self.topics.rows) from None
        if self.topics.skipped is None:
            raise RowsRefused(
                f"{fault}; {fault.advice}, or add {self.envelope.table} to `skip_bad_rows`",
                [mark],
                self.topics.rows,
            ) from None

    def _records_without_old_row(
        self, op: str, before: Row | None, after: Row | None, *origin: Any
    ) -> list[Change]:
        """Returns the records for a change that could not be converted, leaving out the old row's values.

        So an update that corrects a bad row, or its deletion, still reaches the topic.
        """
        if before is None or not self.envelope.keyed:
            return []
        before = self.envelope.only_key(before)
        with suppress(BadRow):
            return self._records(op, before, after, *origin)
        old_key, new_key = self.envelope.key_if_any(before), self.envelope.key_if_any(after)
        with suppress(BadRow):
            if old_key and old_key != new_key:
                return self._records("d", before, None, *origin)
            if new_key and not old_key:
                return self._records("c", None, after, *origin)
        return []

    def _record_skip(self, reason: str, op: str, row: Row | None, lsn: int, partly: bool) -> None:
        assert self.topics.skipped is not None
        key = self.envelope.key_if_any(row)
        value = {"table": self.envelope.table, "op": op, "lsn": lsn, "reason": reason, "partly": partly}
        record: Change = (key if key and len(key) <= _KEY_BYTES_MAX else None, orjson.dumps(value), [])
        self._outbox.send(self.topics.skipped, [record])
        if not self._warned:
            self._warned = True
            _log.warning(f"the source skips a row: {reason}; {self.topics.skipped} lists all skipped rows")
