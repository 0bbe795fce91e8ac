"""The sessions of clients on all nodes. Each node knows only its own, so ids in a cluster are NODE/NUMBER."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.session import Session
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.admin import AdminApi


class LiveSessions:
    """Every method raises ClientFailed."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._down: list[int] = []
        self._missed: ClientFailed | None = None

    @cached_property
    def _urls(self) -> dict[str, str | None]:
        """The Admin API for each prefix of ids. None stands for the profile's."""
        found = self._session.admin.get("/v1/cluster")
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

    def _admin(self, prefix: str) -> AdminApi:
        url = self._urls.get(prefix, "")
        if url == "":
            raise ClientFailed("no such node with an Admin API runs", FailureKind.NOT_FOUND)
        return self._session.admin if url is None else self._session.admin_at(url)

    def fetch(self) -> list[dict[str, Any]]:
        """The sessions on the nodes that answer. `require_complete` reports the others."""
        found = []
        for prefix, url in self._urls.items():
            try:
                own = sorted(self._admin(prefix).listing("/v1/sessions"), key=lambda live: int(live["id"]))
            except ClientFailed as failure:
                if url is None:
                    raise
                reason = f"the sessions of node {prefix[:-1]} are missing: {failure.reason}"
                self._missed = ClientFailed(reason, FailureKind.UNREACHABLE)
            else:
                found += [live | {"id": prefix + live["id"]} for live in own]
        return found

    def report_gaps(self) -> None:
        """Like `require_complete`, but also warns of the nodes that were not asked."""
        for node in self._down:
            click.echo(
                f"rivven: node {node} counts as down and was not asked. If it is only cut off, it may have"
                " sessions: ask it with --admin-url.",
                err=True,
            )
        self.require_complete()

    def require_complete(self) -> None:
        if self._missed is not None:
            raise self._missed

    def end(self, session_id: str) -> None:
        from rivven_client.admin import path

        node, slash, number = session_id.rpartition("/")
        (self._admin(node + slash) if slash else self._session.admin).delete(path("sessions", number))
