"""The audit trails of running nodes, through their Admin APIs. Every function raises ClientFailed."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from rivven.text import cell
from rivven_cli.audit.follow import FOLLOW_SECONDS
from rivven_cli.exits import Exit
from rivven_cli.output import show_one, show_rows, warn
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.admin.http import AdminApi
    from rivven_client.admin.nodes import NodeFinder
    from rivven_client.audit.search import AuditSearch
    from rivven_shared.admin_answers import Verification

REFRESH_NODES_SECONDS = 15.0
"""How often --follow checks for nodes that have joined or returned."""
VERIFY_SECONDS = 120.0


class RemoteSearch(NamedTuple):
    """A search in the audit logs of running nodes, for the newest `limit` events that meet the conditions."""

    conditions: dict[str, str]
    limit: int
    follow: bool = False
    says_more: bool = False
    """Whether to tell the user that older audit events match too. `rivven audit tail` does not."""

    @property
    def query(self) -> dict[str, str]:
        return {"type" if name == "event_type" else name: value for name, value in self.conditions.items()}

    def warn_if_truncated(self) -> None:
        if self.says_more:
            warn(f"only the newest {self.limit} are shown, and older ones may match too; see --limit")


def remote_events(
    session: CliSession, only: tuple[int, ...], asked: RemoteSearch
) -> Iterator[dict[str, Any]]:
    """Yields all nodes' newest matching audit events, oldest first; with `follow`, also all later ones."""
    from rivven_client.audit.search import PAGE_EVENTS, search_trail

    last: dict[int, int] = {}

    def search(count: float, node: int, admin: AdminApi) -> AuditSearch:
        found = search_trail(admin, {**asked.query, "after": last.get(node, -1)}, count, session.timeout_s)
        seen = [event["sequence"] for event in found.events[-1:]]
        last[node] = max(last.get(node, -1), found.newest, *seen)
        return found

    def later_events(node: int, admin: AdminApi) -> list[dict[str, Any]]:
        # Of a node that has just joined or returned, only the newest are wanted.
        return search(math.inf if node in last else PAGE_EVENTS, node, admin).events

    def forget_if_replaced(node: int, admin: AdminApi) -> None:
        """Resets the position in a replaced node's trail, whose sequence numbers start again."""
        if rest.audit_head(admin)["next_sequence"] <= last.get(node, -1):
            del last[node]

    nodes, _ = _nodes_for_period(
        session.admin, only, asked.conditions.get("since", ""), asked.conditions.get("until", "")
    )
    searches = nodes.ask(partial(search, max(1, asked.limit)))
    newest = nodes.by_time({node: found.events for node, found in searches.items()})
    yield from newest[max(0, len(newest) - asked.limit) :]
    for node, found in sorted(searches.items()):
        if found.unsearched and asked.limit:
            warn(f"older events of node {node} may be missing: {found.unsearched}")
    if len(newest) > asked.limit or any(found.more for found in searches.values()):
        asked.warn_if_truncated()
    said, refreshed = _warn_of_missing_nodes(nodes, set()), time.monotonic()
    if nodes.missing and not asked.follow:
        raise ClientFailed(
            "not every node's events are shown",
            FailureKind.UNREACHABLE,
            hint="to ask only some nodes, give --node",
        )
    while asked.follow:
        sys.stdout.flush()
        time.sleep(FOLLOW_SECONDS)
        if nodes.clustered and time.monotonic() - refreshed > REFRESH_NODES_SECONDS:
            with suppress(ClientFailed):  # The profile's own node may be the one that is down.
                nodes = _nodes(session.admin, only)
                nodes.ask(forget_if_replaced)
            refreshed = time.monotonic()
        yield from nodes.by_time(nodes.ask(later_events))
        said = _warn_of_missing_nodes(nodes, said)


def verify_remote(session: CliSession, only: tuple[int, ...], output: str) -> int:
    """Has each node verify the hash chain of its own audit log, shows the results, and returns the exit
    code."""
    nodes, former = _nodes_for_period(session.admin_with_timeout(VERIFY_SECONDS), only)
    reports = nodes.ask(lambda _, admin: rest.verify_audit(admin))
    trails = [{"node": node, "intact": not report["findings"], **report} for node, report in reports.items()]
    intact = not any(report["findings"] for report in reports.values())
    if output == "table":
        show_rows(
            "table", trails, ("node", "intact", "files", "lines", "checkpoints", "dropped_events", "head")
        )
        _print_details(reports)
    else:
        missing = [
            {"node": node, "reason": failure.reason} for node, failure in sorted(nodes.missing.items())
        ]
        facts = {"intact": intact and not missing, "trails": trails, "missing": missing}
        show_one(output, facts | ({"left_out": former} if former else {}))
    for node, report in reports.items():
        if not report["findings"] and not report["whole"]:
            warn(f"node {node} has checked only its newest files; verify the others without --remote")
    _warn_of_missing_nodes(nodes, set())
    if not intact:  # Damage that was found matters more than a node that could not be asked.
        return Exit.STORAGE
    return Exit.UNREACHABLE if nodes.missing else Exit.OK


def _print_details(reports: dict[int, Verification]) -> None:
    """Prints a table with each node's result of verifying its audit trail, and one with the findings."""
    for node, report in reports.items():
        if removed := report.get("removed"):
            click.echo(f"removed on node {node}: {cell(removed)}")
    findings = [{"node": node, **found} for node, report in reports.items() for found in report["findings"]]
    if findings:
        click.echo()
        show_rows("table", findings, ("node", "file", "line", "reason"))


def _nodes(admin: AdminApi, only: tuple[int, ...]) -> NodeFinder:
    from rivven_client.admin.nodes import NodeFinder

    return NodeFinder(admin, rest.cluster_status(admin), only or None)


def _nodes_for_period(
    admin: AdminApi, only: tuple[int, ...], since: str = "", until: str = ""
) -> tuple[NodeFinder, list[dict[str, Any]]]:
    """Finds the nodes to ask, and names and returns the trails of this time that have left the cluster.

    Those are only a warning, because no later attempt can reach them.
    """
    from rivven_client.audit.missing_trails import former_trails, known_trails, nodes_with_newer_trail

    try:
        nodes = _nodes(admin, only)
    except ClientFailed as failure:
        if only and failure.kind is FailureKind.NOT_FOUND:
            warn_of_missing_trails(former_trails(known_trails(_nodes(admin, ())), since, until, only))
        raise
    trails = known_trails(nodes)
    for node in nodes_with_newer_trail(trails, until) if nodes.apis else ():
        nodes.missing.pop(node, None)
    former = former_trails(trails, since, until, only)
    warn_of_missing_trails(former)
    return nodes, former


def warn_of_missing_trails(lacks: list[dict[str, Any]]) -> None:
    from rivven_client.audit.missing_trails import missing_trail_text

    for lack in lacks:
        warn(missing_trail_text(lack))


def _warn_of_missing_nodes(nodes: NodeFinder, said: set[int]) -> set[int]:
    for node in sorted(nodes.missing.keys() - said):
        failure = nodes.missing[node]
        warn(f"the audit trail of node {node} is missing: {failure.reason}")
        if failure.hint:
            warn(f"hint: {failure.hint}")
    return set(nodes.missing)
