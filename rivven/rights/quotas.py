"""Which quota applies to whom, and how long somebody over it must wait (KIP-13, 55, 124, 599, 612).

A quota's *key* is its configuration name, such as `producer_byte_rate`. An *allowance* is a token bucket that
refills at the quota's rate. A client may overdraw it, and then waits until that *debt* is repaid.

A client that exceeds its quota waits until its allowance has recovered. This module only computes the delay.
The callers sleep, close connections, fill in the responses, or refuse a request that came over HTTP.

Kafka's order of precedence, for each key by itself: (user, client), (user, any client), user, (any user,
client), (any user, any client), any user, client, any client. The level that applies also says who shares
the allowance: a user's quota is shared by all its clients, a default is one allowance for each it applies to.
"""

from __future__ import annotations

import heapq
import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct

from rivven.types import QuotaEntity

BURST_S = 1.0
"""The burst size in seconds of a rate, matching what Kafka allows between two quota samples."""

WAIT_MAX_S = 10.0
"""The longest throttle time in one response, because clients give up after 30 s. Remaining debt is carried to
the next response, and `api.fetch_quota` keeps a consumer's debt from growing."""

PRODUCE_WAIT_MAX_S = 300.0
"""The longest throttle time for a client's or a topic's `producer_byte_rate`.

The client chooses the size of a Produce, so only a throttle that pays for the whole request holds the rate.
Only the request's own bytes can take a throttle beyond `WAIT_MAX_S`: the rest of the debt may be that of
others. They are paid at an equal part of the rate for each throttled producer, or else each would get all of
it. The bound is librdkafka's default time-out for a delivery, and keeps a mistyped quota from muting a
connection for days.
"""

TOLERATED_DEBT_S = 0.01
"""A debt this short refuses nothing. It is carried on, so the rate holds all the same."""

THROTTLES_KEPT = 10_000
"""How many running throttles a token bucket counts, because a producer can connect anew for each request."""

ALLOWANCES_MAX = 50_000
"""The most token buckets, because clients choose their ids. The least recently used one is evicted."""

RESOLVED_MAX = 20_000
"""The most cached quota lookups by (key, user, client id), because clients choose their ids."""

PRODUCE_BYTES = "producer_byte_rate"
FETCH_BYTES = "consumer_byte_rate"
TOPIC_FETCH_BYTES = f"topic_{FETCH_BYTES}"
REQUEST_PERCENT = "request_percentage"
MUTATIONS = "controller_mutation_rate"
CONNECTIONS = "connection_creation_rate"
REQUESTS = "requests"
"""The name of all configured request rates in the metrics."""

QuotaSource = Callable[[], tuple[int, Mapping[QuotaEntity, Mapping[str, float]]]]
"""A function that returns the current client quotas, as (version, quotas by entity). The version changes
whenever they do.
"""


class RequestRate(NamedTuple):
    """Requests a second, and how many may come at once."""

    per_second: float
    burst: float


class RequestRates(Struct, frozen=True):
    """The configured limits on request rates (``rate_limiting``, ``limits.rate_limit_per_ip``). None means no
    limit.
    """

    everybody: RequestRate | None = None
    per_client: RequestRate | None = None
    per_topic: RequestRate | None = None
    per_address: RequestRate | None = None

    @property
    def any(self) -> bool:
        return any((self.everybody, self.per_client, self.per_topic, self.per_address))


class Debt(NamedTuple):
    """The seconds until an overdrawn quota is repaid, and that quota's name in the metrics."""

    seconds: float = 0.0
    quota: str = ""


class Limit(NamedTuple):
    """The quota that applies to a client: who shares its token bucket, and its rate per second."""

    allowance: tuple[str, ...]
    rate: float

    @property
    def shared_by_users(self) -> bool:
        return self.allowance[0] not in ("user", "both")


class TokenBucket:
    """A token bucket whose level may become negative. A client then waits until it has refilled to zero."""

    __slots__ = ("at", "burst", "level", "rate", "throttle_ends")

    def __init__(self, rate: float, burst: float, now: float) -> None:
        self.rate = rate
        self.level = self.burst = burst
        self.at = now
        self.throttle_ends: list[float] | None = None
        """A heap of the times at which the throttles of producers end."""

    def use(self, amount: float, now: float, wait_max_s: float = WAIT_MAX_S) -> float:
        """Takes `amount` from the bucket. Returns the seconds for which the client must wait, or 0."""
        rate = self.rate
        self.level = min(self.burst, self.level + max(0.0, now - self.at) * rate) - amount
        self.at = now
        if self.level >= 0:
            return 0.0
        return min(-self.level / rate, wait_max_s) if rate > 0 else WAIT_MAX_S

    def fair_wait(self, debt_s: float, own: float, now: float, *, counted: bool) -> float:
        """Returns the throttle of a Produce of `own` bytes, as `PRODUCE_WAIT_MAX_S` describes it.

        `counted` says that an earlier piece of the same request has been charged.
        """
        ends = self.throttle_ends = self.throttle_ends or []
        while ends and ends[0] <= now + 0.001:  # Throttles are rounded to milliseconds.
            heapq.heappop(ends)
        producers = max(1, len(ends)) if counted else len(ends) + 1
        wait_s = min(debt_s, max(WAIT_MAX_S, producers * own / self.rate))
        if not counted and len(ends) < THROTTLES_KEPT:
            heapq.heappush(ends, now + wait_s)
        return wait_s


class Allowances:
    """Token buckets by key, each created at its first use."""

    def __init__(self) -> None:
        self._known: OrderedDict[tuple[str, ...], TokenBucket] = OrderedDict()

    def __getitem__(self, key: tuple[str, ...]) -> TokenBucket:
        return self._known[key]

    def use(
        self,
        key: tuple[str, ...],
        rate: float,
        burst: float,
        amount: float,
        now: float,
        wait_max_s: float = WAIT_MAX_S,
    ) -> float:
        """Takes `amount` from the token bucket `key`. Returns the seconds for which the client must wait, or
        0.

        A changed rate resets this bucket and cancels its debt. Other buckets are not affected.
        """
        known = self._known
        bucket = known.get(key)
        if bucket is None or bucket.rate != rate:
            bucket = known[key] = TokenBucket(rate, burst, now)
            if len(known) > ALLOWANCES_MAX:
                known.popitem(last=False)
        else:
            known.move_to_end(key)
        return bucket.use(amount, now, wait_max_s)


class RateBucket(NamedTuple):
    """A token bucket that a request is charged to. It is valid until the quotas change."""

    quota: str
    allowances: Allowances
    key: tuple[str, ...]
    rate: float
    burst: float
    topic: str | None = None
    """The topic, if the bucket counts the bytes of a single topic."""
    wait_max_s: float = WAIT_MAX_S
    """The longest wait for a request's own usage. For older debt it is `WAIT_MAX_S`."""
    shared_by_users: bool = False

    def use(self, amount: float, now: float, earlier: float = 0) -> float:
        """Take `amount` from the token bucket, and return the seconds for which the client must wait.

        `earlier` is what earlier pieces of the same request have taken.
        """
        wait_s = self.allowances.use(self.key, self.rate, self.burst, amount, now, self.wait_max_s)
        if not wait_s or self.wait_max_s <= WAIT_MAX_S or not self.rate:
            return wait_s
        return self.allowances[self.key].fair_wait(wait_s, earlier + amount, now, counted=earlier > 0)

    def debt_s(self, now: float) -> float:
        """Returns the seconds until the whole debt is repaid, which may be more than any throttle time."""
        return self.allowances.use(self.key, self.rate, self.burst, 0, now, math.inf)


class Quotas:
    """Finds the buckets that a request is charged to. `active` is False while no limit exists.

    `local` gives the name under which the quotas know a stored topic.
    """

    def __init__(self, source: QuotaSource, rates: RequestRates, local: Callable[[str], str] = str) -> None:
        self._local = local
        self._source = source
        self._rates = rates
        self._version = -1
        self._table: Mapping[QuotaEntity, Mapping[str, float]] = {}
        self._resolved: dict[tuple[str, str, str], Limit | None] = {}
        self._allowances = Allowances()
        self._requests = Allowances()
        self._active = self._has_rates = rates.any
        self._keys: frozenset[str] = frozenset()

    @property
    def active(self) -> bool:
        """Whether any quota or request rate is configured. While none is, a request checks nothing but
        this.
        """
        self._refresh()
        return self._active

    def limits(self, key: str) -> bool:
        """Whether a quota with this configuration key, such as `producer_byte_rate`, is set for anybody."""
        self._refresh()
        return key in self._keys

    def client_bucket(self, key: str, user: str, client_id: str) -> list[RateBucket]:
        """Returns the token bucket for one quota of a user and client id, in a list that is empty if no such
        quota applies.
        """
        self._refresh()
        limit = self._limit(key, user, client_id)
        return [] if limit is None else [self._bucket(key, limit)]

    def own_debt_s(self, key: str, user: str, client_id: str, now: float) -> float:
        """Returns the seconds of debt on a client's quota, or 0 if other users may have made it."""
        self._refresh()
        limit = self._limit(key, user, client_id)
        if limit is None or limit.shared_by_users:
            return 0.0
        return self._bucket(key, limit).debt_s(now)

    def topic_buckets(self, key: str, topics: Iterable[str]) -> list[RateBucket]:
        """Returns the buckets of topics with this quota. A topic's debt throttles all its clients."""
        self._refresh()
        if key not in self._keys:
            return []
        return [
            self._bucket(key, limit, topic)
            for topic in topics
            if (limit := _single_component_limit("topic", self._local(topic), key, self._table)) is not None
        ]

    def request_rate_buckets(self, user: str, address: str, topics: Iterable[str]) -> list[RateBucket]:
        """The buckets of the configured request rates."""
        if not self._has_rates:
            return []
        rates = self._rates
        applicable: list[tuple[tuple[str, ...], RequestRate | None]] = [
            (("*",), rates.everybody),
            (("client", user), rates.per_client),
            (("ip", address), rates.per_address),
        ]
        if rates.per_topic is not None:
            applicable += [(("topic", topic), rates.per_topic) for topic in topics]
        return [
            RateBucket(
                REQUESTS,
                self._requests,
                key,
                rate.per_second,
                max(rate.burst, 1.0),
                shared_by_users=key[0] != "client",
            )
            for key, rate in applicable
            if rate is not None
        ]

    def use_connection(self, address: str, now: float, patience_s: float = 0.0) -> float | None:
        """Charges a new connection to its address, and returns the seconds that it must wait for its turn.

        Returns None and charges nothing if that is longer than `patience_s`. The connection is then refused.
        Clients retry, so charging their refused attempts would keep the address in debt for good.
        """
        self._refresh()
        if CONNECTIONS not in self._keys:
            return 0.0
        limit = _single_component_limit("ip", address, CONNECTIONS, self._table)
        if limit is None:
            return 0.0
        bucket = self._bucket(CONNECTIONS, limit)
        wait_s = bucket.use(1, now)
        if wait_s > patience_s:
            bucket.use(-1, now)
            return None
        return wait_s

    def _bucket(self, key: str, limit: Limit, topic: str | None = None) -> RateBucket:
        quota = key if topic is None else f"topic_{key}"
        allowance = (key, *limit.allowance)
        wait_max_s = PRODUCE_WAIT_MAX_S if key == PRODUCE_BYTES else WAIT_MAX_S
        burst = limit.rate * BURST_S
        return RateBucket(
            quota, self._allowances, allowance, limit.rate, burst, topic, wait_max_s, limit.shared_by_users
        )

    def _limit(self, key: str, user: str, client_id: str) -> Limit | None:
        if key not in self._keys:
            return None
        cache_key = (key, user, client_id)
        try:
            return self._resolved[cache_key]
        except KeyError:
            if len(self._resolved) >= RESOLVED_MAX:
                self._resolved.clear()
            found = self._resolved[cache_key] = resolve(self._table, key, user, client_id)
            return found

    def _refresh(self) -> None:
        version, table = self._source()
        if version == self._version:
            return
        self._version = version
        self._table = dict(table)
        self._keys = frozenset(key for values in table.values() for key in values)
        self._resolved = {}
        if not table:  # A quota that is set again begins without the debts of the last one.
            self._allowances = Allowances()
        self._active = bool(table) or self._has_rates


def resolve(
    table: Mapping[QuotaEntity, Mapping[str, float]], key: str, user: str, client_id: str
) -> Limit | None:
    """The quota of `key` that applies to a user's client, None without one."""
    pair = ("both", user, client_id)
    of_user = ("user", user)
    of_client = ("client-id", client_id)
    # Each level is (the entity that has the quota, the key of the bucket to charge). None means the default.
    levels: tuple[tuple[QuotaEntity, tuple[str, ...]], ...] = (
        ((("client-id", client_id), ("user", user)), pair),
        ((("client-id", None), ("user", user)), pair),
        ((("user", user),), of_user),
        ((("client-id", client_id), ("user", None)), pair),
        ((("client-id", None), ("user", None)), pair),
        ((("user", None),), of_user),
        ((("client-id", client_id),), of_client),
        ((("client-id", None),), of_client),
    )
    for entity, allowance in levels:
        rate = table.get(entity, {}).get(key)
        if rate is not None:
            return Limit(allowance, rate)
    return None


def _single_component_limit(
    kind: str, name: str, key: str, table: Mapping[QuotaEntity, Mapping[str, float]]
) -> Limit | None:
    """Returns the quota of an entity with a single component, such as an IP address: its own, or else the
    default for its kind.
    """
    for entity in (((kind, name),), ((kind, None),)):
        rate = table.get(entity, {}).get(key)
        if rate is not None:
            return Limit((kind, name), rate)
    return None
