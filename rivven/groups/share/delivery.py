"""The rules by which a share group (KIP-932) hands out the records of one partition, and finishes them.

The members of a share group compete for records. A member that fetches a record *locks* it for some seconds,
and then *acknowledges* it: it accepts, releases or rejects it. `share/groups` calls these functions for each
fetch and acknowledgement, and stores the result. They are pure: each returns a new state.

Terms
-----
- A finished record is simply in no `Run` of its `Window`.
- A `Span` is a plain range of offsets. Every range here includes its `first` and excludes its `end`.
- `acquire` chooses from an `Offer`.
- `Terms` are the asking member, the present time and the group's limits.
- `jobs` and `worker_acks` add the rules of a group of jobs.

States of a record
------------------

| state     | in a `Run`            | becomes                                                            |
|-----------|-----------------------|--------------------------------------------------------------------|
| available | no holder             | locked by `acquire`; archiving once its deliveries are used up     |
| locked    | a holder              | finished if accepted; archiving if rejected; available if released |
| archiving | a negative `until_ms` | finished by `archive`, or at once if the group has no dead letters |

The runs of a window never overlap, and only available records are locked, so a record has at most one holder.
No timer ends a lock. `release_expired_locks` makes the records of expired locks available, and commands apply
it to the stored window before they decide.

Late finishes
-------------
In a group of jobs, an expired lock stays in the stored window for as long as its job is available
(`keep_expired_locks`). It keeps nobody from fetching the job, but its holder may still accept the job, or
renew the lock (`counts_late`). Whatever else happens to the job replaces the lock: a new delivery, a reset,
or a failure for good, which is stored before its dead letter is written. So a late acknowledgement never
meets another delivery or a letter. Other share groups refuse it, as Kafka does.

Spare deliveries
----------------
When a job kills its worker's process, the locks of all jobs in that process expire. So that this costs no
other job its last attempt, a worker's lock on a last delivery is *insured*. If such a lock ends without an
outcome, the record is *spared*: it becomes available although its deliveries are used up, and gets a *spare
delivery*, which is a last one again.

- The lock is insured from the fetch on, because the process may die before it can say anything. Only members
  that ask for it get such locks, so the limit stays exact for all others.
- A worker gives the insurance up while the job has its process to itself (`worker_acks`). A crash is then the
  job's own, and makes it a dead letter.
- The count of deliveries keeps rising, and no record is spared at `SPARE_DELIVERIES_MAX`. So a worker that
  never gives the insurance up cannot keep a job for ever.
- Both marks are in stored fields of the `Run`, so they outlast a change of the coordinator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from typing import NamedTuple

from msgspec import Struct


class AcknowledgeType(IntEnum):
    """The ways in which a member can acknowledge a record, with Kafka's codes."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4


class Span(NamedTuple):
    """A range of offsets: those of a record batch, or those that a share consumer acknowledges."""

    first: int
    end: int
    verdict: AcknowledgeType = AcknowledgeType.ACCEPT
    """The acknowledgement type. It is ignored in spans that describe batches."""


# Why a record goes to the dead-letter topic. A failed record has no lock, so the stored format keeps the
# reason in `Run.until_ms`. The last three occur only in groups of jobs.
REJECTED = -1  # A member or worker has rejected it.
ATTEMPTS_EXHAUSTED = -2  # It was delivered as often as the group allows.
GONE = -3  # It was removed from the log, or withheld, before it was finished.
INVALID_DELAY = -4  # Its delay header is not a valid time.
TOO_LATE = -5  # Its delay outlasts the topic's retention.

SPARED = 1
"""In the `Run.until_ms` of available records: they get another delivery, whatever their count is."""

INSURED = "~"
"""Precedes the `Run.holder` of an insured lock."""

SPARE_DELIVERIES_MAX = 100
"""Limit (Share groups): deliveries of a job, with the spare ones after its workers have died. Refusal: the
job becomes a dead letter."""

MEMBER_ID_BYTES_MAX = 64
"""The size limit of a member id, which is stored with every lock. Clients send a UUID.

Limit (Share groups): id of a member, in bytes. Refusal: `INVALID_REQUEST` (42).
"""

TAKEN_LOCKS = 4
"""A lock that a worker has taken over lasts this many times as long as a member's."""


class Run(NamedTuple):
    """A range of a share group's unfinished records that have the same state: available, locked for a
    `holder`, or waiting to be written to the dead-letter topic. `deliveries` counts how often they were
    handed out.
    """

    first: int
    end: int
    deliveries: int
    holder: str = ""
    until_ms: int = 0
    """When the lock on these records ends: a date in stored state, and a time of the monotonic clock in
    memory.

    A negative value, such as REJECTED, means that the records have failed and wait for the dead-letter topic.
    Without a holder, it may also be SPARED.
    """


class Window(NamedTuple):
    """A share group's delivery state in one partition. Offsets from `end` on were never delivered. Below
    `end`, the records in `runs` are unfinished, and all others are finished.
    """

    end: int
    leader_epoch: int = -1
    runs: tuple[Run, ...] = ()

    @property
    def start(self) -> int:
        return self.runs[0].first if self.runs else self.end

    def lag(self, log_start: int, log_end: int) -> int:
        """Returns how many records of the log the group has not finished, whether or not they were
        delivered.
        """
        ranges = [*((run.first, run.end) for run in self.runs), (self.end, log_end)]
        return sum(max(0, end - max(first, log_start)) for first, end in ranges)


class Delay(NamedTuple):
    """The delivery delay of one job, from its record's header `rivven-not-before-ms`."""

    offset: int
    due_ms: int
    """The date before which the job must not be delivered. It is negative if the header is not a valid
    time."""
    too_late: bool = False
    """Whether retention may remove the record before the job is due."""


class Offer(Struct, frozen=True):
    """The records that a partition's leader has read for a share fetch, so that the coordinator can lock
    them. Of the offsets from `first` to `end`, only those in `batches` can be delivered.
    """

    leader_epoch: int
    log_start: int
    first: int
    end: int
    batches: tuple[Span, ...] = ()
    known_epoch: int | None = None
    """The leader epoch in the group's delivery state when the partition's leader asked where to read, or None
    if the group had no state for the partition.
    """
    epoch_end: int | None = None
    """The end offset of `known_epoch` in this leader's log, if that is an earlier epoch."""
    delays: tuple[Delay, ...] = ()
    delays_from: int = 0
    """In a share group that runs jobs: the offset from which on `delays` lists every record's delay
    header.
    """
    gaps: tuple[Span, ...] = ()
    """In a share group that runs jobs: the offsets whose records were removed from the log, or are withheld
    by a data masking rule.
    """


class Terms(NamedTuple):
    """The conditions of one command: the member that sent it, the monotonic time, and the limits of its share
    group on locks and deliveries."""

    member_id: str
    steady_ms: int
    lock_ms: int
    deliveries_max: int
    unfinished_max: int
    dead_letters: bool = False
    jobs: bool = False
    """Whether the share group runs jobs, so that workers may take over its members' record locks."""
    insures: bool = False
    """Whether locks may be insured: the group runs jobs, and every node of the cluster knows such locks."""
    wants_insurance: bool = False
    """Whether the member belongs to a worker that asks for insured locks."""

    @property
    def worker_lock_ms(self) -> int:
        return TAKEN_LOCKS * self.lock_ms


def release_expired_locks(window: Window, terms: Terms) -> Window:
    """Returns a partition's delivery state with the records of expired locks released. Records that have
    failed for good stay in it only until their dead letters are written.
    """
    runs = []
    for stored in window.runs:
        run = stored
        if is_expired(run, terms):
            run = interrupt_lock(run, terms)
        if is_exhausted(run, terms):
            run = run._replace(until_ms=ATTEMPTS_EXHAUSTED)
        if terms.dead_letters or not is_archiving(run):
            runs.append(run)
    return window._replace(runs=_merge_runs(runs))


def is_expired(run: Run, terms: Terms) -> bool:
    return bool(run.holder) and run.until_ms <= terms.steady_ms


def counts_late(verdict: AcknowledgeType, terms: Terms) -> bool:
    """Whether the holder of an expired lock may still acknowledge in this way. A failure comes too late,
    because the expiry has counted as one already.
    """
    return terms.jobs and verdict in (AcknowledgeType.ACCEPT, AcknowledgeType.RENEW)


def is_in_time(run: Run, verdict: AcknowledgeType, terms: Terms) -> bool:
    return not is_expired(run, terms) or counts_late(verdict, terms)


def keep_expired_locks(before: Window, after: Window, terms: Terms) -> Window:
    """Returns the delivery state to store for a command that has turned `before` into `after`: the jobs that
    it has only released from an expired lock get that lock back.
    """
    expired = {Span(run.first, run.end): run for run in before.runs if is_expired(run, terms)}
    if not expired:
        return after
    runs = []
    for run, span in split_runs(after.runs, list(expired)):
        if span is not None and is_available(run):
            runs.append(expired[span]._replace(first=run.first, end=run.end))
        else:
            runs.append(run)
    return after._replace(runs=_merge_runs(runs))


def interrupt_lock(run: Run, terms: Terms) -> Run:
    """Ends a lock whose delivery has neither succeeded nor failed. An insured lock spares its records."""
    if terms.insures and run.holder.startswith(INSURED) and run.deliveries < SPARE_DELIVERIES_MAX:
        return Run(run.first, run.end, run.deliveries, until_ms=SPARED)
    return Run(run.first, run.end, run.deliveries)


def undo_delivery(run: Run) -> Run:
    """Ends a lock as if its delivery had not happened."""
    earlier = max(0, run.deliveries - 1)
    # The delivery may have been a spare one, which the count alone would not allow again. Below the limit the
    # mark has no effect. A count of 0 or 1 never needs it, because the lowest limit is 2.
    return Run(run.first, run.end, earlier, until_ms=SPARED if earlier > 1 else 0)


def insured_holder(holder: str, deliveries: int, terms: Terms) -> str:
    """Returns the `Run.holder` for a lock whose holder wants it insured. Only a last delivery needs that."""
    return INSURED + holder if terms.insures and deliveries >= terms.deliveries_max else holder


def retime_locks(window: Window, end_of: Callable[[Run], int]) -> Window:
    """Returns a partition's delivery state with the end of each lock replaced by `end_of`, to change between
    dates and monotonic times.
    """
    runs = (
        Run(run.first, run.end, run.deliveries, run.holder, end_of(run)) if run.holder else run
        for run in window.runs
    )
    return Window(window.end, window.leader_epoch, tuple(runs))


def is_exhausted(run: Run, terms: Terms) -> bool:
    """Whether a range of records is not locked, failed or spared, but has been delivered as often as the
    share group allows.
    """
    return run.deliveries >= terms.deliveries_max and is_available(run) and run.until_ms != SPARED


def is_archiving(run: Run) -> bool:
    """Whether a range of records has failed, and waits to be written to the dead-letter topic."""
    return run.until_ms < 0


def is_available(run: Run) -> bool:
    return not (run.holder or is_archiving(run))


def is_held_by_worker(run: Run) -> bool:
    """Whether a job worker has taken the lock on these records over from the member that fetched them."""
    # Workers are given names that are longer than any member id, so that a lock needs no flag.
    return len(run.holder.removeprefix(INSURED)) > MEMBER_ID_BYTES_MAX


def holds_lock(run: Run, terms: Terms) -> bool:
    return run.holder in (terms.member_id, INSURED + terms.member_id)


def is_contiguous_offer(offer: Offer, end: int) -> bool:
    """Whether the offered records go on from offset `end` without leaving any out."""
    return offer.first <= end < offer.end


def free_in_flight_slots(runs: Iterable[Run], terms: Terms) -> int:
    """How many more records a share group may have in flight in a partition besides `runs`. The result may be
    negative.
    """
    return terms.unfinished_max - in_flight_count(runs)


def in_flight_count(runs: Iterable[Run]) -> int:
    """How many records of these ranges count towards a share group's limit on records in flight. A range of
    deleted records gets a single entry in the dead-letter topic, so it counts as one.
    """
    return sum(1 if run.until_ms == GONE else run.end - run.first for run in runs)


def next_offset(window: Window, terms: Terms, *, full: bool = False) -> int | None:
    """The first offset that a member could acquire, or None while the partition or the group has reached its
    limit on records in flight.
    """
    fresh = window.end if not full and free_in_flight_slots(window.runs, terms) > 0 else None
    return next((run.first for run in window.runs if is_available(run)), fresh)


def fetch_halvings(deliveries: int, terms: Terms) -> int:
    """How many times to halve a fetch of records with this delivery count. As in Kafka, the throttling begins
    when half of the allowed deliveries are used."""
    # The delivery count from which records are throttled: half the limit, but not after a single failure,
    # unless the next delivery is the last. A first delivery is never throttled.
    threshold = max(2, (terms.deliveries_max + 1) // 2)
    threshold = min(threshold, terms.deliveries_max - 1)
    threshold = max(threshold, 1)
    return max(0, deliveries + 1 - threshold)


def acquire(
    window: Window, offer: Offer, terms: Terms, wanted: int, exact: bool, *, alone: bool = True
) -> tuple[Window, tuple[Run, ...]]:
    """Locks about `wanted` of the offered records for a share group's member.

    Returns the partition's new delivery state, and the ranges that were locked. Unless `exact`, the last
    batch is taken whole. `alone` is False if the fetch has records of another partition already.

    Records that have failed often are throttled (`fetch_halvings`). They share a fetch only with others of
    the same delivery count, and a last delivery with none, so that one bad record does not use up the
    deliveries of its neighbours.
    """
    runs, end = _surviving_runs(window, offer)
    untouched, redeliverable = _split_redeliverable(runs, offer)
    locked: list[Run] = []

    def lock(run: Run) -> int:
        """Locks as many of these records as are still wanted, and returns the offset after the last."""
        nonlocal wanted
        stop = run.end
        if exact or wanted <= 0:
            stop = min(run.end, run.first + max(wanted, 0))
        wanted -= stop - run.first
        until_ms = terms.steady_ms + terms.lock_ms
        holder = terms.member_id
        if terms.wants_insurance:
            holder = insured_holder(holder, run.deliveries + 1, terms)
        locked.append(Run(run.first, stop, run.deliveries + 1, holder, until_ms))
        return stop

    # Step 1: records that are available in the window. The first of them decides about throttling.
    deliveries = redeliverable[0].deliveries if redeliverable else 0
    throttled = fetch_halvings(deliveries, terms) > 0
    if throttled:
        exact = True
        wanted = _throttled_count(redeliverable, wanted, terms) if alone else 0
    for run in redeliverable:
        if run.deliveries != deliveries and (throttled or fetch_halvings(run.deliveries, terms)):
            wanted = 0  # Throttled records do not mix with others, so the fetch ends here.
        untouched.append(run._replace(first=lock(run)))
    if throttled:
        wanted = 0

    # Step 2: records that were never delivered, as far as the limit on records in flight allows.
    if is_contiguous_offer(offer, end):
        room = max(0, free_in_flight_slots(untouched + locked, terms))
        for run, batch in split_runs([Run(end, offer.end, deliveries=0)], offer.batches):
            if batch is None:
                end = run.end  # There is nothing to deliver at these offsets.
                continue
            end = lock(run._replace(end=min(run.end, run.first + room)))
            room -= end - run.first
            if end < run.end:
                break
    return Window(end, offer.leader_epoch, _merge_runs(sorted(untouched + locked))), _merge_runs(locked)


def _split_redeliverable(runs: Iterable[Run], offer: Offer) -> tuple[list[Run], list[Run]]:
    """Divides a share group's unfinished records into those that this fetch leaves alone, and those that it
    may deliver, because they are available and the partition's leader has read them.

    Available records within the range read that are in none of its batches have been removed from the log.
    They are in neither list, and so count as finished.
    """
    untouched = []
    offered = []
    for run, read in split_runs(runs, [Span(offer.first, offer.end)]):
        if read and is_available(run):
            offered.append(run)
        else:
            untouched.append(run)
    return untouched, [run for run, batch in split_runs(offered, offer.batches) if batch]


def _throttled_count(runs: Sequence[Run], wanted: int, terms: Terms) -> int:
    """Returns how many records a share fetch may take if the first of `runs` has failed often.

    The fetches get smaller with each failure, to single out the bad record. A group of jobs singles it out at
    once: its workers run such jobs one by one, and those that waited would lose a delivery in a crash.
    """
    deliveries = runs[0].deliveries
    if terms.jobs or deliveries + 1 >= terms.deliveries_max:
        return min(wanted, 1)
    suspects = count_offsets(run for run in runs if run.deliveries == deliveries)
    share = min(wanted >> fetch_halvings(deliveries, terms), suspects // 2)
    return min(wanted, max(1, share))


def _surviving_runs(window: Window, offer: Offer) -> tuple[list[Run], int]:
    """Returns the unfinished record ranges and end offset of a partition's delivery state, without records
    lost to retention or to an unclean election.
    """
    end = window.end if offer.epoch_end is None else min(window.end, offer.epoch_end)
    runs = [
        # Locked and archiving records stay even below the log start offset: their outcome is still due.
        run._replace(first=max(run.first, offer.log_start if is_available(run) else 0), end=min(run.end, end))
        for run in window.runs
    ]
    return runs, max(end, offer.log_start)


def acknowledge(window: Window, spans: Sequence[Span], terms: Terms) -> tuple[Window, bool]:
    """Applies a share consumer's acknowledgements, which must be ascending and disjoint, to a window that
    still has its expired locks.

    Returns the partition's new delivery state, and whether the member held the locks of all those records. If
    it did not, nothing changes. Only a share group that runs jobs applies the rest, because its member must
    still acknowledge the records that a worker has taken over.
    """
    runs = []
    not_held = count_offsets(spans)
    for run, span in split_runs(window.runs, spans):
        if span is None:
            runs.append(run)
        elif holds_lock(run, terms) and is_in_time(run, span.verdict, terms):
            not_held -= run.end - run.first
            # ACCEPT has no case, and neither has GAP without jobs: leaving the run out finishes it.
            if span.verdict is AcknowledgeType.RELEASE:
                runs.append(
                    interrupt_lock(run, terms)
                )  # A worker reports a failure by its own request instead.
            elif span.verdict is AcknowledgeType.REJECT:
                runs.append(Run(run.first, run.end, run.deliveries, until_ms=REJECTED))
            elif span.verdict is AcknowledgeType.GAP and terms.jobs:
                runs.append(Run(run.first, run.end, run.deliveries, until_ms=GONE))
            elif span.verdict is AcknowledgeType.RENEW:
                runs.append(
                    Run(run.first, run.end, run.deliveries, run.holder, terms.steady_ms + terms.lock_ms)
                )
        else:
            runs.append(run)
    if not_held and not terms.jobs:
        return window, False
    return release_expired_locks(window._replace(runs=tuple(runs)), terms), not not_held


def release_undelivered(window: Window, spans: Sequence[Span], terms: Terms) -> Window:
    """Undoes the member's delivery of these records, which were locked for it but never sent."""
    parts = split_runs(window.runs, spans)
    runs = (undo_delivery(run) if span and holds_lock(run, terms) else run for run, span in parts)
    return window._replace(runs=_merge_runs(runs))


def archive(window: Window, leader_epoch: int, spans: Sequence[Span]) -> Window:
    """Marks the failed records in `spans` as finished, once they are written to the dead-letter topic.

    Nothing changes if the leader epoch has, because other records may have those offsets after an election.
    """
    if leader_epoch != window.leader_epoch:
        return window
    parts = split_runs(window.runs, spans)
    return window._replace(
        runs=_merge_runs(run for run, written in parts if not (written and is_archiving(run)))
    )


def release_all(window: Window, terms: Terms) -> Window:
    """Ends all locks of the requesting member, which is closing its session."""
    # The locks are made to look expired, and `release_expired_locks` releases them.
    runs = tuple(run._replace(until_ms=0) if holds_lock(run, terms) else run for run in window.runs)
    return release_expired_locks(window._replace(runs=runs), terms)


def count_offsets(ranges: Iterable[Run | Span]) -> int:
    return sum(each.end - each.first for each in ranges)


def split_runs(runs: Iterable[Run], spans: Sequence[Span]) -> Iterator[tuple[Run, Span | None]]:
    """Splits ranges of records at the bounds of `spans`. Yields each part with the span that covers it, or
    with None. Both arguments must be ascending.
    """
    index = 0
    for run in runs:
        first = run.first
        while first < run.end:
            while index < len(spans) and spans[index].end <= first:
                index += 1
            # After the last span, an empty one at the run's end leaves the rest uncovered.
            span = spans[index] if index < len(spans) else Span(run.end, run.end)
            covered = span.first <= first
            end = min(run.end, span.end if covered else span.first)
            yield Run(first, end, run.deliveries, run.holder, run.until_ms), span if covered else None
            first = end


def _merge_runs(runs: Iterable[Run]) -> tuple[Run, ...]:
    """Merges neighbouring ranges of records that have the same state, and drops empty ones. `runs` must be
    ascending.
    """
    joined: list[Run] = []
    for run in runs:
        # `[2:]` is a run's state: `deliveries`, `holder` and `until_ms`.
        if joined and joined[-1].end == run.first and joined[-1][2:] == run[2:]:
            joined[-1] = Run(joined[-1].first, run.end, run.deliveries, run.holder, run.until_ms)
        elif run.first < run.end:
            joined.append(run)
    return tuple(joined)
