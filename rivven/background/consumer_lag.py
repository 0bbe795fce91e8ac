"""Measures the lag of the groups that this node coordinates, when somebody asks for the metrics."""

from __future__ import annotations

import asyncio
import zlib
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable
from itertools import takewhile
from typing import NamedTuple
from uuid import UUID

from msgspec import msgpack

from rivven.background.node import Node
from rivven.background.queue_backlogs import QueueBacklog, coordinated_queues, measure_backlogs, topic_ids_of
from rivven.cluster.metadata.partition_state import NO_LEADER
from rivven.cluster.peer_interfaces import Buffers, Call, Peer, decoded
from rivven.core.time_slices import current_time_slice
from rivven.errors import RivvenError
from rivven.groups.lag import LargestLags, Progress, TopicLag, assigned_topics, has_subscribed, sum_topic_lag
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix, tenant_of
from rivven.telemetry.lag_metrics import LAG_SERIES_MAX, LagMetrics
from rivven.text import hide_secrets, truncate_text, visible
from rivven_shared.lag import TopicBounds

ASK_SECONDS = 1.5
"""A scrape waits this long for a leader. The supervisor of several processes waits twice as long."""
LABEL_CHARACTERS = 255

_Bounds = dict[UUID, dict[int, tuple[int, int]]]


class _TopicProgress(NamedTuple):
    group: str
    topic: str
    progress: Progress
    subscribes: bool = False


class ConsumerLag:
    """Measures consumer lag on the event loop at each scrape. Overlapping scrapes share a measurement."""

    def __init__(self, s: Node) -> None:
        self._s = s
        self._measuring: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        if self._measuring is None or self._measuring.done():
            self._measuring = self._s.tasks.spawn(self._measure(), "measure consumer lag")
        await asyncio.wait([self._measuring])

    async def queue_backlogs(self, is_wanted: Callable[[str], bool]) -> list[QueueBacklog]:
        """Measures only some work queues. `is_wanted` gets the stored name of each group."""
        queues = [queue for queue in coordinated_queues(self._s) if is_wanted(queue.group_id)]
        bounds = await self.offset_bounds(list(await topic_ids_of(self._s, queues)))
        return await measure_backlogs(self._s, queues, bounds)

    async def answer_bounds_request(self, _peer: Peer, request: memoryview) -> Buffers:
        """Answer a peer's BOUNDS call with the start offsets and high watermarks of partitions led here."""
        return [msgpack.encode(await self._local_offset_bounds(decoded(request, list[UUID])))]

    async def _measure(self) -> None:
        s, turn = self._s, current_time_slice()
        names = {each.topic async for each in self._list_progress()}
        ids = {name: topic.topic_id for name in names if (topic := s.metadata.image.topics.get(name))}
        queues = coordinated_queues(s)
        bounds = await self.offset_bounds(list({*ids.values(), *await topic_ids_of(s, queues)}))
        root, tenants = LargestLags(LAG_SERIES_MAX), LargestLags(LAG_SERIES_MAX)
        summed: dict[str, TopicBounds] = {}
        async for group, name, progress, subscribes in self._list_progress():
            image = s.metadata.image
            topic = image.topics_by_id.get(ids[name]) if name in ids else None
            if topic is not None and (translation := image.translation_for(group)).knows(name):
                owner = tenant_of(realm_of(group))
                if name not in summed:
                    summed[name] = TopicBounds(bounds[topic.topic_id], topic.partitions)
                lag = sum_topic_lag(progress, summed[name], subscribes=subscribes)
                (tenants if owner else root).add(owner, group, translation.local_topic(name), lag)
        of_root, of_tenants = await turn.through(root.kept()), await turn.through(tenants.kept())
        backlogs = await measure_backlogs(s, queues, bounds)
        s.metrics.lag.show(map(_lag_series, of_root), root.omitted, root.unknown)
        _show_backlogs(s.metrics.lag, backlogs, of_root)
        if s.metadata.image.realms.tenants:
            s.metrics.tenant_lag = LagMetrics(of_tenants=True)
            s.metrics.tenant_lag.show(map(_lag_series, of_tenants), tenants.omitted, tenants.unknown)
            _show_backlogs(s.metrics.tenant_lag, backlogs, of_tenants)
        else:
            s.metrics.tenant_lag = None

    async def _list_progress(self) -> AsyncIterator[_TopicProgress]:
        if self._s.membership is not None and not self._s.membership.leased:
            return  # Other nodes may coordinate these groups by now, and report them.
        turn = current_time_slice()
        for machine in self._s.groups.committed():
            async for (group,) in turn.slices(list(machine.group_ids()), 1):
                assigned = await turn.through(assigned_topics(machine, group, self._s.metadata.image))
                offsets, subscribes = machine.offsets_of(group), has_subscribed(machine, group)
                for topic in {*assigned, *offsets}:
                    yield _TopicProgress(group, topic, offsets.get(topic, {}), subscribes)
                    if turn.over():
                        await turn.next()
        for groups in self._s.groups.share_groups():
            for shared in list(groups.values()):
                for topic, windows in shared.windows_by_topic(
                    self._s.metadata.image, self._s.groups.steady_ms()
                ):
                    yield _TopicProgress(shared.group_id, topic, windows)
                    if turn.over():
                        await turn.next()

    async def offset_bounds(self, ids: list[UUID]) -> _Bounds:
        """Returns the partitions' start offsets and high watermarks.

        If a leader does not answer, the values of a local in-sync replica are used.
        """
        s, asked = self._s, defaultdict[int, list[UUID]](list)
        async for (topic_id,) in current_time_slice().slices(ids, 1):
            if topic := s.metadata.image.topics_by_id.get(topic_id):
                for leader in {row.leader for row in topic.rows} - {NO_LEADER, s.metadata.node_id}:
                    asked[leader].append(topic_id)
        found = await self._local_offset_bounds(ids, following=True)
        for answer in await asyncio.gather(*(self._request_bounds(*each) for each in asked.items())):
            async for some in current_time_slice().slices(answer.items(), 16):
                for topic_id, bounds in some:
                    found[topic_id].update(bounds)
        return found

    async def _request_bounds(self, node: int, ids: list[UUID]) -> _Bounds:
        assert self._s.links is not None
        try:
            return decoded(
                await self._s.links.call(node, Call.BOUNDS, [msgpack.encode(ids)], ASK_SECONDS), _Bounds
            )
        except RivvenError:
            return {}

    async def _local_offset_bounds(self, ids: Iterable[UUID], *, following: bool = False) -> _Bounds:
        s, found, turn = self._s, _Bounds(), current_time_slice()
        for topic_id in ids:
            topic, found[topic_id] = s.metadata.image.topics_by_id.get(topic_id), {}
            async for some in turn.slices(s.replicas.partitions_of(topic.name) if topic else ()):
                for each in some:
                    synced = following and each.row is not None and s.metadata.node_id in each.row.synced
                    if each.topic_id == topic_id and each.online and (each.leads or synced):
                        found[topic_id][each.index] = each.log_start_offset, each.high_watermark
        return found


def _show_backlogs(metrics: LagMetrics, backlogs: list[QueueBacklog], shown_lags: list[TopicLag]) -> None:
    """A queue has series only beside those of its lag, which bounds them and keeps tenants' names apart."""
    shown = {(lag.group, lag.topic) for lag in shown_lags}
    due, delayed, dead = [], [], []
    for queue in backlogs:
        topics = {name: jobs for name, jobs in queue.topics.items() if (queue.group, name) in shown}
        labels = _labels_of_group(queue.group)
        due += [((*labels, name), jobs.due) for name, jobs in topics.items()]
        delayed += [((*labels, name), jobs.delayed) for name, jobs in topics.items()]
        if topics and queue.dead is not None:
            dead.append((labels, queue.dead))
    metrics.show_jobs(due, delayed, dead)


def _lag_series(lag: TopicLag) -> tuple[tuple[str, ...], int]:
    return (*_labels_of_group(lag.group), lag.topic), lag.records


def _labels_of_group(stored: str) -> tuple[str, ...]:
    realm = realm_of(stored)
    return *(realm.split("/") if realm else ()), _group_label(strip_namespace_prefix(stored))


def _group_label(name: str) -> str:
    """Returns a group name as a metric label. A changed name gets a checksum, so that it stays unique."""
    shown = hide_secrets(truncate_text(name, LABEL_CHARACTERS))
    if visible(shown) == name:
        return name
    checksum = zlib.crc32(name.encode(errors="surrogatepass"))
    return f"{''.join(takewhile(str.isprintable, shown))}#{checksum:08x}"
