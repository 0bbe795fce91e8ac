"""`rivven cluster status`: the nodes, what is wrong and what to do. Other commands wait with `watch`."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import click

from rivven.text import visible
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, show_one, show_rows
from rivven_cli.session import Session, pass_session
from rivven_client.failures import ClientFailed, FailureKind

Status = dict[str, Any]

POLL_SECONDS = 0.25
CLOCKS_APART_MS = 2_000
"""The measured offset includes the travel time of a heartbeat."""
NAMES_SHOWN = 5

_COLUMNS = ("id", "state", "role", "address", "rack", "version", "leads", "copies", "secret_ids")
_OF_NODES = {
    "silent": ("node {id} sends no heartbeats", "see its log; it will soon count as down"),
    "down": ("node {id} is down", "start it; if its disk is lost: rivven cluster replace {id}"),
    "joining": ("node {id} has joined but does not serve yet", "see its log, or: rivven cluster remove {id}"),
    "excluded": (
        "node {id} has had no place since a recovery or replacement",
        "start it; if its log asks: rivven cluster admit {id}; if it is lost: rivven cluster replace {id}",
    ),
    "waiting": ("node {id} waits for approval, with key {fingerprint}", "rivven cluster admit {id}"),
    "replaced": ("node {id} was replaced", "start it with: rivven cluster join"),
}
_OF_PARTITIONS = {
    "offline": (
        "partitions without a leader",
        "start their nodes, or accept a loss of records: rivven cluster elect --unclean --topic NAME",
    ),
    "under_replicated": ("partitions with a copy that is not in sync", "wait before you stop a node"),
    "moving": ("partitions that are being moved", "rivven cluster status --wait"),
    "stranded": (
        "partitions that cannot leave a drained node",
        "add or start a node, or lower the copies: rivven topic alter NAME --replicas N",
    ),
    "few_copies": (
        "topics with fewer than three copies",
        "with three machines: rivven topic alter NAME --replicas 3",
    ),
}
_SHARED_SETTINGS = {
    "enrolment": ("cluster.enrolment", "new nodes need approval"),
    "default_factor": ("default.replication.factor", "that of the metadata leader applies"),
}

within_option = click.option(
    "--within",
    type=click.FloatRange(0),
    metavar="SECONDS",
    help="Stop waiting after this time, with exit code 15. The cluster goes on with what it has begun.",
)


@click.command()
@click.option("--wait", is_flag=True, help="First wait until all nodes are up and all copies are synced.")
@within_option
@output_option
@pass_session
def status(session: Session, wait: bool, within: float | None, output: str) -> None:
    """Show the nodes, what needs attention, and what to do next."""
    if within is not None and not wait:
        raise click.UsageError("--within goes with --wait.")
    found = next(seen for seen in watch(session, within) if seen["whole"]) if wait else fetch(session)
    notes = [{"problem": problem, "next": step} for problem, step in advice(found)]
    if output != "table":
        show_one(output, found | {"advice": notes})
        return
    show_one(output, {key: found[key] for key in ("cluster_id", "whole", "level", "partitions")})
    click.echo()
    show_rows(output, [_row(node, found["leader"]) for node in found["nodes"]], _COLUMNS)
    for note in notes:
        click.echo(f"\n{visible(note['problem'])}\n  next: {note['next']}")


def fetch(session: Session) -> Status:
    found: Status = session.admin.get("/v1/cluster")
    if "nodes" not in found:
        raise CommandFailed("this broker's version has no clusters", "upgrade it", Exit.REFUSED)
    return found


def node_in(found: Status, node_id: int) -> dict[str, Any]:
    for node in found["nodes"]:
        if node["id"] == node_id:
            return dict(node)
    raise CommandFailed(f"there is no node {node_id}", "see `rivven cluster status`", Exit.NOT_FOUND)


def watch(session: Session, within: float | None) -> Iterator[Status]:
    """Yield the status again and again, also across restarts and elections. Raises CommandFailed."""
    began = said_at = time.monotonic()
    said = ""
    while True:
        asked = time.monotonic()
        try:
            found = fetch(session)
        except ClientFailed as failure:
            hung_up = failure.kind is FailureKind.TLS and "EOF" in failure.reason
            if not hung_up and failure.kind not in (FailureKind.UNREACHABLE, FailureKind.TIMEOUT):
                raise
            reason = failure.reason
        else:
            if found["quorum"]:
                yield found
            reason = next(advice(found), ("the voters or the internal topics are not complete", ""))[0]
        now = time.monotonic()
        if within is not None and now - began >= within:
            raise CommandFailed(
                f"not done after {within:g} s: {reason}", "see `rivven cluster status`", Exit.TIMEOUT
            )
        if reason != said and now - said_at > 5:
            said, said_at = reason, now
            click.echo(visible(f"waiting: {reason}"), err=True)
        time.sleep(max(POLL_SECONDS, min(now - asked, 2)))  # A large cluster is asked less often.


def advice(found: Status) -> Iterator[tuple[str, str]]:
    """Each problem with the next step, the most urgent first."""
    nodes = found["nodes"]
    if not found["clustered"]:
        if not found["whole"]:
            yield "the data directory or a partition is offline", "see the broker's log"
        yield "this is a single node", "to grow it, add the section cluster to its configuration"
        return
    if not found["quorum"]:
        yield (
            f"node {found['node_id']} has no quorum: nothing can be changed, and its view may be outdated",
            "start the other voters; if most are lost for good: rivven cluster recover",
        )
    for node in nodes:
        state = "excluded" if node["state"] == "waiting" and node["version"] else node["state"]
        if state in _OF_NODES:
            problem, step = _OF_NODES[state]
            yield problem.format(**node), step.format(**node)
    for key, (problem, step) in _OF_PARTITIONS.items():
        if found[key]["count"]:
            yield f"{problem}: {listed(**found[key])}", step
    yield from _upkeep(nodes, found["level"])


def _upkeep(nodes: list[dict[str, Any]], level: int) -> Iterator[tuple[str, str]]:
    members = [node for node in nodes if node["version"]]
    machines = sum(node.get("beside") is None for node in members)
    for node in members:
        number, offset = node["id"], node["clock_offset_ms"] or 0
        if node["draining"] and not node["copies"]:
            yield f"node {number} is drained", f"rivven cluster remove {number}"
        elif not node["copies"] and node["state"] == "up" and (machines >= 3 or machines < len(members)):
            yield f"node {number} has no partitions", "rivven cluster rebalance"
        if abs(offset) > CLOCKS_APART_MS:
            yield f"the clock of node {number} is {offset / 1000:+.0f} s from the leader's", "set all by NTP"
    if machines < 3:
        what = "nodes" if machines == len(members) else "machines"
        yield f"fewer than three {what} cannot bear the loss of one", "add nodes with: rivven cluster join"
    if len({node["version"] for node in members}) > 1:
        yield "the nodes run different versions", "restart the older ones with the new version, one by one"
    if min((node["newest_level"] for node in members), default=level) > level:
        yield "all nodes know a newer level", "rivven cluster upgrade"
    for key, (name, meanwhile) in _SHARED_SETTINGS.items():
        if other := next((node for node in members if node[key] != members[0][key]), None):
            values = (f"{node[key] or 'unset'} on node {node['id']}" for node in (members[0], other))
            yield f"{name} is {' and '.join(values)}", f"restart them with one value; until then {meanwhile}"
    secrets = {tuple(node["secret_ids"]) for node in members if node["secret_ids"]}
    if len(secrets) > 1:
        yield "the nodes have different secrets", "finish this step of the rotation on all before the next"
    elif any(len(ids) > 1 for ids in secrets):
        yield "the running nodes accept two secrets", "go on with the next step of the rotation"


def listed(count: int, names: list[str]) -> str:
    """A number with some examples."""
    shown = names[:NAMES_SHOWN]
    return f"{count} ({', '.join(shown)}{', ...' if count > len(shown) else ''})" if shown else str(count)


def _row(node: dict[str, Any], leader: int | None) -> dict[str, Any]:
    role = "leader" if node["id"] == leader else "voter" if node["voter"] else None
    if node.get("beside") is not None:
        role = f"beside {node['beside']}"
    return node | {"role": role, "state": node["state"] + (",draining" if node["draining"] else "")}
