"""The HTTP routes of erasure. `features.erasure.service` does the work, and is imported at first use."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

from rivven.api.permissions import Filter, Reach, Self_
from rivven.audit.events import Fact
from rivven.features.erasure.models import (
    CancelRequest,
    ErasureKey,
    ErasureRecords,
    ErasureRequest,
    OrderInfo,
    SearchedTopics,
)
from rivven.http.admin.pagination import Listing, PageQuery
from rivven.http.admin.routes import AdminRequest, AnyRoute, Media, Route

if TYPE_CHECKING:
    from rivven.features.erasure.service import ErasureService


def _audit_details(call: AdminRequest[SearchedTopics]) -> Mapping[str, Fact]:
    return {"topics": [topic.topic for topic in call.body.topics], "records": call.body.records}


def routes(service: Callable[[], ErasureService]) -> list[AnyRoute]:
    one, sees = "/v1/erasures/{id}", Filter("describe or erase on each of its topics")
    sees_one = Filter("describe or erase on one of its topics; the others are left out")
    read = partial(Route, "GET", in_realms=True)
    change = partial(Route, "POST", audited="records_delete", has_dry_run=True, in_realms=True)
    return [
        change(
            *("/v1/erasures", Reach.DATA, Filter("erase on each topic"), lambda call: service().order(call)),
            "Order the erasure of records, which begins after a wait",
            OrderInfo,
            ErasureRequest,
            action="erase",
            names=lambda call: f"erasure:{call.body.id}",
            facts=lambda call: {**_audit_details(call), "ticket": call.body.ticket, **call.outcome},
        ),
        read(
            *("/v1/erasures", Reach.DATA, sees_one, lambda call: service().listing(call)),
            "The erasure orders, oldest first",
            Listing[OrderInfo],
            query=PageQuery,
        ),
        read(one, Reach.DATA, sees_one, lambda call: service().info(call), "An order's progress", OrderInfo),
        read(
            *(f"{one}/records", Reach.DATA, sees, lambda call: service().records(call)),
            "The offsets that an order lists",
            ErasureRecords,
        ),
        change(
            *(f"{one}/cancel", Reach.DATA, Filter("erase or alter-configs on one of its topics")),
            lambda call: service().cancel(call),
            "Cancel an erasure order that has not started",
            OrderInfo,
            CancelRequest,
            action="erase_cancel",
            target="erasure:{id}",
            facts=lambda call: {"abandon": call.body.abandon},
        ),
        change(
            *(f"{one}/tombstones", Reach.DATA, Filter("erase on each of its compacted topics")),
            lambda call: service().tombstones(call),
            "Note the tombstones that were written for an order, after its wait",
            OrderInfo,
            SearchedTopics,
            action="erase_tombstones",
            target="erasure:{id}",
            facts=_audit_details,
        ),
        read(
            *(f"{one}/certificate", Reach.DATA, sees, lambda call: service().certificate(call)),
            "The signed certificate of a complete order",
            Media("application/json"),
        ),
        read(
            *("/v1/erasure-key", Reach.DATA, Self_("the key is public"), lambda _call: service().key()),
            "The public key that verifies the certificates of erasure orders",
            ErasureKey,
        ),
    ]
