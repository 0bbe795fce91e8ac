"""Writes the dead letters of the share groups that this node coordinates.

A record that a share group has rejected, or delivered too often, stays in the group's window until its letter
is committed, and is not delivered. `groups.share` defines the terms.

`run` looks for groups with archiving records, and starts a *turn* for each: a task that sends for about
TURN_SECONDS. A group has one turn at a time, and pauses for longer after each turn that sent nothing. All of
this runs on the event loop.

Why a crash loses no letter
---------------------------
`_send` takes three steps. The service stores nothing itself, so the next coordinator begins again at the
first.
1. It reads the archiving records, once that state is durable. So no letter reports a failure that is undone.
2. It produces the letters with `acks=all`.
3. It finishes the records in the group. A crash or an error before this step writes the letters twice.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice

from rivven.api.share.coordinator_relay import Relay
from rivven.app.services import Services
from rivven.cluster.metadata.group_configs import GroupConfigs
from rivven.core.tasks import Tasks
from rivven.core.time_slices import Scheduler, iterate_with_pauses
from rivven.errors import RivvenError
from rivven.features.dead_letters.batch_builder import GONE_ERROR, Failed
from rivven.features.dead_letters.erasure_guard import ErasureGuard
from rivven.features.dead_letters.rights import look_up_writer
from rivven.features.dead_letters.sender import LetterSender
from rivven.groups.share.commands import FindArchiving, FindCauses, FinishArchiving
from rivven.groups.share.delivery import GONE, INVALID_DELAY, REJECTED, TOO_LATE, Run, Span, in_flight_count
from rivven.groups.share.group import terms_of
from rivven.groups.share.worker_acks import FailureCause
from rivven.protocol.namespaces import realm_of, tenant_of
from rivven.shards.service import CoordinatorUnavailable
from rivven.types import PartitionById

_log = logging.getLogger("rivven.coordinator")

POLL_SECONDS = 0.25
"""The interval at which the service checks the share groups for failed records. It must poll, because
acquisition locks expire without an event.
"""

SENDING_MAX = 32
"""Pool (Connections and requests): share groups that write dead letters at once on a broker. Refusal: the
others take turns. Share: four for each writer or tenant. Kept in: features.dead_letters.service."""

SENDING_PER_OWNER = 4
"""How many share groups of one tenant may send dead letters at once. Outside of tenants, the limit is for
each user whose permissions the dead letters are written with.
"""

LETTERS_AT_ONCE = 500
TURN_SECONDS = 1.0
LONGEST_PAUSE_SECONDS = 5.0

_DELAY_ERRORS = {INVALID_DELAY: "InvalidDelay", TOO_LATE: "BeyondRetention"}


@dataclass
class _LetterBacklog:
    """The retry state of a share group with records that wait for their dead letters. Its next attempt may
    begin at `due_at`.
    """

    due_at: float
    pause_s: float = 0.0
    problems: dict[PartitionById, str] = field(default_factory=dict)
    """Why the last attempt in a partition has failed. A reason may name that partition's topic."""
    attempts: int = 0
    """The number of batches tried so far. It selects the next partition, so that they rotate."""


class DeadLetterService:
    def __init__(self, s: Services, tasks: Tasks) -> None:
        self._s, self._tasks = s, tasks
        self._coordinator = Relay(s.config.node.id, s.groups, s.replicas, None)
        self._guard = ErasureGuard(s.metadata)
        self._turns = Scheduler()
        self._sending: dict[str, str] = {}
        """For each share group that is sending dead letters now: its tenant, or outside of tenants the user
        in whose name they are written.
        """
        self._backlogs: dict[str, _LetterBacklog] = {}

    def problems(self, group_id: str) -> dict[PartitionById, str]:
        return self._backlogs[group_id].problems if group_id in self._backlogs else {}

    async def run(self) -> None:
        s = self._s
        while True:
            await asyncio.sleep(POLL_SECONDS)
            waiting, now = await self._count_waiting_letters(), s.clock.monotonic()
            backlogs = {group_id: self._backlogs.get(group_id) or _LetterBacklog(now) for group_id in waiting}
            self._backlogs = backlogs
            s.metrics.dead_letters_blocked.set(
                sum(sum(waiting[group_id].values()) for group_id, each in backlogs.items() if each.problems)
            )
            for group_id, backlog in sorted(backlogs.items(), key=lambda item: item[1].due_at):
                if backlog.due_at > now or len(self._sending) >= SENDING_MAX:
                    break
                writer = s.metadata.image.of(GroupConfigs).writers.get(group_id)
                if writer is None or group_id in self._sending or not s.ready():
                    continue
                owner = tenant_of(realm_of(group_id)) or writer.principal
                if list(self._sending.values()).count(owner) < SENDING_PER_OWNER:
                    self._sending[group_id] = owner
                    self._tasks.spawn(
                        self._send_for_group(group_id, list(waiting[group_id]), backlog), "dead letters"
                    )

    async def _count_waiting_letters(self) -> dict[str, dict[PartitionById, int]]:
        """The number of failed records that wait for their dead letters, by group and partition."""
        s, found = self._s, dict[str, dict[PartitionById, int]]()
        turn, writers = self._turns.begin(), s.metadata.image.of(GroupConfigs).writers
        shares = s.groups.share_groups()
        async for group in iterate_with_pauses(
            [each[name] for each in shares for name in each.keys() & writers.keys()]
        ):
            terms = terms_of(s.metadata.image, group.group_id, "", s.groups.steady_ms())
            for partition in [partition for partition, window in group.windows.items() if window.runs]:
                if runs := group.dead_letter_backlog(s.metadata.image, partition, terms).runs:
                    found.setdefault(group.group_id, {})[partition] = in_flight_count(runs)
                if turn.over():
                    await turn.next()
        return found

    async def _send_for_group(
        self, group_id: str, partitions: list[PartitionById], backlog: _LetterBacklog
    ) -> None:
        """Sends one share group's dead letters for up to TURN_SECONDS. The group's partitions are served in
        rotation, so that a failing one blocks no other.
        """
        now, sent = self._s.clock.monotonic, 0
        problems = {
            partition: backlog.problems[partition]
            for partition in partitions
            if partition in backlog.problems
        }
        self._turns.begin(self._sending[group_id])
        end = now() + TURN_SECONDS
        try:
            while partitions and now() < end:
                backlog.attempts += 1
                partition = partitions[backlog.attempts % len(partitions)]
                count = 0
                try:
                    count = await self._send(group_id, partition)
                    sent += count
                    problems.pop(partition, None)
                except RivvenError as error:
                    problems[partition] = error.message or error.code.name
                # A partition that has failed, or has nothing left, is done for this turn.
                if not count:
                    partitions.remove(partition)
        finally:
            del self._sending[group_id]
            backlog.pause_s = 0 if sent else min(2 * backlog.pause_s + POLL_SECONDS, LONGEST_PAUSE_SECONDS)
            backlog.due_at = now() + backlog.pause_s
        if problem := min({*problems.values()} - {*backlog.problems.values()}, default=""):
            _log.warning("dead letters of the group %r wait: %s", group_id, problem)
        backlog.problems = problems

    async def _send(self, group_id: str, partition: PartitionById) -> int:
        """Sends one batch of dead letters for a share group's partition, and returns how many it held. Raises
        RivvenError.
        """
        await look_up_writer(self._s, group_id)
        # The machine answers only once the state that it has read is durable.
        window = await self._coordinator.submit_locally(group_id, FindArchiving(partition))
        causes = await self._coordinator.submit_locally(group_id, FindCauses(partition))
        s, image = self._s, self._s.metadata.image
        source = image.topics_by_id.get(partition[0])
        if not window.runs or source is None or source.kept or group_id not in image.of(GroupConfigs).writers:
            return 0
        if not s.groups.writable(s.groups.shard_of(group_id)):  # Each retry would repeat the letters.
            raise CoordinatorUnavailable("the group's coordinator cannot write its state now")
        records = (each for run in window.runs for each in _failure_entries(run, causes))
        sender = LetterSender(s, self._guard, group_id, source, partition[1])
        failed = await sender.separate_withheld(list(islice(records, LETTERS_AT_ONCE)))
        count = await sender.send(failed)
        s.metrics.dead_letters.value += count
        spans = [Span(each[0], each[-1]) for each in failed[:count]]
        await self._coordinator.submit_locally(
            group_id, FinishArchiving(partition, window.leader_epoch, spans)
        )
        return count


def _failure_entries(run: Run, causes: dict[int, FailureCause]) -> Iterator[Failed]:
    """Yields what the dead letters report for a range of failed records. In such a range, the field
    `until_ms` holds the code of why the records failed.
    """
    if run.until_ms == GONE:
        yield run.first, run.deliveries, None, GONE_ERROR, "", run.end
        return
    own = _DELAY_ERRORS.get(run.until_ms, "")
    for offset in range(run.first, run.end):
        error, text = causes.get(offset, (own, ""))
        yield offset, run.deliveries, None if own else run.until_ms == REJECTED, error, text, offset + 1
