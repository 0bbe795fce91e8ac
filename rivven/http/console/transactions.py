"""The console's routes about the transactions of all coordinators. An id is never part of a path."""

from __future__ import annotations

from operator import itemgetter
from typing import Any

from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata.topic_names import TRANSACTION_TOPIC
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.relay.in_process_client import InProcessClient, raise_on_error
from rivven.http.views.responses import ListQuery, Name, answer, paginate
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.shards.sharding import shard_of
from rivven.transactions.service import AbortOngoing
from rivven.types import Operation, ResourceType

_KIND = ResourceType.TRANSACTIONAL_ID
_OPEN = ["Ongoing", "PrepareCommit", "PrepareAbort"]


class TransactionsQuery(ListQuery):
    all: bool = False


class OneTransaction(Input):
    id: Name


class TransactionRoutes:
    def __init__(self, kafka: InProcessClient) -> None:
        self._kafka = kafka
        self._questions = kafka.questions

    async def listing(self, call: AdminRequest[object, TransactionsQuery]) -> Raw:
        coordinator_of: dict[str, int] = {}
        described: dict[str, Any] = {}

        async def list_ids(node: int) -> None:
            request = m.ListTransactionsRequest(state_filters=[] if call.query.all else _OPEN)
            response = raise_on_error(await self._kafka.send(call, ApiKey.LIST_TRANSACTIONS, request, node))
            coordinator_of.update((each.transactional_id, node) for each in response.transaction_states)

        async def describe(node: int) -> None:
            request = m.DescribeTransactionsRequest(
                transactional_ids=[name for name, at in ids if at == node]
            )
            response = await self._kafka.send(call, ApiKey.DESCRIBE_TRANSACTIONS, request, node)
            described.update((each.transactional_id, each) for each in response.transaction_states)

        listed = await self._questions.gather(list_ids, self._coordinators())
        ids, position = await paginate(coordinator_of.items(), itemgetter(0), call.query)
        detailed = await self._questions.gather(describe, {node for _, node in ids})
        writable = call.access.filter(Operation.WRITE, _KIND, [call.stored(name) for name, _ in ids])
        items = [
            _transaction_info(call, found) | {"coordinator": node, "may_abort": call.stored(name) in writable}
            for name, node in ids
            if (found := described.get(name)) and not found.error_code
        ]
        return answer(items=items, incomplete=bool(listed.missing or detailed.missing), **position)

    async def abort(self, call: AdminRequest[OneTransaction]) -> None:
        stored = call.stored(call.body.id)
        call.require(Operation.WRITE, _KIND, stored)
        if not (nodes := self._coordinators()):
            raise not_found("there is no such transactional id")
        await self._questions.ask(nodes[shard_of(stored, len(nodes))], AbortOngoing(stored))

    def _coordinators(self) -> list[int]:
        """Returns the leader of each partition of the transaction topic; empty until that topic exists."""
        topic = self._kafka.metadata.image.topics.get(TRANSACTION_TOPIC)
        return [] if topic is None else [row.leader for row in topic.rows] or [self._questions.node_id]


def _transaction_info(call: AdminRequest, found: Any) -> dict[str, Any]:
    is_open = found.transaction_state in _OPEN
    return {
        "id": found.transactional_id,
        "state": found.transaction_state,
        "producer_id": found.producer_id,
        "producer_epoch": found.producer_epoch,
        "timeout_ms": found.transaction_timeout_ms,
        "open_for_ms": max(0, call.now_ms - found.transaction_start_time_ms) if is_open else None,
        "topics": [{"name": each.topic, "partitions": len(each.partitions)} for each in found.topics],
    }


def routes(kafka: InProcessClient) -> list[AnyRoute]:
    on = TransactionRoutes(kafka)
    return [
        Route(
            "GET",
            "/transactions",
            Reach.DATA,
            Filter(),
            on.listing,
            "Transactions",
            JSON,
            query=TransactionsQuery,
        ),
        Route(
            "POST",
            "/transactions/abort",
            Reach.DATA,
            Filter("write on the transactional id"),
            on.abort,
            "Abort an ongoing transaction, and fence its producer",
            request=OneTransaction,
            status=204,
            audited="records_delete",
            names=lambda call: f"transactional-id:{call.body.id}",
            facts=lambda _call: {},
        ),
    ]
