"""Measures each tenant's and namespace's usage on this node, and enforces its quotas (ADR 0024).

A rate quota is a token bucket that refills at this node's share of the quota. A sum, such as storage, is
checked together with the other nodes' last reports. The clock is passed in, and the caller sends the reports.

Terms
-----
- Each tenant and each namespace has one `Meter` on each node.
- A `Flow` counts one kind of usage, such as produced bytes. Requests only add to its total. The usage is
  *charged* to the token buckets when the total reaches `Flow.until`, which spares most requests that work.
- A `SharedRate` is the token bucket for one rate quota. A bucket with a negative level is in *debt*, and
  clients are throttled until it has refilled.
- A *sum* (`SUMS`) is an amount that a realm holds: `here` on this node, and `elsewhere` on all others.

Reports and grants
------------------
Every `REPORT_S`, the caller sends `Meters.report` to the controller's `QuotaAllocator`, and passes the answer
to `Meters.granted`. Figures are totals and not differences, and a meter stays `unreported` until a grant
confirms its figures. So a lost report or grant loses no count. The other nodes' sums are as old as the last
grant, so several nodes together can exceed such a quota briefly.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from rivven.errors import ErrorCode, RivvenError
from rivven.rights.quota_allocator import Figures, RateUse, UsageGrant, UsageReport
from rivven.rights.quotas import (
    BURST_S,
    FETCH_BYTES,
    MUTATIONS,
    PRODUCE_BYTES,
    REQUEST_PERCENT,
    WAIT_MAX_S,
    Debt,
    TokenBucket,
)

PRODUCE_RECORDS: Final = "producer_record_rate"
BUSY_LOOP: Final = "busy_loop"
"""The metrics' name for throttling that enforces a tenant's share of CPU time on the event loop."""

COUNTERS: Final[Mapping[str, str]] = {
    PRODUCE_BYTES: "produced_bytes",
    PRODUCE_RECORDS: "produced_records",
    FETCH_BYTES: "fetched_bytes",
    REQUEST_PERCENT: "request_seconds",
    MUTATIONS: "mutations",
}
"""The name of the usage counter that each rate quota limits."""

SUMS: Final = ("storage", "connections", "groups", "transactional_ids")

SLACK_S: Final = 0.01
"""Token buckets are charged in batches, once usage reaches this many seconds' worth of a rate."""

REPORT_S: Final = 1.0

THROTTLED_PART: Final = 0.25
"""A node reports a rate as throttled if clients waited for this fraction of the interval. After a brief wait
the node needs only slightly more, and must not take half of the rate from a busy node."""

LINGER_S: Final = 30.0
"""How long a node keeps reporting a rate quota that no client uses. Only after that does its share of the
quota start again as an even one, so a client gains little by moving between nodes.
"""

DEBT_S: Final = 60.0
"""The cap on a bucket's debt, in seconds of quota. Changes of partitions have none, because they are refused
in debt: with a cap, one wide topic a minute would pass any rate."""

TOMBSTONE_SLACK_BYTES: Final = 1 << 20
"""The room for the headers of tombstones' batches, which may outweigh a small namespace's records."""

LOOP_BURST_S: Final = 0.000_5
"""The burst of event loop time that a tenant gets while its CPU share is enforced."""


class SharedRate:
    """This node's share of one rate quota of a tenant or namespace, enforced with a token bucket."""

    __slots__ = ("bucket", "debt_max_s", "forgiven", "name", "quota", "share", "used", "used_at", "waited_s")

    def __init__(self, name: str, quota: float, share: float, now: float, burst: float | None = None) -> None:
        self.name = name
        self.quota = quota
        self.share = share
        rate = quota * share
        self.bucket = TokenBucket(rate, rate * BURST_S if burst is None else burst, now)
        self.debt_max_s = math.inf if name.endswith(MUTATIONS) else DEBT_S
        self.forgiven = 0.0  # What `DEBT_S` has cut off the present debt.
        self.used = 0.0  # The usage since the last report.
        self.used_at = now
        self.waited_s = 0.0  # The throttle time since the last report.

    def change(self, quota: float, share: float, now: float) -> None:
        """Set the quota and this node's share of it. The token bucket keeps its debt, because otherwise every
        change would let the node exceed the quota.
        """
        self.bucket.use(0, now)
        self.quota = quota
        self.share = share
        self.bucket.rate = quota * share
        self.bucket.burst = self.bucket.rate * BURST_S

    def debt_seconds(self, now: float) -> float:
        """Returns the seconds until the token bucket's debt is repaid."""
        return self.bucket.use(0, now)

    def use(self, amount: float, now: float) -> float:
        """Take `amount` from the token bucket, and return the seconds for which the client is to be
        throttled.
        """
        bucket = self.bucket
        if amount:
            self.used = self.used + amount
            self.used_at = now
        if not (wait := bucket.use(amount, now)):
            self.forgiven = 0.0
            return 0.0
        self.waited_s += wait
        self.forgiven += max(0.0, -self.quota * self.debt_max_s - bucket.level)
        bucket.level = max(bucket.level, -self.quota * self.debt_max_s)
        # A small share grows after the next report, so wait longer only for debt against the whole quota.
        return max(min(wait, REPORT_S), min(-bucket.level / self.quota, WAIT_MAX_S))

    def refund(self, amount: float, now: float) -> None:
        """Give back a part of a charge. What was forgiven has never been paid, and is not given back."""
        unpaid = min(amount, self.forgiven)
        self.forgiven -= unpaid
        self.used = max(0.0, self.used - amount)
        self.bucket.use(unpaid - amount, now)


class Flow:
    """Counts one kind of usage, such as produced bytes, of a tenant or namespace. The caller must call
    `Meter.wait_ms` once `total` reaches `until`.
    """

    __slots__ = ("charged", "quota", "total", "until")

    def __init__(self, quota: str) -> None:
        self.quota = quota
        self.total: float = 0
        self.charged: float = 0
        self.until: float = 0


class Meter:
    """The usage and quotas of one tenant or namespace on this node. A namespace's usage is also charged to
    its `tenant`'s rate quotas.
    """

    __slots__ = (
        "busy", "crowding", "elsewhere", "fetched", "flows", "full", "here", "measured", "meters",
        "mutations", "name", "number", "produced", "quotas", "rates", "records", "refusals", "reported",
        "requests", "tenant", "throttled_s", "tombstones_until",
    )  # fmt: skip

    def __init__(self, meters: Meters, name: str, number: int, tenant: Meter | None) -> None:
        self.meters = meters
        self.name = name
        self.number = number
        self.tenant = tenant
        self.flows = tuple(map(Flow, COUNTERS))
        self.produced, self.records, self.fetched, self.busy, self.mutations = self.flows
        self.requests = self.refusals = 0
        self.throttled_s = 0.0
        self.quotas: Mapping[str, float] = {}
        self.rates: dict[str, SharedRate] = {}
        self.crowding: SharedRate | None = None
        """The tenant's share of event loop time, or None while no CPU share is enforced."""
        self.here: Figures = {}
        """The amounts that the tenant or namespace holds on this node, such as storage, by their names in
        `SUMS`. A tenant's amounts include its namespaces.
        """
        self.elsewhere: Figures = {}
        self.full: str | None = None
        """The reason for refusing batches if the storage quota is used up, else None."""
        self.tombstones_until: float | None = None
        """The storage up to which tombstones are taken while the quota is used up."""
        self.measured: float = 0
        """The sum of the counters of produced bytes and of partition changes when this tenant's or
        namespace's storage was last measured.
        """
        self.reported: Figures = {}

    def answered(
        self, busy_s: float, fetched: int | None = None, mutates: bool = False, produces: bool = False
    ) -> int:
        """Count the usage of a finished request. Returns the client's throttle time in milliseconds, from the
        rate quotas that the request has used.
        """
        self.requests += 1
        self.busy.total += busy_s
        flows = [self.busy, self.produced, self.records] if produces else [self.busy]
        if fetched is not None:
            self.fetched.total += fetched
            flows.append(self.fetched)
        if mutates:
            flows.append(self.mutations)
        return self.wait_ms(*flows)

    def charge_mutations(self, partitions: int) -> None:
        """Takes partitions from the rate quotas before they change. A negative number gives them back."""
        now = self.meters.now()
        for rate in self._rates_of(self.mutations, now):
            if partitions < 0:
                rate.refund(-partitions, now)
            else:
                rate.use(partitions, now)
        self.mutations.until = 0

    def count_mutations(self, partitions: int) -> None:
        """Counts partitions that were charged, once they have changed."""
        self.mutations.total += partitions
        self.mutations.charged += partitions

    def refund_fetch(self, size: int) -> None:
        """Give fetched bytes back to the rate quotas. The counter keeps them, because it must never fall."""
        now = self.meters.now()
        self.settle(now)
        for rate in self._rates_of(self.fetched, now):
            rate.refund(size, now)

    def fetch_room(self) -> float:
        """Returns the most bytes that a Fetch response may have under the tenant's quotas. The longest
        throttle time must be enough to pay for them, or large responses on many connections would exceed the
        quota.
        """
        now = self.meters.now()
        room = math.inf
        for rate in self._rates_of(self.fetched, now):
            rate.debt_seconds(now)
            room = min(room, rate.bucket.level + rate.quota * WAIT_MAX_S)
        return room

    def wait_ms(self, *flows: Flow, told: bool = True) -> int:
        """Charges the new usage of these counters to their token buckets, and returns the throttle time in
        milliseconds.

        Pass `told=False` if no response reports the throttle time; it is then left out of the metrics.
        """
        now = self.meters.now()
        longest = 0.0
        cause = ""
        self.meters.active[self] = now
        for flow in flows:
            if flow.total >= flow.until:
                wait, name = self._charge(flow, now)
                if wait > longest:
                    longest = wait
                    cause = name
        if longest and told:
            self.throttled_s += longest
            self.meters.throttled(cause, longest)
        return math.ceil(longest * 1000)

    def debt(self, *flows: Flow) -> Debt:
        """Like `wait_ms`, for a request that has used nothing yet. It also names the quota."""
        now = self.meters.now()
        self.meters.active[self] = now
        return Debt(*max([self._charge(flow, now) for flow in flows]))

    def _charge(self, flow: Flow, now: float) -> tuple[float, str]:
        """Charges a usage counter's growth to its token buckets. Returns the longest wait in seconds, and the
        name of the quota that causes it.
        """
        amount = flow.total - flow.charged
        flow.charged = flow.total
        longest = 0.0
        cause = ""
        slack = math.inf
        for rate in self._rates_of(flow, now):
            if (wait := rate.use(amount, now)) > longest:
                longest = wait
                cause = rate.name
            slack = min(slack, rate.bucket.level, rate.bucket.rate * SLACK_S)
        # The next charge is due before any bucket could run dry. With a bucket in debt, it is due at once.
        flow.until = flow.total + slack
        return longest, cause

    def _rates_of(self, flow: Flow, now: float) -> Iterator[SharedRate]:
        """Yields the token buckets to which this kind of usage is charged, and creates those that are
        missing.
        """
        for meter in self.applicable_meters:
            if flow.quota in meter.quotas:
                if (rate := meter.rates.get(flow.quota)) is None:
                    name = f"{meter.kind}_{flow.quota}"
                    rate = SharedRate(name, meter.per_second(flow.quota), self.meters.even_share, now)
                    meter.rates[flow.quota] = rate
                    self.meters.limited.add(meter)
                yield rate
            if meter.crowding is not None and flow is self.busy:
                yield meter.crowding

    def settle(self, now: float) -> None:
        """Charge all uncharged usage, and make the next request check the token buckets again."""
        for flow in self.flows:
            if flow.total > flow.charged:
                self._charge(flow, now)
            flow.until = 0

    @property
    def applicable_meters(self) -> tuple[Meter, ...]:
        """The meters whose quotas apply to this meter's usage: itself and, for a namespace, its tenant's
        meter.
        """
        return (self,) if self.tenant is None else (self, self.tenant)

    @property
    def kind(self) -> str:
        return "tenant" if self.tenant is None else "namespace"

    def per_second(self, quota: str) -> float:
        """A rate quota per second, in the unit of its usage counter. A percentage of request time becomes
        seconds.
        """
        return self.quotas[quota] / (100 if quota == REQUEST_PERCENT else 1)

    def set_quotas(self, quotas: Mapping[str, float], now: float) -> None:
        self.quotas = quotas
        for quota, rate in list(self.rates.items()):
            if quota not in quotas:
                del self.rates[quota]
            elif rate.quota != self.per_second(quota):
                rate.change(self.per_second(quota), rate.share, now)

    def add(self, name: str, amount: float) -> None:
        """Add `amount` to the total `name` (one of `SUMS`) of this meter and of its tenant's, without
        checking quotas.
        """
        if not amount:
            return
        for meter in self.applicable_meters:
            meter.here[name] = meter.here.get(name, 0) + amount
            self.meters.unreported.add(meter)

    def set(self, name: str, amount: float) -> None:
        """Set this node's part of the total `name` (one of `SUMS`, such as storage) to an absolute amount."""
        self.add(name, amount - self.here.get(name, 0))

    def refusal(self, name: str, more: float = 1) -> str | None:
        """Return a message that names the quota which adding `more` to the total `name` would exceed, or None
        if no quota would be exceeded.
        """
        for meter in self.applicable_meters:
            limit = meter.quotas.get(name, math.inf)
            if meter.here.get(name, 0) + meter.elsewhere.get(name, 0) + more > limit:
                return f"the quota {name}={limit:.0f} of {meter.kind} {meter.name} is used up"
        return None

    def takes_tombstones(self) -> bool:
        """Whether there is room for tombstones, although the storage quota is used up.

        A tombstone is about as large as its record at most, so twice the storage suffices to delete all.
        Without a bound, keys and headers could hold any amount of data.
        """
        stored = self.here.get("storage", 0) + self.elsewhere.get("storage", 0)
        if self.tombstones_until is None:
            self.tombstones_until = 2 * stored + TOMBSTONE_SLACK_BYTES
        return stored < self.tombstones_until

    def take(self, name: str, amount: float = 1) -> None:
        """Add `amount` to the total `name` (one of `SUMS`). Raises POLICY_VIOLATION if that would exceed a
        quota.
        """
        if (reason := self.refusal(name, amount)) is not None:
            raise self.refused(reason)
        self.add(name, amount)

    def refused(self, reason: str) -> RivvenError:
        """Count a request that a quota has refused, and return the POLICY_VIOLATION error for it."""
        self.refusals += 1
        self.meters.unreported.add(self)
        self.meters.refused(reason)
        return RivvenError(reason, ErrorCode.POLICY_VIOLATION)

    def figures(self) -> Figures:
        """Returns this meter's usage for a report, by name: the counters since the node's start, and the
        amounts held now.
        """
        figures = {COUNTERS[flow.quota]: flow.total for flow in self.flows}
        figures |= {"requests": self.requests, "throttled_seconds": self.throttled_s}
        figures |= {"refusals": self.refusals, **self.here}
        return {name: value for name, value in figures.items() if value}


class Meters:
    """The usage meters of all tenants and namespaces on one node. It reports their usage to the controller,
    and applies the quota shares that the controller grants.
    """

    def __init__(
        self,
        now: Callable[[], float],
        throttled: Callable[[str, float], None],
        refused: Callable[[str], None],
    ) -> None:
        self.now = now
        self.throttled = throttled
        self.refused = refused
        self.even_share = 1.0
        """The initial share of a rate quota, until the controller grants one."""
        self.by_number: dict[int, Meter] = {}
        self.active: dict[Meter, float] = {}
        """The meters that had requests since the last report."""
        self.limited: set[Meter] = set()
        """The meters of the tenants and namespaces that have a rate quota."""
        self.unreported: set[Meter] = set()
        """The meters whose latest usage the controller has not confirmed yet."""
        self.elsewhere: dict[int, Figures] = {}
        """The amounts, such as storage, that each tenant or namespace holds on other nodes, by its number. It
        includes those that have no meter on this node yet.
        """
        self._closed: set[int] = set()
        """The numbers of deleted tenants and namespaces, kept until the controller has been told."""
        # The name and version of the allocator that answered last. Without a name, a report has all meters.
        self._book = ""
        self._seen = 0
        self._reported_at = now()

    def open(self, name: str, number: int, quotas: Mapping[str, float], tenant: Meter | None) -> Meter:
        meter = self.by_number[number] = Meter(self, name, number, tenant)
        meter.quotas = quotas
        meter.elsewhere = self.elsewhere.get(number, {})
        meter.full = meter.refusal("storage")
        return meter

    def close(self, meter: Meter) -> None:
        """Remove the meter of a deleted tenant or namespace."""
        for name, amount in list(meter.here.items()):
            meter.add(name, -amount)
        meter.quotas = {}
        meter.tenant = None  # Later releases must not reduce the tenant's sums twice.
        del self.by_number[meter.number]
        self.elsewhere.pop(meter.number, None)
        self.active.pop(meter, None)
        self.limited.discard(meter)
        self._closed.add(meter.number)

    def report(self) -> UsageReport:
        """Builds this node's usage report for the controller: the rates since the last report, and the totals
        that have changed. If no answer comes, the caller need not undo anything.
        """
        now = self.now()
        seconds = max(now - self._reported_at, REPORT_S / 10)
        self._reported_at = now
        for meter in self.active:
            meter.settle(now)
        self.unreported.update(self.active)
        self.active.clear()
        rates: dict[int, dict[str, RateUse]] = {}
        for meter in self.limited:
            uses = rates[meter.number] = {}
            for quota, rate in meter.rates.items():
                rate.use(0, now)  # Long-throttled clients send nothing, but still have demand.
                throttled = rate.waited_s > THROTTLED_PART * seconds
                uses[quota] = RateUse(rate.used / seconds / rate.quota, throttled, rate.share)
                rate.used = rate.waited_s = 0.0
        self.unreported = {meter for meter in self.unreported if meter.number in self.by_number}
        changed = self.unreported if self._book else self.by_number.values()
        for meter in changed:
            meter.reported = meter.figures()
        figures = {meter.number: meter.reported for meter in changed}
        figures.update((number, {}) for number in self._closed)
        return UsageReport(self._book, self._seen, rates, figures)

    def granted(self, report: UsageReport, grant: UsageGrant) -> None:
        """Apply the controller's grant: this node's new shares, and the other nodes' totals."""
        now = self.now()
        self._book = grant.book
        self._seen = grant.version
        # The controller has this report now. Figures that changed while it was on its way stay unreported.
        self._closed -= report.figures.keys()
        self.unreported = {
            meter
            for meter in self.unreported
            if meter.number not in report.figures or meter.reported != meter.figures()
        }
        # Take the new shares. A rate that has long been idle is dropped, but never with a debt.
        for meter in list(self.limited):
            for quota, share in grant.shares.get(meter.number, {}).items():
                if (rate := meter.rates.get(quota)) is not None:
                    rate.change(rate.quota, share, now)
                    if now - rate.used_at > LINGER_S and rate.bucket.level >= 0:
                        del meter.rates[quota]
            if not meter.rates:
                self.limited.discard(meter)
        # A whole grant replaces the other nodes' sums, so a realm that it omits has none.
        nothing: dict[int, Figures] = {number: {} for number in self.elsewhere if grant.whole}
        for number, figures in (nothing | grant.elsewhere).items():
            self.elsewhere[number] = figures
            if not figures:
                del self.elsewhere[number]
            if (known := self.by_number.get(number)) is not None:
                known.elsewhere = figures

    def check_storage(self) -> None:
        """Record in each meter whether its storage quota is used up, so that a Produce need not add anything
        up.
        """
        for meter in self.by_number.values():
            limited = "storage" in meter.quotas or (meter.tenant and "storage" in meter.tenant.quotas)
            meter.full = meter.refusal("storage") if limited else None
            if meter.full is None:
                meter.tombstones_until = None
