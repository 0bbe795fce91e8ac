"""Runs a source until it is stopped: waits for its lock, retries outages, and reports permanent errors."""

from __future__ import annotations

import re
from contextlib import closing
from hashlib import sha256
from threading import Event
from typing import TYPE_CHECKING

import psycopg2
from confluent_kafka import KafkaException

from rivven.telemetry.logs import get_logger
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, NotAllowed, from_kafka_error
from rivven_connect.masking import Unwritable
from rivven_connect.postgres.capture import Capture
from rivven_connect.postgres.database import START_OVER, Database
from rivven_connect.postgres.hosts import primary_of, watch_for_promotion
from rivven_connect.postgres.outbox import Outbox, StopRequested
from rivven_connect.postgres.settings import NewRunNeeded, SourceStopped
from rivven_connect.postgres.status import SourceStatus
from rivven_connect.postgres.stopped_tables import StoppedTables
from rivven_connect.postgres.stream import StreamEnded

if TYPE_CHECKING:
    from rivven_connect.config import SourceEntry

PAUSE_S, PAUSE_S_MAX = 0.25, 5.0

_RETRIABLE_STATES = ("08", "40", "53", "57", "55006", "55P03", "42P01")
"""The SQLSTATEs of transient errors: lost connections, deadlocks, lack of resources, shutdowns, objects in
use, and a table that was just dropped.
"""

_REFUSED = re.compile(
    r"authentication failed|no password|pg_hba|certificate|support SSL|not exist|permission|walsender"
)
"""Matches permanent connection errors, which have no SQLSTATE. Any other is logged and retried."""

_log = get_logger("rivven.connect")


def run(
    name: str, source: SourceEntry, connection: Connection, stop: Event, status: SourceStatus | None = None
) -> None:
    """Runs a source and keeps `status` up to date until `stop` is set. Raises SourceStopped."""
    status = status or SourceStatus()
    try:
        _run(name, source, connection, stop, status)
    except (SourceStopped, Unwritable) as error:
        status.enter("stopped", str(stopped := SourceStopped(str(error))))
        raise stopped from None


def _run(name: str, source: SourceEntry, connection: Connection, stop: Event, status: SourceStatus) -> None:
    pause_s, told = PAUSE_S, ""
    stopped_tables = StoppedTables(status)
    while not stop.is_set():
        try:
            connection.refresh()
            _capture(name, source, connection, stop, status, stopped_tables)
        except StopRequested:
            return
        except NewRunNeeded:
            pause_s = PAUSE_S
        except (psycopg2.Error, KafkaException, ClientFailed) as error:
            if status.state == "streaming":
                pause_s, told = PAUSE_S, ""
            if (reason := describe_outage(error)) != told:
                told = reason
                _log.warning(f"the source tries again: {reason}")
            status.enter("retrying", reason)
        stop.wait(pause_s)
        pause_s = min(2 * pause_s, PAUSE_S_MAX)


def _capture(
    name: str,
    source: SourceEntry,
    connection: Connection,
    stop: Event,
    status: SourceStatus,
    stopped_tables: StoppedTables,
) -> None:
    """Makes one run of the source: finds the primary, waits for the source's lock, and captures changes."""
    primary = primary_of(source.config)
    settings, status.host = source.config.at(primary.host), primary.host
    slot = settings.slot_of(name)
    with (
        watch_for_promotion(source.config, primary, slot),
        closing(Database(settings, replication=True)) as replication,
    ):
        # The lock stops two runners from fencing each other repeatedly. Exactly-once needs only fencing.
        lock = int.from_bytes(sha256(f"{name} {slot}".encode()).digest()[:7])
        while not replication.ask("select pg_try_advisory_lock(%s)", lock)[0][0]:
            if status.state != "standby":
                _log.info("the source stands by: another runner has it")
            status.enter("standby", waits_for="another runner, which has the source")
            if stop.wait(1):
                return
        status.enter("starting")
        with (
            closing(Database(settings)) as catalog,
            closing(Outbox(name, connection, settings.transaction_timeout_secs, stop)) as outbox,
        ):
            capture = Capture(
                name,
                settings,
                source.transforms,
                replication=replication,
                catalog=catalog,
                outbox=outbox,
                stop=stop,
                status=status,
                stopped_tables=stopped_tables,
            )
            capture.run(primary)


def describe_outage(error: Exception) -> str:
    """Returns a one-line description of a transient failure. Raises SourceStopped for a permanent one."""
    if isinstance(error, psycopg2.Error):
        state = error.state if isinstance(error, StreamEnded) else error.pgcode
        # The details of an error may quote a row.
        reason = "PostgreSQL: " + " ".join((error.diag.message_primary or str(error)).split())
        is_permanent = not state.startswith(_RETRIABLE_STATES) if state else _REFUSED.search(reason)
        if is_permanent and not state and re.search("SSL|certificate", reason):
            reason += "; check tls.ca_path and host, or choose another tls.mode"
        elif is_permanent and re.search("walsender|WAL sender", reason):
            reason += "; give the user REPLICATION, or on Amazon RDS the role rds_replication"
        elif is_permanent and isinstance(error, StreamEnded):
            reason += f"; the stream cannot pass this place: {START_OVER}"
    else:
        cause = error.args[0]
        failure = error if isinstance(error, ClientFailed) else from_kafka_error(cause)
        reason, is_permanent = f"the broker: {failure.reason}", isinstance(failure, NotAllowed)
        if isinstance(error, KafkaException) and cause.name() == "INVALID_TRANSACTION_TIMEOUT":
            reason, is_permanent = f"{reason}; lower transaction_timeout_secs", True
    if is_permanent:
        raise SourceStopped(reason) from None
    return reason
