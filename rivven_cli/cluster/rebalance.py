"""`rivven cluster rebalance`: it asks for a plan, and begins a few of its moves at a time."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, NotRequired, TypedDict, cast

import click

from rivven_cli.cluster.status import is_retriable, poll_status, within_option
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import confirm, dry_run_option, output_option, report_done, show_rows, warn, yes_option
from rivven_cli.progress import Progress
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import Size
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.cluster_findings.partitions import format_count

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo

    class PlannedMove(TypedDict):
        topic: str
        partition: int
        before: list[int]
        after: list[int]

    class RebalancePlan(TypedDict):
        """The route sends this in pieces, so the OpenAPI document has no model of it."""

        items: list[PlannedMove]
        bytes: NotRequired[list[int]]
        reasons: NotRequired[list[str]]
        min_replicas: NotRequired[int]


PLAN_ATTEMPTS = 3
CHECKED_AT_ONCE = 100
RETURN_SECONDS = 30.0
"""How long a rebalance's last replica moves wait for a node that is down. A restart of a node takes less."""

_OUTDATED = (FailureKind.INVALID, FailureKind.NOT_FOUND)

throttle_option = click.option(
    "--throttle",
    type=Size(0),
    metavar="SIZE",
    help="Bytes per second that each node sends and receives for these moves. 0 removes the limit.",
)


@click.command()
@click.option(
    "--min-replicas",
    type=click.IntRange(1, 100),
    default=1,
    metavar="N",
    help="Also raise topics with fewer replicas to N, tenants' too. Internal topics follow the voters.",
)
@click.option(
    "--at-once",
    type=click.IntRange(1, 100),
    default=8,
    show_default=True,
    help="The number of partitions to move concurrently.",
)
@throttle_option
@within_option
@yes_option
@dry_run_option
@output_option
@pass_session
def rebalance(
    session: CliSession,
    min_replicas: int,
    at_once: int,
    throttle: int | None,
    within: float | None,
    yes: bool,
    dry_run: bool,
    output: str,
) -> int:
    """Spread replicas, bytes and leaders evenly over racks and machines.

    After Ctrl-C, a new run continues the work. It also waits for the moves in progress, and applies
    --throttle to them.
    """
    answer = _plan(session, min_replicas)
    plan, left = answer["items"], []
    details = zip(plan, answer.get("bytes", ()), answer.get("reasons", ()), strict=False)
    explained = [{**move, "bytes": size, "reason": reason} for move, size, reason in details]
    shown: Sequence[Mapping[str, object]] = explained or plan
    if plan and output == "table":
        show_rows(output, shown, tuple(shown[0]))
    if plan and not dry_run:
        confirm(f"Move {len(plan)} partitions?", yes)
    found = next(poll_status(session, within))
    running = found["moving"]["count"] if found["clustered"] else 0
    if not dry_run and found["clustered"]:
        left = _Rebalance(session, plan, at_once, throttle).run_moves(within)
    if left:
        warn(f"not moved: {format_count(len(left), left)}; see `rivven cluster status`, then run this again")
    facts = {"moves": shown, "moved": not dry_run, "left": left, "under_way": running}
    report_done(output, _describe_outcome(plan, running, left, dry_run=dry_run), facts)
    return Exit.REFUSED if left else Exit.OK


def explain_running_moves(found: ClusterInfo) -> tuple[str, str] | None:
    """Returns a reason to wait and a hint for `poll_status`, if moves are running and none is stalled.

    A node that is down is then not the cause, although it is the most urgent finding.
    """
    moving, stalled = found.get("moving"), found.get("stalled")
    if not (found["quorum"] and moving and moving["count"]):
        return None
    if stalled is None or stalled["count"]:
        return None
    return (
        f"partitions whose new replicas are still being copied: {format_count(**moving)}",
        "if a throttle slows the copies, run this command again with a higher --throttle, or 0 for no limit",
    )


def _describe_outcome(plan: list[PlannedMove], running: int, left: list[str], *, dry_run: bool) -> str:
    """Describes a rebalance. `running` is the number of moves that were under way before it."""
    planned = set(map(_partition_name, plan))
    parts = []
    if plan:
        moved = len(planned.difference(left))
        parts.append(f"{moved} partitions {'would move' if dry_run else 'have moved'}")
    if running and dry_run:
        parts.append(f"{running} earlier moves are still under way")
    elif running:
        ended = planned.issuperset(left)
        parts.append(f"{running} earlier moves have ended" if ended else "earlier moves have not ended")
    return "; ".join(parts) or "no replica has to move"


def _plan(session: CliSession, min_replicas: int) -> RebalancePlan:
    plan = _fetch_plan(session, {"min_replicas": min_replicas} if min_replicas > 1 else None)
    if plan.get("min_replicas", 1) != min_replicas:
        raise CommandFailed(
            "the version of the node that answers does not support --min-replicas",
            "upgrade it, or run for each topic: rivven topic alter NAME --replication-factor N",
            Exit.REFUSED,
        )
    return plan


def _fetch_plan(session: CliSession, query: Mapping[str, int] | None) -> RebalancePlan:
    admin = session.admin_with_timeout(120)
    for _ in range(PLAN_ATTEMPTS - 1):
        try:
            return cast("RebalancePlan", rest.plan_rebalance(admin, query=query))
        except ClientFailed as failure:
            if failure.kind is not FailureKind.TIMEOUT:
                raise
    return cast("RebalancePlan", rest.plan_rebalance(admin, query=query))


def _partition_name(move: PlannedMove) -> str:
    return f"{move['topic']}-{move['partition']}"


class _Rebalance:
    """Executes a rebalance plan. Requests are idempotent, so unanswered ones are retried at the next poll."""

    def __init__(
        self, session: CliSession, plan: list[PlannedMove], at_once: int, throttle: int | None
    ) -> None:
        self._session = session
        self._plan = plan
        self._waiting = list(plan)
        self._begun: list[PlannedMove] = []
        self._refused: list[str] = []
        self._at_once = at_once
        self._rate = {} if throttle is None else {"throttle": throttle}
        self._rate_is_set = throttle is None
        self._idle_since: float | None = None

    def run_moves(self, within: float | None) -> list[str]:
        """Runs the rebalance plan's moves, and returns the names of the partitions whose move has not
        finished, also of those that were moving before.
        """
        with Progress("partitions moved") as progress:
            for found in poll_status(self._session, within, explain_running_moves):
                unfinished = len(self._waiting) + found["moving"]["count"]
                progress.update(max(0, len(self._plan) - unfinished), len(self._plan))
                try:
                    if self._start_ready_moves(found):
                        rest.elect_leaders(self._session.admin_with_timeout(120))
                        undone = self._cancelled_moves()
                        break
                except ClientFailed as failure:
                    if not is_retriable(failure):
                        raise
        return sorted(
            {*found["moving"]["names"], *undone, *self._refused, *map(_partition_name, self._waiting)}
        )

    def _cancelled_moves(self) -> list[str]:
        """Returns the begun moves whose targets have changed since, as by a cancellation or a drain."""
        names: list[str] = []
        for start in range(0, len(self._begun), CHECKED_AT_ONCE):
            some = self._begun[start : start + CHECKED_AT_ONCE]
            if not self._targets_unchanged(some):
                names += [_partition_name(move) for move in some if not self._targets_unchanged([move])]
        return names

    def _targets_unchanged(self, moves: list[PlannedMove]) -> bool:
        # The cluster refuses a move whose partition has neither the replicas `before` nor those `after`.
        items = [move | {"before": move["after"]} for move in moves]
        try:
            rest.rebalance(self._session.admin, body={"items": items, "dry_run": True})
        except ClientFailed as failure:
            if failure.kind not in _OUTDATED:
                raise
            return False
        return True

    def _start_ready_moves(self, found: ClusterInfo) -> bool:
        """Starts the moves that can start. Returns whether there is nothing more to wait for."""
        if not self._rate_is_set:
            rest.rebalance(self._session.admin, body={"items": [], **self._rate})
            self._rate_is_set = True
        moving = found["moving"]["count"]
        if not (self._waiting or moving):
            return True
        running = moving - found.get("stalled", {}).get("count", 0)
        some = list(filter(_can_begin(found), self._waiting))[: max(0, self._at_once - running)]
        if some:
            self._start_moves(some)
        if some or running:
            self._idle_since = None
            return False
        self._idle_since = self._idle_since or time.monotonic()
        return time.monotonic() - self._idle_since >= RETURN_SECONDS

    def _start_moves(self, moves: list[PlannedMove]) -> None:
        """Starts the moves, and skips any that a concurrent change has made invalid."""
        try:
            rest.rebalance(self._session.admin, body={"items": moves, **self._rate})
        except ClientFailed as failure:
            if failure.kind not in _OUTDATED:
                raise
            if len(moves) > 1:
                for move in moves:
                    self._start_moves([move])
                return
            warn(f"{_partition_name(moves[0])} is left out: {failure.reason}")
            self._refused.append(_partition_name(moves[0]))
        else:
            self._begun += moves
        for move in moves:
            self._waiting.remove(move)


def _can_begin(found: ClusterInfo) -> Callable[[PlannedMove], bool]:
    up = {node["id"] for node in found["nodes"] if node["state"] == "up" and not node["draining"]}
    full = {node["id"] for node in found["nodes"] if node.get("disk_full")}
    return lambda move: up.issuperset(move["after"]) and full.isdisjoint({*move["after"]} - {*move["before"]})
