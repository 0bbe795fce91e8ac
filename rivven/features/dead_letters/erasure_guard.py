"""Keeps dead letters from copying the records that an erasure order lists.

The letter of a *listed* record is written at once, so no queue stalls, but without the record's key, value
and cause. It still names the record's offset. If the order is cancelled, a redrive reads the record there.

An order and a letter can cross, because one goes to the metadata and the other to a topic:

| the letter is committed                  | what covers it                                       |
|------------------------------------------|------------------------------------------------------|
| before the order                         | the client, which looks for new letters as it orders |
| after the order, and was built after it  | `listed`, which first catches up with the metadata   |
| after the order, but was built before it | `check_written`, which fails the order               |

A new coordinator needs no state for this. Only the last case can go unnoticed: if the coordinator dies, or
loses the controller, between that letter and the check.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress

from rivven.cluster.metadata.erasure_lookup import may_be_listed, orders_listing
from rivven.cluster.metadata.erasure_orders import ErasureReport, ReportErasure
from rivven.cluster.metadata.read_barrier import CatchUp
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.namespaces import prefix_of, strip_namespace_prefix

_log = logging.getLogger("rivven.coordinator")

CATCH_UP_SECONDS = 5.0


class ErasureGuard:
    """Compares the records that dead letters copy with the erasure orders. All groups of a node share one."""

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata
        self._news = CatchUp(metadata)

    async def listed(self, source: Topic, partition: int, offsets: Sequence[int]) -> set[int]:
        """Returns those of a partition's ascending `offsets` that must not be copied. Raises RivvenError."""
        await self._catch_up(source)
        orders = orders_listing(self._metadata.image, source.topic_id, partition, offsets)
        return {offset for each in orders for offset in each.offsets}

    async def check_written(self, source: Topic, partition: int, copied: Sequence[int], target: str) -> None:
        """Fails each open order that lists one of the `copied` offsets, whose letters may now be in the
        topic `target`. Such an order would otherwise be certified although a copy is left.
        """
        if not copied:
            return
        with suppress(RivvenError):  # Without a controller, the orders that this node knows must do.
            await self._catch_up(source)
        metadata = self._metadata
        for order, _, offsets in list(orders_listing(metadata.image, source.topic_id, partition, copied)):
            failure = (
                f"a dead letter in {strip_namespace_prefix(target)} may have copied offset {min(offsets)} of"
                f" {strip_namespace_prefix(source.name)}-{partition}"
                " while the order was being placed; search again"
            )
            _log.warning("erasure %s: %s", order.id, failure)
            # No order covers an importer's topics, and an importer must not be able to stop an erasure.
            if order.prefix == prefix_of(target):
                report = ErasureReport(order.key, metadata.node_id, layout="", failure=failure)
                await metadata.submit(ReportErasure((report,)))

    async def _catch_up(self, source: Topic) -> None:
        """Learns of all orders that are placed by now. Topics that allow no erasure are spared the wait."""
        image = self._metadata.image
        if not may_be_listed(image, image.topics_by_id.get(source.topic_id, source)):
            return
        try:
            await self._news.wait(CATCH_UP_SECONDS)
        except TimeoutError:
            reason = "the controller does not say whether an erasure order lists the failed records"
            raise RivvenError(reason, ErrorCode.REQUEST_TIMED_OUT) from None
