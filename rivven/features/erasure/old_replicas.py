"""Applies the complete erasure orders to a replica from an old disk, after it has won an election.

`cluster.replication.old_replicas` keeps such a replica from serving and from being copied until then. This
module removes only what a reader could get. `eraser` follows with the other files, and the certificate.

A compacted replica may end before the order's tombstones, and nobody is there to write them again. So it
loses each listed record by offset, together with the earlier values of that record's key. The segments are
rewritten from the oldest on, so after a crash the listed records still name the keys whose values are left.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator

from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.replica import Replica
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.features.erasure.certificates import CertificateStore
from rivven.features.erasure.replica import OrderedRange, Tools, packed_offset_lists
from rivven.log.erasure.segments import NotYet, Search
from rivven.log.retention import delete_records_before

POLL_SECONDS = 0.5
FAILURE_SECONDS = 10.0
"""The pause after a round in which a replica has failed."""

_log = logging.getLogger("rivven.erasure")


class OldReplicaEraser:
    """Erases from a node's old replicas, one after another, on the event loop."""

    def __init__(
        self, metadata: MetadataService, replicas: Replicas, tools: Tools, shelf: CertificateStore
    ) -> None:
        self._metadata = metadata
        self._replicas = replicas
        self._tools = tools
        self._shelf = shelf

    async def run(self) -> None:
        """Ends when no old replica is left. Only a start finds further ones."""
        while self._replicas.old:
            succeeded = await self._run_round()
            await asyncio.sleep(POLL_SECONDS if succeeded else FAILURE_SECONDS)

    async def _run_round(self) -> bool:
        """Returns False if a replica has failed."""
        succeeded = True
        async for topic_id, index in iterate_with_pauses(sorted(self._replicas.old)):
            topic = self._metadata.image.topics_by_id.get(topic_id)
            replica = None if topic is None else self._replicas.partition(topic.name, index)
            if not isinstance(replica, Replica) or not self._is_due(replica):
                continue
            self._tools.claims.add((topic_id, index))
            try:
                await self._erase(replica)
            except (RivvenError, OSError) as error:
                _log.error(
                    "%s serves nothing, because its erasures cannot be applied yet: %s", replica, error
                )
                succeeded = False
            finally:
                self._tools.claims.discard((topic_id, index))
        return succeeded

    def _is_due(self, replica: Replica) -> bool:
        if replica.row is None or self._metadata.node_id not in replica.row.synced or replica.erased_again:
            return False
        key = replica.log.key
        return replica.online and key in self._replicas.old and key not in self._tools.claims

    def _complete_parts(self, replica: Replica) -> Iterator[OrderedRange]:
        family = self._metadata.image.erasures
        for order in family.in_state("complete"):
            for topic in order.topics:
                for each in topic.ranges if topic.topic_id == replica.topic_id else ():
                    if each.partition == replica.index:
                        yield OrderedRange(order.key, topic, each, family.status[order.key])

    async def _erase(self, replica: Replica) -> None:
        log = replica.log
        if parts := list(self._complete_parts(replica)):
            _log.warning("%s is from an old disk, and serves nothing until its erasures are applied", replica)
            await log.wait_to_open()
            loaded = log.usable()
            # Only committed segments are rewritten. The election has made this log the one that counts.
            replica.commit(log.acknowledgeable_end)
            await self._delete_unsearched(replica, parts)
            await self._remove_listed(replica, parts)
            if replica.log is not log or log.usable() is not loaded:
                raise NotYet("the replica was truncated while the erasure was working on it")
            _log.info("%s has applied its erasures", replica)
        replica.erased_again = True
        if self._replicas.review is not None:
            self._replicas.review(replica)

    async def _delete_unsearched(self, replica: Replica, parts: list[OrderedRange]) -> None:
        """Deletes what all replicas had deleted before the searches, so that no order lists it.

        A disk with an order's certificate has done so, and may have reused those offsets since.
        """
        starts = [part.range.start for part in parts if not await self._shelf.has(part.key)]
        start = min(max(starts, default=0), replica.high_watermark)
        if start <= replica.log_start_offset:
            return
        if replica.remote is None:
            await delete_records_before(replica.log, start)
        else:
            await replica.remote.follow_start(start)

    async def _remove_listed(self, replica: Replica, parts: list[OrderedRange]) -> None:
        log, segments = replica.log, self._tools.segments
        lists = packed_offset_lists(parts)
        if by_key := packed_offset_lists([part for part in parts if part.topic.compacted]):
            lists += (await segments.earlier_values(log, Search(0, by_key)),)
        search = Search(0, lists)
        for segment in list(search.unread(log)):
            # A needless rewrite would drop the note of the offsets that a repair has given up.
            if not segment.holes or await segments.find(log, segment, search):
                await segments.erase(log, segment, search)
