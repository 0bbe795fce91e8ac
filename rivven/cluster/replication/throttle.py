"""Replication throttling, without I/O: how many bytes a leader may send to a follower outside the ISR.

Only the leader applies the rates, so followers never delay an acknowledgement. The leaders that have data for
one follower share its rate equally.

The rate of Rivven's own moves is in the partition state, so it ends with the move, also after a crash.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from msgspec import Struct

from rivven.cluster.metadata.effective_broker_configs import CLUSTER_SCOPE
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.partition_state import NO_LEADER, exclude_nodes
from rivven.cluster.metadata.topic_state import Topic
from rivven.types import PartitionById

BURST_SECONDS = 1.0
"""A token bucket accumulates at most this many seconds of unused rate."""
RECOUNT_SECONDS = 1.0
"""The minimum interval between counts of each follower's leaders, since a count scans all partitions."""
FORGET_SECONDS = 10.0
"""How long a replication throttle's token bucket is kept without use by any follower.

It is then dropped, together with any debt.
"""


class ByteRate(NamedTuple):
    """A replication rate limit, shared by all transfers with the same `key`."""

    key: Hashable
    per_second: float


class _Account(Struct):
    balance: float
    at: float


class ByteAccounts:
    """Token buckets by rate key. Batches are never split: a large one leaves a debt that delays others."""

    def __init__(self) -> None:
        self._accounts: dict[Hashable, _Account] = {}

    def grant(self, rates: Sequence[ByteRate], most: int, now: float) -> int:
        """Takes up to `most` bytes from every rate's bucket. Returns the bytes granted, 0 if one is empty."""
        for key, per_second in rates:
            account = self._accounts.setdefault(key, _Account(0, now))
            earned = per_second * (now - account.at)
            account.balance, account.at = (
                min(account.balance + earned, max(per_second * BURST_SECONDS, 1)),
                now,
            )
            most = max(0, min(most, int(account.balance))) if per_second else 0
        self.charge(rates, most)
        return most

    def charge(self, rates: Sequence[ByteRate], size: int) -> None:
        """Charges the bytes that were sent beyond a grant. A negative `size` refunds the unused part."""
        for key, _ in rates:
            if account := self._accounts.get(key):
                account.balance -= size

    def forget_unused(self, now: float) -> None:
        self._accounts = {key: each for key, each in self._accounts.items() if now - each.at < FORGET_SECONDS}


class ReplicationRates:
    """Looks up throttle rates in the metadata: Kafka's throttle configs, and the rate of a reassignment."""

    def __init__(self, image: Callable[[], MetadataImage]) -> None:
        self._image = image
        self._leaders: dict[Hashable, set[int]] = {}
        self._counted = -1, -RECOUNT_SECONDS

    def of(self, partition: PartitionById, follower: int, now: float) -> list[ByteRate]:
        """Returns the rates that limit a follower outside the ISR. An empty list means no throttle."""
        image, index = self._image(), partition[1]
        if (topic := image.topics_by_id.get(partition[0])) is None:
            return []
        rates = list(_rates(image, topic, index, follower, "leader"))
        for key, per_second in _rates(image, topic, index, follower, "follower"):
            self._count_leaders(image, now)
            leaders = self._leaders.get(key, set()) | {topic.rows[index].leader}
            rates.append(ByteRate(key, per_second / len(leaders)))
        return rates

    def _count_leaders(self, image: MetadataImage, now: float) -> None:
        version = image.version
        if version == self._counted[0] or now - self._counted[1] < RECOUNT_SECONDS:
            return
        self._counted, self._leaders = (version, now), defaultdict(set)
        for topic in image.topics_by_id.values():
            for index, row in enumerate(topic.rows):
                if len(row.synced) < len(row.replicas) and row.leader != NO_LEADER:
                    for follower in exclude_nodes(row.replicas, row.synced):
                        for key, _ in _rates(image, topic, index, follower, "follower"):
                            self._leaders[key].add(row.leader)


def _rates(image: MetadataImage, topic: Topic, index: int, follower: int, side: str) -> Iterator[ByteRate]:
    """Yields the throttle rates that limit one `side` of a partition's replication: the leader's sending, or
    the follower's receiving.
    """
    row = topic.rows[index]
    node = row.leader if side == "leader" else follower
    if row.throttle and follower in row.adding:
        yield ByteRate((side, node, row.throttle), row.throttle)
    listed = topic.configs.get(f"{side}.replication.throttled.replicas")
    if listed and (listed == "*" or f"{index}:{node}" in _parse_replica_list(listed)):
        name, dynamic = f"{side}.replication.throttled.rate", image.broker_configs
        if text := dynamic.get(str(node), {}).get(name) or dynamic.get(CLUSTER_SCOPE, {}).get(name):
            yield ByteRate((side, node), int(text))


@lru_cache(256)
def _parse_replica_list(listed: str) -> frozenset[str]:
    return frozenset(listed.split(","))
