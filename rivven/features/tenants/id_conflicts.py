"""Finds group and transactional ids that look like a namespace's stored ids. They block the first tenant."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from rivven.app.services import Services
from rivven.cluster.questions import Question
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.services import AdminServices
from rivven.protocol.namespaces import resembles_prefixed_name

LOADING_TRIES = 50


class ListIdsLikeStoredNames(Question[list[str]], tag="stored-names"):
    """Lists existing ids that look like a tenant's stored names. It is sent before the first tenant is
    created, and so only to nodes that support tenants.
    """


async def find_on_all_nodes(services: AdminServices) -> list[str]:
    """Returns the conflicting ids that the nodes report. Raises RivvenError if a live node cannot answer."""
    replies = await services.questions.ask_all(ListIdsLikeStoredNames())
    for absence in replies.missing.values():
        if absence.cause != "down":
            raise RivvenError(absence.reason, ErrorCode.BROKER_NOT_AVAILABLE)
    return [name for answer in replies.answers.values() for name in answer]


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
