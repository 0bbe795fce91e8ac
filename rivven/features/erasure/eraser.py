"""A node's work on erasure orders: it removes the listed records from its replicas, then from the bucket.

Terms
-----
- An *order* lists the offsets that must go (`cluster.metadata.erasure_orders`). A *part* (`OrderedRange`) is
  one order's list for one partition.
- A *report* tells the metadata how clean this node is for one order. `erasure_rules` completes the order when
  every node that has held its topics reports BUCKET.
- The *layout* is a digest of the epochs of an order's partitions and nodes. A report counts only while its
  layout is the current one, since an election, a move or a restart may bring a record back.
- A *round* gives each tenant one *turn*, in which the node works on that tenant's orders and reports on them.

States of a report
------------------
| `clean` | reached when                                                                                |
|---------|---------------------------------------------------------------------------------------------|
| NOTHING | (the node still has, or may have, a listed record)                                          |
| DISKS   | all its replicas are clean (`replica`), and no other directory holds the order's partitions |
| BUCKET  | all nodes report DISKS, and the objects of the partitions that it leads are clean too       |

Each turn builds its reports anew. It assumes the next state, and each partition that is not there yet lowers
it again (`_record_progress`). The bucket comes last, because a replica that is not clean could upload a
record again.

A report's `problem` says what the order waits for. Its `failure` says why the order can never be certified.

Why a crash is safe
-------------------
A node stores no progress, so a restart begins by reading the listed offsets again, and rewrites only what
still has one. It stores an order's certificate only after it has itself found the records gone. It works on
each complete order whose certificate it lacks, which cleans a disk that comes back from before the order.
Until then the replicas of such a disk serve nobody: see `old_replicas`.

One task on the event loop owns all state. The metadata may change at each of its awaits.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from rivven.cluster.metadata import erasure_rules
from rivven.cluster.metadata.bucket_folders import SECOND_SWEEP_MS, RemoteFolders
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
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.core.tasks import wait_for_event
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import CorruptMessage, RivvenError
from rivven.features.erasure.certificates import CertificateStore
from rivven.features.erasure.replica import (
    WAS_COMPACTED,
    OrderedRange,
    ReplicaErasure,
    Tools,
    packed_offset_lists,
    was_compacted,
)
from rivven.log.compaction.compactor import Workers
from rivven.log.erasure.leftovers import directory_name, other_directories
from rivven.log.erasure.segments import NotYet, Search
from rivven.log.segment_rewrite_keys import RewritingKeys
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix, tenant_of
from rivven.types import PartitionById

if TYPE_CHECKING:
    from rivven.features.erasure.bucket_objects import ObjectErasure
    from rivven.remote.store import RemoteStore

TURN_SECONDS = 5
"""How much erasure work a node does for one tenant before it turns to the next: as many bytes as this many
seconds allow at the erasure's rate.

The tenant's turn ends after the segment or bucket object that uses those bytes up.
"""
PAUSE_SECONDS = 0.2
PAUSE_SECONDS_LONGEST = 10.0
"""The pause between rounds doubles up to this while they have little to do. A metadata commit ends it."""
FAILURE_SECONDS = 1.0
FAILURE_SECONDS_LONGEST = 300.0
"""A partition's backoff after an error doubles up to this, as each attempt may copy a segment in vain."""
SETTLE_SECONDS_LEAST = 2.0
SETTLE_SECONDS = 600.0
"""The upper bound of how long the objects that an erasure has replaced stay in the bucket. Between
`SETTLE_SECONDS_LEAST` and this, they stay for as long as the erasure order has waited.
"""
TOGETHER_MS = 600_000
"""Orders on a compacted topic are worked on together only if they started in the same period of this length.
Otherwise a stream of orders would make each wait for the tombstones of the next.
"""

ORDERS_PER_PAUSE = 2
"""A round yields to the event loop after this many orders, because one may name 5,000 partitions."""

_log = logging.getLogger("rivven.erasure")


@dataclass(slots=True)
class _Work:
    """What a node keeps between rounds about one partition: its progress, and its backoff after an error."""

    replica: ReplicaErasure
    objects: ObjectErasure | None = None
    error: str = ""
    retry_at: float = 0.0
    backoff: float = 0.0


class _StepResult(NamedTuple):
    """The result of one attempt to erase from a replica, or from a partition's objects in the bucket."""

    clean: bool
    problem: str = ""
    """What the erasure waits for. It is empty if the work is done, or has only used up the tenant's time in
    this round.
    """


Reports = dict[str, ErasureReport]
"""This node's progress reports on one tenant's erasure orders while they are being built, by order key."""
_WorkKey = tuple[PartitionById, int]
"""Identifies work that orders share: the partition, and for a compacted topic the period of `TOGETHER_MS` in
which they started, otherwise -1.
"""
_Parts = dict[_WorkKey, list[OrderedRange]]


class Eraser:
    """Carries out erasure orders on one node. `store` is the bucket, or None if the node has none."""

    def __init__(
        self,
        metadata: MetadataService,
        replicas: Replicas,
        tools: Tools,
        shelf: CertificateStore,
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
        """The waiting erasure orders that were already checked for formerly compacted topics
        (`_refuse_formerly_compacted`).
        """
        self._changed = asyncio.Event()
        metadata.on_commit(self._on_commit)

    @property
    def _orders(self) -> ErasureOrders:
        return self._metadata.image.of(ErasureOrders)

    def _on_commit(self, events: tuple[Any, ...]) -> None:
        if events:
            self._changed.set()

    async def run(self) -> None:
        """Runs rounds until cancelled. While no order concerns this node, only a commit starts one."""
        pause = PAUSE_SECONDS
        while True:
            self._changed.clear()
            throttle = self._tools.throttle
            spent_before = throttle.spent
            due = True  # A round that fails is repeated.
            try:
                due = await self._run_round()
            except (RivvenError, OSError) as error:
                _log.debug("erasure is tried again: %s", error)
            busy = throttle.spent - spent_before >= throttle.rate  # It has done a second's work.
            pause = PAUSE_SECONDS if busy else min(2 * pause, PAUSE_SECONDS_LONGEST)
            await asyncio.sleep(PAUSE_SECONDS)  # Even a stream of commits must not cause a stream of rounds.
            await wait_for_event(self._changed, pause if due else None)
            if self._changed.is_set():
                pause = PAUSE_SECONDS

    async def _run_round(self) -> bool:
        """Works on the due erasure orders of each tenant in turn, for a limited time each. Returns whether
        any order still concerns this node.
        """
        await self._refuse_formerly_compacted()
        by_tenant = defaultdict(list)
        for order in await self._due_orders():
            by_tenant[tenant_of(realm_of(order.prefix))].append(order)
        used: set[_WorkKey] = set()
        for orders in by_tenant.values():
            used |= await self._work_for_tenant(orders)
        self._work = {key: work for key, work in self._work.items() if key in used}
        self._confirmed &= self._orders.orders.keys()
        for key in sorted(self._confirmed):
            if (status := self._orders.status.get(key)) is not None and status.state == "complete":
                await self._shelf.store(self._orders.orders[key], status)
                self._confirmed.discard(key)
        return bool(by_tenant)

    async def _due_orders(self) -> list[ErasureOrder]:
        """Returns the erasure orders that this node must work on: the running ones that it must confirm, and
        the complete ones whose records it has not yet found gone from its disk.
        """
        due = []
        async for order in iterate_with_pauses(
            self._orders.in_state("running", "complete"), ORDERS_PER_PAUSE
        ):
            image = self._metadata.image
            status = self._orders.status.get(order.key)
            if status is not None and status.state == "running":
                # A single node has no list of nodes, and confirms every order.
                if not image.nodes.by_id or self._node_id in erasure_rules.nodes_of(order, image):
                    due.append(order)
            elif order.key not in self._confirmed and not await self._shelf.has(order.key):
                due.append(order)
        return due

    async def _refuse_formerly_compacted(self) -> None:
        """Fails each waiting erasure order on a topic that was formerly compacted (see `was_compacted`),
        before any record is removed.
        """
        waiting = self._orders.in_state("waiting")
        for order in [order for order in waiting if order.key not in self._surveyed]:
            async for key, part in iterate_with_pauses(self._order_ranges(order, ErasureStatus(order.key))):
                partition = self._partition(key)
                try:
                    refused = partition and not part.topic.compacted and was_compacted(partition)
                except OSError:
                    continue  # Other orders must go on. The work on this replica asks again, and waits.
                if refused:
                    report = ErasureReport(
                        order.key, self._node_id, "", failure=_prefix_with_partition(part, WAS_COMPACTED)
                    )
                    await self._metadata.submit(ReportErasure((report,)))
                    break
        self._surveyed = {order.key for order in waiting}

    # -- a turn ----------------------------------------------------------------------------------------------

    async def _work_for_tenant(self, orders: list[ErasureOrder]) -> set[_WorkKey]:
        """Works on one tenant's erasure orders for a limited time, and reports their progress. Returns the
        keys of the per-partition state (`_work`) that is still needed.
        """
        throttle = self._tools.throttle
        reports: Reports = {}
        parts: _Parts = defaultdict(list)
        async for order in iterate_with_pauses(orders, ORDERS_PER_PAUSE):
            # The layout is taken first. If it changes during the work, the report does not count.
            layout = erasure_rules.epochs_digest(order, self._metadata.image)
            status = self._orders.status.get(order.key)
            if status is None or status.state not in ("running", "complete"):
                continue
            reports[order.key] = ErasureReport(order.key, self._node_id, layout, DISKS)
            for key, part in self._order_ranges(order, status):
                if part.topic.lacks_tombstones and key[0] in self._metadata.image.topics_by_id:
                    # Compaction can remove nothing until the client has written its tombstones.
                    reports[order.key] = replace(reports[order.key], clean=NOTHING)
                else:
                    period = status.started_ms // TOGETHER_MS if part.topic.compacted else -1
                    parts[key, period].append(part)
        until = throttle.spent + TURN_SECONDS * throttle.rate

        def has_time() -> bool:
            # The turn ends if one of its orders is abandoned, so that no more of its records are removed.
            return throttle.spent < until and all(self._may_remove_records(key) for key in reports)

        await self._clean_disk(parts, reports, has_time)
        self._confirmed -= reports.keys()
        self._confirmed |= {key for key, report in reports.items() if report.clean}
        await self._clean_bucket(parts, reports, has_time)
        known = self._orders.reports
        changed = tuple(
            report
            for key, report in reports.items()
            if self._is_running(key) and report != known.get(key, {}).get(self._node_id)
        )
        if changed:
            await self._metadata.submit(ReportErasure(changed))
        return set(parts)

    def _is_running(self, key: str) -> bool:
        return key in self._orders.status and self._orders.status[key].state == "running"

    def _may_remove_records(self, key: str) -> bool:
        """Whether the order may still remove records: it has started, and was not abandoned or dropped."""
        return key in self._orders.status and self._orders.status[key].state in ("running", "complete")

    def _order_ranges(
        self, order: ErasureOrder, status: ErasureStatus
    ) -> Iterator[tuple[PartitionById, OrderedRange]]:
        for topic in order.topics:
            for each in topic.ranges:
                yield (topic.topic_id, each.partition), OrderedRange(order.key, topic, each, status)

    def _partition(self, key: PartitionById) -> Partition | None:
        """Returns this node's open replica of a partition that an erasure order names, or None. A new topic
        with the same name does not count.
        """
        topic = self._metadata.image.topics_by_id.get(key[0])
        if topic is None:
            return None
        partition = self._replicas.partition(topic.name, key[1])
        return partition if partition is not None and partition.topic_id == key[0] else None

    def _hosts_partition(self, key: PartitionById, *, leader: bool = False) -> bool:
        """Whether the metadata makes this node a host of the partition, or its leader."""
        topic = self._metadata.image.topics_by_id.get(key[0])
        if topic is None:
            return False
        if not topic.rows:  # A single node hosts and leads every partition.
            return True
        row = topic.rows[key[1]]
        return self._node_id == row.leader if leader else self._node_id in row.hosts

    # -- the disk --------------------------------------------------------------------------------------------

    async def _clean_disk(self, parts: _Parts, reports: Reports, has_time: Callable[[], bool]) -> None:
        """Erases the orders' records from this node's replicas. An order that has records left is reported as
        not clean.
        """
        hosted = set()
        async for (key, period), own in iterate_with_pauses(parts.items()):
            if not self._hosts_partition(key):
                continue
            if (partition := self._partition(key)) is None:
                _record_progress(reports, own, NOTHING, "the replica is not open yet")
                continue
            hosted.add(directory_name(key))
            work = self._work.get((key, period))
            if work is None or work.replica.partition is not partition or not work.replica.update_orders(own):
                work = self._work[key, period] = _Work(ReplicaErasure(partition, own, self._tools))
            replica = work.replica
            is_old = key in self._replicas.old
            attempt = await self._attempt_step(work, replica.erase, has_time)
            if is_old:  # It may hold what no order lists, and a certificate would deny that.
                _record_progress(reports, own, NOTHING, "the replica is from an old disk")
            elif attempt.clean:
                _record_progress(reports, own, DISKS, "", replica.done_bytes)
            else:
                _record_progress(
                    reports, own, NOTHING, attempt.problem, replica.done_bytes, replica.left_bytes()
                )
            _record_failures(reports, own, replica)
        # A former or a damaged replica keeps its records until its directory is removed.
        if any(report.clean for report in reports.values()):
            others = await other_directories(self._replicas.directory.context, hosted)
            if not others:
                return
            for (key, _), own in parts.items():
                if (name := directory_name(key)) in others:
                    _record_progress(reports, own, NOTHING, others[name])

    async def _attempt_step(
        self, work: _Work, step: Callable[[Callable[[], bool]], Awaitable[bool]], has_time: Callable[[], bool]
    ) -> _StepResult:
        """Runs one step of a partition's erasure, unless the partition is in its backoff after an error.

        An error's own text is only logged, because it may name paths, and tenants read the reports.
        """
        clock = self._tools.clock
        if clock.monotonic() < work.retry_at:
            return _StepResult(clean=False, problem=work.error)
        try:
            return _StepResult(clean=await step(has_time))
        except NotYet as waits:
            return _StepResult(clean=False, problem=waits.message)
        except (RivvenError, OSError) as error:
            work.backoff = min(max(2 * work.backoff, FAILURE_SECONDS), FAILURE_SECONDS_LONGEST)
            work.retry_at = clock.monotonic() + work.backoff
            cause = "a batch is damaged" if isinstance(error, CorruptMessage) else "the erasure failed"
            work.error = f"{cause}; the node's log says more"
            _log.warning("erasure in %r is tried again: %s", work.replica.partition, error)
            return _StepResult(clean=False, problem=work.error)

    # -- the bucket ------------------------------------------------------------------------------------------

    async def _clean_bucket(self, parts: _Parts, reports: Reports, has_time: Callable[[], bool]) -> None:
        """Erases records from the bucket's objects of the partitions that this node leads, for the orders
        whose records are gone from all disks.
        """
        async for report in iterate_with_pauses(list(reports.values())):
            if report.clean and self._disks_are_clean(report):
                reports[report.key] = replace(report, clean=BUCKET)
        ready = {key for key, report in reports.items() if report.clean == BUCKET}
        async for (key, period), every in iterate_with_pauses(parts.items()):
            if not (own := [part for part in every if part.key in ready]):
                continue
            if (
                self._hosts_partition(key, leader=True)
                and key[0] in self._metadata.image.of(RemoteFolders).eras
            ):
                if (work := self._work.get((key, period))) is None:
                    _record_progress(reports, own, DISKS, "the replica is not open yet")
                else:
                    await self._clean_objects(work, own, reports, has_time)
            self._await_former_folders(key[0], own, reports)

    def _disks_are_clean(self, own: ErasureReport) -> bool:
        """Whether the erasure order is running, and every node has reported that the records are gone from
        its disk. `own` is this node's newest report.
        """
        family = self._orders
        if not self._is_running(own.key):
            return False
        known = {**family.reports.get(own.key, {}), self._node_id: own}
        return not erasure_rules.unreported_nodes(
            family.orders[own.key], self._metadata.image, known, DISKS, own.node_id
        )

    async def _clean_objects(
        self, work: _Work, own: list[OrderedRange], reports: Reports, has_time: Callable[[], bool]
    ) -> None:
        """Erases records from one partition's objects in the bucket, as the partition's leader. `own` has the
        records that each erasure order lists in this partition.
        """
        partition = work.replica.partition
        store = self._store
        left = 0
        if store is None and partition.remote is None:
            _record_bucket_result(reports, own, reached=False)
            return

        async def step(has_time: Callable[[], bool]) -> bool:
            nonlocal left
            if partition.remote is not None:
                objects = self._object_erasure(work, own)
                if not (clean := await objects.erase(has_time)):
                    left = await objects.left_bytes()
                return clean
            # Nothing uploads this partition now, so objects from an earlier time cannot be rewritten.
            from rivven.remote.manifest import topic_folder

            assert store is not None
            era = self._metadata.image.of(RemoteFolders).era(partition.topic_id)
            if await store.list(f"{topic_folder(partition.topic_id, era)}{partition.index}/"):
                raise NotYet(
                    "the erasure waits because the bucket has a backup that is no longer updated;"
                    " turn the backup on again, or delete it"
                )
            return True

        attempt = await self._attempt_step(work, step, has_time)
        done = work.objects.done_bytes if work.objects else 0
        _record_progress(reports, own, BUCKET if attempt.clean else DISKS, attempt.problem, done, left)
        _record_bucket_result(reports, own, reached=True)
        _record_failures(reports, own, work.replica)

    def _object_erasure(self, work: _Work, own: list[OrderedRange]) -> ObjectErasure:
        """Returns the `ObjectErasure` that erases records from the partition's objects in the bucket. A new
        one is made after a leader change, and for a new erasure order.
        """
        from rivven.features.erasure.bucket_objects import (
            ObjectErasure,  # Only a broker with a bucket needs this.
        )

        replica = work.replica
        part = replica.partition.remote
        if part is None or part.log is None or not part.log.taken or not replica.partition.leads:
            raise NotYet("the leader cannot write to the bucket or folder yet")
        keys = {each.key for each in own}
        if work.objects is None or work.objects.remote is not part.log or not keys <= work.objects.orders:
            wait_ms = max(self._orders.orders[key].wait_ms for key in keys if key in self._orders.orders)
            floor = min(max(each.range.start for each in own), replica.partition.log_start_offset)
            work.objects = ObjectErasure(
                part.log,
                keys,
                Search(floor, packed_offset_lists(own), mismatched=replica.mismatched),
                max(each.end for each in own),
                compacted=replica.compacted,
                settle_seconds=min(max(wait_ms / 1000, SETTLE_SECONDS_LEAST), SETTLE_SECONDS),
                workers=self._workers,
                keys=self._keys,
                throttle=self._tools.throttle,
            )
        return work.objects

    def _await_former_folders(self, topic_id: UUID, own: list[OrderedRange], reports: Reports) -> None:
        """Keeps the erasure reports from declaring the bucket clean until the sweeper has emptied the topic's
        former bucket folders.

        A deleted topic, or one whose tiering was turned off, has a folder that the sweeper empties twice. An
        order whose wait is shorter than the time between both sweeps relies on the first.
        """
        for folder in self._metadata.image.of(RemoteFolders).released.values():
            if folder.topic_id != topic_id:
                continue
            _record_bucket_result(reports, own, reached=self._store is not None)
            if self._store is None:
                continue  # This node has no bucket to wait for. The report says that it was not reached.
            for part in own:
                order = self._orders.orders.get(part.key)
                if not folder.swept_ms or order is None or order.wait_ms >= SECOND_SWEEP_MS:
                    _record_progress(
                        reports, [part], DISKS, "a former folder in the bucket is not emptied yet"
                    )


def _prefix_with_partition(part: OrderedRange, text: str) -> str:
    """Prefixes a text with the partition, named as its tenant knows it. An empty text stays empty."""
    return text and f"{strip_namespace_prefix(part.topic.name)}-{part.range.partition}: {text}"


def _record_progress(
    reports: Reports, parts: list[OrderedRange], clean: int, problem: str, done: int = 0, left: int = 0
) -> None:
    """Adds the result of erasing from one partition to the progress reports of its erasure orders. A report
    counts as finished only if all its partitions are, and keeps the first problem that it was given.
    """
    for part in parts:
        old = reports[part.key]
        reports[part.key] = replace(
            old,
            clean=min(old.clean, clean),
            problem=old.problem or _prefix_with_partition(part, problem),
            done_bytes=old.done_bytes + done,
            left_bytes=old.left_bytes + left,
        )


def _record_failures(reports: Reports, parts: list[OrderedRange], replica: ReplicaErasure) -> None:
    """Adds to each erasure order's report the reason, if there is one, why this replica keeps the order from
    ever being certified.
    """
    for part in parts:
        if not part.can_be_certified or reports[part.key].failure:
            continue
        try:
            failure = replica.failure_of(part)
        except OSError:  # The order must neither be certified, nor hold up the others.
            _record_progress(reports, [part], NOTHING, "the partition's directory cannot be read")
            continue
        if failure:
            reports[part.key] = replace(reports[part.key], failure=_prefix_with_partition(part, failure))


def _record_bucket_result(reports: Reports, parts: list[OrderedRange], *, reached: bool) -> None:
    """Records in an erasure order's report whether the bucket could be checked. If it could not for one
    partition, that holds for the whole order.
    """
    for part in parts:
        if reports[part.key].bucket != "unreached":
            reports[part.key] = replace(reports[part.key], bucket="checked" if reached else "unreached")
