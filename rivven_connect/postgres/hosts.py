"""Finds the primary among a source's hosts, and watches the others for a promotion or a leftover slot."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from threading import Event, Thread
from typing import NamedTuple

import psycopg2

from rivven.telemetry.logs import get_logger
from rivven_connect.postgres.database import Database, shut_down_connections
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped
from rivven_connect.postgres.standbys import is_unsynced

LOOKOUT_S = 10
"""How often a source asks its other hosts whether one of them was promoted."""

_TIMELINE = "select left(pg_walfile_name(pg_current_wal_lsn()), 8)"

_log = get_logger("rivven.connect")


class Primary(NamedTuple):
    """The host that one run of a source uses."""

    host: str
    timeline: int = 0
    started: str = ""
    rival: str | None = None
    """Another PostgreSQL host that also accepts writes, but on an earlier timeline."""


class _HostSurvey(NamedTuple):
    """What the hosts have answered."""

    primaries: list[Primary]
    """Each is listed once, even if it has two names."""
    faults: list[str]
    """For each other host, why it is not a primary."""
    with_leftover_slot: list[str]
    """The standbys that have the source's slot as their own, and not as a synced copy."""


def primary_of(settings: PostgresSettings) -> Primary:
    """Returns the only host, or else the primary of the latest timeline. Raises psycopg2.Error if none is."""
    if len(settings.hosts) == 1:
        return Primary(settings.hosts[0])
    survey = _query_hosts(settings, settings.hosts)
    if not survey.primaries:
        raise psycopg2.OperationalError(f"no host is a primary: {'; '.join(survey.faults)}")
    latest, *others = sorted(survey.primaries, key=lambda each: -each.timeline)
    if others and others[0].timeline == latest.timeline:
        raise two_primaries_error(latest.host, others[0].host)
    return latest._replace(rival=others[0].host if others else None)


def two_primaries_error(one: str, other: str) -> SourceStopped:
    return SourceStopped(
        f"{one} and {other} are both primaries; shut down the unused one, or take it out of `host`"
    )


@contextmanager
def watch_for_promotion(settings: PostgresSettings, primary: Primary, slot: str) -> Iterator[None]:
    """Watches the other hosts during the block, and cuts the connections to `primary` if one is promoted.

    An old primary that stays up never reports the promotion, and a frozen one answers nothing.

    It also warns of a standby that has kept `slot` from its time as the primary. It does not drop that slot,
    because it cannot prove that nobody else has made it there.
    """
    promoted, ended = Event(), Event()

    def watch() -> None:
        warned_of: set[str] = set()
        while not ended.wait(LOOKOUT_S):
            with suppress(SourceStopped):  # The password's file may be in the middle of a rotation.
                survey = _query_hosts(settings, others, slot)
                for other in survey.primaries:
                    if other.timeline >= primary.timeline and other.started != primary.started:
                        promoted.set()
                for host in set(survey.with_leftover_slot) - warned_of:
                    _warn_of_leftover_slot(host, slot)
                warned_of = set(survey.with_leftover_slot)
            if promoted.is_set() and not ended.is_set():
                shut_down_connections(settings.at(primary.host))

    if others := [host for host in settings.hosts if host != primary.host]:
        Thread(target=watch, daemon=True).start()
    try:
        yield
    except psycopg2.Error:
        if promoted.is_set():
            raise psycopg2.OperationalError("another host was promoted to primary") from None
        raise
    finally:
        ended.set()


def _warn_of_leftover_slot(host: str, slot: str) -> None:
    _log.warning(
        f"the standby {host} has a slot {slot} of its own, as a former primary does; it retains WAL there, "
        "can hold back the primary's vacuum, and prevents the sync for the next failover; "
        f"on that standby, run: SELECT pg_drop_replication_slot('{slot}')"
    )


def _query_hosts(settings: PostgresSettings, hosts: Iterable[str], slot: str | None = None) -> _HostSurvey:
    """Asks each database host whether it is a primary, and each standby for `slot`, if one is given."""
    primaries: dict[str, Primary] = {}
    faults = []
    with_leftover_slot = []
    for host in hosts:
        try:
            with closing(Database(settings.at(host), brief=True)) as database:
                if database.is_standby():
                    faults.append(f"{host} is a standby")
                    if slot is not None and is_unsynced(database.slot(slot)):
                        with_leftover_slot.append(host)
                else:
                    found = Primary(
                        host, int(database.ask(_TIMELINE)[0][0], 16), database.server_start_time()
                    )
                    primaries.setdefault(found.started, found)
        except psycopg2.Error as error:
            faults.append(f"{host}: {error}")
    return _HostSurvey(list(primaries.values()), faults, with_leftover_slot)
