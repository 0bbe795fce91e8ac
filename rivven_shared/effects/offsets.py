"""Says where a reset puts a group, what the group then skips or reads again, and what its deletion loses.

Counts are differences of offsets, so they include transaction markers and compacted records. A work
queue's jobs are counted instead, wherever the caller has a `JobPreview`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from rivven_shared.effects.effect import Effect, format_count
from rivven_shared.effects.jobs import AffectedJobs, JobPreview, describe_jobs
from rivven_shared.listing import first_few

HAS_MEMBERS = "the group has members; stop its consumers first"
"""Why a reset or a deletion is refused."""

_NAMED_PARTITIONS = 5


@dataclass(frozen=True, slots=True)
class OffsetMove:
    """A group's reset in one partition, which holds the offsets from `start` to before `end`."""

    topic: str
    partition: int
    current: int | None
    """None if the group has no offset there."""
    wanted: int
    start: int
    end: int

    @property
    def target(self) -> int:
        """The offset that is set: the wanted one, or the nearest that the partition has."""
        return self._clamp(self.wanted)

    @property
    def skips(self) -> int:
        """How many unread records the group passes. Without an offset it has read none, as in its lag."""
        return max(0, self.target - self._clamp(self.current or 0))

    @property
    def repeats(self) -> int:
        """How many records the group reads again."""
        return max(0, self._clamp(self.current or 0) - self.target)

    def _clamp(self, offset: int) -> int:
        return min(max(offset, self.start), self.end)


def find_wanted_offset(to: str, value: int, current: int | None, start: int, end: int) -> int:
    """Returns the offset that a reset asks for in a partition, which may lie outside of it.

    `to` is `earliest`, `latest`, `offset`, `shift` or `time`. `value` is the offset, the shift, or the offset
    that ListOffsets has found for the time.
    """
    match to:
        case "earliest":
            return start
        case "latest":
            return end
        case "shift":
            return (current or 0) + value
        case "time" if value < 0:  # No record is that new. Kafka's own tools go to the end too.
            return end
    return value


def find_moved_jobs(group: str, move: OffsetMove, jobs: Mapping[str, JobPreview]) -> AffectedJobs | None:
    """Returns the jobs that a move concerns, or None if the group is known to be no queue."""
    preview = jobs.get(move.topic, JobPreview())
    if group in preview.queues:
        return preview.queues[group].get(move.partition, AffectedJobs(incomplete="the partition is new"))
    return AffectedJobs(incomplete=preview.incomplete) if preview.incomplete else None


def describe_reset(
    group: str, moves: Iterable[OffsetMove], jobs: Mapping[str, JobPreview] = {}
) -> list[Effect]:
    """Returns what a reset makes the group skip or read again in each topic, and where it misses its aim.

    `jobs` has a preview for each topic of a share group.
    """
    by_topic: dict[str, list[OffsetMove]] = {}
    for move in moves:
        by_topic.setdefault(move.topic, []).append(move)
    found: list[Effect] = []
    for topic, own in by_topic.items():
        preview = jobs.get(topic, JobPreview())
        found += _describe_clamps(group, own)
        if group not in preview.queues:
            found += _describe_records(group, topic, own)
        found += describe_jobs(topic, preview)
    return found


def _describe_clamps(group: str, moves: Sequence[OffsetMove]) -> Iterator[Effect]:
    if beyond := [move for move in moves if move.wanted > move.end]:
        text = f"the offset is beyond the end of {_name_partitions(beyond)}"
        yield Effect(group, "clamps", None, f"{text}, so the group {group} goes to the end")
    if before := [move for move in moves if move.wanted < move.start]:
        text = f"the offset is before the oldest record of {_name_partitions(before)}"
        yield Effect(group, "clamps", None, f"{text}, so the group {group} goes to that record")


def _describe_records(group: str, topic: str, moves: Sequence[OffsetMove]) -> Iterator[Effect]:
    if skips := sum(move.skips for move in moves):
        text = f"the group {group} skips up to {format_count(skips, 'unread record')} of {topic}"
        yield Effect(group, "skips", skips, text)
    if repeats := sum(move.repeats for move in moves):
        text = f"the group {group} reads up to {format_count(repeats, 'record')} of {topic} again"
        yield Effect(group, "repeats", repeats, text)


def _name_partitions(moves: Sequence[OffsetMove]) -> str:
    names = [f"{move.topic}-{move.partition}" for move in moves[:_NAMED_PARTITIONS]]
    return first_few(names, _NAMED_PARTITIONS, total=len(moves))


def describe_group_deletion(
    group: str, offsets: int, lag: int | None, *, is_share: bool, jobs: Mapping[str, JobPreview] = {}
) -> list[Effect]:
    """Returns what a group with this many offsets loses when it is deleted. `lag` is None if unknown.

    `jobs` has a preview for each topic of a share group.
    """
    if not offsets:
        return []
    setting = "share.auto.offset.reset" if is_share else "auto.offset.reset"
    text = f"the group {group} loses {format_count(offsets, 'offset')}"
    text += f", so its next consumer begins where {setting} says"
    of_jobs = [effect for topic, preview in jobs.items() for effect in describe_jobs(topic, preview)]
    if any(group in preview.queues for preview in jobs.values()):
        return [Effect(group, "forgets", lag, text), *of_jobs]
    if lag:
        text += f", and may skip {format_count(lag, 'unread record')}"
    return [Effect(group, "forgets", lag, text), *of_jobs]
