"""What a source is doing. The source's thread writes it, and any other thread may read it."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

SourceState = Literal["starting", "standby", "snapshot", "streaming", "retrying", "stopped"]


class SnapshotProgress(Struct):
    """The table that is being read, and the tables that follow it in the same snapshot."""

    table: str
    rows: int = 0
    estimated_rows: int | None = None
    """From the planner's statistics. None if the table was never analysed."""
    tables_left: int = 0


class SourceStatus(Struct):
    """It holds no value of any row."""

    state: SourceState = "starting"
    reason: str | None = None
    """Why the source is retrying or has stopped."""
    waits_for: str | None = None
    snapshot: SnapshotProgress | None = None
    lsn: int = 0
    """The position that the broker has committed. 0 until the slot is made."""
    end_lsn: int = 0
    """The end of the database's log when the source last looked."""
    behind_since_us: int | None = None
    """The commit time of the transaction that the source read last. None once it has caught up."""

    def enter(self, state: SourceState, reason: str | None = None, waits_for: str | None = None) -> None:
        self.state, self.reason, self.waits_for, self.snapshot = state, reason, waits_for, None
