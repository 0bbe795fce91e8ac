"""Finds the primary among a source's hosts, and notices when another host is promoted."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from threading import Event, Thread
from typing import NamedTuple

import psycopg2

from rivven_connect.postgres.database import Database, cut_connections
from rivven_connect.postgres.settings import PostgresSettings, SourceStopped

LOOKOUT_S = 10
"""How often a source asks its other hosts whether one of them was promoted."""

_TIMELINE = "select left(pg_walfile_name(pg_current_wal_lsn()), 8)"


class Primary(NamedTuple):
    """The host that one run of a source uses."""

    host: str
    timeline: int = 0
    started: str = ""
    rival: str | None = None
    """Another PostgreSQL host that also accepts writes, but on an earlier timeline."""


def primary_of(settings: PostgresSettings) -> Primary:
    """Returns the only host, or else the primary of the latest timeline. Raises psycopg2.Error if none is."""
    if len(settings.hosts) == 1:
        return Primary(settings.hosts[0])
    primaries, faults = _ask(settings, settings.hosts)
    if not primaries:
        raise psycopg2.OperationalError(f"no host is a primary: {'; '.join(faults)}")
    latest, *others = sorted(primaries, key=lambda each: -each.timeline)
    if others and others[0].timeline == latest.timeline:
        raise two_primaries(latest.host, others[0].host)
    return latest._replace(rival=others[0].host if others else None)


def two_primaries(one: str, other: str) -> SourceStopped:
    return SourceStopped(
        f"{one} and {other} are both primaries; shut down the unused one, or take it out of `host`"
    )


@contextmanager
def lookout(settings: PostgresSettings, primary: Primary) -> Iterator[None]:
    """Watches the other hosts during the block, and cuts the connections to `primary` if one is promoted.

    An old primary that stays up never reports the promotion, and a frozen one answers nothing.
    """
    promoted, ended = Event(), Event()

    def watch() -> None:
        while not ended.wait(LOOKOUT_S):
            with suppress(SourceStopped):  # The password's file may be in the middle of a rotation.
                for other in _ask(settings, others)[0]:
                    if other.timeline >= primary.timeline and other.started != primary.started:
                        promoted.set()
            if promoted.is_set() and not ended.is_set():
                cut_connections(settings.at(primary.host))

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


def _ask(settings: PostgresSettings, hosts: Iterable[str]) -> tuple[list[Primary], list[str]]:
    """Asks each database host whether it is a primary.

    Returns the primaries, each once even if it has two names, and for each other host why it is not one.
    """
    primaries: dict[str, Primary] = {}
    faults = []
    for host in hosts:
        try:
            with closing(Database(settings.at(host), brief=True)) as database:
                if database.is_standby():
                    faults.append(f"{host} is a standby")
                else:
                    found = Primary(host, int(database.ask(_TIMELINE)[0][0], 16), database.started())
                    primaries.setdefault(found.started, found)
        except psycopg2.Error as error:
            faults.append(f"{host}: {error}")
    return list(primaries.values()), faults
