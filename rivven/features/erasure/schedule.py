"""Starts each erasure order when its wait is over, and reports its changes of state in the log and the audit
trail.

A node cannot tell an outage from a restore of an older backup, which brings back orders that were cancelled
since. Their wait is over by then. So after its own start a controller holds all orders for a while, in which
they can be cancelled again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from rivven.audit.events import FAILURE, SUCCESS, AuditEvent, by_operator, timestamp
from rivven.clock import Clock
from rivven.cluster.metadata.erasure_orders import ErasureOrder, ErasureOrders, ErasureStatus, StartErasure
from rivven.cluster.metadata.erasure_rules import blocking_topics, must_queue
from rivven.cluster.metadata.service import MetadataService
from rivven.core.time_slices import iterate_with_pauses
from rivven.core.timestamp_ages import Ages
from rivven.errors import RivvenError
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix

WAIT_SETTING = "erasure.wait.ms"
POLL_SECONDS = 0.5
HOLD_MS_MAX = 3_600_000
"""How long a controller holds an order after its own start, unless the order's whole wait is shorter."""

_log = logging.getLogger("rivven.erasure")


class ErasureSchedule:
    """Starts the erasure orders whose wait is over. It runs on every node's event loop, but acts only on the
    controller (`in_charge`).
    """

    def __init__(
        self,
        metadata: MetadataService,
        clock: Clock,
        in_charge: Callable[[], bool],
        record: Callable[[AuditEvent], object],
        started_at: float,
    ) -> None:
        self._metadata = metadata
        self._clock = clock
        self._in_charge = in_charge
        self._record = record
        self._ages = Ages(clock)
        self._started_at = started_at
        """When this node started, on the monotonic clock."""
        self._announced: set[str] = set()
        """The waiting orders that the log has named."""
        self._warned: set[str] = set()
        """The orders whose hold the log has named."""

    def held_for_ms(self, order: ErasureOrder) -> int:
        """Returns how much longer this node holds the order because of its own start. Only the controller
        holds orders.
        """
        if not self._in_charge():
            return 0
        running_ms = round(1000 * (self._clock.monotonic() - self._started_at))
        return max(0, min(order.wait_ms, HOLD_MS_MAX) - running_ms)

    def announce(self, events: tuple[Any, ...]) -> None:
        """Logs and audits the changes of orders among a metadata commit's events. Call it with every
        commit.
        """
        family = self._metadata.image.of(ErasureOrders)
        for event in events:
            # An order is written again with each new caveat and with its tombstones, and a running one's
            # status with a failure.
            if isinstance(event, ErasureStatus) and event.key in family.orders:
                self._announced.discard(event.key)
                if not (event.open and event.failure):
                    self._report_state_change(family.orders[event.key], event)
            elif isinstance(event, ErasureOrder) and family.status.get(event.key) == ErasureStatus(event.key):
                if event.key not in self._announced:
                    self._report_state_change(event, family.status[event.key])
                self._announced.add(event.key)

    def _report_state_change(self, order: ErasureOrder, status: ErasureStatus) -> None:
        names = [topic.name for topic in order.topics]
        if status.state == "waiting":
            _log.warning(
                "%r has ordered erasure %s in %s; it can be cancelled until %s",
                *(order.holder, order.id, ", ".join(names), timestamp(order.requested_ms + order.wait_ms)),
            )
            return
        _log.info("erasure %s is %s%s", order.id, status.state, status.failure and f": {status.failure!r}")
        if self._in_charge() and status.state != "cancelled":  # The route has recorded a cancellation.
            event = AuditEvent(
                "records_delete",
                "erase_start" if status.open else "erase_end",
                f"erasure:{order.id}",
                FAILURE if status.state == "failed" else SUCCESS,
                reason=status.failure,
                details={
                    "topics": list(map(strip_namespace_prefix, names)),
                    "digest": order.digest,
                    "ticket": order.ticket,
                },
            )
            self._record(by_operator(event, realm) if (realm := realm_of(order.prefix)) else event)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(POLL_SECONDS)
            image = self._metadata.image
            waiting = image.of(ErasureOrders).in_state("waiting")
            # Every node watches the ages, because any may become the controller.
            ages = self._ages.of((order.requested_ms for order in waiting), self._clock.expiry_ms())
            # One node with a mistyped setting must not be enough to shorten the wait.
            own_ms = self._metadata.broker_number(WAIT_SETTING)
            due = []
            async for order in iterate_with_pauses(waiting if self._in_charge() else (), 16):
                if ages[order.requested_ms] < max(order.wait_ms, own_ms) or blocking_topics(order, image):
                    continue
                if self.held_for_ms(order):
                    self._warn_of_hold(order)
                elif not must_queue(order, image, self._clock.expiry_ms()):
                    due.append(StartErasure(order.key))
            with suppress(RivvenError):  # One commit starts them all, so that they share their rewrites.
                await self._metadata.submit_all(due)

    def _warn_of_hold(self, order: ErasureOrder) -> None:
        if order.key not in self._warned:
            self._warned.add(order.key)
            _log.warning(
                "the wait of erasure %s is over, but this node has just started, so the order is held for"
                " %d s; if it was cancelled after the backup that was restored here, cancel it again",
                *(order.id, self.held_for_ms(order) // 1000),
            )
