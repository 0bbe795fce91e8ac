"""Counts routine changes that a user repeats, so that they do not use up its fair share of the trail. Pure.

`change_classification` says what is *routine*: purges, exchanges and renewals of tokens, and whatever
changed nothing. A *series* is one user's equal requests about one resource, from any address.

| a series has had | the next intent is | its result is |
|---|---|---|
| fewer than `WRITTEN_FIRST` routine results | written | written; the last one says that counting begins |
| that many | held back | counted if it is routine, and like an earlier one. Otherwise both are written |

Why evidence stays:

- An intent is held back only if equal ones are stored. So even after a crash, the trail says who may have
  made the change.
- The count of purges has the highest log start of each partition. It is written before the result of another
  deletion in that topic, so the offsets of a recreated topic do not mix with the old ones.

Why this opens no way for a flood:

- Counts are charged to their user like any change, and its series end once its fair share is used up.
- After a result that had to be written, the next intent is written too, and so can be refused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import Final

from rivven.audit.change_classification import (
    EXCHANGED_TOKEN,
    LOG_STARTS,
    is_exchange,
    is_purge,
    may_be_routine,
    was_routine,
)
from rivven.audit.decision_counts import COUNTED_SINCE, COUNTED_UNTIL, HOUR_MS
from rivven.audit.events import LIST_ITEMS_MAX, SUCCESS, AuditEvent, Fact, timestamp
from rivven.core.fair_share import Ledger

WRITTEN_FIRST: Final = 10
"""How many requests of a series are written in full, so that what a person does by hand is not counted."""

SERIES_BYTES_MAX: Final = 16 << 20
"""Pool (Connections and requests): bytes of repeated changes that the audit trail counts. Refusal: none:
further ones are written in full. Share: nine tenths. Kept in: audit.repeated_change_counts.
"""

ADDRESSES_SHOWN: Final = 20

DAILY_FROM_SHARE: Final = 0.25
"""From this part of its fair share on, a user's counts are written once a day instead of once an hour."""

_DAY_MS: Final = 24 * HOUR_MS
_OVERHEAD_BYTES: Final = 1_000
_DESTROYING: Final = frozenset({"records_delete", "topic_delete", "key_change"})
_VARYING: Final = frozenset({"client_id", "below", "expires_at_ms", LOG_STARTS})

_ResourceKey = tuple[str, str, str]
"""A resource, after its tenant and namespace."""


@dataclass(slots=True)
class _RepeatCount:
    """The requests of a series that had one outcome, and are not written yet."""

    results: list[AuditEvent]
    number: int = 0
    since_ms: int = 0
    until_ms: int = 0
    addresses: set[str] = field(default_factory=set)
    log_starts: dict[int, int] = field(default_factory=dict)

    def add(self, results: Sequence[AuditEvent], now_ms: int) -> None:
        self.since_ms = min(self.since_ms, now_ms) if self.number else now_ms
        self.until_ms = max(self.until_ms, now_ms)
        self.number += 1
        if len(self.addresses) < ADDRESSES_SHOWN:
            self.addresses.add(results[0].client_ip)
        for result in results:
            starts = result.details.get(LOG_STARTS)
            for start in starts if isinstance(starts, list) else ():
                partition, offset = map(int, start.split(":"))
                self.log_starts[partition] = max(offset, self.log_starts.get(partition, 0))

    def take(self) -> list[AuditEvent]:
        """Returns the lines of this count, and resets it."""
        if not self.number:
            return []
        addresses = sorted(self.addresses)
        address = addresses[0] if len(addresses) == 1 else ""
        facts: dict[str, Fact] = {
            "count": self.number,
            COUNTED_SINCE: timestamp(self.since_ms),
            COUNTED_UNTIL: timestamp(self.until_ms),
            "addresses": addresses,
        }
        lines = [replace(_add_event_details(result, facts), client_ip=address) for result in self.results]
        starts = [f"{partition}:{offset}" for partition, offset in sorted(self.log_starts.items())]
        if starts:
            lines[0] = _add_event_details(lines[0], {LOG_STARTS: starts[:LIST_ITEMS_MAX]})
        for at in range(LIST_ITEMS_MAX, len(starts), LIST_ITEMS_MAX):  # A line would truncate a longer list.
            lines.append(
                _add_event_details(lines[0], {"count": 0, LOG_STARTS: starts[at : at + LIST_ITEMS_MAX]})
            )
        self.number = 0
        self.addresses = set()
        self.log_starts = {}
        return lines


@dataclass(slots=True)
class _RepeatSeries:
    intent: AuditEvent
    used_ms: int = 0
    written: int = 0
    held_bytes: int = 0
    counts: dict[bytes, _RepeatCount] = field(default_factory=dict)
    """By the digest of the outcome."""

    def take(self) -> list[AuditEvent]:
        return [line for count in self.counts.values() for line in count.take()]


@dataclass(slots=True)
class ResourceChange:
    """The intents of one request about one resource. `key` names their series, if they can have one."""

    intents: list[AuditEvent]
    key: bytes | None
    held_back: bool


class RepeatedChanges:
    """The series of one node, for the operator's trail and those of tenants alike."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._series: dict[_ResourceKey, dict[bytes, _RepeatSeries]] = {}
        self._memory = Ledger()

    def begin(self, intents: list[AuditEvent]) -> ResourceChange:
        """Decides whether the intents about one resource are held back."""
        if not all(map(may_be_routine, intents)):
            return ResourceChange(intents, None, held_back=False)
        key = _digest(intents)
        series = self._series.get(resource_key(intents[0]), {}).get(key)
        return ResourceChange(intents, key, series is not None and series.written >= WRITTEN_FIRST)

    def end(
        self, change: ResourceChange, results: list[AuditEvent], *, metadata_changed: bool
    ) -> list[AuditEvent]:
        """Returns what is to be written for a change that has ended: nothing if it is counted."""
        of_resource = self._series.get(resource_key(change.intents[0]), {})
        series = of_resource.get(change.key or b"")
        routine = len(results) == len(change.intents) and all(
            was_routine(result, metadata_changed=metadata_changed) for result in results
        )
        if series is not None and change.held_back:
            if routine and (count := series.counts.get(_digest(results))) is not None:
                series.used_ms = self._now_ms()
                count.add(results, series.used_ms)
                return []
            series.written = WRITTEN_FIRST - 1
        lines = []
        if any(result.result == SUCCESS and result.event_type in _DESTROYING for result in results):
            lines += [line for each in of_resource.values() if is_purge(each.intent) for line in each.take()]
        if change.held_back:
            lines += change.intents
        if (
            routine
            and (series := self._record_routine_outcome(change, results)) is not None
            and not change.held_back
        ):
            series.written += 1
            if series.written == WRITTEN_FIRST:
                results = [_add_event_details(result, {"repeats_counted": True}) for result in results]
        return lines + results

    def _record_routine_outcome(
        self, change: ResourceChange, results: list[AuditEvent]
    ) -> _RepeatSeries | None:
        """Notes a routine outcome. Returns its series, or None if it cannot have one."""
        if change.key is None:
            return None
        first = change.intents[0]
        series = self._series.get(resource_key(first), {}).get(change.key) or _RepeatSeries(
            _without_varying_details(first)
        )
        if (outcome := _digest(results)) not in series.counts:
            lasting = [
                _without_varying_details(result) for result in merge_intent_details(change.intents, results)
            ]
            size = _OVERHEAD_BYTES + len(repr(lasting))
            if not self._memory.fits(_tenant_or_principal(first), size, SERIES_BYTES_MAX):
                return None
            self._memory.add(_tenant_or_principal(first), size)
            series.held_bytes += size
            series.counts[outcome] = _RepeatCount(lasting)
            self._series.setdefault(resource_key(first), {})[change.key] = series
        series.used_ms = self._now_ms()
        return series

    def end_hour(self, fair_share_used: Callable[[AuditEvent], float]) -> Iterator[list[AuditEvent]]:
        """Yields the due lines of each series, and ends those that are idle or have used up their fair
        share.
        """
        now_ms = self._now_ms()
        ends_day = now_ms % _DAY_MS < HOUR_MS
        for key, series in self._all_series():
            used = fair_share_used(series.intent)
            ends = used >= 1 or now_ms - series.used_ms > _DAY_MS
            if ends:
                self._forget(key, series)
            yield series.take() if ends or ends_day or used < DAILY_FROM_SHARE else []

    def take(self, tenant: str | None = None) -> Iterator[list[AuditEvent]]:
        """Yields the open counts of each series, or of each of one tenant."""
        return (series.take() for _, series in self._all_series() if tenant in (None, series.intent.tenant))

    def end_tenant(self, tenant: str) -> list[AuditEvent]:
        """Ends a deleted tenant's series, so that a namesake inherits none. Returns their open counts."""
        lines = []
        for key, series in self._all_series():
            if series.intent.tenant == tenant:
                self._forget(key, series)
                lines += series.take()
        return lines

    def _all_series(self) -> list[tuple[bytes, _RepeatSeries]]:
        return [each for of_resource in self._series.values() for each in of_resource.items()]

    def _forget(self, key: bytes, series: _RepeatSeries) -> None:
        resource = resource_key(series.intent)
        if self._series.get(resource, {}).get(key) is not series:
            return  # It has ended while the caller of `end_hour` paused.
        del self._series[resource][key]
        if not self._series[resource]:
            del self._series[resource]
        self._memory.add(_tenant_or_principal(series.intent), -series.held_bytes)


def resource_key(event: AuditEvent) -> _ResourceKey:
    return event.tenant, event.namespace, EXCHANGED_TOKEN if is_exchange(event) else event.resource


def group_by_resource(events: Iterable[AuditEvent]) -> dict[_ResourceKey, list[AuditEvent]]:
    found: dict[_ResourceKey, list[AuditEvent]] = {}
    for event in events:
        found.setdefault(resource_key(event), []).append(event)
    return found


def merge_intent_details(intents: list[AuditEvent], results: list[AuditEvent]) -> list[AuditEvent]:
    """Adds the details of intents to their results, for lines that must be understood without them."""
    if len(intents) == 1:
        intents = intents * len(results)
    if len(intents) != len(results):
        return results
    return [
        replace(result, details={**intent.details, **result.details})
        for intent, result in zip(intents, results, strict=True)
    ]


def _add_event_details(event: AuditEvent, facts: dict[str, Fact]) -> AuditEvent:
    return replace(event, details={**event.details, **facts})


def _without_varying_details(event: AuditEvent) -> AuditEvent:
    """Returns an event without what differs among the requests of a series."""
    details = {name: fact for name, fact in event.details.items() if name not in _VARYING}
    if is_exchange(event) and details.get("origin") == "jwt":
        details.pop("origin_id", None)  # A client may fetch a new JWT for each exchange.
    *_, resource = resource_key(event)
    return replace(event, resource=resource, client_ip="", request_id="", details=details)


def _digest(events: list[AuditEvent]) -> bytes:
    return sha256(repr([_without_varying_details(event) for event in events]).encode()).digest()


def _tenant_or_principal(event: AuditEvent) -> str:
    return event.tenant or event.principal
