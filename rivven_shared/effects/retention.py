"""Decides what a change of a topic's settings would delete.

A caller makes a `RetentionChange` of the effective settings before and after. That says what is worth
measuring, the caller measures what it can, and `effects` words the result. Every count is an upper bound,
since retention deletes whole segments. Whatever is not known counts as the worst case.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from rivven_shared.effects.effect import Effect, format_count
from rivven_shared.effects.jobs import JobQuery

Settings = Mapping[str, str | None]
"""A topic's effective settings. None stands for an unknown default, which may be any value."""

_POLICY, _SIZE, _AGE = "cleanup.policy", "retention.bytes", "retention.ms"
_TIERED, _UNCLEAN = "remote.storage.enable", "unclean.leader.election.enable"
_OF_COMPACTION: Final = ("delete.retention.ms", "max.compaction.lag.ms", "min.compaction.lag.ms")
_TOTAL_OF_LOCAL: Final = {"local.retention.bytes": _SIZE, "local.retention.ms": _AGE}
_AS_TOTAL, _LONGEST = -2, 2**63 - 1

DELETING_SETTINGS: Final = (_POLICY, _SIZE, _AGE, *_OF_COMPACTION)
"""The settings by which retention and compaction delete."""

WATCHED_SETTINGS: Final = frozenset({*DELETING_SETTINGS, *_TOTAL_OF_LOCAL, _TIERED, _UNCLEAN})
"""A change of any other setting has no effect to tell of."""

SHORT_RETENTION_MS: Final = 300_000
"""A new topic that keeps its records for less than this has probably lost the unit of its number."""

_UNITS: Final = {
    "ms": (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000)),
    "bytes": (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)),
}


@dataclass(frozen=True, slots=True)
class Contents:
    """What a topic holds now. None is unknown, or was not measured."""

    records: int | None = None
    expired: int | None = None
    """The records before the first one whose timestamp is at least `RetentionChange.oldest_kept_ms`."""
    only_in_bucket: int | None = None
    partition_bytes: int | None = None
    """A size that no partition exceeds on its leader's disk."""


@dataclass(frozen=True, slots=True)
class RetentionChange:
    topic: str
    old: Settings
    new: Settings

    @property
    def loses_records(self) -> bool:
        """Whether `effects` has a use for the topic's `Contents`."""
        return bool(settings_reducing_retention(self.old, self.new))

    @property
    def drops_bucket(self) -> bool:
        return _TIERED in settings_reducing_retention(self.old, self.new)

    @property
    def lowers_size_limit(self) -> bool:
        return _SIZE in self._stricter_limits()

    def oldest_kept_ms(self, now_ms: int) -> int | None:
        """Returns the time before which records newly expire, or None if none do or it is not known."""
        age = _parse_number(self.new.get(_AGE))
        if age is None or _AGE not in self._stricter_limits():
            return None
        return max(0, now_ms - age)  # Kafka's protocol gives negative times other meanings.

    def effects(self, contents: Contents) -> list[Effect]:
        old, new, found = self.old, self.new, []
        if names := settings_reducing_retention(old, new):
            lost = self._count_lost_records(contents)
            found.append(self._word("deletes", lost, _word_loss(lost), names))
        if names := settings_hastening_compaction(old, new):
            found.append(
                self._word("compacts", None, "drops overwritten records or tombstones sooner", names)
            )
        if names := self._shorter_local_limits():
            found.append(self._word("offloads", 0, "keeps more of its records only in the bucket", names))
        if not _is_on(old.get(_UNCLEAN, "false")) and _is_on(new.get(_UNCLEAN, "false")):
            what = "loses acknowledged records whenever no in-sync replica is alive"
            found.append(self._word("risks", None, what, [_UNCLEAN]))
        return found

    def plan_job_count(self, contents: Contents) -> JobQuery | None:
        """Returns which jobs of the topic's queues the change puts at risk, or None if there are none."""
        if not self.loses_records or contents.records == 0:
            return None
        if self._risks_any_record(contents) or (self.drops_bucket and contents.only_in_bucket != 0):
            return JobQuery("trim")
        if _AGE not in self._stricter_limits():
            return None
        age = _parse_number(self.new.get(_AGE))
        return JobQuery("trim") if age is None else JobQuery("retention", retention_ms=age)

    def _risks_any_record(self, contents: Contents) -> bool:
        """Whether the change may delete records whatever their age, by compaction or for their size."""
        if "compact" in _parse_policy(self.new.get(_POLICY)) - _parse_policy(self.old.get(_POLICY)):
            return True
        return self.lowers_size_limit and not self._fits_size_limit(contents)

    def _stricter_limits(self) -> list[str]:
        """Returns the limits that delete more than before: those that are lowered, or that begin to apply."""
        if "delete" not in _parse_policy(self.old.get(_POLICY)):
            return list(_limits_in_force(self.new))
        return [name for name in settings_reducing_retention(self.old, self.new) if name in (_SIZE, _AGE)]

    def _count_lost_records(self, contents: Contents) -> int | None:
        if contents.records is None:
            return None
        bounds: list[int | None] = []
        if self._risks_any_record(contents):
            bounds.append(None)
        if _AGE in self._stricter_limits():
            bounds.append(contents.expired)
        if self.drops_bucket:
            bounds.append(contents.only_in_bucket)
        total = sum(contents.records if bound is None else bound for bound in bounds)
        return min(total, contents.records)

    def _fits_size_limit(self, contents: Contents) -> bool:
        limit = _parse_number(self.new.get(_SIZE))
        if limit is None or contents.partition_bytes is None:
            return False
        if _is_on(self.old.get(_TIERED, "false")):  # The limit also counts what is only in the bucket.
            return False
        return contents.partition_bytes <= limit

    def _shorter_local_limits(self) -> list[str]:
        if not all(_is_on(each.get(_TIERED, "false")) for each in (self.old, self.new)):
            return []
        return [
            name
            for name in _TOTAL_OF_LOCAL
            if self.old.get(name) != self.new.get(name)
            if _is_lower(_local_limit(self.new, name), _local_limit(self.old, name))
        ]

    def _word(self, kind: str, records: int | None, what: str, names: Iterable[str]) -> Effect:
        reasons = " and ".join(
            f"{name} goes from {_format_value(name, self.old)} to {_format_value(name, self.new)}"
            for name in names
        )
        return Effect(self.topic, kind, records, f"the topic {self.topic} {what}, because {reasons}")


def count_records_before[Partition](held: Mapping[Partition, range], firsts: Mapping[Partition, int]) -> int:
    """Counts the offsets in `held` that lie before those in `firsts`. Without one, all of them count."""
    total = 0
    for partition, offsets in held.items():
        first = firsts.get(partition, -1)
        total += len(offsets) if first < 0 else len(range(offsets.start, min(offsets.stop, first)))
    return total


def settings_after(old: Settings, changes: Settings, defaults: Settings) -> dict[str, str | None]:
    """Returns the effective settings after `changes`, in which None resets a setting to its default."""
    return {**old, **{name: defaults.get(name) if text is None else text for name, text in changes.items()}}


def settings_reducing_retention(old: Settings, new: Settings) -> list[str]:
    """Returns the topic settings whose change from `old` to `new` may make the topic keep fewer records."""
    added = _parse_policy(new.get(_POLICY)) - _parse_policy(old.get(_POLICY))
    limits = _limits_in_force(new)
    found = [_POLICY] if "compact" in added or ("delete" in added and limits) else []
    found += [name for name, limit in limits.items() if _is_lower(limit, _parse_number(old.get(name)))]
    if _is_on(old.get(_TIERED, "false")) and not _is_on(new.get(_TIERED, "false")):
        found.append(_TIERED)
    return found


def settings_hastening_compaction(old: Settings, new: Settings) -> list[str]:
    """Returns the settings by whose change a compacted topic drops records sooner."""
    if "compact" not in _parse_policy(new.get(_POLICY)):
        return []
    return [
        name
        for name in _OF_COMPACTION
        if old.get(name) != new.get(name)
        if _is_lower(_parse_number(new.get(name)), _parse_number(old.get(name)))
    ]


def describe_unchecked_change(topic: str, names: Iterable[str]) -> list[Effect]:
    """Returns the effects of changing these settings for a caller who cannot read their present values."""
    if not (watched := sorted(WATCHED_SETTINGS.intersection(names))):
        return []
    text = f"the topic {topic} may lose records: its present {' and '.join(watched)} cannot be read"
    return [Effect(topic, "deletes", None, text)]


def describe_creation(topic: str, settings: Settings) -> list[Effect]:
    """Returns the effects of creating a topic with these settings of its own."""
    age = _parse_number(settings.get(_AGE))
    if age is None or not 0 <= age < SHORT_RETENTION_MS:
        return []
    if "delete" not in _parse_policy(settings.get(_POLICY)):
        return []
    kept = _format_value(_AGE, settings)
    text = f"the topic {topic} keeps records for only {kept}"
    if age % 1000:  # Whole seconds were more likely written with a unit, as in 1m.
        text += f"; {_AGE} without a unit is in milliseconds"
    return [Effect(topic, "deletes", 0, text)]


def _word_loss(records: int | None) -> str:
    if records is None:
        return "may lose records"
    if records == 0:
        return "loses no record now, but keeps less"
    return f"may lose up to {format_count(records, 'record')} now"


def _limits_in_force(settings: Settings) -> dict[str, int | None]:
    """Returns the limits by which retention deletes. None is an unknown one."""
    if "delete" not in _parse_policy(settings.get(_POLICY)):
        return {}
    limits = {name: _parse_number(settings.get(name)) for name in (_SIZE, _AGE)}
    return {name: limit for name, limit in limits.items() if limit is None or limit >= 0}


def _local_limit(settings: Settings, name: str) -> int | None:
    limit = _parse_number(settings.get(name))
    return _parse_number(settings.get(_TOTAL_OF_LOCAL[name])) if limit == _AS_TOTAL else limit


def _is_lower(new: int | None, old: int | None) -> bool:
    """Whether the limit `new` may be below `old`. A negative number is no limit, and None an unknown one."""
    if new is not None and new < 0:
        return False
    return old is None or old < 0 or (new or 0) < old


def _parse_policy(text: str | None) -> set[str]:
    if text is None:
        return {"compact", "delete"}
    return {word.strip() for word in text.split(",")}


def _parse_number(text: str | None) -> int | None:
    try:
        return None if text is None else int(text)
    except ValueError:
        return None


def _is_on(text: str | None) -> bool:
    return text is not None and text.strip().lower() == "true"


def _format_value(name: str, settings: Settings) -> str:
    """Returns a setting's exact value, with the largest unit that fits."""
    if (text := settings.get(name)) is None:
        return "the broker's default"
    unit, number = name.rpartition(".")[2], _parse_number(text)
    if unit not in _UNITS or number is None:
        return text or "none"
    if number == _AS_TOTAL and name in _TOTAL_OF_LOCAL:
        return f"that of {_TOTAL_OF_LOCAL[name]}"
    if number < 0 or number == _LONGEST:
        return "no limit"
    for word, size in _UNITS[unit]:
        if number and number % size == 0:
            return f"{number // size} {word}"
    return f"{number} {unit}"
