"""Bounds the memory for the state of idempotent producers, over all partitions that this node leads.

A client may invent producer ids, and a partition keeps each for a day. The log stores no principal, so this
module counts the entries that each principal has added since the node started.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Hashable

from rivven.clock import Clock
from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.core.fair_share import Ledger
from rivven.errors import ErrorCode, RivvenError
from rivven.log.retention import forget_oldest_producers

ENTRIES_MAX = 2_000_000
"""The most producer state entries on a node. Each covers one producer and partition, in 0.4 to 1 KB.

Pool (Partitions): idempotent producers, counted once for each partition that a node leads. Refusal: producers
idle for 15 minutes are forgotten; if there are none, `POLICY_VIOLATION` (44). Share: nine tenths.
Kept in: api.producer_fair_shares.
"""

IDLE_MS = 15 * 60_000
"""At the limit, a producer idle for this long is evicted. Clients retry a batch for 2 to 5 minutes."""

EVICTED_AT_ONCE = 5_000
"""How many idle producers one eviction removes before it may stop. It finishes the current partition."""

RECOUNT_MS, RECOUNT_AT_BOUND_MS = 3_600_000, 60_000


class ProducerFairShares:
    """Limits each principal's fair share of the node's producer state. Use it only on the event loop."""

    def __init__(self, replicas: Replicas) -> None:
        self._replicas = replicas
        self._fair_shares = Ledger()
        self._added: dict[tuple[str, int], Counter[Hashable]] = {}
        """The number of producer state entries added, by topic and partition, then by principal."""
        self._recounted_ms = -math.inf
        self._cleared_ms: dict[Hashable, float] = {}
        """When each principal that has reached its limit on producer state last had all its idle producers
        evicted.
        """

    def admit(self, who: Hashable, partition: Partition) -> None:
        """Counts a producer that is new to a partition against its principal's fair share of the node's
        producer state.

        Raises POLICY_VIOLATION if that fair share is used up.
        """
        producers = partition.log.usable().producers
        if len(producers) >= producers.maximum:  # The new producer evicts the oldest.
            return
        clock = partition.log.context.clock
        if 1000 * clock.monotonic() - self._recounted_ms >= RECOUNT_MS:
            self._recount(clock)
        if not self._fair_shares.fits(who, 1, ENTRIES_MAX):
            self._make_room(who, clock)
        self._fair_shares.add(who)
        self._added.setdefault((partition.topic_name, partition.index), Counter())[who] += 1

    def _make_room(self, who: Hashable, clock: Clock) -> None:
        """Evicts the idle producers of a principal that has used up its fair share of the node's producer
        state.

        Raises POLICY_VIOLATION if that frees no room.
        """
        steady_ms = 1000 * clock.monotonic()
        self._cleared_ms = {
            each: at_ms for each, at_ms in self._cleared_ms.items() if steady_ms - at_ms < RECOUNT_AT_BOUND_MS
        }
        if who not in self._cleared_ms and self._evict(who, clock.expiry_ms()):
            self._cleared_ms[who] = steady_ms
        if not self._fair_shares.fits(who, 1, ENTRIES_MAX):
            raise RivvenError(
                "this user has too many producers (docs/reference/limits.md)", ErrorCode.POLICY_VIOLATION
            )

    def _evict(self, who: Hashable, expiry_ms: int) -> bool:
        """Forget idle producers in the partitions of a principal. Returns whether all were looked at.

        A request waits for this, so it stops once there is room and `EVICTED_AT_ONCE` are gone.
        """
        evicted = 0
        for key, added in list(self._added.items()):
            partition = self._replicas.partition(*key)
            if partition is not None and who in added:
                evicted += forget_oldest_producers(partition.log, expiry_ms, IDLE_MS)
            self._release_expired_entries(key, partition)
            if evicted >= EVICTED_AT_ONCE and self._fair_shares.fits(who, 1, ENTRIES_MAX):
                return False
        return True

    def _recount(self, clock: Clock) -> None:
        self._recounted_ms = 1000 * clock.monotonic()
        for key in list(self._added):
            self._release_expired_entries(key, self._replicas.partition(*key))

    def _release_expired_entries(self, key: tuple[str, int], partition: Partition | None) -> None:
        """Credit back the entries of a partition that expired or were deleted.

        A partition does not record whose entries it has lost, so its principals are credited in proportion.
        """
        added = self._added[key]
        loaded = None if partition is None else partition.log.loaded
        counted, alive = added.total(), 0 if loaded is None else len(loaded.producers)
        if alive >= counted:
            return
        for who, count in list(added.items()):
            added[who] = left = count * alive // counted
            counted, alive = counted - count, alive - left
            self._fair_shares.add(who, left - count)
            if not left:
                del added[who]
        if not added:
            del self._added[key]
