"""The first step of a node's stop: transactional producers learn their groups' new coordinator.

librdkafka caches the coordinator for `send_offsets_to_transaction`. If that node vanishes from the list of
brokers while it is cached, the call hangs, also after the node is back (librdkafka's issues 5456 and 5511).
Only the answer NOT_COORDINATOR clears the cache. So a node that has such producers gives its groups away
first, and stays listed until each has had that answer. A node without any stops at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from rivven.api.connection_session import Session

if TYPE_CHECKING:
    from rivven.cluster.membership.service import NodeMembership
    from rivven.server.listener import Listener

BUSY_SECONDS = 30.0
"""A producer is waited for if it has committed offsets within this time. Others are unlikely to come soon."""
WAIT_SECONDS = 5.0
"""The longest delay of a stop."""
POLL_SECONDS = 0.05


async def hand_over_groups(membership: NodeMembership, listeners: Sequence[Listener], seconds: float) -> None:
    """Returns once no busy producer takes this node for its coordinator, or after at most `seconds`."""

    def has_busy_producers() -> bool:
        now = asyncio.get_running_loop().time()
        return any(_is_busy(each.session, now) for listener in listeners for each in listener.connections)

    if not has_busy_producers() or not await membership.hand_over_groups():
        return
    with suppress(TimeoutError):
        async with asyncio.timeout(min(seconds, WAIT_SECONDS)):
            while has_busy_producers():  # noqa: ASYNC110 - closed connections and old commits send no signal
                await asyncio.sleep(POLL_SECONDS)


def _is_busy(session: Session, now: float) -> bool:
    committed_at = session.offsets_committed_at
    return committed_at is not None and now - committed_at < BUSY_SECONDS
