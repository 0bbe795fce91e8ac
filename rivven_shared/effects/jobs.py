"""Says how many of a work queue's jobs a change would lose, or run again.

One offset does not describe a queue, which finishes its jobs in any order. So the broker counts the jobs on
both sides of a *cut*: the offset to which a change moves the queue, or the start of its topic. Unfinished
jobs before the cut are lost. Finished jobs from the cut on run again, if it is the queue that moves.

A count may be incomplete. It is then a lower bound, and is never shown as a plain number, least of all as 0.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from rivven_shared.effects.effect import Effect, format_count

QueueChange = Literal["reset", "deletion", "trim", "retention"]
"""`deletion` is that of the group, which then begins anew."""

_REPEATS, _LOSES, _UNCOUNTED = "repeats_jobs", "loses_jobs", "uncounted_jobs"

_STATES: Final = {
    "waiting": "waiting",
    "delayed": "delayed",
    "retrying": "waiting for a retry",
    "running": "running",
    "outlasting": "due too late for the retention",
}


@dataclass(slots=True)
class AffectedJobs:
    """The jobs of one queue in one partition that a change concerns. No job is in two of the counts."""

    finished: int = 0
    """Those from the cut on that are done, dead or were skipped, and would be delivered again."""
    waiting: int = 0
    """This and the next three count the unfinished jobs before the cut."""
    delayed: int = 0
    retrying: int = 0
    running: int = 0
    outlasting: int = 0
    """The unfinished jobs from the cut on whose time comes too late for the topic's retention."""
    incomplete: str = ""
    """Why there may be more. It is empty if the counts are exact."""

    @property
    def lost(self) -> int:
        return self.waiting + self.delayed + self.retrying + self.running + self.outlasting

    def exact(self, count: int) -> int | None:
        """Returns one of these counts, or None if it is only a lower bound."""
        return None if self.incomplete else count


@dataclass(frozen=True, slots=True)
class JobPreview:
    """What a change does to the queues of one topic."""

    queues: Mapping[str, Mapping[int, AffectedJobs]] = field(default_factory=dict)
    """By group and partition. Groups that are no queues, or that the caller may not describe, are missing."""
    incomplete: str = ""
    """Why queues may be missing."""

    def count_lost(self, index: int) -> int | None:
        """Returns the jobs that all queues lose in a partition, or None unless that is known exactly."""
        parts = [partitions[index] for partitions in self.queues.values() if index in partitions]
        if self.incomplete or any(part.incomplete for part in parts):
            return None
        return sum(part.lost for part in parts)


@dataclass(frozen=True, slots=True)
class JobQuery:
    """A change of one topic, or of one queue in it, whose jobs the broker is to count."""

    change: QueueChange
    group: str = ""
    """The group of a reset or a deletion. The other changes concern all queues of the topic."""
    offsets: Mapping[int, int] | None = None
    """The cut of a reset or a trim in each partition that it changes. None is the end of every partition."""
    retention_ms: int = -1
    """The new `retention.ms`, in a change of the retention."""


def describe_jobs(topic: str, preview: JobPreview, *, is_certain: bool = True) -> list[Effect]:
    """Returns the effects on a topic's queues. Without `is_certain`, the loss is only the worst case."""
    found = [
        effect
        for group, partitions in sorted(preview.queues.items())
        for effect in _describe_queue(group, topic, list(partitions.values()), is_certain)
    ]
    if preview.incomplete:
        text = f"the effect on jobs in {topic} is not fully known: {preview.incomplete}"
        found.append(Effect(topic, _UNCOUNTED, None, text))
    return found


def _describe_queue(
    group: str, topic: str, parts: Sequence[AffectedJobs], is_certain: bool
) -> Iterator[Effect]:
    reasons = sorted({part.incomplete for part in parts if part.incomplete})
    at_least = "at least " if reasons else ""
    if finished := sum(part.finished for part in parts):
        text = f"the queue {group} runs {at_least}{format_count(finished, 'finished job')} of {topic} again"
        yield Effect(group, _REPEATS, None if reasons else finished, text)
    if lost := sum(part.lost for part in parts):
        counts = {words: sum(getattr(part, state) for part in parts) for state, words in _STATES.items()}
        states = ", ".join(f"{count:,} {words}" for words, count in counts.items() if count)
        # A job that is running may still succeed.
        verb = "loses" if is_certain and not counts["running"] else "may lose"
        text = (
            f"the queue {group} {verb} {at_least}{format_count(lost, 'unfinished job')} of {topic}: {states}"
        )
        yield Effect(group, _LOSES, None if reasons else lost, text)
    if reasons:
        text = f"the effect on the queue {group} is not fully counted in {topic}: {'; '.join(reasons)}"
        yield Effect(group, _UNCOUNTED, None, text)


def total_jobs(effects: Iterable[Effect]) -> dict[str, int | None]:
    """Returns the sums of these effects as fields for programs. They are None if a count is incomplete."""
    effects = list(effects)
    is_exact = all(effect.kind != _UNCOUNTED for effect in effects)
    return {
        name: sum(effect.records or 0 for effect in effects if effect.kind == kind) if is_exact else None
        for name, kind in (("repeated_jobs", _REPEATS), ("lost_jobs", _LOSES))
    }


def concerns_jobs(effects: Iterable[Effect]) -> bool:
    return any(effect.kind in (_REPEATS, _LOSES, _UNCOUNTED) for effect in effects)
