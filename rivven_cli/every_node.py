"""Queries the Admin API of every node for node-local state, such as sessions and transactions."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.session import CliSession
from rivven_client import rest
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.admin import AdminApi


class EveryNode:
    """Asks the Admin API of all nodes for their local state. Every method raises ClientFailed.

    `noun` names that state in messages, in the plural, such as "sessions".
    """

    def __init__(self, session: CliSession, noun: str) -> None:
        self._noun = noun
        self._session = session
        self._down: list[int] = []
        self._own_url = ""
        self._missed: ClientFailed | None = None

    @cached_property
    def _urls(self) -> dict[str, str | None]:
        """Each node's Admin API URL, by the prefix ("NODE/" in a cluster) that the node's ids get in the
        output.

        None means the profile's own URL.
        """
        found = self._nodes()
        self._own_url = self._session.admin.url  # Pin the URL: the profile's client may fail over later.
        if not found.get("clustered"):
            return {"": None}
        self._down = [
            node["id"]
            for node in found["nodes"]
            if node["state"] == "down" and node["id"] != found["node_id"]
        ]
        running = {
            f"{node['id']}/": node["admin"] for node in found["nodes"] if node["state"] in ("up", "silent")
        }
        return running | {f"{found['node_id']}/": None}

    def _nodes(self) -> Any:
        """Returns the nodes from the operator's `/v1/cluster`, or for tenants the newer `/v1/node-urls`."""
        admin = self._session.admin
        of_a_tenant = admin.realm or "tenant" in rest.whoami(admin)
        return rest.node_urls(admin) if of_a_tenant else rest.cluster_status(admin)

    def _admin(self, prefix: str) -> AdminApi:
        url = self._urls.get(prefix, "")
        if url == "":
            raise ClientFailed(
                "the node is unknown, is not running or has no Admin API", FailureKind.NOT_FOUND
            )
        return self._session.admin.at(url or self._own_url)

    def listings(self, call: rest.GetAll[()], **query: str) -> dict[str, list[dict[str, Any]]]:
        """Returns the list that each node answers with, by the node's id prefix ("NODE/").

        Nodes that do not answer are left out, and `require_complete` reports them.
        """
        return self.answers(lambda admin: list(call(admin, query=query)))

    def answers(self, ask: Callable[[AdminApi], Any]) -> dict[str, Any]:
        """Calls `ask` on each node's Admin API, and returns the answers by the node's id prefix ("NODE/")."""
        found = {}
        for prefix, url in self._urls.items():
            try:
                found[prefix] = ask(self._admin(prefix))
            except ClientFailed as failure:
                if url is None:
                    raise
                from rivven_client.nodes import OTHER_NODE_HINT

                reason = f"the {self._noun} of node {prefix[:-1]} are missing: {failure.reason}"
                self._missed = ClientFailed(reason, FailureKind.UNREACHABLE, hint=OTHER_NODE_HINT)
        return found

    def report_gaps(self) -> None:
        """Warns of the nodes that are down and were not asked, and raises ClientFailed if another did not
        answer.
        """
        for node in self._down:
            click.echo(
                f"rivven: node {node} counts as down and was not asked. If it is only cut off, it may have"
                f" {self._noun}: ask it with --admin-url.",
                err=True,
            )
        self.require_complete()

    def require_complete(self) -> None:
        if self._missed is not None:
            raise self._missed

    def at_owner(self, ask: Callable[[AdminApi], Any]) -> Any:
        """Returns the answer of the one responsible node, such as a coordinator; the others refuse."""
        reasons = []
        for prefix in self._urls:
            try:
                if self._urls[prefix] != "":
                    return ask(self._admin(prefix))
            except ClientFailed as failure:
                if not prefix or failure.kind in (
                    FailureKind.DENIED,
                    FailureKind.NOT_FOUND,
                    FailureKind.EXISTS,
                ):
                    raise
                reasons.append(f"node {prefix[:-1]}: {failure.reason}")
        raise ClientFailed("; ".join(reasons), FailureKind.UNREACHABLE)
