"""Sends the runner a source's status, and its slot's lag behind the end of the write-ahead log."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Thread
from typing import Any, Final

import psycopg2

from rivven_connect.postgres.database import Database, lsn_of
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped
from rivven_connect.postgres.status import SourceStatus
from rivven_shared.listing import first_few

_TELL_S, _MEASURE_S = 0.5, 2.0
_LAST_MEASUREMENT_S: Final = 3.0

Say = Callable[[dict[str, Any]], None]


@contextmanager
def reported_status(name: str, settings: PostgresSettings, say: Say) -> Iterator[SourceStatus]:
    """Yields a source's status object, and reports it to the runner from a background thread.

    That thread also measures the replication lag, even while the source is stuck.
    """
    status, ended = SourceStatus(), Event()
    measuring = Thread(target=_measure_lag, args=(name, settings, status, ended, say), daemon=True)
    Thread(target=_send_status, args=(status, ended, say), daemon=True).start()
    measuring.start()
    try:
        yield status
    finally:
        ended.set()
        if status.state == "stopped":  # A stopped source's slot retains WAL, so report its lag once.
            measuring.join(_LAST_MEASUREMENT_S)


def _send_status(status: SourceStatus, ended: Event, say: Say) -> None:
    while not ended.wait(_TELL_S):
        state, waits_for = status.state, status.waits_for
        told: dict[str, Any] = {"reason": status.reason, "waits_for": waits_for}
        told["state"] = "waiting" if waits_for and state != "standby" else state
        stopped = status.stopped_tables
        told["stopped_tables"] = len(stopped)
        if stopped:
            lines = [status.reason, *(f"{name} is stopped: {reason}" for name, reason in stopped.items())]
            told["reason"] = "; ".join(filter(None, lines))
        if doubts := [line for lines in status.doubts.values() for line in lines]:
            told["reason"] = "; ".join(filter(None, [told["reason"], first_few(doubts, 2, separator="; ")]))
        if (snapshot := status.snapshot) is not None:
            told |= {"snapshot_table": snapshot.table, "snapshot_rows": snapshot.rows}
            told |= {"snapshot_estimated_rows": snapshot.estimated_rows}
            told |= {"snapshot_tables_left": snapshot.tables_left}
        say({"status": told})


def _measure_lag(name: str, settings: PostgresSettings, status: SourceStatus, ended: Event, say: Say) -> None:
    database, host, last = None, "", False
    while not last:
        last = ended.wait(_MEASURE_S)
        keep = status.lsn > 0 and status.state != "standby"
        try:
            if keep:
                if database is None:
                    database = Database(settings.at(host := status.host))
                if (found := _positions(database, settings.slot_of(name), status)) is not None:
                    say({"positions": found})
        except psycopg2.Error, SourceStopped:
            keep = False  # The source's own thread reports database errors.
        # Release the connection while the source retries, because it may be failing for lack of one.
        if database is not None and (last or not keep or status.state == "retrying" or host != status.host):
            database.close()
            database = None


def _positions(database: Database, slot: str, status: SourceStatus) -> tuple[int, int, float] | None:
    """Returns the WAL's end, the slot's confirmed LSN, and the current transaction's age in seconds."""
    end, now_s = database.log_end(), float(database.ask("select extract(epoch from now())")[0][0])
    if not (confirmed := (database.slot(slot) or {}).get("confirmed_flush_lsn")):
        return None
    since_us = status.behind_since_us
    return end, lsn_of(confirmed), 0 if since_us is None else now_s - since_us / 1e6
