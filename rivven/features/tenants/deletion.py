"""Deletes tenants and namespaces: every node does its part of each deletion that the metadata lists.

A deletion is an `Ending` in the metadata. An *erasure* is a deletion that also destroys the tenant's keys. On
each node, one task for each deletion repeats `_run_deletion_steps` until the `Ending` is gone:

1. Delete the realm's topics and group settings, in batches.
2. Clear the realm's transactions and groups from the coordinator partitions (*shards*) that this node leads,
   and record that in the metadata.
3. In an erasure, destroy the keys. In a cluster `keys.cluster.key_operation_runner` does it,
   and this task only waits.
4. Drop the realm. The controller refuses that while a topic is left or a shard is not cleared.

The realm accepts no change from the beginning, every step can be repeated, and the metadata shows what is
left. So several nodes may work at once, and a node that restarts simply begins again.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from rivven.app.outgoing_work import Work
from rivven.app.services import Services
from rivven.audit.events import AuditEvent, by_operator
from rivven.cluster.metadata.key_operations import KeyOrders
from rivven.cluster.metadata.nodes import node_of
from rivven.cluster.metadata.tenants.deletions import (
    BeginEnding,
    DeleteSomeTopics,
    Ending,
    Endings,
    FinishEnding,
    ReportShards,
    ShardsCleared,
)
from rivven.cluster.metadata.topic_names import COORDINATOR_TOPICS, GROUP_TOPIC
from rivven.errors import ErrorCode, RivvenError
from rivven.keys.key_operations import KeyOperations
from rivven.keys.operations import KeyOperationRefused

_log = logging.getLogger("rivven.keys")

ANSWER_SECONDS = 100.0
"""How long a request waits for the deletion to finish. The Admin API times out after 120 s."""

POLL_SECONDS = 0.05
RETRY_SECONDS_MAX = 5.0


class RealmDeleter:
    """Carries out the deletions of tenants and namespaces, on the event loop. Calls `began` once for each
    tenant being deleted.
    """

    def __init__(self, s: Services, began: Callable[[], None]) -> None:
        self._s = s
        self._began = began
        self._problems: dict[int, str] = {}
        """By the number of the tenant or namespace: what its deletion is waiting for on this node."""
        s.metadata.on_commit(self._on_commit)
        self._on_commit(())

    @property
    def _deletions(self) -> Endings:
        return self._s.metadata.image.of(Endings)

    async def end(
        self, realm: str, number: int, principal: str, *, erase: bool, dry_run: bool = False
    ) -> bytes | None:
        """Deletes a tenant or namespace, or waits for its running deletion. With `erase`, returns the erasure
        certificate.

        Raises RivvenError. A deletion that has begun continues in the background even then.
        """
        s = self._s
        if not s.metadata.broker_values["delete.topic.enable"] and number not in self._deletions.by_number:
            raise KeyOperationRefused("delete.topic.enable is false on this broker")
        command = BeginEnding(realm, number, principal, os.urandom(16).hex() if erase else "")
        if erase and number not in self._deletions.by_number:
            key_name = s.metadata.image.realms.tenant(realm, number).key
            if key_name and s.keys is not None:
                await s.keys.check_tenant_erasure(key_name)
        if dry_run:
            await s.metadata.dry_run(command, s.clock.now_ms())
            return None
        ending: Ending = await s.metadata.submit(command)
        deadline = s.clock.monotonic() + ANSWER_SECONDS
        while number in self._deletions.by_number:
            if s.clock.monotonic() > deadline:
                reason = f"the end of {realm} goes on in the background: {self._problems.get(number)}"
                raise RivvenError(reason, ErrorCode.REQUEST_TIMED_OUT)
            await asyncio.sleep(POLL_SECONDS)
        return None if ending.order is None or s.keys is None else await s.keys.certificate(ending.order.id)

    def _on_commit(self, _events: tuple[Any, ...]) -> None:
        for number in self._deletions.by_number.keys() - self._problems.keys():
            self._problems[number] = ""
            ending = self._deletions.by_number[number]
            if "/" not in ending.realm:
                self._began()
            self._s.tasks.spawn(self._run_until_deleted(ending), f"the end of {ending.realm}")

    async def _run_until_deleted(self, ending: Ending) -> None:
        delay, logged = POLL_SECONDS, ""
        while ending.number in self._deletions.by_number:
            try:
                problem = await self._run_deletion_steps(ending)
            except (RivvenError, OSError) as error:
                problem = str(error)
            self._problems[ending.number] = problem
            if problem and delay == RETRY_SECONDS_MAX and problem != logged:
                logged = problem
                _log.error("the end of %s waits: %s", ending.realm, problem)
            if problem:
                await asyncio.sleep(delay)
                delay = min(1.5 * delay, RETRY_SECONDS_MAX)
        del self._problems[ending.number]
        kind = "namespace" if "/" in ending.realm else "tenant"
        details = {} if ending.order is None else {"certificate_id": ending.order.id}
        event = AuditEvent("cluster_change", "ended", f"{kind}:{ending.realm}", details=details)
        self._s.trail.record(by_operator(event, ending.realm))

    async def _run_deletion_steps(self, ending: Ending) -> str:
        """Does this node's pending deletion steps. Returns what is still awaited. Raises RivvenError."""
        metadata = self._s.metadata
        while ending.number in self._deletions.by_number and (
            self._deletions.deletions(ending, metadata.image)
            or self._deletions.lacks_order(ending, metadata.image)
        ):
            await metadata.submit(DeleteSomeTopics(ending.number))
        # Transactions go first, because an open one may hold offsets of a group.
        waits = [await self._clear_coordinators(ending, topic) for topic in reversed(COORDINATOR_TOPICS)]
        if problem := await self._destroy_keys(ending) or waits[0] or waits[1]:
            return problem
        await metadata.submit(FinishEnding(ending.number))
        return ""

    def _uncleared_partitions(self, ending: Ending, topic: str) -> list[int]:
        if ending.number not in self._deletions.by_number:
            return []
        return self._deletions.shards_left(ending.number, topic, self._s.metadata.image)

    async def _clear_coordinators(self, ending: Ending, topic: str) -> str:
        """Removes a deleted tenant's or namespace's state from the partitions of a coordinator topic that
        this node leads. Returns what is still awaited.
        """
        s, cleared = self._s, []
        for index in self._uncleared_partitions(ending, topic):
            with suppress(RivvenError):  # Another node leads the shard, or it is loading. Retried later.
                coordinator = s.groups if topic == GROUP_TOPIC else await s.transactions.coordinator()
                await coordinator.confirm(index, coordinator.moment())  # A stale leader may lack entries.
                await coordinator.clear(index, ending.prefixes)
                cleared.append(index)
        if cleared:
            await s.metadata.submit(ReportShards(ShardsCleared(ending.number, topic, tuple(cleared))))
        left = self._uncleared_partitions(ending, topic)
        return f"the coordinator of {topic}-{left[0]} has not deleted its part" if left else ""

    async def _destroy_keys(self, ending: Ending) -> str:
        """In an erasure, has the tenant's keys destroyed. Returns what is still awaited, or an empty
        string."""
        s, order = self._s, ending.order
        if order is None:
            return ""
        s.outgoing.require(Work.ERASURES)
        if isinstance(s.keys, KeyOperations):
            await s.keys.shredding.shred_tenant(order, order.id)
            return ""
        image = s.metadata.image
        if not image.nodes.by_id:
            return "this broker has no keys; see storage.encryption"
        orders = image.of(KeyOrders)
        if order.id not in orders.orders:
            return ""
        # A node that is down destroys its keys when it returns. Until then the certificate is pending.
        for member in orders.awaited(orders.orders[order.id], image.nodes):
            if node_of(member) in image.nodes.alive and member not in orders.parts[order.id]:
                return f"node {node_of(member)} has not destroyed its keys: see `rivven keys certificates`"
        return ""
