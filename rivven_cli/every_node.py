"""Queries the Admin API of every node for node-local state, such as sessions and transactions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.admin.http import AdminApi
    from rivven_client.admin.nodes import NodeFinder
    from rivven_shared.admin_answers import ClusterInfo, NodeInfo, NodeUrl, NodeUrls


class EveryNode:
    """Asks the Admin API of all nodes for their local state. Every method raises ClientFailed.

    `noun` names that state in messages, in the plural, such as "sessions".
    """

    def __init__(self, session: CliSession, noun: str) -> None:
        self._noun = noun
        self._session = session
        self._asked = False
        self._missed: dict[int, ClientFailed] = {}

    @cached_property
    def _status_route(self) -> Callable[[AdminApi], ClusterInfo | NodeUrls]:
        """The route that lists the nodes: the operator's `/v1/cluster`, or for tenants `/v1/node-urls`."""
        return rest.node_urls if self._session.admin.find_realm() else rest.cluster_status

    @cached_property
    def _status(self) -> ClusterInfo | NodeUrls:
        return self._status_route(self._session.admin)

    def _other_node_urls(self, *states: str) -> dict[int, str]:
        """The advertised URLs of the nodes in these states, except the node that has listed them."""
        from rivven_client.admin.nodes import members

        return {
            key: node["admin"]
            for key, node in members(self._status).items()
            if node["state"] in states and key != self._status["node_id"]
        }

    @cached_property
    def _finder(self) -> NodeFinder:
        from rivven_client.admin.nodes import NodeFinder

        running = {self._status["node_id"], *self._other_node_urls("up", "silent")}
        return NodeFinder(self._session.admin, self._status, running, self._status_route)

    def _prefix(self, node: int) -> str:
        """What the ids of a node begin with in the output."""
        return f"{node}/" if self._finder.clustered else ""

    def _admin(self, prefix: str) -> AdminApi:
        for node, admin in self._finder.apis.items():
            if self._prefix(node) == prefix:
                return admin
        for node, failure in self._finder.missing.items():
            if self._prefix(node) == prefix:
                raise failure
        raise ClientFailed("the node is unknown or is not running", FailureKind.NOT_FOUND)

    def listings[Answer](self, call: rest.GetAll[Answer], **query: str) -> dict[str, list[Answer]]:
        """Returns the list that each node answers with, by the node's id prefix ("NODE/").

        Nodes that do not answer are left out, and `require_complete` reports them.
        """
        return self.answers(lambda admin: list(call(admin, query=query)))

    def answers[Answer](self, ask: Callable[[AdminApi], Answer]) -> dict[str, Answer]:
        """Calls `ask` on each node's Admin API, and returns the answers by the node's id prefix ("NODE/")."""
        found = {}
        self._missed |= self._finder.missing
        self._asked = True
        for node, admin in self._finder.apis.items():
            try:
                found[self._prefix(node)] = ask(admin)
            except ClientFailed as failure:
                if node == self._status["node_id"] and failure.code != FailureCode.WRONG_NODE:
                    raise  # It has just answered, so the request itself is refused.
                self._missed[node] = failure
        return found

    def report_missing_nodes(self) -> None:
        """Raises ClientFailed if any node is missing in the answers, also one that is down."""
        if not self._asked:
            return
        self._raise_for_missing_nodes(
            f"node {node} counts as down and was not asked. If it is only cut off, it may have"
            f" {self._noun}: ask it with --admin-url"
            for node in self._other_node_urls("down")
        )

    def require_complete(self) -> None:
        """Raises ClientFailed if a running node is missing in the answers."""
        self._raise_for_missing_nodes(())

    def _raise_for_missing_nodes(self, further: Iterable[str]) -> None:
        from rivven_client.admin.http import OTHER_NODE_HINT

        reasons = [
            f"the {self._noun} of node {node} are missing: {failure.reason}"
            for node, failure in sorted(self._missed.items())
        ]
        reasons += further
        if reasons:
            raise ClientFailed("; ".join(reasons), FailureKind.UNREACHABLE, hint=OTHER_NODE_HINT)

    def ask_responsible_node[Answer](self, ask: Callable[[AdminApi], Answer]) -> Answer:
        """Returns the answer of the one responsible node, such as a coordinator.

        The others refuse, so it does not matter to which node a URL leads.
        """
        admin = self._session.admin
        if not self._status.get("clustered"):
            return ask(admin)
        nodes: Sequence[NodeInfo | NodeUrl] = self._status["nodes"]
        own = [node["admin"] for node in nodes if node["id"] == self._status["node_id"]]
        urls = [admin.url, *self._other_node_urls("up", "silent").values(), *own, *admin.urls]
        reasons = []
        for url in dict.fromkeys(filter(None, urls)):
            try:
                return ask(admin.at(url))
            except ClientFailed as failure:
                if failure.kind in (FailureKind.DENIED, FailureKind.NOT_FOUND, FailureKind.EXISTS):
                    raise
                reasons.append(f"{url}: {failure.reason}")
        raise ClientFailed("; ".join(reasons), FailureKind.UNREACHABLE)
