"""Fetch in its plainest form: every request checks, watches and reads every partition of its session.

It is the reference for `rivven.api.fetch`, whose logic it was before sessions stayed registered. It has no
time slices, memory budget, quotas, bridges or bounds.
"""

import asyncio
from types import SimpleNamespace

from rivven.api.advertised_topology import LEADER_MOVED, read_replica
from rivven.api.fetch import check_leader_epoch
from rivven.api.permissions import READ_TOPIC
from rivven.cluster.partition_waiters import FetchWaiter
from rivven.errors import ErrorCode as E
from rivven.errors import (
    NotLeaderOrFollower,
    OffsetOutOfRange,
    PartitionDeleted,
    RivvenError,
    UnknownTopicOrPartition,
)
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType

Data = m.FetchResponse.PartitionData


class Wanted:
    def __init__(self, partition, asked, entry):
        self.partition, self.entry = partition, entry
        self.offset, self.max_bytes = asked.fetch_offset, asked.partition_max_bytes
        self.committed_only = entry.aborted_transactions is not None
        self.role = None if partition.row is None else (partition.leads, partition.leader_epoch)

    def moved(self):
        partition, log = self.partition, self.partition.log
        changed = self.role != (partition.leads, partition.leader_epoch) or log.truncating or log.deleted
        return self.role is not None and changed

    def must_answer(self):
        partition = self.partition
        gone = not partition.online or partition.soft_deleted
        return gone or self.offset < partition.log_start_offset or self.moved()

    async def available(self, cap):
        partition, end = self.partition, self.partition.high_watermark
        bound = partition.log.stable_end(end) if self.committed_only else end
        return await partition.count_bytes(self.offset, bound, cap) if self.offset < end else 0


class Reference:
    """Serves one client."""

    def __init__(self, handles, topology):
        self.handles, self.topology, self.session = handles, topology, {}

    async def fetch(self, context, request):
        """Returns the entries with their topics, and the endpoints of the leaders that they name."""

        def key(topic):
            return topic.topic_id if context.api_version >= 13 else topic.topic

        listed = [(key(topic), asked) for topic in request.topics for asked in topic.partitions]
        if request.session_epoch <= 0:
            self.session = {}
        if request.session_epoch < 0:
            return await self.answer(context, request, listed)
        for topic, asked in listed:
            self.session.setdefault((topic, asked.partition), SimpleNamespace(told=None)).asked = asked
        for topic in request.forgotten_topics_data:
            for index in topic.partitions:
                self.session.pop((key(topic), index), None)
        listed = [(topic, known.asked) for (topic, _), known in self.session.items()]
        entries, endpoints = await self.answer(context, request, listed)
        return [(topic, entry) for topic, entry in entries if self.is_news(topic, entry)], endpoints

    def is_news(self, topic, entry):
        place = topic, entry.partition_index
        known, ends = self.session[place], (entry.high_watermark, entry.log_start_offset)
        if entry.records:
            self.session[place] = self.session.pop(place)
        if entry.error_code or entry.preferred_read_replica >= 0:
            known.told = None
            return True
        told, known.told = known.told, ends
        return told != ends or entry.records or entry.diverging_epoch is not None

    async def answer(self, context, request, listed):
        topology, listener = self.topology, context.session.listener
        near = (
            topology.nodes_in_client_rack(request.rack_id, listener) if topology and request.rack_id else None
        )
        names = {key: context.names.resolve(READ_TOPIC, key) for key in dict(listed)}
        entries, wanted = [], []
        for key, asked in listed:
            entry = Data(partition_index=asked.partition, high_watermark=-1, records=b"")
            entries.append((key, entry))
            try:
                if isinstance(names[key], E):
                    raise RivvenError("", names[key])
                partition = self.check(context.api_version, names[key], key, asked)
            except RivvenError as error:
                entry.error_code = error.code
                continue
            entry.aborted_transactions = [] if request.isolation_level else None
            fill_ends(entry, partition)
            end = partition.high_watermark if partition.row is None else partition.log_end_offset
            if diverging := divergence(partition, asked):
                entry.diverging_epoch = diverging
            elif not partition.log_start_offset <= asked.fetch_offset <= end:
                entry.error_code = E.OFFSET_OUT_OF_RANGE
            elif (
                near and partition.leads and (node := read_replica(partition, asked.fetch_offset, near)) >= 0
            ):
                entry.preferred_read_replica = node
            else:
                wanted.append(Wanted(partition, asked, entry))
        if 0 < len(wanted) == len(listed) and request.max_wait_ms > 0 and await wait(wanted, request):
            wanted = still_allowed(context, wanted)
        used = 0
        for want in wanted:
            used += await self.read(context, want, request.max_bytes - used, first=used == 0)
        response = m.FetchResponse()
        for key, entry in entries:
            if topology and entry.error_code in LEADER_MOVED:
                topology.add_current_leader(response, entry, names[key], entry.partition_index, listener)
        return entries, response.node_endpoints

    def check(self, version, name, key, asked):
        partition, topology = self.handles.replicas.readable(name, asked.partition), self.topology
        if key not in (name, partition.topic_id):
            raise UnknownTopicOrPartition
        if not partition.leads and (partition.log.truncating or not partition.online or topology.cut_off):
            raise NotLeaderOrFollower
        partition.check_online()
        check_leader_epoch(partition, asked.current_leader_epoch)
        if not partition.leads and not (
            version >= 11
            and topology.is_follower_current(partition)
            and partition.local_start_offset <= asked.fetch_offset <= partition.log_end_offset
            and not divergence(partition, asked)
        ):
            raise NotLeaderOrFollower
        if topology and asked.fetch_offset > partition.log_end_offset and not topology.has_controller_lease:
            raise NotLeaderOrFollower
        return partition

    async def read(self, context, want, room, first):
        partition, entry, size = want.partition, want.entry, 0
        try:
            if want.moved():
                raise NotLeaderOrFollower
            if partition.soft_deleted:
                raise PartitionDeleted
            partition.check_online()
            if want.offset < partition.high_watermark:
                buffers, size, aborted = await self.handles.get(context, partition.topic_name).read(
                    partition,
                    want.offset,
                    max(min(want.max_bytes, room), 0),
                    committed_only=want.committed_only,
                    at_least_one=first,
                    context=context,
                )
                entry.records = buffers or b""
                if aborted is not None:
                    entry.aborted_transactions = [
                        m.FetchResponse.AbortedTransaction(
                            producer_id=each.producer_id, first_offset=each.first_offset
                        )
                        for each in aborted
                    ]
        except OffsetOutOfRange as error:
            entry.error_code = error.code if partition.leads else E.NOT_LEADER_OR_FOLLOWER
        except RivvenError as error:
            entry.error_code = error.code
        fill_ends(entry, partition)
        return size


async def wait(wanted, request):
    """Returns whether the fetch had to park."""
    least, waiter, timer, late = min(request.min_bytes, request.max_bytes), FetchWaiter(), None, []
    for want in wanted:
        want.partition.add_fetch_waiter(waiter)
    try:
        available, moved = {}, {want.partition for want in wanted}
        while not late and not any(want.must_answer() for want in wanted):
            woken = waiter.arm()
            available |= {want: await want.available(least) for want in wanted if want.partition in moved}
            if sum(available.values()) >= least:
                break
            timer = timer or asyncio.get_running_loop().call_later(
                request.max_wait_ms / 1000, lambda: (late.append(True), waiter.wake())
            )
            await woken
            moved = waiter.take_moved()
        return timer is not None
    finally:
        if timer:
            timer.cancel()
        for want in wanted:
            want.partition.remove_fetch_waiter(waiter)


def still_allowed(context, wanted):
    names = {want.partition.topic_name for want in wanted if not want.partition.soft_deleted}
    denied = {name for name in names if context.names.was_revoked(Operation.READ, ResourceType.TOPIC, name)}
    for want in wanted:
        if want.partition.topic_name in denied:
            entry = want.entry
            entry.error_code = E.TOPIC_AUTHORIZATION_FAILED
            entry.high_watermark = entry.last_stable_offset = entry.log_start_offset = -1
    return [want for want in wanted if want.partition.topic_name not in denied]


def divergence(partition, asked):
    if asked.last_fetched_epoch < 0:
        return None
    epoch, end = partition.log.epoch_end_offset(asked.last_fetched_epoch)
    if epoch < 0 or (epoch >= asked.last_fetched_epoch and end >= asked.fetch_offset):
        return None
    return m.FetchResponse.EpochEndOffset(epoch=epoch, end_offset=end)


def fill_ends(entry, partition):
    entry.high_watermark = partition.high_watermark
    entry.last_stable_offset = partition.log.stable_end(partition.high_watermark)
    entry.log_start_offset = partition.log_start_offset
