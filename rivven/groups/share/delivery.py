"""A share group's delivery state in one partition: the unfinished records, and their acquisition locks. Pure.

The state is a `Window`. Its records are kept as `Run`s of neighbours with the same state, and a finished
record is simply in no run. Every range of offsets here includes its `first` and excludes its `end`.

| state     | in a `Run`            | becomes                                                            |
|-----------|-----------------------|--------------------------------------------------------------------|
| available | no holder             | locked by `acquire`; archiving once its deliveries are used up     |
| locked    | a holder              | finished if accepted; archiving if rejected; available if released |
| archiving | a negative `until_ms` | finished by `archive`, or at once if the group has no dead letters |

No timer ends a lock. `current` makes the records of expired locks available, and commands apply it to the
stored window before they decide.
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
    first: int
    end: int
    verdict: AcknowledgeType = AcknowledgeType.ACCEPT
    """The acknowledgement type. It is ignored in spans that describe batches."""


REJECTED, GIVEN_UP, GONE, INVALID_DELAY, TOO_LATE = -1, -2, -3, -4, -5
"""The reasons for which a record goes to the dead-letter topic. The last three occur only in share groups
that run jobs.
"""

MEMBER_ID_BYTES_MAX = 64
"""The size limit of a member id, which is stored with every lock. Clients send a UUID.

Limit (Share groups): id of a member, in bytes. Refusal: `INVALID_REQUEST` (42).
"""

TAKEN_LOCKS = 4
"""A lock that a worker has taken over lasts this many times as long as a member's."""


class Run(NamedTuple):
    """Neighbouring records with the same state: available, locked for a `holder`, or archiving."""

    first: int
    end: int
    deliveries: int
    holder: str = ""
    until_ms: int = 0
    """The end of the lock: a date in a stored window, and a time of the monotonic clock for the functions
    here. It is negative, such as REJECTED, while the records wait for their dead letters."""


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
        ranges = [*(run[:2] for run in self.runs), (self.end, log_end)]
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
    """For a group of jobs, `delays` has the headers of all records from this offset on."""
    gaps: tuple[Span, ...] = ()
    """For a group of jobs, the offsets whose records are removed, or withheld by a mask."""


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

    @property
    def taken_ms(self) -> int:
        return TAKEN_LOCKS * self.lock_ms


def current(window: Window, terms: Terms) -> Window:
    """Returns a partition's delivery state with the records of expired locks released. Records that have
    failed for good stay in it only until their dead letters are written.
    """
    runs = (run if not run.holder or run.until_ms > terms.steady_ms else Run(*run[:3]) for run in window.runs)
    runs = (run._replace(until_ms=GIVEN_UP) if exhausted(run, terms) else run for run in runs)
    return window._replace(runs=_joined(run for run in runs if terms.dead_letters or not archiving(run)))


def retimed(window: Window, end_of: Callable[[Run], int]) -> Window:
    """Returns a partition's delivery state with the end of each lock replaced by `end_of`, to change between
    dates and monotonic times.
    """
    runs = (Run(*run[:4], end_of(run)) if run.holder else run for run in window.runs)
    return Window(window.end, window.leader_epoch, tuple(runs))


def exhausted(run: Run, terms: Terms) -> bool:
    """Whether the run is available, but has been delivered as often as the group allows."""
    return run.deliveries >= terms.deliveries_max and not (run.holder or archiving(run))


def archiving(run: Run) -> bool:
    """Whether the run's records have failed, and wait for their dead letters."""
    return run.until_ms < 0


def available(run: Run) -> bool:
    return not (run.holder or archiving(run))


def taken_over(run: Run) -> bool:
    """Whether a job worker has taken the lock on these records over from the member that fetched them."""
    return len(run.holder) > MEMBER_ID_BYTES_MAX


def holds(run: Run, terms: Terms) -> bool:
    return run.holder == terms.member_id


def continues(offer: Offer, end: int) -> bool:
    """Whether the offered records go on from offset `end` without leaving any out."""
    return offer.first <= end < offer.end


def vacancies(runs: Iterable[Run], terms: Terms) -> int:
    """How many more records may be in flight besides `runs`. It may be negative."""
    return terms.unfinished_max - weight(runs)


def weight(runs: Iterable[Run]) -> int:
    """How many records of these runs count towards the limit on records in flight. A run of deleted records
    gets one dead letter, so it counts as one."""
    return sum(1 if run.until_ms == GONE else run.end - run.first for run in runs)


def next_offset(window: Window, terms: Terms, *, full: bool = False) -> int | None:
    """The first offset that a member could acquire, or None while the partition or the group has reached its
    limit on records in flight.
    """
    fresh = window.end if not full and vacancies(window.runs, terms) > 0 else None
    return next((run.first for run in window.runs if available(run)), fresh)


def halvings(deliveries: int, terms: Terms) -> int:
    """How many times to halve a fetch of records with this delivery count. As in Kafka, the throttling begins
    when half of the allowed deliveries are used."""
    last = terms.deliveries_max - 1
    return max(0, deliveries + 1 - max(1, min(last, max(2, (terms.deliveries_max + 1) // 2))))


def acquire(
    window: Window, offer: Offer, terms: Terms, wanted: int, exact: bool, *, alone: bool = True
) -> tuple[Window, tuple[Run, ...]]:
    """Lock about `wanted` of the offered records. Unless `exact`, the last batch is taken whole.

    Throttled records share a fetch only with others of the same delivery count, and a last delivery with
    none, so that one bad record does not use up the deliveries of its neighbours. `alone` is False if the
    fetch has records of another partition already.
    """
    runs, end = _surviving(window, offer)
    kept: list[Run] = []
    taken: list[Run] = []

    def take(run: Run) -> int:
        """Locks as much of the run as is wanted, and returns the offset after the last locked record."""
        nonlocal wanted
        stop = min(run.end, run.first + max(wanted, 0)) if exact or wanted <= 0 else run.end
        wanted -= stop - run.first
        taken.append(
            Run(run.first, stop, run.deliveries + 1, terms.member_id, terms.steady_ms + terms.lock_ms)
        )
        return stop

    # Records that are available in the window go first. Those that the leader has read but found in no batch
    # are removed from the log, and leave the window here.
    inside: list[Run] = []
    for run, read in cut(runs, [Span(offer.first, offer.end)]):
        (inside if read and available(run) else kept).append(run)
    again = [run for run, batch in cut(inside, offer.batches) if batch]
    count = again[0].deliveries if again else 0
    # Records that have failed often are handed out in ever smaller fetches, to single out the bad one.
    if halved := halvings(count, terms):
        share = min(wanted >> halved, size(run for run in again if run.deliveries == count) // 2)
        most = 1 if count + 1 >= terms.deliveries_max else max(1, share)
        wanted, exact = min(wanted, most) if alone else 0, True
    for run in again:
        if run.deliveries != count and (halved or halvings(run.deliveries, terms)):
            wanted = 0
        kept.append(run._replace(first=take(run)))
    if halved:
        wanted = 0
    # New records follow, as far as the window has room. The end also passes offsets without a batch.
    if continues(offer, end):
        left = max(0, vacancies(kept + taken, terms))
        for run, batch in cut([Run(end, offer.end, 0)], offer.batches):
            end = take(run._replace(end=min(run.end, run.first + left))) if batch else run.end
            left -= end - run.first if batch else 0
            if end < run.end:
                break
    return Window(end, offer.leader_epoch, _joined(sorted(kept + taken))), _joined(taken)


def _surviving(window: Window, offer: Offer) -> tuple[list[Run], int]:
    """Returns the unfinished record ranges and end offset of a partition's delivery state, without records
    lost to retention or to an unclean election.
    """
    end = window.end if offer.epoch_end is None else min(window.end, offer.epoch_end)
    runs = [
        run._replace(first=max(run.first, offer.log_start if available(run) else 0), end=min(run.end, end))
        for run in window.runs
    ]
    return runs, max(end, offer.log_start)


def acknowledge(window: Window, spans: Sequence[Span], terms: Terms) -> tuple[Window, bool]:
    """Apply ascending, disjoint acknowledgements. Also returns whether the member holds all their records.

    If it does not, nothing changes. Only a group of jobs applies the rest, because a member must still
    acknowledge the records that its worker has taken over.
    """
    runs, missing = [], size(spans)
    for run, span in cut(window.runs, spans):
        if span is None:
            runs.append(run)
        elif holds(run, terms):
            missing -= run.end - run.first
            if span.verdict is AcknowledgeType.RELEASE:
                runs.append(Run(run.first, run.end, run.deliveries))
            elif span.verdict is AcknowledgeType.REJECT:
                runs.append(Run(*run[:3], until_ms=REJECTED))
            elif span.verdict is AcknowledgeType.GAP and terms.jobs:
                runs.append(Run(*run[:3], until_ms=GONE))
            elif span.verdict is AcknowledgeType.RENEW:
                runs.append(Run(*run[:4], terms.steady_ms + terms.lock_ms))
        else:
            runs.append(run)
    if missing and not terms.jobs:
        return window, False
    return current(window._replace(runs=tuple(runs)), terms), not missing


def archive(window: Window, leader_epoch: int, spans: Sequence[Span]) -> Window:
    """Finishes the records in `spans`, whose dead letters are written.

    Nothing changes if the leader epoch has, because other records may have those offsets after an election.
    """
    if leader_epoch != window.leader_epoch:
        return window
    parts = cut(window.runs, spans)
    return window._replace(runs=_joined(run for run, written in parts if not (written and archiving(run))))


def release_all(window: Window, terms: Terms) -> Window:
    """Ends all locks of the requesting member, which is closing its session."""
    runs = tuple(run._replace(until_ms=0) if holds(run, terms) else run for run in window.runs)
    return current(window._replace(runs=runs), terms)


def size(ranges: Iterable[Run | Span]) -> int:
    return sum(each.end - each.first for each in ranges)


def cut(runs: Iterable[Run], spans: Sequence[Span]) -> Iterator[tuple[Run, Span | None]]:
    """Split the runs at the spans' bounds, and yield each part with the span that covers it, or None."""
    index = 0
    for run in runs:
        first = run.first
        while first < run.end:
            while index < len(spans) and spans[index].end <= first:
                index += 1
            span = spans[index] if index < len(spans) else Span(run.end, run.end)
            covered = span.first <= first
            end = min(run.end, span.end if covered else span.first)
            yield Run(first, end, *run[2:]), span if covered else None
            first = end


def _joined(runs: Iterable[Run]) -> tuple[Run, ...]:
    """Merges neighbouring runs with the same state, and drops empty ones. `runs` must be ascending."""
    joined: list[Run] = []
    for run in runs:
        if joined and joined[-1].end == run.first and joined[-1][2:] == run[2:]:
            joined[-1] = Run(joined[-1].first, *run[1:])
        elif run.first < run.end:
            joined.append(run)
    return tuple(joined)
