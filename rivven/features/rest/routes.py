"""The three routes, with the right that each needs and the query that it takes.

The right is checked before the body is read. The Kafka requests that a handler makes pass the gate again, at
the partition's leader, which applies data rules and quotas.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple

from rivven.api.permissions import Permission, Reach
from rivven.features.rest import produce, read
from rivven.features.rest.answer import MEDIA_TYPE, Answer
from rivven.features.rest.request import RestRequest
from rivven.http.admin.lazy_mount import REST_ROOT
from rivven.http.admin.routes import AdminRequest, AnyRoute, Media, Method, Route
from rivven.types import Operation, ResourceType


class RestRoute(NamedTuple):
    """`row.path` begins with `REST_ROOT` on either port, so that metrics and logs have one name for it."""

    row: AnyRoute
    parameters: Collection[str]


def _route(
    method: Method, path: str, handler: Callable[[RestRequest], Awaitable[Answer]], *parameters: str
) -> RestRoute:
    def handle(call: AdminRequest[RestRequest]) -> Awaitable[Answer]:
        return handler(call.body)

    writes = method == "POST"
    right = Permission(Operation.WRITE if writes else Operation.READ, ResourceType.TOPIC, "{topic}")
    row = Route(
        method,
        REST_ROOT + path,
        Reach.DATA,
        right,
        handle,
        "",
        Media(MEDIA_TYPE),
        relayed=writes,
        in_realms=True,
    )
    return RestRoute(row, parameters)


ROUTES = (
    _route("POST", "/topics/{topic}", produce.post_batch, "partitioner"),
    _route("POST", "/topics/{topic}/records", produce.post_record, "key", "partitioner"),
    _route(
        "GET",
        "/topics/{topic}/records",
        read.get_records,
        "from",
        "cursor",
        "partition",
        "offset",
        "limit",
        "wait",
    ),
)
