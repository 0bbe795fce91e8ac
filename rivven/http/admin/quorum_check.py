"""Refuses Admin API requests on a node that is cut off from the metadata quorum, or is not the one meant.

A cut-off node may have missed any change, including revocations.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven.api.permissions import Open
from rivven.errors import ErrorCode
from rivven.http.admin.problem_details import Problem, ProblemCode
from rivven.http.admin.routes import AnyRoute

if TYPE_CHECKING:
    from rivven.cluster.peer_interfaces import Membership

QUORUM_HEADER = "rivven-quorum"
"""With the value `required`, this header makes a cut-off node answer 503, so the caller tries another."""
NODE_HEADER = "rivven-node"
"""The id of the node that a request is meant for. A load balancer may lead it to another."""
UNHEARD_HEADER = "rivven-unheard-nodes"
UNHEARD_FIELD = "unheard_nodes"

_FOR_DIAGNOSIS = frozenset({"/metrics", "/v1/cluster", "/v1/metadata", "/v1/metadata/changes"})
"""The routes that a node still serves, beside the probes, after isolation has stopped it."""


class Isolation:
    """Refuses requests on a node without a quorum. `stops` is ``cluster.isolated: stop``."""

    def __init__(self, membership: Membership | None = None, *, stops: bool = False) -> None:
        self._membership = membership
        self._stops = stops

    def check(self, route: AnyRoute | None = None) -> None:
        """Raises the 503 problem if this node has stopped serving the route. None stands for the console."""
        if not (self._stops and self._membership is not None and self._membership.isolated):
            return
        if route is None or not _is_diagnostic_route(route):
            raise _unavailable_problem(
                f"node {self._membership.node_id} has no quorum, and serves nobody until it has one"
                " (cluster.isolated: stop)"
            )

    def require_quorum(self) -> None:
        """Raises the 503 problem at once if this node is cut off, instead of waiting for an election."""
        if self._membership is not None and self._membership.cut_off:
            raise _unavailable_problem(
                f"node {self._membership.node_id} has no quorum, and may have missed changes"
            )

    def require_node(self, meant: str | None) -> None:
        """Raises the 421 problem if a request names another node of the cluster."""
        if meant is None or self._membership is None:
            return
        if meant != str(self._membership.node_id):
            raise Problem(421, "this request is meant for another node", code=ProblemCode.WRONG_NODE)

    async def unconfirmed_nodes(self) -> list[int]:
        return [] if self._membership is None else await self._membership.unheard()


def _unavailable_problem(reason: str) -> Problem:
    return Problem(503, f"{reason}; ask another node", error=ErrorCode.NOT_CONTROLLER.name)


def _is_diagnostic_route(route: AnyRoute) -> bool:
    """Whether a node that isolation has stopped still serves the route.

    Tenants' routes are excluded even if they need no permission, as they could accept revoked credentials.
    """
    if isinstance(route.permission, Open):
        return "tenant" not in route.parameters
    return route.method == "GET" and route.path in _FOR_DIAGNOSIS
