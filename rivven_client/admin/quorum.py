"""Routes Kafka admin writes to a node that has a quorum.

librdkafka sends them to the controller that some node has named, and a node that is cut off names itself.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, NamedTuple

from rivven_client.connection import Connection, address_of
from rivven_client.failures import ClientFailed, FailureKind, NoQuorum, OutcomeUnknown

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

OPINION_SECONDS = 5.0
ATTEMPTS_MAX = 3
"""The most nodes to try for one write. Each may wait for an election before it refuses."""
REQUEST_S_MAX = 3600.0
"""The longest timeout that librdkafka takes for an admin request."""


class QuorumView(NamedTuple):
    """The cluster as one node sees it. `nodes` are the addresses of the live ones."""

    cluster_id: str
    controller: int
    nodes: dict[int, str]


def quorum_view_of(connection: Connection) -> QuorumView:
    described = connection.read(lambda admin: admin.describe_cluster())
    nodes = {node.id: address_of(node) for node in described.nodes}
    controller = described.controller.id if described.controller is not None else -1
    return QuorumView(str(described.cluster_id), controller, nodes)


def current_admin(connection: Connection) -> AdminClient:
    """Returns librdkafka's admin client, after reconnecting it if the other nodes no longer accept its
    controller.

    Such a node would answer from outdated metadata, and would hold a change until it times out.
    """
    if not connection.compared:
        view = quorum_view_of(connection)
        # With fewer nodes, the others are no majority.
        other = _view_from_other_node(connection, view, {view.controller}) if len(view.nodes) >= 3 else None
        if other is not None and view.controller not in other.nodes:
            connection.move(other.nodes[other.controller])
        connection.compared = True
    return connection.admin()


def send_admin_write(
    connection: Connection,
    ask: Callable[[AdminClient], Mapping[Any, Future[Any]]],
    about: str = "",
    *,
    extra_s: float = 0.0,
) -> list[Any]:
    """Sends an admin write and returns its results. Retries only if a node refused it without effect.

    `extra_s` is added to the timeout, for this client's own work on the request.
    """
    refused: list[int] = []
    while True:
        admin = current_admin(connection)  # Hold it: another thread may replace it, ending its futures.
        try:
            return _collect_results(connection, ask(admin).values(), about, extra_s)
        except NoQuorum as failure:
            try:
                view = quorum_view_of(connection)
            except ClientFailed:
                raise failure from None
            refused.append(view.controller)
            other = _view_from_other_node(connection, view, refused) if len(refused) < ATTEMPTS_MAX else None
            if other is None:
                raise
            connection.move(other.nodes[other.controller])


def timeout_options(connection: Connection) -> dict[str, Any]:
    """Returns timeout options with which a node reports a lost quorum before the client gives up."""
    seconds = min(connection.timeout_s, REQUEST_S_MAX)
    return {
        "operation_timeout": seconds - min(2.0, seconds / 4),
        "request_timeout": request_timeout(connection),
    }


def request_timeout(connection: Connection, extra_s: float = 0.0) -> float:
    """Returns librdkafka's timeout for a request. Ours comes first, because it can name the cause."""
    return min(connection.timeout_with(extra_s) + 1, REQUEST_S_MAX)


def _collect_results(
    connection: Connection, futures: Collection[Future[Any]], about: str, extra_s: float
) -> list[Any]:
    results, refusal = [], None
    for future in futures:
        try:
            results.append(connection.result(future, about, extra_s=extra_s))
        except NoQuorum as failure:
            refusal = failure
    if refusal is not None and results:
        raise OutcomeUnknown(
            f"only a part of the request was done: {refusal.reason}", FailureKind.UNREACHABLE
        )
    if refusal is not None:
        raise refusal
    return results


def _view_from_other_node(
    connection: Connection, view: QuorumView, shunned: Collection[int]
) -> QuorumView | None:
    """Returns the controller and the live nodes as any other node sees them, or None if no other node
    answers."""
    servers = ",".join(address for node, address in view.nodes.items() if node not in shunned)
    if not servers:
        return None
    profile = connection.profile.with_servers(servers)
    other = Connection(profile, min(OPINION_SECONDS, connection.timeout_s), connection.program)
    try:
        found = quorum_view_of(other)
    except ClientFailed:
        return None
    finally:
        other.close()
    return found if found.cluster_id == view.cluster_id and found.controller in found.nodes else None
