"""Executes the cluster's key orders on this node, and reports each as done.

A *part* is what one node does for an order (`KeyOrder`). An order stays due for this node until the metadata
has its report. The report is submitted after the work, so a crash in between only repeats the work. A
shredding is not repeated once its certificate is in the key store: that certificate is reported instead.

`work` makes one pass over the due orders, and only one pass runs at a time. An order that fails is noted in
`problems`, and `follow` tries it again after a growing delay.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from typing import Any
from uuid import UUID

from rivven.audit.events import FAILURE, SUCCESS, AuditEvent
from rivven.audit.trail import AuditTrail
from rivven.cluster.metadata.key_operations import (
    OPEN_ORDERS_MAX,
    KeyOrder,
    KeyOrders,
    OrderPart,
    ReportPart,
    TenantOrder,
)
from rivven.cluster.metadata.nodes import NodeEvent
from rivven.cluster.metadata.replica_history import KEY_SETTING
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topics import Placed, TopicConfigsChanged, TopicCreated
from rivven.cluster.replicas import Replicas
from rivven.core.tasks import wait_for_event
from rivven.errors import RivvenError
from rivven.keys.cluster.erasure_certificate import ClusterErasure
from rivven.keys.cluster.erasure_plans import ErasurePlans, part_id, part_of
from rivven.keys.cluster.kek_usage_reporting import KeyClaims
from rivven.keys.key_operations import KeyOperations
from rivven.keys.operations import KeyOperationRefused, KeysBusy
from rivven.keys.shredding.certificate import COMPLETE
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.signing import ErasureSigning
from rivven.keys.shredding.tenants import attribute_audit_event, realm_of_erasure
from rivven.keys.topic_keys import TopicKeys

_log = logging.getLogger("rivven.keys")

RETRY_SECONDS_MIN, POLL_SECONDS = 1.0, 60.0
_WAKING = KeyOrder | OrderPart | NodeEvent


class OrderWorker:
    """Watches the metadata for orders (key operations that every node must carry out), and does this node's
    part. Use it only on the event loop.
    """

    def __init__(
        self,
        *,
        local: KeyOperations,
        claims: KeyClaims,
        plans: ErasurePlans,
        topic_keys: TopicKeys,
        files: ErasureFiles,
        signing: ErasureSigning,
        metadata: MetadataService,
        replicas: Replicas,
        trail: AuditTrail,
    ) -> None:
        self._local = local
        self._claims = claims
        self._plans = plans
        self._topic_keys = topic_keys
        self._files = files
        self._signing = signing
        self._metadata = metadata
        self._replicas = replicas
        self._trail = trail
        self.results: dict[str, Any] = {}
        """By order id: this node's results of the latest orders. A refusal is stored too, and not retried."""
        self.problems: dict[str, str] = {}
        """By the id of a cluster-wide key operation: why this node's part of it is stalled."""
        self._archived: set[str] = set()
        self._rewriting: set[UUID] = set()
        self._alone = asyncio.Lock()
        self._changed = asyncio.Event()
        metadata.on_commit(self._on_metadata_change)

    @property
    def _orders(self) -> KeyOrders:
        return self._metadata.image.of(KeyOrders)

    def _on_metadata_change(self, events: tuple[Any, ...]) -> None:
        for event in events:
            named = isinstance(event, TopicCreated | TopicConfigsChanged) and KEY_SETTING in event.configs
            moved = isinstance(event, Placed) and event.topic_id in self._rewriting
            if named or moved or isinstance(event, _WAKING):
                self._changed.set()

    async def follow(self) -> None:
        """Work for ever: after each relevant change of the metadata, and at least every `POLL_SECONDS`."""
        delay = RETRY_SECONDS_MIN
        while True:
            await wait_for_event(self._changed, delay if self.problems else POLL_SECONDS)
            self._changed.clear()
            await self.work()
            delay = min(2 * delay, POLL_SECONDS) if self.problems else RETRY_SECONDS_MIN

    async def work(self) -> None:
        """Try once to carry out each of the cluster's key operations that this node has not finished yet."""
        async with self._alone:
            problems, rotation = {}, ""
            for order in self._orders.due(self._claims.member):
                try:
                    # Before the rotation has succeeded, a rewrap would leave the keys under the old KEK.
                    if order.operation == "rewrap" and rotation:
                        raise RivvenError(
                            f"the rewrap waits, because a failed key rotation comes first: {rotation}"
                        )
                    await (self._erase(order) if order.operation == "shred" else self._apply_order(order))
                except (RivvenError, OSError) as error:
                    problems[order.id] = str(error)
                    rotation = str(error) if order.operation == "rotate" else rotation
                    if str(error) != self.problems.get(order.id):
                        _log.error("keys %s %s waits: %s", order.operation, order.name, error)
                        self._audit_order(order, FAILURE, _describe_for_audit(order, error))
            self.problems = problems
            try:
                await self._archive()
                await self._claims.renew()
                await self._finish_without_replicas()
            except RivvenError as error:
                _log.error("this node's keys and certificates are not up to date: %s", error)

    async def _apply_order(self, order: KeyOrder) -> None:
        """Carries out this node's part of a cluster-wide key operation that destroys no KEK, and reports it
        to the metadata. If only the report fails, the work is not repeated.
        """
        if order.id not in self.results:
            try:
                self.results[order.id] = await self._execute_order(order)
                self._audit_order(order, SUCCESS)
            except KeyOperationRefused as error:
                self.results[order.id] = error.with_traceback(None)
                _log.error("keys %s %s is refused here: %s", order.operation, order.name, error)
                self._audit_order(order, FAILURE, str(error))
            if len(self.results) > OPEN_ORDERS_MAX:
                del self.results[next(iter(self.results))]
        await self._metadata.submit(ReportPart(OrderPart(order.id, self._claims.member)))

    async def _execute_order(self, order: KeyOrder) -> Any:
        match order.operation:
            case "rotate":
                return await self._local.rotate(order.name)
            case "rewrap":
                return await self._local.rewrap_as_part()
            case "rotate-signing":
                return await self._local.rotate_signing(order.name)
        assert order.topic_id is not None
        if (topic := self._metadata.image.topics_by_id.get(order.topic_id)) is not None:
            await self._replicas.ensure(topic)
            if not self._replicas.partitions_of(topic.name) and self._topic_keys.newest(topic.topic_id):
                # Renew the topic key, so that a replica which moves back here does not use the old one.
                await self._topic_keys.renew(topic.topic_id)
                # A replica that moved back during the renewal may already use the old key.
                await self._replicas.ensure(topic)
            if self._replicas.partitions_of(topic.name):
                await self._local.reencrypt(topic.name)
            elif self._topic_keys.newest(topic.topic_id):
                await self._topic_keys.retire(topic.topic_id, self._topic_keys.older_key_ids(topic.topic_id))
        return None

    async def _finish_without_replicas(self) -> None:
        """Finishes the re-encryption of topics that have no replica on this node, by dropping old keys.

        A replica that moves back here later uses the newest key.
        """
        self._rewriting = set(self._topic_keys.rewriting())
        for topic_id in self._rewriting:
            image = self._metadata.image
            topic = image.topics_by_id.get(topic_id)
            if topic is None or any(self._metadata.node_id in row.hosts for row in topic.rows):
                continue
            await self._replicas.sync_with(image, [topic_id])
            if all(stored != topic_id for stored, _ in self._replicas.directory.stored()):
                await self._topic_keys.retire(topic_id, self._topic_keys.older_key_ids(topic_id))
                await self._topic_keys.set_rewriting(topic_id, False)

    async def _erase(self, order: KeyOrder) -> None:
        """Carry out this node's part of a shredding, and report its certificate. A pending certificate is
        reported once, and again when it is complete.
        """
        member = self._claims.member
        own = part_id(order, member)
        if isinstance(order, TenantOrder):
            await self._local.shredding.shred_tenant(order, own, part_of(order, member), self._claims.claim)
        elif await asyncio.to_thread(self._files.read_certificate, own) is None:
            assert order.topic_id is not None
            await self._replicas.sync_with(self._metadata.image, [order.topic_id])
            await self._local.shredding.shred_part(await self._plans.plan(order), self._claims.claim)
        entries = {entry.id: entry for entry in await asyncio.to_thread(self._files.certificates)}
        if own not in entries:
            raise RivvenError(f"the certificate {own} in the key store is damaged; remove it")
        newest = entries[entries[own].completed_by or own]
        complete = newest.state == COMPLETE
        if complete or member not in self._orders.parts.get(order.id, {}):
            content = await asyncio.to_thread(zlib.compress, await self._local.certificate(newest.id))
            # The cluster must know this node's public key before its certificate.
            await self._claims.claim(())
            await self._metadata.submit(ReportPart(OrderPart(order.id, member, complete, content)))

    async def _archive(self) -> None:
        """Copy finished certificates into the key store, because the metadata keeps only the newest."""
        image, orders = self._metadata.image, self._orders
        self._archived &= orders.orders.keys()
        finished = [
            ClusterErasure.of(order, image)
            for order in orders.orders.values()
            if order.operation == "shred"
            and order.id not in self._archived
            and not orders.awaited(order, image.nodes)
        ]
        for erasure in finished:
            await asyncio.to_thread(self._store_certificate, erasure)
            self._archived.add(erasure.order.id)

    def _store_certificate(self, erasure: ClusterErasure) -> None:
        if self._files.read_certificate(erasure.order.id) is None:
            self._files.write_certificate(erasure.order.id, self.certificate(erasure))
        self._files.remove_plan(erasure.order.id)

    def certificate(self, erasure: ClusterErasure) -> bytes:
        """Returns the cluster's certificate, signed by this node. Blocks. Raises KeyProviderError."""
        return self._signing.signed(erasure.fields())

    def _audit_order(self, order: KeyOrder, result: str, reason: str = "") -> None:
        details = {"operation": order.operation, "name": order.name, "order": order.id}
        event = AuditEvent("key_change", "carry-out", "keys", result, reason=reason, details=details)
        self._trail.event(attribute_audit_event(event, order.name))


def _describe_for_audit(order: KeyOrder, error: Exception) -> str:
    """A tenant reads the events of its orders, and the operation that holds one up may be another's."""
    if isinstance(error, KeysBusy) and realm_of_erasure(order.name):
        return "an earlier key operation has not finished"
    return str(error)
