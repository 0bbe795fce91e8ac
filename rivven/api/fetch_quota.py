"""Bounds the records of a fetch, so that `consumer_byte_rate` holds over time. Pure.

A throttle lasts at most `WAIT_MAX_S`, so throttles alone would let a consumer take a full response that
often, whatever its quota. A fetch therefore gets only what such a throttle can pay for.

Terms
-----
- A quota is *overdrawn* if its debt takes longer than `WAIT_MAX_S` to repay.
- A fetch's *room* is how many bytes of records it may return. With any room at all it gets its first batch,
  however large, so that the consumer makes progress (KIP-74). An overdrawn quota leaves no room: the response
  is empty and has a throttle time, and the client asks again. So no request comes near its time-out.
- A connection that finds a quota overdrawn gets a *turn*: the time at which the present debt will be repaid.
  From then on it has room for one batch, even if others have overdrawn the quota again. Without turns, the
  connection that always asks a moment earlier would get every batch.

Why the rate holds
------------------
Every byte is charged, and no debt is forgiven. A connection's next turn comes only after its last batch was
paid for, and a new connection has none. So the debt stays within `WAIT_MAX_S` and one fetch per connection.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from rivven.rights.quotas import FETCH_BYTES, TOPIC_FETCH_BYTES, WAIT_MAX_S, RateBucket

PART_OF_ONE_FETCH: Final = 0.25
"""How much one fetch may take of what is left until its quota is overdrawn. The rest stays for the other
consumers that share the quota."""

Turns = Mapping[tuple[str, ...], float]
"""A connection's turns: the monotonic time of each, by the key of its token bucket."""


class ThrottledFetch(NamedTuple):
    """A connection's last fetch that a quota has delayed, which may explain the lag of its group."""

    at: float
    """Its time on the monotonic clock."""
    quota: str
    """The quota's key, or empty for a quota of the tenant or namespace."""
    topics: tuple[str, ...]
    """The stored names of the first few topics."""


class FetchRoom:
    """The bytes of records that one fetch may return: in `total`, and of those `topics` that have a quota."""

    __slots__ = ("topics", "total")

    def __init__(self, buckets: Iterable[RateBucket], turns: Turns, now: float, total: float) -> None:
        self.total = total
        self.topics: dict[str, int] = {}
        for bucket in buckets:
            room = math.ceil((WAIT_MAX_S - bucket.debt_s(now)) * bucket.rate * PART_OF_ONE_FETCH)
            if room <= 0:
                has_turn = turns.get(bucket.key, math.inf) <= now
                room = 1 if has_turn else 0
            if bucket.topic is None:
                self.total = min(self.total, room)
            else:
                self.topics[bucket.topic] = room


def next_quota_turns(
    turns: Turns, buckets: Iterable[RateBucket], sizes: Mapping[str, int], now: float
) -> Turns:
    """Returns a connection's turns after a fetch that was charged to `buckets`, with `sizes` by topic.

    A fetch that got no bytes of a quota keeps its turn. One that got some goes to the end of the line.
    """
    kept = {}
    for bucket in buckets:
        if bucket.quota in (FETCH_BYTES, TOPIC_FETCH_BYTES) and (debt_s := bucket.debt_s(now)) >= WAIT_MAX_S:
            served = any(sizes.values()) if bucket.topic is None else sizes[bucket.topic] > 0
            kept[bucket.key] = now + debt_s if served else turns.get(bucket.key, now + debt_s)
    return kept
