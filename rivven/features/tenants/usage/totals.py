"""Updates each namespace's meter with its totals on this node: stored bytes, groups, ids and connections."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Hashable, Iterable

from rivven.api.throttling import RealmLimits
from rivven.clock import Clock
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.realms import Namespace
from rivven.cluster.metadata.topic_names import GROUP_TOPIC, TRANSACTION_TOPIC
from rivven.cluster.metadata.topics import Topics
from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.protocol.namespaces import realm_of, tenant_of
from rivven.rights.connection_throttle import HOLD_S
from rivven.rights.quotas import CONNECTIONS
from rivven.rights.tenant_meters import REPORT_S, Meter, Meters

IDLE_ROUNDS = 5
"""An idle namespace is recounted once in this many rounds, because its data may have expired."""

HANDOVER_S = 2 * REPORT_S
"""The delay before a new leader counts a partition's bytes, so that the old one has stopped reporting them.
Counting them twice could refuse producers with an error that they do not retry.
"""

MeterOf = Callable[[str], Meter | None]


class StoredBytes:
    """Measures namespaces' stored bytes, at each partition's leader only. Internal topics are exempt."""

    def __init__(self, metadata: MetadataService, replicas: Replicas, meters: Meters, meter: MeterOf) -> None:
        self._metadata, self._replicas, self._meters, self._meter = metadata, replicas, meters, meter
        self._round = 0
        self._moved: set[str] = set()
        self._taken_over: dict[Partition, float] = {}
        replicas.on_role.append(self._role_changed)

    def _role_changed(self, partition: Partition) -> None:
        if realm := realm_of(partition.topic_name):
            self._moved.add(realm)
            if partition.leads and (partition.log.disk_bytes or partition.remote):
                self._taken_over[partition] = self._meters.now()

    def measure_all_next(self) -> None:
        """Makes the next round measure the idle namespaces too, because one may have got a quota."""
        self._round = 0

    async def measure(self) -> None:
        now, meters = self._meters.now(), self._meters
        moved, self._moved = self._moved, {realm_of(each.topic_name) for each in self._taken_over}
        self._taken_over = {each: at for each, at in self._taken_over.items() if now - at < HANDOVER_S}
        due = [
            namespace
            for number, namespace in enumerate(self._metadata.image.realms.namespaces.values(), self._round)
            if number % IDLE_ROUNDS == 0
            or not self._round
            or namespace.name in moved
            or _may_have_changed(meters.by_number.get(namespace.number))
        ]
        self._round += 1
        async for namespace in iterate_with_pauses(due):
            size, has_replicas = await self._size_of(namespace)
            # A node with only followers needs the meter too, to learn that it must free their space.
            if size or namespace.number in meters.by_number or (has_replicas and self._is_limited(namespace)):
                meter = self._meter(namespace.name)
                if meter is not None and meter.number == namespace.number:
                    meter.set("storage", size)

    def _is_limited(self, namespace: Namespace) -> bool:
        tenant = self._metadata.image.realms.find(tenant_of(namespace.name))
        return "storage" in namespace.quotas or (tenant is not None and "storage" in tenant.quotas)

    async def _size_of(self, namespace: Namespace) -> tuple[int, bool]:
        """Returns the bytes of the partitions that this node leads, and whether it has any replica."""
        size, has_replicas = 0, False
        topics = self._metadata.image.of(Topics)
        own = [
            *topics.in_namespace(namespace.prefix).values(),
            *topics.soft_deleted_in(namespace.prefix).values(),
        ]
        async for topic in iterate_with_pauses(own):
            if topic.internal:
                continue
            for partition in self._replicas.partitions_of(topic.name):
                has_replicas = True
                if partition.leads and partition not in self._taken_over:
                    size += partition.stored_bytes
        return size, has_replicas


def _may_have_changed(meter: Meter | None) -> bool:
    """Whether to measure a namespace now: after writes, or while full, so that freed space counts soon."""
    if meter is None:
        return False
    before, meter.measured = meter.measured, meter.produced.total + meter.mutations.total
    return meter.measured != before or meter.full is not None


class KeyCounts:
    """Counts groups or transactional ids by namespace. `shards` gives each local shard's stored names."""

    def __init__(
        self, quota: str, shards: Callable[[], Iterable[Iterable[str]]], meters: Meters, meter: MeterOf
    ) -> None:
        self._quota, self._shards, self._meters, self._meter = quota, shards, meters, meter
        self._admitted: set[str] = set()
        """The new group ids or transactional ids that the quota has admitted since the last count began."""
        self._rounds_left = 0

    def role_changed(self, partition: Partition) -> None:
        """Forces a recount when this node begins or ceases to lead a coordinator's partition, so that two
        nodes do not both count it.
        """
        if partition.topic_name in (GROUP_TOPIC, TRANSACTION_TOPIC):
            self._rounds_left = 0

    def admit(self, stored: str) -> None:
        """Counts a group id or transactional id that is about to be created. Raises POLICY_VIOLATION if it
        exceeds the namespace's quota.
        """
        if stored not in self._admitted and (meter := self._meter(realm_of(stored))) is not None:
            self._rounds_left = 0
            meter.take(self._quota)
            self._admitted.add(stored)

    async def count(self) -> None:
        self._rounds_left -= 1
        if self._rounds_left > 0:
            return
        self._rounds_left, self._admitted = IDLE_ROUNDS, set()
        counts = Counter[str]()
        for keys in self._shards():
            counts.update(realm_of(key) for key in keys if key[:1] == "@" and key not in self._admitted)
            await asyncio.sleep(0)
        counts.update(map(realm_of, self._admitted))
        for realm in counts:
            self._meter(realm)
        for meter in self._meters.by_number.values():
            if meter.tenant is not None:
                meter.set(self._quota, counts[meter.name])


class ConnectionCounts:
    """Enforces namespaces' connection quotas, as `identity.connection_admission.TenantConnections`."""

    def __init__(self, limits_of: Callable[[str], RealmLimits | None], clock: Clock) -> None:
        self._limits_of, self._clock = limits_of, clock
        self._meters: dict[Hashable, Meter] = {}

    def take(
        self, connection: Hashable, realm: str, host: str, mute: Callable[[int], None] | None
    ) -> str | None:
        if connection in self._meters or (limits := self._limits_of(realm)) is None:
            return None
        # The namespace is known only after the login, so its per-address quota cannot be enforced earlier.
        patience_s = 0.0 if mute is None else HOLD_S
        turn_in_s = limits.quotas.use_connection(host, self._clock.monotonic(), patience_s)
        if turn_in_s is None:
            return f"the quota {CONNECTIONS} of address {host} is used up"
        try:
            limits.meter.take("connections")
        except RivvenError as error:
            return error.message
        self._meters[connection] = limits.meter
        if mute is not None and turn_in_s > 0:
            mute(math.ceil(1000 * turn_in_s))
        return None

    def release(self, connection: Hashable) -> None:
        if (meter := self._meters.pop(connection, None)) is not None:
            meter.add("connections", -1)
