"""The share groups (KIP-932) of one partition of `__consumer_offsets`: members and delivery state. Pure.

Every member is assigned all partitions of its topics, so there is no rebalance. Members compete for records
instead: `delivery` and `jobs` have those rules, and this module applies them to stored groups.

- A command collects its *changes* in a dictionary, and each entry becomes a durable `ShareStored` event. The
  key says what changes: None the group's epoch, a string a member, a partition its window, and a partition
  with a number a page of waiting jobs. The value None deletes.
- A *cause* is the reason why a job failed, kept for its dead letter.

A fetch takes two commands. `FindPositions` tells the partition's leader where to read, and `Acquire` locks
what it has read. Other commands may come between them, so `Acquire` checks the offer against the window
again.

What a new coordinator knows
----------------------------
Epochs, members, windows with their locks, and pages are durable. Session deadlines and causes are not: each
loaded member gets a whole session from the first wake. Locks run on the monotonic clock, which means nothing
on another node, so a window is stored with dates, and `LocksTimed` keeps its monotonic form in memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.kafka_errors import group_not_found, wrong_group_type
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.groups import memory_costs
from rivven.groups.commands import MemberRefused, ShareRequest
from rivven.groups.events import CausesKept, LocksResumed, LocksTimed, ShareMemberSeen, ShareStored
from rivven.groups.share import added_partitions, delivery, job_delivery, worker_acks
from rivven.groups.share.commands import (
    JOIN,
    LEAVE,
    Acknowledge,
    Acquire,
    ApplyWorkerAcks,
    Beat,
    CopyProgress,
    FindArchiving,
    FindCauses,
    FindPositions,
    FinishArchiving,
    PageKey,
    SetWindows,
    ShareMember,
    SharePosition,
)
from rivven.groups.share.delivery import Offer, Run, Terms, Window
from rivven.groups.share.group import (
    Causes,
    Describe,
    ShareGroup,
    partition_states_per_batch,
    setting,
    terms_of,
)
from rivven.groups.share.partition_progress import is_in_use
from rivven.groups.share.waiting_jobs import PAGE_JOBS, PageChanges
from rivven.groups.share.worker_acks import FailureCause
from rivven.machine.state_machine import Moment, Outcome
from rivven.machine.timers import Timers
from rivven.types import PartitionById

MEMBERS_PER_WAKE = 64

RUNS_AT_ONCE = 1_000
"""Bounds the work of one command: it handles no further partition after this many record ranges,
acknowledgements and batches.
"""

_LOADED = 0
"""The deadline of a member that was read from the log. Its session begins at the first wake."""

_NOT_YET = SharePosition(None, added_partitions.ADDED.leader_epoch)
"""The read position reported for a newly added partition that has no delivery state yet. The partition's
leader then neither reads nor picks a start offset.
"""

_Changes = dict[str | PartitionById | PageKey | None, Any]
"""The changes to a share group that one command collects. Each key and value becomes a `ShareStored`
event."""


class _JobTurn(NamedTuple):
    """What one command needs to know to schedule jobs: the current date, and how many more jobs may wait."""

    expiry_ms: int
    """The date that has certainly been reached, which decides whether a job is due."""
    memory: int = PAGE_JOBS
    """How many more jobs fit the memory share of the member's principal, even if each were in flight."""
    full: bool = False
    """Whether the group takes no new jobs."""


class ShareGroups:
    """Decides the commands of share groups, and applies their events, for one group state machine.

    `room(group_id, principal, member_id)` gives the bytes that the principal may still take. With an empty
    principal it answers for that of the member, or else of the group.
    """

    def __init__(
        self,
        groups: dict[str, ShareGroup],
        size_max: int,
        image: Callable[[], MetadataImage],
        room: Callable[[str, str, str], int],
    ) -> None:
        self._room = room
        self._groups = groups
        self._size_max = size_max
        self._image = image
        self._timers = Timers[tuple[str, str]]()
        self._assigned_ms: dict[tuple[str, str], int] = {}
        """By group and member id: the monotonic time of the member's last assignment."""
        self._resumed = False

    def apply(self, event: ShareStored | ShareMemberSeen | LocksTimed | LocksResumed | CausesKept) -> None:
        # The first four kinds of event are volatile.
        if isinstance(event, CausesKept):
            causes = self._groups[event.group_id].causes
            causes[event.partition] = event.causes
            if not event.causes:
                del causes[event.partition]
            return
        if isinstance(event, LocksTimed):
            self._groups[event.group_id].timed[event.partition] = event.window
            return
        if isinstance(event, LocksResumed):
            self._resumed = True
            for each in self._groups.values():
                each.resumed_ms = event.steady_ms
            return
        if isinstance(event, ShareMemberSeen):
            self._timers.set((event.group_id, event.member_id), event.deadline)
            if event.assigned_ms is not None:
                self._assigned_ms[event.group_id, event.member_id] = event.assigned_ms
            return
        # A durable event. The type of its key says what it stores, and a group exists while it has anything.
        group = self._groups.setdefault(event.group_id, ShareGroup(event.group_id))
        key = event.key
        value = event.value
        if key is None:
            group.epoch = value or 0
        elif isinstance(key, str):
            self._assigned_ms.pop((event.group_id, key), None)
            self._timers.set((event.group_id, key), None if value is None else _LOADED)
            _put_or_delete(group.members, key, value)
        elif len(key) == 3:
            group.put_page(key, value)
        else:
            group.timed.pop(key, None)
            if value is None:
                group.causes.pop(key, None)
            _put_or_delete(group.windows, key, value)
        if not (group.epoch or group.members or group.windows or group.waiting):
            del self._groups[event.group_id]

    def wake(self, steady_ms: int) -> Outcome:
        """Removes the members whose session has expired, and starts the sessions of those just loaded."""
        due, again = self._timers.due(steady_ms, MEMBERS_PER_WAKE)
        seen = tuple(
            self._member_seen_event(*key, steady_ms) for key in due if self._timers.get(key) == _LOADED
        )
        late = tuple(ShareStored(*key, None) for key in due if self._timers.get(key) != _LOADED)
        # An expired member's assignment may be the group's only record of its topics' partition counts.
        boundaries = []
        for removal in late:
            group = self._groups[removal.group_id]
            assigned = group.members[str(removal.key)].assigned
            for partition, window in _boundaries(group, assigned, MEMBERS_PER_WAKE).items():
                boundaries.append(ShareStored(group.group_id, partition, window))
        wakes = [each.deadline for each in seen] + ([] if again is None else [again])
        resumed = () if self._resumed else (LocksResumed(steady_ms),)
        return Outcome((*boundaries, *late), (*seen, *resumed), (), min(wakes, default=None))

    def decide(self, request: ShareRequest[Any], name_taken: bool, ticket: int, now: Moment) -> Outcome:
        """Decides one command. `name_taken` says that a group of another type has this id.

        A refused command stores none of the changes that it has collected.
        """
        group_id = request.group_id
        command = request.command
        steady_ms = now.steady_ms
        group = self._groups.get(group_id) or ShareGroup(group_id)
        changes: _Changes = {}
        reported_causes: Causes = {}
        terms = terms_of(self._image(), group_id, "", steady_ms)
        try:
            if name_taken:
                raise wrong_group_type(group_id, "share")
            if isinstance(command, ApplyWorkerAcks):
                reply: Any = _apply_worker_acks(group, command, changes, reported_causes, terms, now.date_ms)
            else:
                reply = self._reply(group, command, changes, terms, now)
            if terms.jobs and not isinstance(command, SetWindows | CopyProgress):
                _keep_expired_locks(group, changes, terms)
            if changes and not request.writable:
                raise RivvenError(
                    "the coordinator cannot write: its disk is full, or too few replicas are in sync",
                    ErrorCode.COORDINATOR_NOT_AVAILABLE,
                )
        except RivvenError as error:
            return Outcome(replies=((ticket, MemberRefused(error.message, error.code)),))
        kept = tuple(self._failure_causes(group, changes, reported_causes, request.principal, terms))
        timed = tuple(
            LocksTimed(group_id, partition, window)
            for partition, window in _changed_windows(changes)
            if any(run.holder for run in window.runs)
        )
        # Locks are stored with dates. The volatile events in `timed` keep their monotonic times.
        for each in timed:
            changes[each.partition] = delivery.retime_locks(
                each.window, lambda run: now.date_ms + run.until_ms - steady_ms
            )
        events = tuple(ShareStored(group_id, *change) for change in changes.items())
        if isinstance(command, Beat) and isinstance(reply, ShareMember):
            seen = self._member_seen_event(
                group_id, command.member_id, steady_ms, assigned=command.member_id in changes
            )
            return Outcome(events, (seen,), ((ticket, reply),), seen.deadline)
        return Outcome(events, timed + kept, ((ticket, reply),))

    def _failure_causes(
        self, group: ShareGroup, changes: _Changes, reported_causes: Causes, principal: str, terms: Terms
    ) -> Iterator[CausesKept]:
        """Yields the reasons why jobs have failed, to be kept until those jobs are written to the dead-letter
        topic.

        New reasons take at most half of the principal's free memory, so that deliveries still have room.
        """
        if not (group.causes or (terms.jobs and terms.dead_letters)):
            return
        room = None  # It is looked up only if there is a cause to keep.
        for partition, window in _changed_windows(changes):
            old = group.causes.get(partition, {})
            before = group.window(partition, terms) or window
            ended = worker_acks.expired_offsets(before, window, terms.steady_ms)
            new = dict.fromkeys(ended, worker_acks.EXPIRED) | reported_causes.get(partition, {})
            kept = worker_acks.pending_failure_causes(window, old)
            for offset, cause in worker_acks.pending_failure_causes(window, new).items():
                room = self._room(group.group_id, principal, "") // 2 if room is None else room
                room -= memory_costs.failure_cause(cause)
                if room >= 0:
                    kept[offset] = cause
            if kept != old:
                yield CausesKept(group.group_id, partition, kept)

    def _member_seen_event(
        self, group_id: str, member_id: str, steady_ms: int, *, assigned: bool = False
    ) -> ShareMemberSeen:
        timeout_ms = setting(self._image(), group_id, "share.session.timeout.ms")
        return ShareMemberSeen(group_id, member_id, steady_ms + timeout_ms, steady_ms if assigned else None)

    def _was_just_assigned(self, group_id: str, member_id: str, steady_ms: int) -> bool:
        """Whether a member got its last assignment so recently that new topics and partitions must wait
        (share.assignment.interval.ms).
        """
        last_ms = self._assigned_ms.get((group_id, member_id))
        interval_ms = setting(self._image(), group_id, "share.assignment.interval.ms")
        return last_ms is not None and steady_ms - last_ms < interval_ms

    def _reply(self, group: ShareGroup, command: Any, changes: _Changes, terms: Terms, now: Moment) -> Any:
        """Returns the reply to a command, and adds what the command changes to `changes`."""
        steady_ms = now.steady_ms
        match command:
            case Beat():
                return self._heartbeat(group, command, changes, steady_ms)
            case Describe():
                if not group.epoch:
                    raise group_not_found(group.group_id)
                full = self._job_limits(group, next(iter(group.members), ""), now).full
                return replace(group.copy(), full=full)
            case SetWindows(windows):
                if group.members:
                    raise RivvenError(
                        "the group has members: stop them before changing its offsets",
                        ErrorCode.NON_EMPTY_GROUP,
                    )
                if unsettled := group.unfinished_work(self._image(), windows, steady_ms):
                    raise RivvenError(
                        f"the group has {unsettled}, so its offsets cannot be changed yet",
                        ErrorCode.NON_EMPTY_GROUP,
                    )
                if windows:
                    changes[None] = group.epoch + 1
                    changes.update(self._delivery_states_of_other_partitions(group, windows).items())
                    changes.update(windows.items())
                    changes.update((key, None) for key, _ in group.pages(windows))
                return None
            case CopyProgress():
                return self._copy_progress(group, command, changes)
            case FindArchiving(partition):
                found = group.dead_letter_backlog(self._image(), partition, terms)
                # The end of a lock is stored before its letter, or the next coordinator would revive it.
                if found.runs and (window := group.current(partition, terms)) != group.window(
                    partition, terms
                ):
                    changes[partition] = window
                return found
            case FindCauses(partition):
                return group.causes.get(partition, {})
            case FinishArchiving(partition, leader_epoch, spans):
                if partition in group.windows:
                    window = group.current(partition, terms)
                    changes[partition] = delivery.archive(window, leader_epoch, spans)
                return None
        terms = terms._replace(member_id=command.member_id)
        if isinstance(command, Acknowledge):  # A member that has just left may still finish its records.
            return _acknowledge(group, command, changes, terms)
        member = _require_member(group, command.member_id)
        turn = self._job_limits(group, command.member_id, now)
        if isinstance(command, FindPositions):
            return _find_positions(group, member, command.places, changes, terms, turn)
        terms = terms._replace(wants_insurance=member.wants_insurance)
        return self._acquire(group, command, changes, terms, turn)

    def _copy_progress(self, group: ShareGroup, command: CopyProgress, changes: _Changes) -> bool:
        """Stores only what differs, because a bridge sends all of a group's progress every few seconds."""
        if is_in_use(group, command.mirrors, self._image().topics_by_id):
            return False
        for partition, window in command.windows.items():
            if partition in group.windows and not command.replaces:
                continue
            if window != group.windows.get(partition):
                changes[partition] = window
            old = dict(group.pages([partition]))
            new = {(*partition, number): page for number, page in enumerate(command.pages[partition])}
            changes.update((key, None) for key in old.keys() - new.keys())
            changes.update((key, page) for key, page in new.items() if page != old.get(key))
        if not command.windows.keys() <= group.windows.keys():
            changes[None] = group.epoch + 1
            changes.update(self._delivery_states_of_other_partitions(group, dict(command.windows)).items())
        return True

    def _job_limits(self, group: ShareGroup, member_id: str, now: Moment) -> _JobTurn:
        if not group.waiting:
            return _JobTurn(now.expiry_ms)
        # The key of each page repeats the group's name, and a reset deletes all pages in one command.
        most = min(job_delivery.WAITING_MAX, 2 * PAGE_JOBS * partition_states_per_batch(group.group_id))
        memory = self._room(group.group_id, "", member_id) // (2 * memory_costs.ENTRY)
        return _JobTurn(now.expiry_ms, memory, group.waiting_count >= most or not memory)

    def _delivery_states_of_other_partitions(
        self, group: ShareGroup, windows: dict[PartitionById, Window | None]
    ) -> dict[PartitionById, Window]:
        """Returns the delivery states of other partitions to store when an operator resets those in
        `windows`, so that partitions which were added to those topics are still read from offset 0
        (`added_partitions`).
        """
        topics = self._image().topics_by_id
        chosen = {
            partition: window for partition, window in windows.items() if window and partition[0] in topics
        }
        sizes = added_partitions.known_partition_counts({topic_id for topic_id, _ in chosen}, (), chosen)
        known = added_partitions.known_partition_counts(sizes, (), group.windows)
        after = group.windows | chosen
        reached, added = added_partitions.init_added_partitions(
            sizes, known, after, partition_states_per_batch(group.group_id)
        )
        if reached != sizes:
            raise InvalidRequest(
                "the share group has no offsets yet for too many newly added partitions with lower numbers"
                " than those in the request; set their offsets first"
            )
        new = [(topic_id, topics[topic_id].partitions) for topic_id in sizes.keys() - known]
        return added | dict.fromkeys(
            added_partitions.partitions_marking_counts(new, after), added_partitions.ADDED
        )

    def _heartbeat(
        self, group: ShareGroup, beat: Beat, changes: _Changes, steady_ms: int
    ) -> ShareMember | None:
        """Handles a heartbeat that joins, stays or leaves. Returns the member, or None if it has left."""
        names = beat.names or ()
        rack_id = beat.rack_id
        old = None
        if beat.epoch != JOIN:
            old = _require_member(group, beat.member_id)
            if beat.epoch == LEAVE:
                changes.update(_boundaries(group, old.assigned).items())
                changes[beat.member_id] = None
                return None
            # A member that has missed the last response still sends its previous epoch.
            if beat.epoch not in (old.epoch, old.previous_epoch):
                raise RivvenError(
                    "the member epoch is outdated: join the share group again", ErrorCode.FENCED_MEMBER_EPOCH
                )
            # A heartbeat leaves out what has not changed.
            if beat.names is None:
                names = old.names
            rack_id = rack_id or old.rack_id
        elif beat.member_id not in group.members and len(group.members) >= self._size_max:
            raise RivvenError(
                f"a share group has at most {self._size_max} members", ErrorCode.GROUP_MAX_SIZE_REACHED
            )
        topics = filter(None, map(self._image().topics.get, names))
        assigned = tuple((topic.topic_id, topic.partitions) for topic in topics)
        if (
            old is not None
            and (old.names, old.rack_id) == (names, rack_id)
            and (
                old.assigned == assigned or self._was_just_assigned(group.group_id, beat.member_id, steady_ms)
            )
        ):
            return old
        assigned = _reassign(group, beat.member_id, dict(assigned), changes)
        new = ShareMember(
            group.epoch + 1, beat.epoch, rack_id, beat.client_id, beat.client_host, names, assigned
        )
        changes[None] = new.epoch
        changes[beat.member_id] = new
        return new

    def _acquire(
        self, group: ShareGroup, command: Acquire, changes: _Changes, terms: Terms, turn: _JobTurn
    ) -> list[tuple[Run, ...]]:
        """Locks records that the partitions' leader has read, for a member. Returns the locked offset ranges
        of each partition that was handled.
        """
        granted = []
        wanted = command.records_max
        for partition, offer in _limit_to_one_command(group, command.offers):
            old = group.window(partition, terms)
            window = old or Window(offer.first)
            # The window has changed its leader epoch since the leader read it, or that leader is replaced.
            outdated = (
                offer.known_epoch != (old and old.leader_epoch) or offer.leader_epoch < window.leader_epoch
            )
            runs: tuple[Run, ...] = ()
            # A window for a topic that this node does not know yet would be deleted as obsolete.
            if not outdated and partition[0] in self._image().topics_by_id:
                alone = command.alone and wanted == command.records_max
                window = delivery.release_expired_locks(window, terms)
                if terms.jobs or partition in group.waiting:
                    pages = PageChanges(group.waiting.get(partition))
                    expiry_ms, _, full = turn
                    window, runs = job_delivery.acquire(
                        window, pages, offer, terms, expiry_ms, wanted, command.exact, alone=alone, full=full
                    )
                    _store_pages(changes, partition, pages)
                else:
                    window, runs = delivery.acquire(window, offer, terms, wanted, command.exact, alone=alone)
                if window != old:
                    changes[partition] = window
            wanted -= delivery.count_offsets(runs)
            granted.append(runs)
            # Records that have failed often get a fetch of their own, so the other partitions give nothing.
            if runs and delivery.fetch_halvings(runs[0].deliveries - 1, terms):
                return granted + [()] * (len(command.offers) - len(granted))
        return granted


def _put_or_delete(table: dict[Any, Any], key: object, value: object) -> None:
    if value is None:
        table.pop(key, None)
    else:
        table[key] = value


def _changed_windows(changes: dict[Any, Any]) -> list[tuple[PartitionById, Window]]:
    return [(partition, value) for partition, value in changes.items() if isinstance(value, Window)]


def _keep_expired_locks(group: ShareGroup, changes: _Changes, terms: Terms) -> None:
    """Leaves the expired locks of available jobs in the changed windows, for a late finish."""
    for partition, after in _changed_windows(changes):
        if (before := group.window(partition, terms)) is None:
            continue
        changes[partition] = delivery.keep_expired_locks(before, after, terms)
        if changes[partition] == before:
            del changes[partition]


def _store_pages(changes: _Changes, partition: PartitionById, pages: PageChanges) -> None:
    changes.update(((*partition, number), page) for number, page in pages.changed.items())


def _reassign(
    group: ShareGroup, member_id: str, sizes: dict[UUID, int], changes: _Changes
) -> tuple[tuple[UUID, int], ...]:
    """Returns a share group member's assignment. A newly added partition that has no delivery state yet is
    left out until the next heartbeat.
    """
    former = [group.members[member_id]] if member_id in group.members else []
    known = added_partitions.known_partition_counts(
        sizes, chain(former, group.members.values()), group.windows
    )
    reached, added = added_partitions.init_added_partitions(
        sizes, known, group.windows, partition_states_per_batch(group.group_id)
    )
    dropped = [size for member in former for size in member.assigned if size[0] not in sizes]
    changes.update((added | _boundaries(group, dropped)).items())
    return tuple(reached.items())


def _boundaries(
    group: ShareGroup, sizes: Iterable[tuple[UUID, int]], at_once: int = 1
) -> dict[PartitionById, Window]:
    """Returns empty delivery states (windows) that make the group remember the partition counts of the topics
    that a member gives up, so that it can recognise partitions added later.

    `at_once` members share one limit on these windows. Beyond it, the group later delivers too many records.
    """
    room = max(1, partition_states_per_batch(group.group_id) // at_once)
    return dict.fromkeys(
        added_partitions.partitions_marking_counts(sizes, group.windows)[:room], added_partitions.ADDED
    )


def _find_positions(
    group: ShareGroup,
    member: ShareMember,
    partitions: list[PartitionById],
    changes: _Changes,
    terms: Terms,
    turn: _JobTurn,
) -> list[SharePosition]:
    """Returns where the leader should read each partition for a member. A fetch may name a newly added
    partition before any heartbeat has, so such a partition gets its delivery state here.

    """
    partitions = [
        partition
        for partition, _ in _limit_to_one_command(group, [(partition, ()) for partition in partitions])
    ]
    # The highest partition without a window shows how many partitions its topic has at least.
    sizes = {
        topic_id: index + 1 for topic_id, index in sorted(p for p in partitions if p not in group.windows)
    }
    known = dict(member.assigned) if sizes else {}
    reached, added = added_partitions.init_added_partitions(
        sizes, known, group.windows, partition_states_per_batch(group.group_id)
    )
    changes.update(added.items())
    positions = []
    for partition in partitions:
        if (window := group.window(partition, terms) or added.get(partition)) is None:
            positions.append(SharePosition(None, None) if partition[1] < reached[partition[0]] else _NOT_YET)
        elif terms.jobs or partition in group.waiting:
            positions.append(_job_position(group, partition, window, changes, terms, turn))
            if len(changes) - len(added) >= PAGE_JOBS:
                break
        elif window.runs:
            offset = delivery.next_offset(delivery.release_expired_locks(window, terms), terms)
            positions.append(SharePosition(offset, window.leader_epoch))
        else:  # Most partitions are idle, and each group asks about them every second.
            positions.append(SharePosition(window.end, window.leader_epoch))
    return positions


def _job_position(
    group: ShareGroup,
    partition: PartitionById,
    window: Window,
    changes: _Changes,
    terms: Terms,
    turn: _JobTurn,
) -> SharePosition:
    """Returns where a share group that runs jobs reads a partition next, after making its due jobs
    available."""
    window = delivery.release_expired_locks(window, terms)
    oldest = None
    due_in_ms = None
    if (waiting := group.waiting.get(partition)) is not None:
        if waiting.due_ms > turn.expiry_ms:
            due_in_ms = waiting.due_ms - turn.expiry_ms
        else:
            pages = PageChanges(waiting)
            window = job_delivery.activate_due_jobs(window, pages, terms, turn.expiry_ms, max(1, turn.memory))
            if pages.changed:
                changes[partition] = window
                _store_pages(changes, partition, pages)
        oldest = waiting.oldest if delivery.free_in_flight_slots(window.runs, terms) > 0 else None
    offset = delivery.next_offset(window, terms, full=turn.full)
    return SharePosition(offset, window.leader_epoch, window.end if terms.jobs else None, oldest, due_in_ms)


def _limit_to_one_command(
    group: ShareGroup, items: Iterable[tuple[PartitionById, Any]]
) -> Iterator[tuple[PartitionById, Any]]:
    """Yields as many of the items as one command may handle (`RUNS_AT_ONCE`), and at least one."""
    work = 0
    for partition, item in items:
        yield partition, item
        work += len(item.batches) + len(item.delays) if isinstance(item, Offer) else len(item)
        work += len(window.runs) if (window := group.windows.get(partition)) else 0
        if work >= RUNS_AT_ONCE:
            return


def _require_member(group: ShareGroup, member_id: str) -> ShareMember:
    if member_id not in group.members:
        raise RivvenError("the group has no such member", ErrorCode.UNKNOWN_MEMBER_ID)
    return group.members[member_id]


def _acknowledge(group: ShareGroup, command: Acknowledge, changes: _Changes, terms: Terms) -> list[ErrorCode]:
    codes = []
    for partition, spans in _limit_to_one_command(group, command.spans):
        old = group.window(partition, terms) or Window(0)
        if command.unsent:
            window = delivery.release_expired_locks(old, terms)
            window, held_all = delivery.release_undelivered(window, spans, terms), True
        else:
            window, held_all = delivery.acknowledge(old, spans, terms)
        codes.append(ErrorCode.NONE if held_all else ErrorCode.INVALID_RECORD_STATE)
        if not (held_all or terms.jobs):
            window = old  # A refused acknowledgement writes nothing, not even the expiry of locks.
        if command.closing:
            window = delivery.release_all(window, terms)
        if window != old:
            changes[partition] = window
    return codes


def _apply_worker_acks(
    group: ShareGroup,
    command: ApplyWorkerAcks,
    changes: _Changes,
    reported_causes: Causes,
    terms: Terms,
    date_ms: int,
) -> list[ErrorCode]:
    """Applies workers' acknowledgements and lock renewals, and returns an error code for each
    partition handled.

    A stale one changes nothing, and does not stop the others. In a group that is no longer a group of jobs,
    workers can still finish the jobs that they have taken over.
    """
    codes = []
    by_partition = dict(command.acks)
    for partition, sent in _limit_to_one_command(
        group, ((partition, each.notes) for partition, each in command.acks)
    ):
        if not terms.jobs and not all(ack.taken for ack in sent):
            codes.append(ErrorCode.GROUP_ID_NOT_FOUND)  # As Kafka answers a commit for a share group.
            continue
        window = group.window(partition, terms) or Window(0)
        window, applied, waiting = worker_acks.apply(window, by_partition[partition], terms, date_ms)
        codes.append(ErrorCode.NONE if len(applied) == len(sent) else ErrorCode.INVALID_RECORD_STATE)
        if applied:
            changes[partition] = window
            pages = PageChanges(group.waiting.get(partition))
            pages.add(waiting)
            _store_pages(changes, partition, pages)
            reported_causes[partition] = {
                ack.offset: FailureCause(ack.error, ack.text) for ack in applied if ack.error
            }
    return codes
