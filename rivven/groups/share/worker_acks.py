"""How a job worker renews and finishes a share group's records without a share session (ADR 0033). Pure.

A member of the group fetches a record, which locks it, and hands it to a worker as a job. A job may run for
longer than the member's session, so the worker talks to the coordinator itself.

Terms
-----
- A worker's acknowledgement, which may also be a lock renewal, is about one delivery of a record. The
  worker's first one takes the lock over from the member. It is *stale*, and changes nothing, if that delivery
  is over. An accept or a renewal is not stale merely because the lock has expired (`delivery`).
- An insured lock spares its job if it ends without an outcome (`delivery`). Each renewal says anew whether
  the lock is insured.
- A failed run has its reason, such as REJECTED, in place of its lock's end `until_ms`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Annotated, Literal, NamedTuple

from msgspec import Meta, Struct

from rivven.groups.share import delivery
from rivven.groups.share.delivery import (
    ATTEMPTS_EXHAUSTED,
    REJECTED,
    AcknowledgeType,
    Run,
    Span,
    Terms,
    Window,
)
from rivven.groups.share.waiting_jobs import WaitingJob

CAUSE_CHARACTERS_MAX = 1_000
"""Limit (Share groups): text of a job's failure, in characters. Refusal: `INVALID_REQUEST` (42); the worker
cuts it."""

INSURE = "insure"
"""The `text` of a renewal that insures its lock."""

STOPPED = "WorkerStopped"
"""The `error` of a release for which the job is not to blame."""


class WorkerAck(Struct, frozen=True, forbid_unknown_fields=True):
    """A worker's acknowledgement or lock renewal for one delivery of a record.

    An unknown field is refused, so that a request of a newer worker is never partly ignored.
    """

    offset: Annotated[int, Meta(ge=0)]
    delivery: Annotated[int, Meta(ge=1)]
    """The record's delivery count, which tells this delivery from later ones."""
    verdict: Literal["renew", "accept", "release", "reject"]
    taken: bool = False
    """Whether the worker knows that it has taken the lock over. Then it never takes a member's lock,
    which could be on another record after an unclean election, or in a new topic of the same name."""
    error: Annotated[str, Meta(pattern=r"^\w{0,100}\Z")] = ""
    text: Annotated[str, Meta(max_length=CAUSE_CHARACTERS_MAX)] = ""
    pause_ms: Annotated[int, Meta(ge=0, lt=10**13)] = 0
    """How long a released job waits for its next delivery."""


class WorkerAcks(Struct, frozen=True, forbid_unknown_fields=True):
    """One worker's acknowledgements and lock renewals for one partition, with ascending offsets."""

    worker: Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
    notes: Annotated[list[WorkerAck], Meta(min_length=1)]
    """The acknowledgements. Workers of all versions send the field under this name."""

    def __post_init__(self) -> None:
        offsets = [ack.offset for ack in self.notes]
        if offsets != sorted(set(offsets)):
            raise ValueError("the offsets in a job worker's acknowledgements must ascend, without repetition")

    @property
    def holder(self) -> str:
        """The worker's name in locks. It is longer than any member id, which tells the two kinds apart."""
        return f"w{self.worker}"


class FailureCause(NamedTuple):
    """Why a job has failed. The text may quote the record, so it is neither stored nor logged."""

    error: str
    text: str = ""


EXPIRED = FailureCause("LockExpired")


def matches_current_delivery(ack: WorkerAck, run: Run, holder: str) -> bool:
    """Whether a worker's acknowledgement refers to the record's current delivery. Otherwise it is stale."""
    of_a_member = bool(run.holder) and not delivery.is_held_by_worker(run)
    of_this_worker = run.holder.removeprefix(delivery.INSURED) == holder
    return run.deliveries == ack.delivery and (of_this_worker or (of_a_member and not ack.taken))


def apply(
    window: Window, sent: WorkerAcks, terms: Terms, date_ms: int
) -> tuple[Window, list[WorkerAck], list[WaitingJob]]:
    """Applies a worker's acknowledgements and renewals. Returns the partition's new delivery state, those of
    them that were not stale, and the jobs that now wait for a retry.
    """
    by_offset = {ack.offset: ack for ack in sent.notes}
    runs = []
    applied = []
    waiting = []
    spans = [Span(offset, offset + 1) for offset in by_offset]
    for run, span in delivery.split_runs(window.runs, spans):
        if span is None or not matches_current_delivery(ack := by_offset[span.first], run, sent.holder):
            runs.append(run)
            continue
        if not delivery.is_in_time(run, AcknowledgeType[ack.verdict.upper()], terms):
            runs.append(run)
            continue
        applied.append(ack)
        if ack.verdict == "renew":
            holder = sent.holder
            if ack.text == INSURE:
                holder = delivery.insured_holder(holder, run.deliveries, terms)
            runs.append(run._replace(holder=holder, until_ms=terms.steady_ms + terms.worker_lock_ms))
        elif ack.verdict == "release" and ack.pause_ms and run.deliveries < terms.deliveries_max:
            waiting.append(WaitingJob(ack.offset, date_ms + ack.pause_ms, run.deliveries))
        elif ack.verdict == "release" and ack.error == STOPPED:
            runs.append(delivery.interrupt_lock(run, terms))
        elif (
            ack.verdict == "release"
        ):  # It is available again at once, or `release_expired_locks` gives it up.
            runs.append(Run(run.first, run.end, run.deliveries))
        elif ack.verdict == "reject":
            runs.append(Run(run.first, run.end, run.deliveries, until_ms=REJECTED))
        # An accepted record is finished, and so is in no run.
    return delivery.release_expired_locks(window._replace(runs=tuple(runs)), terms), applied, waiting


def expired_offsets(before: Window, after: Window, steady_ms: int) -> Iterator[int]:
    """Yields the offsets of the records that have failed for good between two delivery states, because the
    lock of their last allowed delivery has expired.
    """
    exhausted = [Span(run.first, run.end) for run in after.runs if run.until_ms == ATTEMPTS_EXHAUSTED]
    if not exhausted:
        return
    for run, span in delivery.split_runs(before.runs, exhausted):
        if span and run.holder and run.until_ms <= steady_ms:
            yield from range(run.first, run.end)


def pending_failure_causes(window: Window, causes: Mapping[int, FailureCause]) -> dict[int, FailureCause]:
    """Returns the failure causes of the records that still wait to be written to the dead-letter topic."""
    spans = [Span(offset, offset + 1) for offset in sorted(causes)]
    parts = delivery.split_runs(filter(delivery.is_archiving, window.runs), spans)
    return {span.first: causes[span.first] for _, span in parts if span}
