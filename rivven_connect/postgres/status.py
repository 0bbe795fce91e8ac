"""The live status of a source. The source's thread writes it, and any other thread may read it."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

SourceState = Literal["starting", "standby", "snapshot", "streaming", "retrying", "stopped"]


class SnapshotProgress(Struct):
    """A snapshot's progress: the table that is being read, and how many tables remain."""

    table: str
    rows: int = 0
    estimated_rows: int | None = None
    """The row count from the query planner's statistics. None if the table was never analysed."""
    tables_left: int = 0


class SourceStatus(Struct):
    """A source's current state and progress. It never contains a value from a row."""

    state: SourceState = "starting"
    reason: str | None = None
    """Why the source is retrying or has stopped."""
    waits_for: str | None = None
    snapshot: SnapshotProgress | None = None
    host: str = ""
    """The host that the source uses, or has used last."""
    lsn: int = 0
    """The LSN of the position last committed to the broker. 0 until the slot is created."""
    end_lsn: int = 0
    """The end of the database's write-ahead log when the source last checked."""
    behind_since_us: int | None = None
    """The commit time of the transaction that the source read last. None once it has caught up."""
    stopped_tables: dict[str, str] = {}
    """The tables that the source leaves out while the others go on, each with the reason."""
    doubts: dict[str, list[str]] = {}
    """Why the readers of a table's topic may not get the table, by its name: see `doubts`."""

    def enter(self, state: SourceState, reason: str | None = None, waits_for: str | None = None) -> None:
        self.state, self.reason, self.waits_for, self.snapshot = state, reason, waits_for, None
