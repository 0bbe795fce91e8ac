"""A node's work on the running orders: first its replicas, and then the bucket, as leader.

Nothing but the orders is stored, so a restart begins by reading the listed offsets again. A node also erases
for each complete order whose certificate it lacks, which cleans a disk that comes back from before the order.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from uuid import UUID

from msgspec.structs import replace

from rivven.cluster.metadata import erasure_rules
from rivven.cluster.metadata.erasure_orders import (
    BUCKET,
    DISKS,
    NOTHING,
    ErasureOrder,
    ErasureOrders,
    ErasureReport,
    ErasureStatus,
    ReportErasure,
)
from rivven.cluster.metadata.remote_folders import SECOND_SWEEP_MS, RemoteFolders
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.core.tasks import wait_for_event
from rivven.core.turns import pausing
from rivven.errors import CorruptMessage, RivvenError
from rivven.features.erasure.certificates import CertificateShelf
from rivven.features.erasure.replica import (
    WAS_COMPACTED,
    OrderedRange,
    ReplicaErasure,
    Tools,
    lists_of,
    was_compacted,
)
from rivven.log.checkpoint import PartitionKey
from rivven.log.compaction.compactor import Workers
from rivven.log.erasure.leftovers import directory_name, other_directories
from rivven.log.erasure.segments import NotYet, Search
from rivven.log.rewriting_keys import RewritingKeys
from rivven.protocol.namespaces import local, realm_of, tenant_of

if TYPE_CHECKING:
    from rivven.features.erasure.objects import ObjectErasure
    from rivven.remote.store import RemoteStore

TURN_SECONDS = 5
"""A tenant's turn ends with the segment or piece in which it has used this many seconds of the rate."""
PAUSE_SECONDS, PAUSE_SECONDS_LONGEST = 0.2, 10.0
"""The pause between rounds. It doubles while they have little to do, and a commit ends it."""
FAILURE_SECONDS, FAILURE_SECONDS_LONGEST = 1.0, 300.0
"""The backoff of a partition after an error, as each attempt may copy a segment in vain."""
SETTLE_SECONDS_LEAST, SETTLE_SECONDS = 2.0, 600.0
"""How long replaced objects stay in the bucket: as long as the order has waited, within these bounds."""
TOGETHER_MS = 600_000
"""Only orders of one such period share a compaction. Else each would wait for the next one's tombstones."""

ORDERS_PER_PAUSE = 2
"""An order may name 5,000 partitions, and every round goes through them all."""

_log = logging.getLogger("rivven.erasure")


@dataclass(slots=True)
class _Work:
    """What a node keeps between rounds about one partition."""

    replica: ReplicaErasure
    objects: ObjectErasure | None = None
    error: str = ""
    retry_at: float = 0.0
    backoff: float = 0.0


Reports = dict[str, ErasureReport]
_WorkKey = tuple[PartitionKey, int]
"""A partition, and the period of `TOGETHER_MS` in which its orders started, or -1 unless it is compacted."""
_Parts = dict[_WorkKey, list[OrderedRange]]


class Eraser:
    """Runs on the event loop. `store` is None on a node without a bucket."""

    def __init__(
        self,
        metadata: MetadataService,
        replicas: Replicas,
        tools: Tools,
        shelf: CertificateShelf,
        workers: Workers,
        keys: RewritingKeys | None,
        store: RemoteStore | None,
    ) -> None:
        self._metadata = metadata
        self._replicas = replicas
        self._tools = tools
        self._shelf = shelf
        self._workers = workers
        self._keys = keys
        self._store = store
        self._node_id = metadata.node_id
        self._work: dict[_WorkKey, _Work] = {}
        self._confirmed: set[str] = set()
        """The orders whose records this process has found gone from its disk."""
        self._surveyed: set[str] = set()
        self._changed = asyncio.Event()
        metadata.on_commit(self._committed)

    @property
    def _family(self) -> ErasureOrders:
        return self._metadata.image.of(ErasureOrders)

    def _committed(self, events: tuple[Any, ...]) -> None:
        if events:
            self._changed.set()

    async def run(self) -> None:
        pause = PAUSE_SECONDS
        while True:
            self._changed.clear()
            spent, due = self._tools.throttle.spent, True
            try:
                due = await self._round()
            except (RivvenError, OSError) as error:
                _log.debug("erasure is tried again: %s", error)
            busy = self._tools.throttle.spent - spent >= self._tools.throttle.rate
            pause = PAUSE_SECONDS if busy else min(2 * pause, PAUSE_SECONDS_LONGEST)
            await asyncio.sleep(PAUSE_SECONDS)
            await wait_for_event(self._changed, pause if due else None)
            pause = PAUSE_SECONDS if self._changed.is_set() else pause

    async def _round(self) -> bool:
        """Gives each tenant a turn. Returns whether any order still concerns this node."""
        await self._refuse_formerly_compacted()
        by_tenant, used = defaultdict(list), set()
        for order in await self._due():
            by_tenant[tenant_of(realm_of(order.prefix))].append(order)
        for orders in by_tenant.values():
            used |= await self._turn(orders)
        self._work = {key: work for key, work in self._work.items() if key in used}
        self._confirmed &= self._family.orders.keys()
        for key in sorted(self._confirmed):
            if (status := self._family.status.get(key)) is not None and status.state == "complete":
                await self._shelf.store(self._family.orders[key], status)
                self._confirmed.discard(key)
        return bool(by_tenant)

    async def _due(self) -> list[ErasureOrder]:
        due = []
        async for order in pausing(self._family.in_state("running", "complete"), ORDERS_PER_PAUSE):
            image, status = self._metadata.image, self._family.status.get(order.key)
            if status is not None and status.state == "running":
                if not image.nodes.by_id or self._node_id in erasure_rules.nodes_of(order, image):
                    due.append(order)
            elif order.key not in self._confirmed and not await self._shelf.has(order.key):
                due.append(order)
        return due

    async def _refuse_formerly_compacted(self) -> None:
        """Fails a waiting order at once, before anything is removed."""
        waiting = self._family.in_state("waiting")
        for order in [order for order in waiting if order.key not in self._surveyed]:
            async for key, part in pausing(self._parts(order, ErasureStatus(order.key))):
                partition = self._partition(key)
                try:
                    refused = partition and not part.topic.compacted and was_compacted(partition)
                except OSError:
                    continue  # Other orders must go on. The work on this replica asks again, and waits.
                if refused:
                    report = ErasureReport(order.key, self._node_id, "", failure=_at(part, WAS_COMPACTED))
                    await self._metadata.submit(ReportErasure((report,)))
                    break
        self._surveyed = {order.key for order in waiting}

    # -- a turn ----------------------------------------------------------------------------------------------

    async def _turn(self, orders: list[ErasureOrder]) -> set[_WorkKey]:
        """Works on one tenant's orders and reports on them. Returns the keys of `_work` that it needs."""
        throttle, reports, parts = self._tools.throttle, {}, defaultdict(list)
        async for order in pausing(orders, ORDERS_PER_PAUSE):
            # The layout is taken first. If it changes during the work, the report does not count.
            layout = erasure_rules.layout_of(order, self._metadata.image)
            status = self._family.status.get(order.key)
            if status is None or status.state not in ("running", "complete"):
                continue
            reports[order.key] = ErasureReport(order.key, self._node_id, layout, DISKS)
            for key, part in self._parts(order, status):
                if part.topic.lacks_tombstones and key[0] in self._metadata.image.topics_by_id:
                    reports[order.key] = replace(reports[order.key], clean=NOTHING)
                else:
                    parts[key, status.started_ms // TOGETHER_MS if part.topic.compacted else -1].append(part)
        until = throttle.spent + TURN_SECONDS * throttle.rate

        def has_time() -> bool:
            return throttle.spent < until and all(self._is_live(key) for key in reports)

        await self._clean_disk(parts, reports, has_time)
        self._confirmed -= reports.keys()
        self._confirmed |= {key for key, report in reports.items() if report.clean}
        await self._clean_bucket(parts, reports, has_time)
        known = self._family.reports
        changed = tuple(
            report
            for key, report in reports.items()
            if self._is_running(key) and report != known.get(key, {}).get(self._node_id)
        )
        if changed:
            await self._metadata.submit(ReportErasure(changed))
        return set(parts)

    def _is_running(self, key: str) -> bool:
        return key in self._family.status and self._family.status[key].state == "running"

    def _is_live(self, key: str) -> bool:
        return key in self._family.status and self._family.status[key].state in ("running", "complete")

    def _parts(
        self, order: ErasureOrder, status: ErasureStatus
    ) -> Iterator[tuple[PartitionKey, OrderedRange]]:
        for topic in order.topics:
            for each in topic.ranges:
                yield (topic.topic_id, each.partition), OrderedRange(order.key, topic, each, status)

    def _partition(self, key: PartitionKey) -> Partition | None:
        topic = self._metadata.image.topics_by_id.get(key[0])
        partition = None if topic is None else self._replicas.partition(topic.name, key[1])
        return partition if partition is not None and partition.topic_id == key[0] else None

    def _row_says(self, key: PartitionKey, *, leader: bool = False) -> bool:
        """Whether the metadata makes this node a host of the partition, or its leader."""
        if (topic := self._metadata.image.topics_by_id.get(key[0])) is None or not topic.rows:
            return topic is not None
        row = topic.rows[key[1]]
        return self._node_id == row.leader if leader else self._node_id in row.hosts

    # -- the disk --------------------------------------------------------------------------------------------

    async def _clean_disk(self, parts: _Parts, reports: Reports, has_time: Callable[[], bool]) -> None:
        hosted = set()
        async for (key, period), own in pausing(parts.items()):
            if not self._row_says(key):
                continue
            if (partition := self._partition(key)) is None:
                _note(reports, own, NOTHING, "the replica is not open yet")
                continue
            hosted.add(directory_name(key))
            work = self._work.get((key, period))
            if work is None or work.replica.partition is not partition or not work.replica.follows(own):
                work = self._work[key, period] = _Work(ReplicaErasure(partition, own, self._tools))
            replica = work.replica
            clean, problem = await self._attempt(work, replica.erase, has_time)
            left = 0 if clean else replica.left_bytes()
            _note(reports, own, DISKS if clean else NOTHING, problem, replica.done_bytes, left)
            _note_failures(reports, own, replica)
        if any(report.clean for report in reports.values()):
            others = await other_directories(self._replicas.directory.context, hosted)
            for (key, _), own in parts.items() if others else ():
                if (name := directory_name(key)) in others:
                    _note(reports, own, NOTHING, others[name])

    async def _attempt(
        self, work: _Work, step: Callable[[Callable[[], bool]], Awaitable[bool]], has_time: Callable[[], bool]
    ) -> tuple[bool, str]:
        """Returns whether a step is done, and else what it waits for. An error's text is only logged."""
        clock = self._tools.clock
        if clock.monotonic() < work.retry_at:
            return False, work.error
        try:
            return await step(has_time), ""
        except NotYet as waits:
            return False, waits.message
        except (RivvenError, OSError) as error:
            work.backoff = min(max(2 * work.backoff, FAILURE_SECONDS), FAILURE_SECONDS_LONGEST)
            work.retry_at = clock.monotonic() + work.backoff
            damaged = isinstance(error, CorruptMessage)
            work.error = f"{'a batch is damaged' if damaged else 'it failed'}; the node's log says more"
            _log.warning("erasure in %r is tried again: %s", work.replica.partition, error)
            return False, work.error

    # -- the bucket ------------------------------------------------------------------------------------------

    async def _clean_bucket(self, parts: _Parts, reports: Reports, has_time: Callable[[], bool]) -> None:
        async for report in pausing(list(reports.values())):
            if report.clean and self._disks_are_clean(report):
                reports[report.key] = replace(report, clean=BUCKET)
        ready = {key for key, report in reports.items() if report.clean == BUCKET}
        async for (key, period), every in pausing(parts.items()):
            if not (own := [part for part in every if part.key in ready]):
                continue
            if self._row_says(key, leader=True) and key[0] in self._metadata.image.of(RemoteFolders).eras:
                if (work := self._work.get((key, period))) is None:
                    _note(reports, own, DISKS, "the replica is not open yet")
                else:
                    await self._clean_objects(work, own, reports, has_time)
            self._await_former_folders(key[0], own, reports)

    def _disks_are_clean(self, own: ErasureReport) -> bool:
        family = self._family
        if not self._is_running(own.key):
            return False
        known = {**family.reports.get(own.key, {}), self._node_id: own}
        return not erasure_rules.awaited(
            family.orders[own.key], self._metadata.image, known, DISKS, own.node_id
        )

    async def _clean_objects(
        self, work: _Work, own: list[OrderedRange], reports: Reports, has_time: Callable[[], bool]
    ) -> None:
        partition, store, left = work.replica.partition, self._store, 0
        if store is None and partition.remote is None:
            _note_bucket(reports, own, reached=False)
            return

        async def step(has_time: Callable[[], bool]) -> bool:
            nonlocal left
            if partition.remote is not None:
                objects = self._objects(work, own)
                if not (clean := await objects.erase(has_time)):
                    left = await objects.left_bytes()
                return clean
            from rivven.remote.manifest import topic_folder

            assert store is not None
            era = self._metadata.image.of(RemoteFolders).era(partition.topic_id)
            if await store.list(f"{topic_folder(partition.topic_id, era)}{partition.index}/"):
                raise NotYet("the bucket has a backup that is not kept up; turn it on again, or delete it")
            return True

        clean, problem = await self._attempt(work, step, has_time)
        _note(
            reports,
            own,
            BUCKET if clean else DISKS,
            problem,
            work.objects.done_bytes if work.objects else 0,
            left,
        )
        _note_bucket(reports, own, reached=True)
        _note_failures(reports, own, work.replica)

    def _objects(self, work: _Work, own: list[OrderedRange]) -> ObjectErasure:
        from rivven.features.erasure.objects import ObjectErasure  # Only a broker with a bucket needs this.

        replica = work.replica
        part = replica.partition.remote
        if part is None or part.log is None or not part.log.taken or not replica.partition.leads:
            raise NotYet("the leader cannot write to the bucket yet")
        keys = {each.key for each in own}
        if work.objects is None or work.objects.remote is not part.log or not keys <= work.objects.orders:
            wait_ms = max(self._family.orders[key].wait_ms for key in keys if key in self._family.orders)
            floor = min(max(each.range.start for each in own), replica.partition.log_start_offset)
            work.objects = ObjectErasure(
                part.log,
                keys,
                Search(floor, lists_of(own), strangers=replica.strangers),
                max(each.end for each in own),
                compacted=replica.compacted,
                settle_seconds=min(max(wait_ms / 1000, SETTLE_SECONDS_LEAST), SETTLE_SECONDS),
                workers=self._workers,
                keys=self._keys,
                throttle=self._tools.throttle,
            )
        return work.objects

    def _await_former_folders(self, topic_id: UUID, own: list[OrderedRange], reports: Reports) -> None:
        """A deleted topic, or one whose tiering was turned off, has a folder that the sweeper empties twice.
        An order with a wait that is shorter than the time between both sweeps relies on the first."""
        for folder in self._metadata.image.of(RemoteFolders).given_up.values():
            if folder.topic_id == topic_id:
                _note_bucket(reports, own, reached=self._store is not None)
                for part in own if self._store is not None else ():
                    order = self._family.orders.get(part.key)
                    if not folder.swept_ms or order is None or order.wait_ms >= SECOND_SWEEP_MS:
                        _note(reports, [part], DISKS, "a former folder in the bucket is not emptied yet")


def _at(part: OrderedRange, text: str) -> str:
    return text and f"{local(part.topic.name)}-{part.range.partition}: {text}"


def _note(
    reports: Reports, parts: list[OrderedRange], clean: int, problem: str, done: int = 0, left: int = 0
) -> None:
    """Adds a partition's result to its orders' reports, which keep their first problem."""
    for part in parts:
        old = reports[part.key]
        reports[part.key] = replace(
            old,
            clean=min(old.clean, clean),
            problem=old.problem or _at(part, problem),
            done_bytes=old.done_bytes + done,
            left_bytes=old.left_bytes + left,
        )


def _note_failures(reports: Reports, parts: list[OrderedRange], replica: ReplicaErasure) -> None:
    for part in parts:
        if not part.certifies or reports[part.key].failure:
            continue
        try:
            failure = replica.failure_of(part)
        except OSError:  # The order must neither be certified, nor hold up the others.
            _note(reports, [part], NOTHING, "the partition's directory cannot be read")
            continue
        if failure:
            reports[part.key] = replace(reports[part.key], failure=_at(part, failure))


def _note_bucket(reports: Reports, parts: list[OrderedRange], *, reached: bool) -> None:
    for part in parts:
        if reports[part.key].bucket != "unreached":
            reports[part.key] = replace(reports[part.key], bucket="checked" if reached else "unreached")
