"""A node's one list of everything that ends: certificates, revocation lists, tokens and keys.

Each *source* owns some entries. It either `put`s them when they change, or is read regularly by `follow`.
The log's warnings, the metrics and the Admin API read only this list, so a scrape never waits for a file or a
key provider. A source that cannot be read keeps its last entries, and the list says what it does not know.
It only reports; it changes and refuses nothing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Final, Literal

from msgspec import Struct

from rivven.clock import Clock
from rivven.core.tasks import Tasks, wait_for_event
from rivven.telemetry import Metrics

HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS

REMINDERS_MS: Final = (7 * DAY_MS, DAY_MS)
"""The times before an end at which the log repeats its warning."""

POLL_S: Final = 60.0
"""The interval at which sources are read, unless they name their own, and at which warnings are logged."""

REFRESH_S: Final = 4.0
"""How long a request waits for fresh entries. After that it gets those of the last reading."""

REST_FACTOR: Final = 10
"""After a reading, requests cause no other for this many times its duration, which bounds their load."""

ExpiryKind = Literal[
    "certificate", "authority", "crl", "vault_token", "kek", "api_token", "tenant_certificate", "tenant_token"
]

Unusable = Literal["expired", "not_valid_yet", "wrong_name"]

_WHAT: Final[dict[ExpiryKind, str]] = {
    "certificate": "a certificate in the chain",
    "authority": "a certificate authority",
    "crl": "a CRL",
    "vault_token": "the Vault token",
    "kek": "a key that awaits deletion",
    "api_token": "an API token in use",
    "tenant_certificate": "a tenant's certificate",
    "tenant_token": "a tenant's API token in use",
}

_log = logging.getLogger("rivven.expiry")


class Expiry(Struct, frozen=True):
    """One thing that ends."""

    kind: ExpiryKind
    name: str
    """The setting that names it. It is a label of metrics, so it holds no tenant's or token's name."""
    subject: str
    ends_at_ms: int
    notice_ms: int | None
    """How long before its end it is due. None for what is short-lived by design, and is never due."""
    effect: str
    """What happens at its end."""
    tenant: str = ""
    token_id: str = ""
    usable_ms: tuple[int, int] | None = None
    """From when until when its chain or bundle of certificates works as a whole, if that is known."""
    missing_hosts: tuple[str, ...] = ()
    """The advertised hosts whose clients get this certificate, although it is not for them."""

    def why_unusable(self, now_ms: int) -> Unusable | None:
        """Why its chain or bundle of certificates does not work now. None for everything else."""
        if self.usable_ms is not None and now_ms >= self.usable_ms[1]:
            return "expired"
        if self.usable_ms is not None and now_ms < self.usable_ms[0]:
            return "not_valid_yet"
        return "wrong_name" if self.missing_hosts else None

    def is_due(self, now_ms: int) -> bool:
        return self.notice_ms is not None and now_ms >= self.ends_at_ms - self.notice_ms


class Expiries(Struct, frozen=True):
    """Entries, and a line for each thing whose end is `unknown`."""

    entries: Sequence[Expiry] = ()
    unknown: Sequence[str] = ()


class ExpiryList:
    """The entries of all sources of one node. Use it only on the event loop."""

    def __init__(self, clock: Clock, metrics: Metrics, tasks: Tasks) -> None:
        self._clock = clock
        self._metrics = metrics
        self._tasks = tasks
        self._by_source: dict[str, Expiries] = {}
        self._followed: list[_Followed] = []
        self._told: dict[str, dict[Expiry, int]] = {}
        """By source: how many of each entry's warnings are behind it."""

    def all(self) -> Expiries:
        """Everything that ends, the earliest first."""
        sources = self._by_source.values()
        entries = [entry for source in sources for entry in source.entries]
        entries.sort(key=lambda entry: entry.ends_at_ms)
        return Expiries(entries, [line for source in sources for line in source.unknown])

    def put(self, source: str, found: Expiries) -> None:
        """Replace the entries of a source."""
        before = self._by_source.get(source, Expiries())
        self._by_source[source] = found
        for line in found.unknown:
            if line not in before.unknown:
                _log.warning("%s", line)
        if found.entries != before.entries:
            self._show_in_metrics(before.entries)
        self._warn(source)

    def follow(self, source: str, read: Callable[[], Awaitable[Expiries]], every_s: float = POLL_S) -> None:
        """Read a source now, at this interval, and for `refresh`."""
        followed = _Followed(partial(self._read, source, read), self._clock, every_s)
        self._followed.append(followed)
        self._tasks.spawn(followed.run(), f"ends of {source}")

    async def refresh(self) -> None:
        """Read the sources again, so that whoever has just mended something sees it."""
        readings = [reading for each in self._followed if (reading := each.ask()) is not None]
        if readings:
            await asyncio.wait(readings, timeout=REFRESH_S)

    async def warn_periodically(self) -> None:
        """Log the warnings that time alone brings, until cancelled."""
        while True:
            for source in self._by_source:
                self._warn(source)
            await asyncio.sleep(self._seconds_to_next_warning())

    async def _read(self, source: str, read: Callable[[], Awaitable[Expiries]]) -> None:
        try:
            found = await read()
        except Exception:  # noqa: BLE001 - later ends must be announced whatever became of this reading
            _log.exception("the expiry dates of %s could not be read", source)
            last = self._by_source.get(source, Expiries())
            found = Expiries(
                last.entries, [f"the expiry dates of {source} are not known; see this node's log"]
            )
        self.put(source, found)

    def _seconds_to_next_warning(self) -> float:
        now_ms = self._clock.now_ms()
        times = (at_ms for entry in self.all().entries for at_ms in _warning_times(entry))
        return min([POLL_S, *((at_ms - now_ms) / 1000 for at_ms in times if at_ms > now_ms)])

    def _warn(self, source: str) -> None:
        now_ms, before = self._clock.now_ms(), self._told.get(source, {})
        told = self._told[source] = {}
        for entry in self._by_source[source].entries:
            told[entry] = sum(now_ms >= at_ms for at_ms in _warning_times(entry))
            if told[entry] > before.get(entry, 0):
                _log_warning(entry, entry.ends_at_ms - now_ms)

    def _show_in_metrics(self, former: Iterable[Expiry]) -> None:
        groups: dict[tuple[ExpiryKind, str], list[Expiry]] = {}
        for entry in self.all().entries:
            groups.setdefault((entry.kind, entry.name), []).append(entry)
        for kind, name in {(entry.kind, entry.name) for entry in former} - groups.keys():
            self._metrics.forget_expiry(kind, name)
        for (kind, name), entries in groups.items():
            days, due = partial(self._days_left, entries[0]), partial(self._count_due, entries)
            self._metrics.watch_expiry(kind, name, days, due)

    def _days_left(self, entry: Expiry) -> float:
        return (entry.ends_at_ms - self._clock.now_ms()) / DAY_MS

    def _count_due(self, entries: Iterable[Expiry]) -> int:
        now_ms = self._clock.now_ms()
        return sum(entry.is_due(now_ms) for entry in entries)


class _Followed:
    """Reads one source, never twice at once. So a source that hangs holds one thread, and delays no other."""

    def __init__(self, read: Callable[[], Awaitable[None]], clock: Clock, every_s: float) -> None:
        self._read = read
        self._clock = clock
        self._every_s = every_s
        self._asked = asyncio.Event()
        self._done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._rests_until = float("-inf")

    def ask(self) -> asyncio.Future[None] | None:
        """Ask for a reading, and return a future for its end. None if the last one has to do."""
        if self._clock.monotonic() < self._rests_until:
            return None
        self._asked.set()
        return self._done

    async def run(self) -> None:
        while True:
            began = self._clock.monotonic()
            await self._read()
            ended = self._clock.monotonic()
            self._rests_until = ended + REST_FACTOR * (ended - began)
            self._done.set_result(None)
            self._done = asyncio.get_running_loop().create_future()
            self._asked.clear()
            await wait_for_event(self._asked, self._every_s)


def time_left(left_ms: int) -> str:
    """Says how long something still lasts, such as `expires in 3.0 days`."""
    if left_ms <= 0:
        return "has expired"
    if left_ms < HOUR_MS:
        return f"expires in {left_ms / 60_000:.1f} minutes"
    if left_ms < DAY_MS:
        return f"expires in {left_ms / HOUR_MS:.1f} hours"
    return f"expires in {left_ms / DAY_MS:.1f} days"


def _warning_times(entry: Expiry) -> list[int]:
    if entry.notice_ms is None:
        return []
    reminders = (before_ms for before_ms in REMINDERS_MS if before_ms < entry.notice_ms)
    return [entry.ends_at_ms - before_ms for before_ms in (entry.notice_ms, *reminders, 0)]


def _log_warning(entry: Expiry, left_ms: int) -> None:
    level = logging.ERROR if left_ms <= DAY_MS and not entry.tenant else logging.WARNING
    subject = f" ({entry.subject})" if entry.subject else ""
    what = f"{_WHAT[entry.kind]} {time_left(left_ms)}{subject}"
    _log.log(level, "%s: %s; from then on, %s", entry.name, what, entry.effect)
