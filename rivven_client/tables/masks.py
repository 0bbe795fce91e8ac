"""Finds out which of a topic's columns are masked, and labels them in the output of SQL's DESCRIBE."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa

from rivven_client.admin.http import AdminApi
from rivven_client.admin.rest import topic_masks
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.tables.columns import JSON, TEXT, UNKNOWN
from rivven_client.tables.fields import TableField, fields_of
from rivven_client.tables.syntax import Node, Syntax, literal, nodes
from rivven_client.tables.topic import TopicTable

ASK_S = 5.0
"""How long a query waits for the Admin API, which it can do without."""
MASKED, PERHAPS = "masked", "may be masked"

_OUTAGES = (FailureKind.UNREACHABLE, FailureKind.TIMEOUT, FailureKind.BUSY)


class Masks:
    """What a query can find out about a topic's data masks.

    A fetch reveals masks on read. Only the Admin API knows masks on write, and which columns are masked.
    """

    def __init__(self, connection: Connection, table: TopicTable, *, columns: bool) -> None:
        self.table = table
        self._answer: Mapping[str, Any] = {}
        self._silent = False
        if connection.profile.admin_url:
            try:
                api = AdminApi.of(connection, min(ASK_S, connection.timeout_s))
                self._answer = topic_masks(api, table.topic)
                if columns and (table.masked or self._answer["on_read"] or self._masks_on_write):
                    self._answer = topic_masks(api, table.topic, query={"columns": "true"})
            except ClientFailed as failure:
                self._silent = failure.kind in _OUTAGES

    @property
    def _masks_on_write(self) -> bool:
        return bool(self._answer.get("on_write") or self._answer.get("on_detection"))

    @property
    def _was_masked_on_write(self) -> bool:
        """Whether the query has records from before the removal of a mask on write."""
        removed_ms = self._answer.get("write_mask_removed_ms")
        return removed_ms is not None and self.table.earliest_ms <= removed_ms

    @property
    def _read(self) -> bool:
        return self.table.masked or (not self.table.count and bool(self._answer.get("on_read")))

    def warning(self) -> str:
        if not self._read and not self._masks_on_write:
            if self._was_masked_on_write:
                removed = datetime.fromtimestamp(self._answer["write_mask_removed_ms"] / 1000, UTC)
                return (
                    f"{self.table.topic}: records from before {removed:%Y-%m-%dT%H:%M:%SZ} may be stored "
                    "masked by a rule that is gone, so sums and searches may be wrong"
                )
            unknown = f"{self.table.topic}: the Admin API did not say whether it has a mask on write"
            return unknown if self._silent else ""
        how = "you read it masked" if self._read else "its records are stored masked"
        return f"{self.table.topic}: {how}, so sums and searches may be wrong; DESCRIBE marks the columns"

    def marks(self) -> dict[str, str]:
        """Returns, by column name, the label that DESCRIBE shows for a column that is or may be masked."""
        if not self._read and not self._masks_on_write:
            return {}
        # The Admin API may have another login, which lifts masks that the consumer's does not.
        told = self._answer.get("columns") if self._answer.get("on_read") or not self._read else None
        marks = {
            field.names[0]: PERHAPS for field in fields_of(self.table) if self._may_be_masked(field, told)
        }
        marks |= {"_key": PERHAPS, "_headers": PERHAPS}
        if told is None:
            return marks
        for name in ("_key", "_headers"):
            if told[name[1:]]:
                marks[name] = MASKED
            elif not told["texts"]:
                del marks[name]
        for root, (name, _) in self.table.roots.items():
            steps = list(root[1:])
            inner = [path[len(steps) :] for path in told["fields"] if path[: len(steps)] == steps]
            if root[0] == "value" and inner:
                names = dict.fromkeys(".".join(step for step in path if step != "*") for path in inner)
                marks[name] = MASKED if "" in names else f"{MASKED}: {', '.join(names)}"
        return marks

    def _may_be_masked(self, field: TableField, told: dict[str, Any] | None) -> bool:
        kind, tally = field.type, field.tally
        if field.path[0] != "value" or kind == UNKNOWN or pa.types.is_struct(kind) or pa.types.is_list(kind):
            return False
        texts = kind in (TEXT, JSON, pa.binary()) or pa.types.is_map(kind)
        if told is None:
            return self._masks_on_write or texts or tally.blank
        # The broker has looked at the newest records, which may lack a rare field.
        rare = 0 < sum(tally.counts.values()) < self.table.count
        return (texts and told["texts"]) or (rare and tally.blank)


def mark_columns(syntax: Syntax, described: list[Node], masks: Sequence[Masks]) -> bool:
    """Rewrites each DESCRIBE so that its `extra` column labels masked columns.

    Returns whether any changed.
    """
    changed = False
    for node in described:
        read = {each.get("table_name") for each in nodes(node)}
        own = [each for each in masks if each.table.topic in read] or masks
        if marks := [pair for each in own for pair in each.marks().items()]:
            cases = " ".join(f"WHEN {literal(name)} THEN {literal(mark)}" for name, mark in marks)
            sql = f"FROM (SELECT * REPLACE (CASE column_name {cases} END AS extra) FROM (FROM t))"  # noqa: S608
            outer = syntax.select(sql)["from_table"]
            outer["subquery"]["node"]["from_table"]["subquery"]["node"]["from_table"] = dict(node)
            node.clear()
            node.update(outer)
            changed = True
    return changed
