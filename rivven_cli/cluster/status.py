"""`rivven cluster status`: the nodes, what is wrong and what to do. Other commands use `poll_status`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.cluster.clocks import clock_advice
from rivven_cli.cluster.configuration import Problem, config_problems
from rivven_cli.cluster.mismatched_secrets import LOCKOUT_CURE, nodes_with_other_secret
from rivven_cli.cluster.rack_losses import has_enough_racks, rack_advice
from rivven_cli.cluster.rehearsal import REHEARSAL
from rivven_cli.cluster.restarts import RestartGuard, Verdict, fetch_restart_verdicts, restart_objections
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import advice_text, output_option, show_one, show_rows
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import Time
from rivven_client.admin import rest
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.shared_addresses import SHARED_ADDRESS_CURE, SharedAddress, shared_addresses

if TYPE_CHECKING:
    from rivven_client.admin.nodes import NodeFinder

Status = dict[str, Any]

POLL_SECONDS = 0.25
NAMES_SHOWN = 5
STALLING_MS = 2_000
"""The disk sync time from which the status warns, because such syncs can cost a node its quorum."""
FOLLOWING_LEVEL = 9
"""From this cluster level on, the replicas of internal topics adapt to the set of voters."""

_COLUMNS = ("id", "state", "role", "address", "rack", "version", "leads", "replicas", "secret_ids", "clients")
_NO_ANSWER = (FailureKind.UNREACHABLE, FailureKind.TIMEOUT)
_OF_NODES = {
    "silent": ("node {id} sends no heartbeats", "see its log; it will soon count as down"),
    "down": ("node {id} is down", "start it; if its disk is lost: rivven cluster replace {id}"),
    "cut off": (
        "node {id} runs, but is cut off from the others",
        "mend the network to {address}; see its log",
    ),
    "another secret": ("node {id} runs, but its cluster secret differs from the others'", LOCKOUT_CURE),
    "down with another secret": (
        "node {id} is down, and last ran with a cluster secret that differs from the others'",
        "give it the cluster.secret that the other nodes use, and start it",
    ),
    "joining": ("node {id} has joined but does not serve yet", "see its log, or: rivven cluster remove {id}"),
    "excluded": (
        "node {id} has had no place since a recovery or replacement",
        "start it; if its log asks: rivven cluster admit {id}; if it is lost: rivven cluster replace {id}",
    ),
    "waiting": ("node {id} waits for approval, with key {fingerprint}", "rivven cluster admit {id}"),
    "replaced": ("node {id} was replaced", "start it with: rivven cluster join"),
}
_OF_DISKS = {
    "slow": (
        "the disk of node {id} is slow: a sync takes {seconds:.1f} s",
        "see its device, and what else uses that",
    ),
    "hanging": (
        "the disk of node {id} hangs: a sync has not returned for {seconds:.0f} s",
        "see its device and the kernel's log; the node goes on by itself once the disk answers",
    ),
}
_OF_PARTITIONS = {
    "offline": (
        "partitions without a leader",
        "start their nodes; if those run, their logs say why. If they are lost for good, see what an"
        " election would lose: rivven cluster elect --unclean --all-topics --dry-run",
    ),
    "under_replicated": ("partitions with a replica that is not in sync", "wait before you stop a node"),
    "moving": ("partitions that are being moved", "rivven cluster status --wait"),
    "stalled": (
        "moves that wait for a node that is down",
        "start that node; if it is lost: rivven cluster drain NODE",
    ),
    "stranded": (
        "partitions that cannot leave a drained node",
        "add or start a node, or keep fewer replicas: rivven topic alter NAME --replication-factor N",
    ),
    "bear_fewer": (
        "topics that bear fewer losses than the cluster",
        "wait for their replicas, lower their min.insync.replicas, or:"
        " rivven topic alter NAME --replication-factor {voters}",
    ),
    "few_copies": (
        "topics with fewer than three replicas",
        "with three machines: rivven topic alter NAME --replication-factor 3",
    ),
}
_OF_BALANCING = {
    "waiting": "nothing; it goes on by itself",
    "paused": "it goes on once that has ended; a node that is lost for good: rivven cluster remove NODE",
    "blocked": "start or add a node, or make room",
}
_SHARED_SETTINGS = {
    "enrolment": ("cluster.enrolment", "new nodes need approval"),
    "default_factor": ("default.replication.factor", "that of the controller applies"),
}

within_option = click.option(
    "--within",
    type=Time("s"),
    help="Stop waiting after this time, with exit code 15. The cluster continues any work in progress.",
)


@click.command()
@click.option(
    "--wait/--no-wait",
    default=False,
    help="First wait until all nodes are up and would start again, and all replicas are in sync.",
)
@click.option("--nodes", type=click.IntRange(1), metavar="N", help="With --wait: until N nodes have joined.")
@click.option(
    "--no-restart-check",
    is_flag=True,
    envvar="RIVVEN_NO_RESTART_CHECK",
    help="With --wait: continue even if a node would not start again. Also RIVVEN_NO_RESTART_CHECK=1.",
)
@within_option
@output_option
@pass_session
def status(
    session: CliSession,
    wait: bool,
    nodes: int | None,
    no_restart_check: bool,
    within: float | None,
    output: str,
) -> None:
    """Show the nodes, what needs attention, and what to do next.

    The cluster is healthy only if each node runs the configuration in its file, and all nodes agree on the
    settings. --wait does not wait for that, so that a change can be rolled out node by node.
    """
    if within is not None and not wait:
        raise click.UsageError("--within can only be used with --wait.")
    if nodes is not None and not wait:
        raise click.UsageError("--nodes can only be used with --wait.")
    guard = RestartGuard(session) if wait and not no_restart_check else None
    found = _wait_until_healthy(session, nodes or 1, within, guard) if wait else fetch_status(session)
    others = _query_unreachable_nodes(session, found)
    restarts = _latest_verdicts(session) if guard is None else guard.nodes
    found["nodes"] = [_with_verdict(_with_own_disk(node, others), restarts) for node in found["nodes"]]
    # These come first, because much of the other advice is to restart a node.
    problems = [each for node in restarts for each in restart_objections(node)]
    would_start = bool(restarts) and not problems
    problems += advice(found, others)
    # --wait does not wait for the rest: the cure is a rolling restart, which needs --wait between its steps.
    found["config_problems"] = unlike = _config_problems(session, found)
    problems += [(each["problem"], each["next"]) for each in unlike if not _is_advised(each)]
    if shared := _shared_addresses(found["nodes"]):
        found["whole"] = False
        problems += [(each.problem, SHARED_ADDRESS_CURE) for each in shared]
    # With two racks, no placement bears the loss of either.
    is_misplaced = bool(found.get("weak_racks")) and has_enough_racks(found)
    is_alike = not unlike and len(_secret_sets(found["nodes"])) <= 1
    found["healthy"] = found["whole"] and would_start and is_alike and not is_misplaced
    notes = [{"problem": problem, "next": step} for problem, step in problems]
    if output != "table":
        show_one(output, found | {"advice": notes})
        return
    show_one(output, _summary(found))
    click.echo()
    show_rows(output, [_row(node, found["leader"]) for node in found["nodes"]], _COLUMNS)
    for note in notes:
        click.echo(f"\n{advice_text(note['problem'])}\n  next: {advice_text(note['next'])}")


def _config_problems(session: CliSession, found: Status) -> list[Problem]:
    try:
        if (problems := config_problems(session)) is not None:
            return problems
        reason, step = "their version does not tell", "upgrade them"
    except ClientFailed as failure:  # A node that isolation has stopped still gives its status.
        reason, step = failure.reason, "ask again"
    problem = f"it is unknown whether the nodes run their configuration: {reason}"
    nodes = [node["id"] for node in found["nodes"]]
    return [{"kind": "unknown", "nodes": nodes, "key": None, "problem": problem, "next": step}]


def _secret_sets(nodes: list[Status]) -> set[tuple[str, ...]]:
    """Returns the different lists of cluster secrets that the running nodes have."""
    return {tuple(node["secret_ids"]) for node in nodes if node["version"] and node["secret_ids"]}


def _is_advised(problem: Problem) -> bool:
    """Whether `advice` names this difference too. It knows these few also of older nodes."""
    return (problem["key"] or "").removeprefix("broker.") in (name for name, _ in _SHARED_SETTINGS.values())


def _shared_addresses(nodes: list[Status]) -> list[SharedAddress]:
    """Returns the addresses that several live nodes advertise. A lost node may have left its to a new one."""
    live = [node for node in nodes if node["state"] in ("up", "silent")]
    return shared_addresses({node["id"]: node.get("clients", {}).values() for node in live})


def _summary(found: Status) -> dict[str, Any]:
    """Returns the facts about the whole cluster that are printed above the table of nodes."""
    facts = {key: found[key] for key in ("cluster_id", "healthy", "whole", "level", "partitions")}
    if found.get("rehearsal"):
        facts["rehearsal"] = True
    if found.get("bears_losses") is not None:
        facts["bears_losses"] = found["bears_losses"]
        if found["bear_fewer"]["count"]:
            facts["topics_that_bear_fewer"] = format_count(**found["bear_fewer"])
    if (balance := found.get("balance")) and balance["state"] != "off":
        facts["balance"] = balance["state"]
    return facts


def _wait_until_healthy(
    session: CliSession, nodes: int, within: float | None, guard: RestartGuard | None
) -> Status:
    """Waits until the cluster is whole, and the `guard` has no objection."""

    def is_healthy(seen: Status) -> bool:
        return bool(seen["whole"]) and sum(node["state"] == "up" for node in seen["nodes"]) >= nodes

    def guard_allows_restart(guard: RestartGuard) -> bool:
        try:
            # A check takes a while, in which a node may go down.
            return guard.allows_restart() and is_healthy(fetch_status(session))
        except ClientFailed as failure:
            if not is_retriable(failure):
                raise
            return False

    polled = poll_status(session, within, None if guard is None else guard.objection)
    return next(
        seen for seen in polled if is_healthy(seen) and (guard is None or guard_allows_restart(guard))
    )


def _latest_verdicts(session: CliSession) -> list[Verdict]:
    with suppress(ClientFailed):  # A node that isolation has stopped still gives its status.
        return fetch_restart_verdicts(session, "latest")
    return []


def _with_verdict(node: Status, restarts: list[Verdict]) -> Status:
    """Adds the field `restart`: whether the node would start again, or null if it could not be asked."""
    found = next((each for each in restarts if each["id"] == node["id"]), None)
    return node | {"restart": found and {key: value for key, value in found.items() if key != "id"}}


def fetch_status(session: CliSession) -> Status:
    found: Status = rest.cluster_status(session.admin)
    if "nodes" not in found:
        raise CommandFailed("this broker's version does not support clusters", "upgrade it", Exit.REFUSED)
    return found


def _query_unreachable_nodes(session: CliSession, found: Status) -> NodeFinder | None:
    """Asks the nodes that the answering node cannot reach for their own status.

    Only they know whether they run and have a quorum.
    """
    from rivven_client.admin.nodes import NodeFinder

    if not found["quorum"]:
        return NodeFinder(session.admin, found)
    unheard = [
        node["id"] for node in found["nodes"] if node["state"] in ("silent", "down") and node["version"]
    ]
    return NodeFinder(session.admin, found, unheard) if unheard else None


def _with_own_disk(node: dict[str, Any], others: NodeFinder | None) -> dict[str, Any]:
    """Returns a node's status with the disk figures from its own Admin API, if its heartbeats brought
    none.
    """
    if others is None or node.get("disk") or node["id"] not in others.statuses:
        return node
    own: Status = next(
        (each for each in others.statuses[node["id"]]["nodes"] if each["id"] == node["id"]), {}
    )
    if not (_is_disk_stalling(own) or others.statuses[node["id"]]["quorum"]):
        return node  # The node is cut off, whatever its disk does.
    return node | {key: own[key] for key in ("disk", "sync_ms") if key in own}


def _is_disk_stalling(node: dict[str, Any]) -> bool:
    return (node.get("sync_ms") or 0) >= STALLING_MS


def find_node(found: Status, node_id: int) -> dict[str, Any]:
    for node in found["nodes"]:
        if node["id"] == node_id:
            return dict(node)
    raise CommandFailed(f"there is no node {node_id}", "see `rivven cluster status`", Exit.NOT_FOUND)


def is_retriable(failure: ClientFailed) -> bool:
    """Whether the failure may be transient: caused by a restart, an election or a slow node."""
    return failure.kind in _NO_ANSWER or failure.code == FailureCode.TLS_CLOSED


def poll_status(
    session: CliSession, within: float | None, objection: Callable[[], tuple[str, str] | None] | None = None
) -> Iterator[Status]:
    """Polls the cluster's status and yields each answer, also across restarts and elections.

    `objection` returns the caller's own reason to wait for a whole cluster, and a hint. Raises CommandFailed.
    """
    began = said_at = time.monotonic()
    said = ""
    while True:
        asked, hint = time.monotonic(), "see `rivven cluster status`"
        try:
            found = fetch_status(session)
        except ClientFailed as failure:
            if not is_retriable(failure):
                raise
            reason = failure.reason
        else:
            if found["quorum"]:
                yield found
            reason = next(advice(found), ("the voters or the internal topics are not complete", ""))[0]
            if objection is not None and found["whole"] and (held := objection()):
                reason, hint = held
        now = time.monotonic()
        if within is not None and now - began >= within:
            raise CommandFailed(
                f"the cluster is not ready after {within:g} s: {reason}",
                hint,
                Exit.TIMEOUT,
            )
        if reason != said and now - said_at > 5:
            said, said_at = reason, now
            click.echo(advice_text(f"waiting: {reason}"), err=True)
        time.sleep(max(POLL_SECONDS, min(now - asked, 2)))  # A large cluster is asked less often.


def advice(found: Status, others: NodeFinder | None = None) -> Iterator[tuple[str, str]]:
    """Yields each problem of the cluster with the operator's next step, the most urgent first.

    `others` are the unreachable nodes that were asked directly.
    """
    nodes = found["nodes"]
    full = [
        (
            f"the disk of node {node['id']} is full: it has less room than log.dir.reserve.bytes,"
            " and takes no records",
            "make room on it, shorten a retention, or delete a topic",
        )
        for node in nodes
        if node.get("disk_full")
    ]
    lagging = {node["id"]: node for node in nodes if node.get("disk") in _OF_DISKS}
    for number, node in lagging.items():
        problem, step = _OF_DISKS[node["disk"]]
        yield problem.format(id=number, seconds=node["sync_ms"] / 1000), step
    stalled = [node["id"] for node in nodes if _is_disk_stalling(node)]
    if not found["clustered"]:
        if not found["whole"] and nodes[0].get("disk") != "hanging" and not nodes[0].get("loading"):
            yield "the data directory or a partition is offline", "see the broker's log"
        yield from _loading_advice(nodes)
        yield from full
        yield from clock_advice(nodes, found["leader"])
        if found.get("rehearsal"):
            yield REHEARSAL
        else:
            yield "this is a single node", "to grow it, add the section cluster to its configuration"
        return
    locked_out = nodes_with_other_secret(found, {} if others is None else others.statuses)
    if not found["quorum"]:
        yield _lost_quorum_advice(found, others, stalled, locked_out)
        if others is not None and any(seen["quorum"] for seen in others.statuses.values()):
            yield from full
            return  # A node that is cut off has a stale view, so advise no repairs from it.
    yield from full
    yield from clock_advice(nodes, found["leader"])
    for node in nodes:
        state = "excluded" if node["state"] == "waiting" and node["version"] else node["state"]
        if others is not None and state in ("silent", "down") and node["id"] in others.statuses:
            # A node that is only slow has a quorum. Replacing its disk would help in neither case.
            state = "silent" if others.statuses[node["id"]]["quorum"] else "cut off"
        if node["id"] in lagging and state in ("silent", "down", "cut off"):
            continue  # The disk explains it.
        if node["id"] in locked_out and state in ("silent", "down", "cut off"):
            state = "another secret" if state == "cut off" else "down with another secret"
        if state in _OF_NODES:
            problem, step = _OF_NODES[state]
            yield problem.format(**node), step.format(**node)
    for key, (problem, step) in _OF_PARTITIONS.items():
        repeats = key == "bear_fewer" and found.get(key) == found.get("few_copies")
        if key == "bear_fewer" and found["level"] < FOLLOWING_LEVEL and len(found.get("voters", ())) > 3:
            step = f"for internal topics: rivven cluster upgrade; for others, {step}"
        if found.get(key, {}).get("count") and not repeats:
            yield (
                f"{problem}: {format_count(**found[key])}",
                step.format(voters=len(found.get("voters", ()))),
            )
    yield from _loading_advice(nodes)
    if (balance := found.get("balance")) and balance["state"] in _OF_BALANCING:
        yield (
            f"automatic balancing is {balance['state']}: {balance['reason']}",
            _OF_BALANCING[balance["state"]],
        )
    yield from rack_advice(found, format_count)
    yield from _maintenance_advice(nodes, found["level"])


def _loading_advice(nodes: list[Status]) -> Iterator[tuple[str, str]]:
    for node in nodes:
        if count := node.get("loading"):
            yield (
                f"node {node['id']} is still loading the groups or transactions of {count} of its partitions",
                "wait before you stop another node: rivven cluster status --wait",
            )


def _lost_quorum_advice(
    found: Status, others: NodeFinder | None, stalled: list[int], locked_out: list[int]
) -> tuple[str, str]:
    """Returns the problem and advice for a lost quorum. Recovery beside a live majority would split the
    cluster, so it is advised only if most voters do not answer."""
    own, by_id = found["node_id"], {node["id"]: node for node in found["nodes"]}
    problem = f"node {own} has no quorum: nothing can be changed, and its view may be outdated"
    if others is None:
        return problem, "see `rivven cluster status`"
    if majority := sorted(key for key, seen in others.statuses.items() if seen["quorum"]):
        url = next((by_id[key]["admin"] for key in majority if by_id.get(key, {}).get("admin")), "URL")
        if own in locked_out:
            cause, cure = "its cluster secret differs from the others'", LOCKOUT_CURE
        elif own in stalled:
            cause, cure = "it waits for its disk", "mend its disk"
        else:
            cause, cure = "it is cut off", "mend its network"
        return (
            f"node {own} has no quorum because {cause}, and its view is outdated;"
            f" the cluster goes on with {_format_nodes(majority)}",
            f"{cure}, and meanwhile ask another: rivven --admin-url {url} cluster status",
        )
    # A node that refuses the login or the certificate is running, so it does not count as silent.
    silent = [key for key, failure in others.missing.items() if failure.kind in _NO_ANSWER]
    voters = found.get("voters") or list(by_id)
    if 2 * len(set(voters).difference(silent)) > len(voters):
        running = sorted(set(voters).difference(silent))
        if locked_out:
            return (
                f"{problem}; its cluster secret differs from that of {_format_nodes(locked_out)}",
                "give all nodes the same cluster.secret, and restart those that change",
            )
        if 2 * len(set(running).difference(stalled)) <= len(voters):
            return (
                f"{problem}; most voters run, but too many wait for their disks",
                f"mend the disk of {_format_nodes(stalled)}",
            )
        return (
            f"{problem}; most voters run ({_format_nodes(running)}),"
            " but are cut off from each other or hold an election",
            "mend the network between their cluster listeners; see their logs",
        )
    return (
        f"{problem}; no answer comes from {_format_nodes(silent)} either",
        "see on their machines whether they run, and start them or mend the network;"
        " only if most voters are lost for good: rivven cluster recover",
    )


def _format_nodes(nodes: list[int]) -> str:
    return f"node{'s' if len(nodes) != 1 else ''} {', '.join(map(str, nodes))}"


def _maintenance_advice(nodes: list[dict[str, Any]], level: int) -> Iterator[tuple[str, str]]:
    """Yields what an operator should tidy up in the cluster, each with the next step."""
    members = [node for node in nodes if node["version"]]
    # A node that runs beside another shares its machine, and would be lost with it.
    machines = sum(node.get("beside") is None for node in members)
    for node in members:
        number = node["id"]
        if node["draining"] and not node["copies"]:
            yield f"node {number} is drained", f"rivven cluster remove {number}"
        elif not node["copies"] and node["state"] == "up" and (machines >= 3 or machines < len(members)):
            yield f"node {number} has no partitions", "rivven cluster rebalance"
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
    secrets = _secret_sets(nodes)
    if len(secrets) > 1:
        yield "the nodes have different secrets", "finish this step of the rotation on all before the next"
    elif any(len(ids) > 1 for ids in secrets):
        yield "the running nodes accept two secrets", "go on with the next step of the rotation"


def format_count(count: int, names: list[str]) -> str:
    """Formats a count with the first few names, as in `7 (a, b, ...)`."""
    shown = names[:NAMES_SHOWN]
    return f"{count} ({', '.join(shown)}{', ...' if count > len(shown) else ''})" if shown else str(count)


def _row(node: dict[str, Any], leader: int | None) -> dict[str, Any]:
    role = "controller" if node["id"] == leader else "voter" if node["voter"] else None
    if node.get("beside") is not None:
        role = f"beside {node['beside']}"
    marks = [mark for mark, key in (("draining", "draining"), ("disk-full", "disk_full")) if node.get(key)]
    marks += [f"disk-{node['disk']}"] if node.get("disk") in _OF_DISKS else []
    if node.get("restart") and node["restart"]["verdict"] in ("would_fail", "unreachable"):
        marks.append("do-not-restart")
    clients = list(node.get("clients", {}).values())
    state = ",".join([node["state"], *marks])
    return node | {"role": role, "state": state, "replicas": node["copies"], "clients": clients}
