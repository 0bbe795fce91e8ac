"""Routes about the transactions that this node coordinates."""

from __future__ import annotations

import asyncio
import heapq
from dataclasses import replace
from functools import partial

from pydantic import BaseModel, Field

from rivven.api.name_authorization import NAMES_AT_ONCE
from rivven.api.name_filters import visible_names
from rivven.api.permissions import Filter, Permission, Reach
from rivven.core.time_slices import current_time_slice
from rivven.http.admin.pagination import KEY_LENGTH_MAX, Listing, PageQuery, page
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Handler, Input, Route
from rivven.transactions.machine import TransactionRefused
from rivven.transactions.service import Transactions
from rivven.transactions.state import (
    AbortTransaction,
    DeleteId,
    DescribeTransaction,
    StoredTransaction,
    TransactionCommand,
    by_topic,
)
from rivven.types import Operation, ResourceType

DELETED_MAX = 10_000
"""The most transactional ids that one request deletes, which takes a second or two."""

DELETED_AT_ONCE = 100

_KIND = ResourceType.TRANSACTIONAL_ID


class TransactionInfo(BaseModel):
    """A transactional id and its latest transaction."""

    id: str
    state: str = Field(
        description="Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit or CompleteAbort."
    )
    producer_id: int
    producer_epoch: int
    timeout_ms: int
    open_for_ms: int | None = Field(description="Null if no transaction is open.")


class TransactionDetails(TransactionInfo):
    """A transactional id and its latest transaction, with the partitions of an open transaction."""

    partitions: dict[str, list[int]] = Field(description="By topic; only those that the caller may describe.")


class TransactionQuery(PageQuery):
    all: bool = Field(default=False, description="Also the ids without an open transaction.")


class IdsToDelete(Input):
    """Selects the transactional ids to delete. Those with an open transaction are never deleted."""

    prefix: str = Field(max_length=KEY_LENGTH_MAX, description="How they begin; empty for all.")
    unused_ms: int = Field(default=0, ge=0, description="Only those that have not changed for this long.")
    dry_run: bool = Field(default=False, description="Only count them.")


class DeletedIds(BaseModel):
    deleted: int
    kept: int = Field(description="Ids with the prefix that are in use; complete once `more` is false.")
    more: bool = Field(description="Whether to repeat the request for further ids.")


async def _own_transactions(transactions: Transactions, call: AdminRequest) -> list[StoredTransaction]:
    found = await transactions.list_transactions(call.prefix)
    return found if call.translation is None else [each for each in found if call.owns(each.transactional_id)]


def _local_id(call: AdminRequest, known: StoredTransaction) -> str:
    return call.local(known.transactional_id)


async def _delete_many(transactions: Transactions, call: AdminRequest[IdsToDelete]) -> DeletedIds:
    wanted, result = call.body, DeletedIds(deleted=0, kept=0, more=False)

    async def delete(known: StoredTransaction) -> bool:
        if known.open or (wanted.unused_ms and call.now_ms - known.updated_ms < wanted.unused_ms):
            return False
        try:
            if not wanted.dry_run:
                await transactions.submit(DeleteId(known.transactional_id, wanted.unused_ms))
        except TransactionRefused:  # The producer has just used the id.
            return False
        return True

    call.access.filter(Operation.WRITE, _KIND, ())  # The gate needs a check even with no ids.
    async for some in current_time_slice().slices(
        await _own_transactions(transactions, call), DELETED_AT_ONCE
    ):
        if result.deleted >= DELETED_MAX and not wanted.dry_run:
            result.more = True
            break
        found = {
            each.transactional_id: each for each in some if _local_id(call, each).startswith(wanted.prefix)
        }
        allowed = call.access.filter(Operation.WRITE, _KIND, found)
        outcomes = await asyncio.gather(*(delete(found[name]) for name in allowed))
        result.deleted += sum(outcomes)
        result.kept += len(outcomes) - sum(outcomes)
    return result


def routes(transactions: Transactions) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, TransactionQuery]) -> Listing[TransactionInfo]:
        query, first, local = call.query, list[StoredTransaction](), partial(_local_id, call)
        call.access.filter(Operation.DESCRIBE, _KIND, ())  # The gate needs a check even with no ids.
        async for some in current_time_slice().slices(
            await _own_transactions(transactions, call), NAMES_AT_ONCE
        ):
            wanted = {
                each.transactional_id: each
                for each in some
                if (query.all or each.open) and local(each) > query.after
            }
            first += [wanted[name] for name in call.access.filter(Operation.DESCRIBE, _KIND, wanted)]
            if len(first) > 2 * query.limit:
                first = heapq.nsmallest(query.limit + 1, first, key=local)
        return page(first, local, partial(_transaction_info, call), query)

    async def submit[Reply](command: TransactionCommand[Reply]) -> Reply:
        if not transactions.in_use:
            raise not_found("there is no such transactional id")
        return await transactions.submit(command)

    async def describe(call: AdminRequest) -> TransactionDetails:
        known = await submit(DescribeTransaction(call.stored(call.path["id"])))
        topics = by_topic(known.partitions)
        visible = await visible_names(call.access, Operation.DESCRIBE, ResourceType.TOPIC, topics)
        partitions = {call.local(name): topics[name] for name in sorted(visible)}
        return TransactionDetails(**dict(_transaction_info(call, known)), partitions=partitions)

    async def abort(call: AdminRequest) -> None:
        await submit(AbortTransaction(call.stored(call.path["id"])))

    async def delete(call: AdminRequest) -> None:
        await submit(DeleteId(call.stored(call.path["id"])))

    rows = _build_routes(listing, describe, abort, delete, partial(_delete_many, transactions))
    return [replace(row, in_realms=True) for row in rows]


def _build_routes(
    listing: Handler[object, TransactionQuery],
    describe: Handler[object, object],
    abort: Handler[object, object],
    delete: Handler[object, object],
    many: Handler[IdsToDelete, object],
) -> list[AnyRoute]:
    return [
        Route(
            "GET",
            "/v1/transactions",
            Reach.DATA,
            Filter("describe on each transactional id"),
            listing,
            "The open transactions that this node coordinates",
            Listing[TransactionInfo],
            query=TransactionQuery,
        ),
        Route(
            "GET",
            "/v1/transactions/{id}",
            Reach.DATA,
            Permission(Operation.DESCRIBE, _KIND, "{id}"),
            describe,
            "A transactional id; only its coordinator responds",
            TransactionDetails,
        ),
        Route(
            "POST",
            "/v1/transactions/{id}/abort",
            Reach.DATA,
            Permission(Operation.WRITE, _KIND, "{id}"),
            abort,
            "Abort an ongoing transaction at its coordinator, and fence its producer",
            status=204,
            audited="records_delete",
            target="transactional-id:{id}",
        ),
        Route(
            "DELETE",
            "/v1/transactions/{id}",
            Reach.DATA,
            Permission(Operation.WRITE, _KIND, "{id}"),
            delete,
            "Delete a transactional id at its coordinator; refused while its transaction is open",
            status=204,
            audited="records_delete",
            target="transactional-id:{id}",
        ),
        Route(
            "POST",
            "/v1/transaction-deletions",
            Reach.DATA,
            Filter("write on each transactional id"),
            many,
            "Delete the transactional ids with a prefix that this node coordinates",
            DeletedIds,
            request=IdsToDelete,
            audited="records_delete",
            names=lambda call: f"transactional-id:{call.body.prefix}*",
            facts=lambda call: {"unused_ms": call.body.unused_ms, "dry_run": call.body.dry_run},
        ),
    ]


def _transaction_info(call: AdminRequest, known: StoredTransaction) -> TransactionInfo:
    return TransactionInfo(
        id=_local_id(call, known),
        state=known.state.value,
        producer_id=known.producer.id,
        producer_epoch=known.producer.epoch,
        timeout_ms=known.timeout_ms,
        open_for_ms=max(0, call.now_ms - known.started_ms) if known.open else None,
    )
