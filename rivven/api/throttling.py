"""Charges requests to the quotas, and computes how long their connection must be muted.

`rights.quotas` has the rules; this module measures requests and answers. The answer to a request over its
quota carries ``throttle_time_ms``, and the connection is not read for that long (KIP-219). Only changes of
partitions are also refused (`mutation_quota`). A fetch is bounded beforehand, by its room (`fetch_quota`). A
connection's first Produce follows no throttle, so it may have to wait beforehand (`first_produce_wait_ms`).

A connection keeps the buckets of its last charge of each kind, and a repeated Produce has them in its topic
handle. Both find them with `_buckets_on_arrival` and `_buckets_on_answer`, and charge them with `take`. The
requests of a tenant also count in its `Meter`, and have the client quotas of their namespace instead of the
root's.
"""

from __future__ import annotations

import math
import time
import types
from collections.abc import Awaitable, Callable, Generator, Iterable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Literal, NamedTuple

from rivven.api.fetch_quota import FetchRoom, ThrottledFetch, next_quota_turns
from rivven.api.request_context import RequestContext
from rivven.api.tenant_time_slices import Pacing
from rivven.clock import Clock
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.namespaces import prefix_of
from rivven.protocol.schema import Request
from rivven.rights.authorizer import Subject
from rivven.rights.quotas import (
    FETCH_BYTES,
    MUTATIONS,
    PRODUCE_BYTES,
    REQUEST_PERCENT,
    REQUESTS,
    TOPIC_FETCH_BYTES,
    WAIT_MAX_S,
    Debt,
    Quotas,
    RateBucket,
    RequestRates,
)
from rivven.telemetry import Metrics

if TYPE_CHECKING:
    from rivven.rights.tenant_meters import Meter

GROUP_APIS = frozenset(
    {
        ApiKey.JOIN_GROUP,
        ApiKey.SYNC_GROUP,
        ApiKey.HEARTBEAT,
        ApiKey.SHARE_GROUP_HEARTBEAT,
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        ApiKey.STREAMS_GROUP_HEARTBEAT,
        ApiKey.LEAVE_GROUP,
        ApiKey.OFFSET_COMMIT,
        ApiKey.OFFSET_FETCH,
    }
)
"""The group APIs, whose separate connection must not be muted for long. A member that misses its heartbeats
loses its partitions, and the whole group has to rebalance."""

GROUP_THROTTLE_MS_MAX = 1000
"""The longest throttle of a group API: a third of a usual heartbeat interval, and Kafka's own maximum."""

TOPIC_CHARACTERS_KEPT = 250
"""One more than the longest topic name. This bounds the memory for invented names, and a truncated name is
never charged to a real topic."""

PREFIX_CHARACTERS_KEPT = 90
"""More than the prefix of any namespace, which does not count towards a name's length."""

TOPICS_KEPT = 8
"""A connection caches the quota token buckets of a request that has at most this many topics."""

_OVERDRAWN_MS = round(WAIT_MAX_S * 1000)
"""The wait of a fetch, or of a connection's first Produce, that finds a quota overdrawn."""

_MUTATING = frozenset({m.CreateTopicsRequest, m.CreatePartitionsRequest, m.DeleteTopicsRequest})
_SHARE_FETCH = int(ApiKey.SHARE_FETCH)

_Charge = Literal["arrival", "produce", "fetch", "mutation", "other"]
"""The kinds of charges that may have different buckets: a Produce when it arrives, and the answers."""

_Sizes = Callable[[], Mapping[str, int]]
"""Returns the bytes of a Produce by topic. It is a function, because most requests meet no quota on them."""

_Taken = dict[tuple[str, ...], float]
"""What one request has taken from token buckets, by their keys."""


class RealmLimits(NamedTuple):
    """A namespace's usage meter, and the quotas that it has set on its own clients."""

    meter: Meter
    quotas: Quotas


class Usage:
    """The resources that one request has used so far, which are charged to quotas."""

    __slots__ = ("busy_s", "meter", "taken", "throttle_ms")

    def __init__(self, meter: Meter | None = None) -> None:
        self.meter = meter
        self.busy_s = 0.0
        """The seconds that the event loop spent on the request, not counting waits."""
        self.taken: _Taken = {}
        """The bytes that the pieces of a Produce have been charged so far."""
        self.throttle_ms = 0
        """The throttle time from the charges made before the request was handled."""


class Throttling:
    """Measures what requests use, and charges it to their callers' quotas. Belongs to the event loop."""

    def __init__(self, quotas: Quotas, clock: Clock, observer: Metrics) -> None:
        self._quotas = quotas
        self._clock = clock
        self._metrics = observer
        self._limits_of: Callable[[str], RealmLimits | None] | None = None
        self._realms: dict[str, RealmLimits] = {}
        """A cache of the results of `_limits_of`, which `refresh` empties."""
        self._version = 0
        self.pacing = Pacing(clock)
        self.active = quotas.active
        """Whether anything is limited or measured. It is a plain attribute because every request reads it."""

    def refresh(self) -> None:
        """Clear the cached quota lookups.

        Call this whenever quotas, tenants or namespaces may have changed.
        """
        self._realms.clear()
        self._version += 1
        self.active = self._quotas.active or self._limits_of is not None

    def start_metering_tenants(self, limits_of: Callable[[str], RealmLimits | None]) -> None:
        """Start metering tenants.

        `limits_of` returns None for a tenant or namespace that no longer exists.
        """
        self._limits_of = limits_of
        self.refresh()

    def meter_of(self, subject: Subject) -> Meter | None:
        """Returns the usage meter of the caller's namespace, or None outside tenants."""
        if not (realm := subject.principal.realm):
            return None
        limits = self._realms.get(realm) or self._look_up_realm_limits(realm)
        return None if limits is None else limits.meter

    def _look_up_realm_limits(self, realm: str) -> RealmLimits | None:
        limits = None if self._limits_of is None else self._limits_of(realm)
        if limits is not None:
            self._realms[realm] = limits
        return limits

    def begin(self, subject: Subject | None = None) -> Usage | None:
        """Start to measure an authorised request; None while nothing of it is limited or measured."""
        quotas, meter = self._quotas, None if subject is None else self.meter_of(subject)
        if meter is None and not quotas.active:
            return None
        return Usage(meter)

    def mutation_debt(self, subject: Subject) -> Debt:
        """Returns a caller's longest debt among its quotas on created and deleted partitions."""
        now = self._clock.monotonic()
        debts = [Debt(bucket.debt_s(now), bucket.quota) for bucket in self._mutation_buckets(subject)]
        if (meter := self.meter_of(subject)) is not None:
            debts.append(meter.debt(meter.mutations))
        return max(debts, default=Debt())

    def charge_mutations(self, subject: Subject, partitions: int) -> None:
        """Charges the partitions that a caller is about to create or delete. `settle_mutations` follows."""
        for bucket in self._mutation_buckets(subject):
            bucket.use(partitions, self._clock.monotonic())
        if (meter := self.meter_of(subject)) is not None:
            meter.charge_mutations(partitions)

    def settle_mutations(self, subject: Subject, partitions: int, *, happened: bool) -> None:
        """Counts a change in its tenant's usage, or gives its charge back if it was refused."""
        if not happened:
            self.charge_mutations(subject, -partitions)
        elif (meter := self.meter_of(subject)) is not None:
            meter.count_mutations(partitions)

    def _mutation_buckets(self, subject: Subject) -> list[RateBucket]:
        who = subject.principal
        quotas = self._quotas_of(who.realm) if who.realm else self._quotas
        return quotas.client_bucket(MUTATIONS, who.name, subject.client_id)

    def first_produce_wait_ms(self, subject: Subject) -> int:
        """Returns how long a connection's first Produce must wait before it is handled.

        Without this wait, a producer that connects anew for each request would never be throttled. It is no
        longer than `WAIT_MAX_S`, because the request's time-out is running, and because another connection
        of the user may have made the debt.
        """
        who = subject.principal
        quotas = self._quotas_of(who.realm) if who.realm else self._quotas
        if (
            quotas.own_debt_s(PRODUCE_BYTES, who.name, subject.client_id, self._clock.monotonic())
            <= WAIT_MAX_S
        ):
            return 0
        self._metrics.throttled(PRODUCE_BYTES, WAIT_MAX_S)
        return _OVERDRAWN_MS

    def debt(self, subject: Subject, topic: str, *, fetches: bool, own_only: bool = False) -> Debt:
        """Returns a caller's longest debt among the quotas that a Produce to the topic, or a Fetch from it,
        would be charged to. `own_only` leaves out those that are not of its user or its tenant.
        """
        buckets = self._buckets_on_answer(subject, [topic], fetches=fetches)
        if not fetches:
            buckets += self._buckets_on_arrival(subject, [topic])
        if own_only:
            buckets = [bucket for bucket in buckets if not bucket.shared_by_users]
        now = self._clock.monotonic()
        debts = [Debt(bucket.debt_s(now), bucket.quota) for bucket in buckets]
        if (meter := self.meter_of(subject)) is not None:
            flows = [meter.fetched] if fetches else [meter.produced, meter.records]
            debts.append(meter.debt(meter.busy, *flows))
        return max(debts, default=Debt())

    def produce_byte_rate(self, subject: Subject, topic: str) -> float:
        """Returns the lowest byte rate that limits a caller's Produce to the topic, or infinity."""
        rates = [bucket.rate for bucket in self._buckets_on_arrival(subject, [topic])]
        if (meter := self.meter_of(subject)) is not None:
            rates += [each.quotas.get(PRODUCE_BYTES, math.inf) for each in meter.applicable_meters]
        return min(rates, default=math.inf)

    def charge_refused(self, subject: Subject, topic: str, size: int, busy_s: float) -> None:
        """Charges a write over HTTP that was refused before it became a Produce, as a refused Produce."""
        sizes = {_truncate_topic_name(topic): size}
        self.take(self._buckets_on_arrival(subject, sizes), sizes)
        self.take(self._buckets_on_answer(subject, sizes), sizes, busy_s)
        if (meter := self.meter_of(subject)) is not None:
            meter.answered(busy_s)

    def refund_fetch(self, subject: Subject, topic: str, size: int) -> None:
        """Gives the byte quotas back a part of what a Fetch of one topic has just been charged."""
        for bucket in self._buckets_on_answer(subject, [topic], fetches=True):
            if bucket.quota in (FETCH_BYTES, TOPIC_FETCH_BYTES):
                bucket.use(-size, self._clock.monotonic())
        if (meter := self.meter_of(subject)) is not None:
            meter.refund_fetch(size)

    def charge_produced(self, context: RequestContext, usage: Usage, request: m.ProduceRequest) -> int:
        """Charge the bytes of a Produce before it is handled: its wait for the disk overlaps with those of
        the requests behind it, which must not all be read before the first is answered."""
        subject, meter = context.access.subject, usage.meter
        if subject is None:
            return 0
        sizes = _produced_bytes_by_topic(request)
        if buckets := self._cached_buckets(context, subject, "arrival", sizes):
            # A long Produce is charged piece by piece, and a later piece may have no topic with a quota.
            usage.throttle_ms = max(usage.throttle_ms, self.take(buckets, sizes, taken=usage.taken))
        if meter is None:
            return usage.throttle_ms
        # The topic handle counts what it appends, so this is the debt of the requests before.
        return max(usage.throttle_ms, meter.wait_ms(meter.produced, meter.records, told=False))

    def charge(self, context: RequestContext, usage: Usage, request: Request, response: object) -> int:
        """Charge a finished request. Returns for how many milliseconds its connection must be muted."""
        subject, meter = context.access.subject, usage.meter
        if subject is None:
            return 0
        # A share fetch that got nothing waits too, or it would be repeated until the debt is paid.
        if type(response) is m.FetchResponse or context.api_key == _SHARE_FETCH:
            return self.charge_fetch(context, _fetched_bytes_by_topic(context, response), usage.busy_s)
        kind: _Charge = "other"
        sizes: dict[str, int] = {}
        if type(request) is m.ProduceRequest:
            kind, sizes = "produce", _produced_bytes_by_topic(request)
        elif type(request) in _MUTATING and not getattr(request, "validate_only", False):
            kind = "mutation"  # Its partitions are charged already, but its answer must state their debt.
        throttle_ms = usage.throttle_ms
        if buckets := self._cached_buckets(context, subject, kind, sizes):
            throttle_ms = max(throttle_ms, self.take(buckets, sizes, usage.busy_s))
        if meter is not None:
            tenant_ms = meter.answered(usage.busy_s, mutates=kind == "mutation", produces=kind == "produce")
            throttle_ms = max(throttle_ms, tenant_ms)
        if throttle_ms > GROUP_THROTTLE_MS_MAX and context.api_key in GROUP_APIS:
            return GROUP_THROTTLE_MS_MAX
        return throttle_ms

    def charge_fetch(self, context: RequestContext, sizes: Mapping[str, int], busy_s: float) -> int:
        """As `charge`, for a Fetch or a ShareFetch. `sizes` has the bytes of each answered topic."""
        subject = context.access.subject
        assert subject is not None
        buckets = self._cached_buckets(context, subject, "fetch", sizes)
        throttle_ms = self.take(buckets, sizes, busy_s) if buckets else 0
        if throttle_ms:
            self._note_throttled_fetch(context, buckets, sizes, throttle_ms)
        meter = self.meter_of(subject)
        if meter is not None and (tenant_ms := meter.answered(busy_s, sum(sizes.values()))) > throttle_ms:
            self._remember_throttle(context, "", sizes)
            return tenant_ms
        return throttle_ms

    def fetch_room(self, context: RequestContext, topics: Iterable[str]) -> FetchRoom | None:
        """Returns how many bytes a fetch may return under the quotas of its tenant, its client and its
        topics, or None if it has none of them.

        `topics` are those with records to send. They are looked at only if some byte quota is set.
        """
        subject, session = context.access.subject, context.session
        assert subject is not None
        who, meter = subject.principal, self.meter_of(subject)
        quotas = self._quotas_of(who.realm) if who.realm else self._quotas
        buckets: list[RateBucket] = []
        if quotas.limits(FETCH_BYTES) and not session.may_overdraw_fetch_quota:
            buckets += quotas.client_bucket(FETCH_BYTES, who.name, subject.client_id)
            buckets += quotas.topic_buckets(FETCH_BYTES, dict.fromkeys(topics))
        of_tenant = math.inf if meter is None else meter.fetch_room()
        if not buckets and of_tenant == math.inf:
            return None
        return FetchRoom(buckets, session.fetch_turns or {}, self._clock.monotonic(), of_tenant)

    def _note_throttled_fetch(
        self,
        context: RequestContext,
        buckets: Sequence[RateBucket],
        sizes: Mapping[str, int],
        throttle_ms: int,
    ) -> None:
        """Remembers which quota has throttled a fetch, and gives it a turn at each that is overdrawn."""
        session, now = context.session, self._clock.monotonic()
        self._remember_throttle(context, max(buckets, key=lambda bucket: bucket.debt_s(now)).quota, sizes)
        if throttle_ms >= _OVERDRAWN_MS:
            session.fetch_turns = next_quota_turns(session.fetch_turns or {}, buckets, sizes, now)

    def _remember_throttle(self, context: RequestContext, quota: str, sizes: Mapping[str, int]) -> None:
        session = context.session
        topics = tuple(islice(sizes, TOPICS_KEPT))
        if not topics and session.throttled_fetch is not None:
            topics = session.throttled_fetch.topics  # An incremental response without records names none.
        session.throttled_fetch = ThrottledFetch(self._clock.monotonic(), quota, topics)

    def _cached_buckets(
        self, context: RequestContext, subject: Subject, kind: _Charge, sizes: Mapping[str, int]
    ) -> Sequence[RateBucket]:
        """Returns the buckets of a charge. The connection keeps them for its next charge of this kind."""
        asked, kept = (self._version, subject, *sizes), context.session.buckets
        known, buckets = kept.get(kind, (None, ()))
        if asked == known:
            return buckets
        if kind == "arrival":
            buckets = self._buckets_on_arrival(subject, sizes)
        else:
            buckets = self._buckets_on_answer(
                subject, sizes, fetches=kind == "fetch", mutates=kind == "mutation"
            )
        if len(sizes) <= TOPICS_KEPT:
            kept[kind] = asked, buckets
        return buckets

    def produce_quotas(
        self, subject: Subject, topics: Sequence[str]
    ) -> ProduceQuotas | MeteredProduce | None:
        """Returns the quotas for a caller's Produce requests to these topics, or None if none apply."""
        on_arrival, on_answer = (
            self._buckets_on_arrival(subject, topics),
            self._buckets_on_answer(subject, topics),
        )
        quotas = ProduceQuotas(self, on_arrival, on_answer) if on_arrival or on_answer else None
        meter = self.meter_of(subject)
        return quotas if meter is None else MeteredProduce(meter, quotas)

    def _quotas_of(self, realm: str) -> Quotas:
        """Returns the client quotas of a namespace, which apply to its own users only."""
        limits = self._realms.get(realm) or self._look_up_realm_limits(realm)
        return Quotas(lambda: (0, {}), RequestRates()) if limits is None else limits.quotas

    def _buckets_on_arrival(self, subject: Subject, topics: Iterable[str]) -> list[RateBucket]:
        """The quota buckets that a Produce is charged to before it waits."""
        who = subject.principal
        quotas = self._quotas_of(who.realm) if who.realm else self._quotas
        buckets = quotas.client_bucket(PRODUCE_BYTES, who.name, subject.client_id)
        return buckets + quotas.topic_buckets(PRODUCE_BYTES, topics)

    def _buckets_on_answer(
        self, subject: Subject, topics: Iterable[str], *, fetches: bool = False, mutates: bool = False
    ) -> list[RateBucket]:
        """The quota buckets that a request is charged to when it is answered."""
        who, client_id = subject.principal, subject.client_id
        quotas, user = self._quotas_of(who.realm) if who.realm else self._quotas, who.name
        buckets: list[RateBucket] = []
        if fetches:
            buckets += quotas.client_bucket(FETCH_BYTES, user, client_id) + quotas.topic_buckets(
                FETCH_BYTES, topics
            )
        # The configured rates protect the broker, so they hold in every realm.
        buckets += self._quotas.request_rate_buckets(
            who.qualified if who.realm else user, subject.host, topics
        )
        if mutates:
            buckets += self._mutation_buckets(subject)
        return buckets + quotas.client_bucket(REQUEST_PERCENT, user, client_id)

    def take(
        self,
        buckets: Sequence[RateBucket],
        sizes: Mapping[str, int],
        busy_s: float = 0.0,
        taken: _Taken | None = None,
    ) -> int:
        """Charge a request's usage to each quota bucket, and return the longest wait in milliseconds.

        `sizes` are the bytes of each topic. A request that is charged in pieces keeps its sums in `taken`.
        """
        now, longest, cause = self._clock.monotonic(), 0.0, ""
        amounts = {REQUESTS: 1, REQUEST_PERCENT: busy_s * 100, MUTATIONS: 0}
        total = sum(sizes.values())
        for bucket in buckets:
            amount = amounts.get(bucket.quota, total) if bucket.topic is None else sizes[bucket.topic]
            earlier = 0.0
            if taken is not None:
                earlier = taken.get(bucket.key, 0.0)
                taken[bucket.key] = earlier + amount
            if (wait := bucket.use(amount, now, earlier)) > longest:
                longest, cause = wait, bucket.quota
        if not longest:
            return 0
        self._metrics.throttled(cause, longest)
        return max(1, round(longest * 1000))


class ProduceQuotas(NamedTuple):
    """The quota buckets of one caller's Produce requests for one set of topics."""

    throttling: Throttling
    on_arrival: list[RateBucket]
    on_answer: list[RateBucket]

    def charge(self, measure: _Sizes, busy_s: float, mute: Callable[[int], None]) -> Callable[[], int]:
        """Charge each topic's bytes. The result must be called when the request is answered: it charges
        the rest and returns the throttle time. Both mute the connection, as `Dispatch` does."""
        throttling, on_arrival, on_answer = self
        sizes = measure()
        if bytes_ms := throttling.take(on_arrival, sizes) if on_arrival else 0:
            mute(bytes_ms)

        def settle() -> int:
            if throttle_ms := max(bytes_ms, throttling.take(on_answer, sizes, busy_s) if on_answer else 0):
                mute(throttle_ms)
            return throttle_ms

        return settle


class MeteredProduce:
    """Like `ProduceQuotas`, for a tenant's namespace.

    The topic handle has counted the bytes and the records.
    """

    __slots__ = ("_meter", "_quotas")

    def __init__(self, meter: Meter, quotas: ProduceQuotas | None) -> None:
        self._meter = meter
        self._quotas = quotas

    def charge(self, measure: _Sizes, busy_s: float, mute: Callable[[int], None]) -> Callable[[], int] | None:
        """Charge a Produce. Returns the callback that settles it, or None in the usual, unthrottled case."""
        meter = self._meter
        busy, produced, records = meter.busy, meter.produced, meter.records
        meter.requests += 1
        busy.total += busy_s
        settle = None if self._quotas is None else self._quotas.charge(measure, busy_s, mute)
        if busy.total < busy.until and produced.total < produced.until and records.total < records.until:
            return settle
        if not (throttle_ms := meter.wait_ms(busy, produced, records)):
            return settle
        mute(throttle_ms)
        return lambda: throttle_ms if settle is None else max(throttle_ms, settle())


def _produced_bytes_by_topic(request: m.ProduceRequest) -> dict[str, int]:
    sizes: dict[str, int] = {}
    for topic in request.topic_data:
        name = topic.name if len(topic.name) <= TOPIC_CHARACTERS_KEPT else _truncate_topic_name(topic.name)
        size = sizes.get(name, 0)
        for data in topic.partition_data:
            size += len(data.records or b"")
        sizes[name] = size
    return sizes


def _fetched_bytes_by_topic(context: RequestContext, response: object) -> dict[str, int]:
    """The bytes that a Fetch or a ShareFetch returns. The topics that have bounded it are never missing."""
    sizes = dict.fromkeys(context.limited_topics, 0)
    if not isinstance(response, m.FetchResponse):
        return sizes | (context.fetched or {})
    for topic in response.responses:
        name = topic.topic if len(topic.topic) <= TOPIC_CHARACTERS_KEPT else _truncate_topic_name(topic.topic)
        size = sizes.get(name, 0)
        for data in topic.partitions:
            if records := data.records:  # They are one buffer or a list of them.
                size += sum(map(len, records)) if isinstance(records, list) else len(records)
        sizes[name] = size
    return sizes


def _truncate_topic_name(name: str) -> str:
    return name[: len(prefix_of(name[:PREFIX_CHARACTERS_KEPT])) + TOPIC_CHARACTERS_KEPT]


@types.coroutine
def measure_loop_time[Result](awaited: Awaitable[Result], usage: Usage) -> Generator[object, None, Result]:
    """Awaits `awaited`, and adds the time for which it runs on the event loop to a request's `Usage`."""
    inner, error = awaited.__await__(), None
    while True:
        started = time.perf_counter()
        try:
            waiting_for = inner.send(None) if error is None else inner.throw(error)
        except StopIteration as done:
            result: Result = done.value
            return result
        finally:
            error = None
            usage.busy_s += time.perf_counter() - started
        try:
            yield waiting_for
        except BaseException as thrown:  # noqa: BLE001 - handed on to where it belongs
            error = thrown
