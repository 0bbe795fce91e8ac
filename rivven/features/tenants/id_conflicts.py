"""Finds group and transactional ids that look like a namespace's stored ids. They block the first tenant."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from rivven.app.services import Services
from rivven.errors import RivvenError
from rivven.http.admin.services import AdminServices
from rivven.http.relay.console_node_calls import ListIdsLikeStoredNames
from rivven.protocol.namespaces import resembles_prefixed_name

LOADING_TRIES = 50


async def find_on_all_nodes(services: AdminServices) -> list[str]:
    """Returns the conflicting ids that the nodes report. Raises RivvenError if a live node cannot answer."""
    relay = services.nodes()
    nodes = services.metadata.image.nodes.alive | {relay.node_id}
    answers = await asyncio.gather(*(relay.ask(node, ListIdsLikeStoredNames()) for node in nodes))
    return [name for answer in answers for name in answer]


async def find_on_this_node(s: Services) -> list[str]:
    """Returns this node's first few conflicting ids. Retries, since coordinators load after a start."""
    for _ in range(LOADING_TRIES):
        with suppress(RivvenError):
            return await _conflicting_ids(s)
        await asyncio.sleep(0.1)
    return await _conflicting_ids(s)


async def _conflicting_ids(s: Services) -> list[str]:
    groups = [each.group_id for each in await s.groups.list_groups()]
    ids = [each.transactional_id for each in await s.transactions.list_transactions()]
    found = [f"group {name}" for name in groups if resembles_prefixed_name(name)]
    return (found + [f"transactional id {name}" for name in ids if resembles_prefixed_name(name)])[:10]
