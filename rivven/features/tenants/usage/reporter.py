"""Measures what tenants use on this node, and reports it to the controller each second (ADR 0024).

A single node is its own controller. A broker that never had a tenant does not import this module.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Collection
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from msgspec import Struct, msgpack

from rivven.api.throttling import RealmLimits
from rivven.app.services import Services, Stage
from rivven.cluster.metadata.quotas import QuotaFamily
from rivven.cluster.metadata.tenants.realms import Namespace
from rivven.cluster.peer_interfaces import Buffers, Call, Peer, decoded
from rivven.config.value_types import parse_bind
from rivven.errors import ErrorCode, RivvenError
from rivven.features.tenants.usage.audit_events import UsageEvents
from rivven.features.tenants.usage.cpu_shares import event_loop_allowances
from rivven.features.tenants.usage.totals import ConnectionCounts, KeyCounts, StoredBytes
from rivven.protocol.namespaces import tenant_of
from rivven.rights.quota_allocator import ByRealm, QuotaAllocator, UsageGrant, UsageReport
from rivven.rights.quotas import Quotas, RequestRates
from rivven.rights.tenant_meters import BUSY_LOOP, LOOP_BURST_S, REPORT_S, SUMS, Meter, Meters, SharedRate
from rivven.telemetry.registry import AnyFamily
from rivven.telemetry.tenant_metrics import TenantMetrics

if TYPE_CHECKING:
    from rivven.features.tenants.usage.reclaim import StorageReclaim

_log = logging.getLogger("rivven.quotas")

ANSWER_SECONDS = 2.0

REFUSAL_LOGGED_S = 10.0
"""The minimum interval between equal log lines about quota refusals. They are logged because Kafka's protocol
has no error message for some of them."""


class _Question(Struct, frozen=True):
    """The body of `Call.USAGE`: a node's usage report, or the tenants and namespaces whose figures are
    requested.
    """

    report: UsageReport | None = None
    realms: tuple[int, ...] = ()


class NodeUsage:
    """Meters tenants on this node, on the event loop. Call `follow` after each metadata commit."""

    def __init__(self, s: Services) -> None:
        self._s = s
        self._node = s.config.node.id
        self.meters = Meters(s.clock.monotonic, s.metrics.throttled, self._log_refusal)
        self._limits: dict[Meter, RealmLimits] = {}
        self._layout = -1
        self._allocator: QuotaAllocator | None = None
        self._task: asyncio.Task[None] | None = None
        self._logged: dict[str, float] = {}
        self._loop_at = s.clock.monotonic(), time.thread_time(), 0.0
        self._moved_bytes = 0.0
        self._stored = StoredBytes(s.metadata, s.replicas, self.meters, self.meter)
        groups = KeyCounts("groups", s.groups.keys, self.meters, self.meter)
        ids = KeyCounts("transactional_ids", s.transactions.ids, self.meters, self.meter)
        self._counts = groups, ids
        s.replicas.on_role += [groups.role_changed, ids.role_changed]
        self.events = UsageEvents(self.meters, s.trail, s.clock, self._node)
        s.groups.admit, s.transactions.admit_id = groups.admit, ids.admit
        s.admission.tenants = ConnectionCounts(self.limits_of, s.clock)
        s.meters = self.meters.by_number
        s.metrics.of_tenants = self._metric_families
        s.metrics.tenants_public = parse_bind(s.config.metrics.bind).loopback
        s.handles.throttling.start_metering_tenants(self.limits_of)
        s.on_stop(Stage.WORK, self.events.write_at_stop)
        if s.links is not None:
            s.links.serve(Call.USAGE, self._on_peer_request)

    def meter(self, realm: str) -> Meter | None:
        """Returns the usage meter of a tenant or namespace, created at first use, or None for an unknown
        one.
        """
        found = self._s.metadata.image.realms.find(realm)
        if found is None:
            return None
        if (meter := self.meters.by_number.get(found.number)) is None:
            tenant = self.meter(tenant_of(realm)) if isinstance(found, Namespace) else None
            meter = self.meters.open(realm, found.number, found.quotas, tenant)
        return meter

    def limits_of(self, realm: str) -> RealmLimits | None:
        if (meter := self.meter(realm)) is None:
            return None
        if (limits := self._limits.get(meter)) is None:
            quotas = Quotas(
                partial(self._client_quotas, realm), RequestRates(), partial(self._local_topic_name, realm)
            )
            limits = self._limits[meter] = RealmLimits(meter, quotas)
        return limits

    def _client_quotas(self, realm: str) -> tuple[int, Any]:
        image = self._s.metadata.image.realms.images.get(realm)
        return (0, {}) if image is None else (image.of(QuotaFamily).version, image.of(QuotaFamily).values)

    def _local_topic_name(self, realm: str, topic: str) -> str:
        image = self._s.metadata.image
        if (namespace := image.realms.namespaces.get(realm)) is None:
            return topic
        translation = image.translation_for(namespace.prefix)
        return translation.local_topic(topic) if translation.knows(topic) else topic

    def follow(self) -> None:
        """Applies changed quotas, closes the meters of deleted tenants and namespaces, and starts the
        reporting task.
        """
        image, meters = self._s.metadata.image, self.meters
        meters.even_share = 1 / max(len(image.nodes.alive), 1)
        if image.realms.layout_version == self._layout:
            return
        self._layout, now = image.realms.layout_version, meters.now()
        for meter in meters.active:
            meter.settle(now)  # Earlier usage must not become a debt under a new quota.
        for meter in list(meters.by_number.values()):
            found = image.realms.find(meter.name)
            if found is None or found.number != meter.number:
                self.events.write_last(meter)
                meters.close(meter)
                self._limits.pop(meter, None)
            elif found.quotas != meter.quotas:
                meter.set_quotas(found.quotas, now)
        meters.check_storage()
        self._stored.measure_all_next()
        if image.realms.tenants and (self._task is None or self._task.done()):
            self._task = self._s.tasks.spawn(self._run(), "usage of tenants")

    async def figures(self, realms: Collection[int]) -> ByRealm:
        """Returns what these tenants and namespaces use, for each of them and each node. Raises RivvenError
        without a controller.
        """
        found: ByRealm = await self._ask_controller(_Question(realms=tuple(realms)), ByRealm)
        for realm in realms:
            if (meter := self.meters.by_number.get(realm)) is not None:
                found.setdefault(realm, {})[self._node] = meter.figures()
        return found

    # -- each second -----------------------------------------------------------------------------------------

    async def _run(self) -> None:
        clock = self._s.clock
        while self._s.metadata.image.realms.tenants:
            due = clock.monotonic() + REPORT_S
            await self._stored.measure()
            for counts in self._counts:
                await counts.count()
            await self._report()
            self._free_full_quotas()
            self.events.write_if_due()
            await asyncio.sleep(max(due - clock.monotonic(), REPORT_S / 10))
        self._allocator = None

    def _free_full_quotas(self) -> None:
        for meter in self.meters.by_number.values():
            if meter.full is not None and meter.tenant is not None and self._s.accepting:
                self._reclaim.start_for(meter)

    @cached_property
    def _reclaim(self) -> StorageReclaim:
        from rivven.features.tenants.usage.reclaim import StorageReclaim

        return StorageReclaim(self._s)

    async def _report(self) -> None:
        used, metrics = dict[Meter, float](), self._s.metrics
        before, self._moved_bytes = (
            self._moved_bytes,
            metrics.produced_bytes.value + metrics.fetched_bytes.value,
        )
        of_root = self._moved_bytes - before
        for meter in self.meters.active:
            spent = meter.busy.total - meter.reported.get("request_seconds", 0)
            used[meter.tenant or meter] = used.get(meter.tenant or meter, 0) + spent
            of_root -= meter.produced.total - meter.reported.get("produced_bytes", 0)
            of_root -= meter.fetched.total - meter.reported.get("fetched_bytes", 0)
        report = self.meters.report()
        self._throttle_tenants(used, root=of_root > 0)
        if not self._is_controller():
            self._allocator = None
        # Each step goes through all active namespaces, and the controller answers itself without a pause.
        await asyncio.sleep(0)
        with suppress(RivvenError):  # Without a controller, the last quota shares stay in force.
            grant = await self._ask_controller(_Question(report), UsageGrant)
            await asyncio.sleep(0)
            self.meters.granted(report, grant)
        self.meters.check_storage()

    def _throttle_tenants(self, used: dict[Meter, float], *, root: bool) -> None:
        """Throttles tenants while the event loop is busy.

        `used` is the time of each tenant's requests, and `root` says whether clients outside of tenants were
        active.
        """
        pacing, now = self._s.handles.throttling.pacing, self.meters.now()
        pacing.begin_period(next(iter(used)).name if len(used) == 1 and not root else None)
        before, self._loop_at = self._loop_at, (now, time.thread_time(), pacing.lined_up_s)
        seconds, cpu_s, lined_up_s = (new - old for new, old in zip(self._loop_at, before, strict=True))
        seconds = max(seconds, REPORT_S / 10)
        # A busy loop also waits for a CPU or the GIL, which its CPU time does not show.
        busy = max(cpu_s, lined_up_s, sum(used.values())) / seconds
        crowding = {each: each.crowding for each in self.meters.by_number.values() if each.crowding}
        held = {meter for meter, rate in crowding.items() if rate.waited_s}
        times = {meter: spent / seconds for meter, spent in used.items()}
        times |= {meter: 1.0 for meter in held if crowding[meter].debt_seconds(now) > REPORT_S}
        parts = event_loop_allowances(busy, times, held, root=root)
        for meter in crowding.keys() | parts.keys():
            former, meter.crowding = meter.crowding, None
            if meter in parts:
                meter.crowding = SharedRate(BUSY_LOOP, parts[meter], 1.0, now, LOOP_BURST_S)
                if former is not None and (owed := former.debt_seconds(now)):
                    meter.crowding.use(owed * former.quota, now)

    # -- the controller --------------------------------------------------------------------------------------

    def _is_controller(self) -> bool:
        return self._s.membership is None or self._s.membership.controller == self._node

    async def _ask_controller(self, question: _Question, answer: Any) -> Any:
        links, membership = self._s.links, self._s.membership
        if links is None or membership is None or membership.controller in (self._node, -1):
            return self._handle_request(self._node, question)
        body = [msgpack.encode(question)]
        return decoded(await links.call(membership.controller, Call.USAGE, body, ANSWER_SECONDS), answer)

    async def _on_peer_request(self, peer: Peer, request: memoryview) -> Buffers:
        return [msgpack.encode(self._handle_request(peer.node_id, decoded(request, _Question)))]

    def _handle_request(self, node: int, question: _Question) -> UsageGrant | ByRealm:
        if not self._is_controller():
            raise RivvenError("the cluster has no controller just now", ErrorCode.NOT_CONTROLLER)
        now, alive = self.meters.now(), self._s.metadata.image.nodes.alive or {self._node}
        if self._allocator is None:
            self._allocator = QuotaAllocator(os.urandom(8).hex(), SUMS, now)
        if question.report is not None:
            return self._allocator.take(node, question.report, alive, now)
        if not self._allocator.is_complete(alive, now):
            raise RivvenError("not all nodes have reported to the controller", ErrorCode.NOT_CONTROLLER)
        return self._allocator.figures_of(question.realms)

    # -- telling the operator --------------------------------------------------------------------------------

    def _log_refusal(self, reason: str) -> None:
        now = self.meters.now()
        if now - self._logged.get(reason, -REFUSAL_LOGGED_S) >= REFUSAL_LOGGED_S:
            self._logged = {each: at for each, at in self._logged.items() if now - at < REFUSAL_LOGGED_S}
            self._logged[reason] = now
            _log.warning("refused: %s", reason)

    def _metric_families(self) -> list[AnyFamily]:
        metrics = TenantMetrics(("tenant", "namespace"))
        for _, meter in sorted(self.meters.by_number.items()):
            if meter.tenant is not None:
                metrics.add((meter.tenant.name, meter.name.partition("/")[2]), meter.figures())
        return metrics.families()
