"""The tables that a source leaves out while its other tables go on.

A table is *stopped* in one of two ways:

- The catalog shows that it is unfit (`checks`). Each reading of the catalog judges that anew.
- Something raises `TableStopped` during a run. The table is then *held*: the next runs leave it out, until
  a pause has passed and a run tries it again. Holds are in memory, so a restart tries every table.

Why its topic becomes right again: the first change that the stream skips marks the table as stale (`MISSED`),
in the same position that passes this change. A stale table gets a new snapshot. If no change was skipped, the
table is as it would be after an outage of the source, and `tables` finds what the stream omits.

A table is shown as stopped until it needs no snapshot any more, so that a retry hides no lasting fault.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from time import monotonic

from rivven.telemetry.logs import get_logger
from rivven_connect.masking import Unwritable
from rivven_connect.postgres.settings import SourceStopped, TableBlocked, TableStopped
from rivven_connect.postgres.status import SourceStatus

MISSED = "it missed changes while it was stopped"
"""The value of `FollowedTable.stale` after a change was skipped. Stored positions hold this text."""

RETRY_S, _LONGEST_RETRY_S = 10.0, 300.0
"""The pause before held tables are tried again. It doubles, since a try interrupts the other tables."""

_log = get_logger("rivven.connect")


class StoppedTables:
    """Holds tables across the runs of a source, and shows all stopped tables in its status and its log."""

    def __init__(self, status: SourceStatus) -> None:
        self._status = status
        self.held: dict[str, str] = {}
        """The reason of each held table, by name."""
        self._pause_s, self._retry_at = RETRY_S, 0.0

    def hold(self, stopped: TableStopped) -> None:
        self.held[stopped.table] = str(stopped)
        self._retry_at = monotonic() + self._pause_s

    def release_if_due(self) -> bool:
        """Releases the held tables if their pause is over. Returns whether it did."""
        if not self.held or monotonic() < self._retry_at:
            return False
        self.held.clear()
        self._pause_s = min(2 * self._pause_s, _LONGEST_RETRY_S)
        return True

    def show(self, stopped: Mapping[str, str], unrepaired: Collection[str]) -> None:
        """Shows these tables with their reasons, and still those earlier ones that are `unrepaired`."""
        before = self._status.stopped_tables
        now = {name: reason for name, reason in before.items() if name in unrepaired} | dict(stopped)
        for name, reason in now.items():
            if before.get(name) != reason:
                _log.warning(f"the source stops the table {name}: {reason}")
        for name in before.keys() - now.keys():
            _log.info("a table is no longer stopped", table=name)
        if not self.held and not before.keys() & set(unrepaired):
            self._pause_s = RETRY_S
        self._status.stopped_tables = now  # Replaced whole, because other threads read it.


@contextmanager
def blocks_only(table: str) -> Iterator[None]:
    """Wraps work on one table, so that a fault which needs an operator stops only that table."""
    try:
        yield
    except TableStopped:
        raise
    except (SourceStopped, Unwritable) as fault:
        raise TableBlocked(table, str(fault)) from None
