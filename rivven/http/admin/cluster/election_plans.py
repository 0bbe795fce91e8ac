"""How the Admin API shows an unclean election: the winner, and what each replica loses."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from pydantic import BaseModel, Field

from rivven.cluster.metadata.partition_state import NO_LEADER

if TYPE_CHECKING:
    from rivven.cluster.metadata.partition_state import PartitionRow
    from rivven.cluster.replication.unclean_elections import UncleanPlan

_State = Literal["compared", "down", "offline", "purged", "silent"]


class ComparedReplica(BaseModel):
    """One replica in an unclean election. Only one that was compared has offsets."""

    node: int
    state: _State = Field(description="Offline: it is damaged. Silent: it runs, and has not answered.")
    in_sync: bool = Field(description="Whether it was in the ISR, and so may have all committed records.")
    start: int | None = None
    end: int | None = Field(default=None, description="The offset after its last record.")
    epoch: int | None = Field(default=None, description="The leader epoch of its last record.")
    loses: int | None = Field(
        default=None, description="The most offsets that it cuts off its end; null if that is unknown."
    )


class PartitionElection(BaseModel):
    """The unclean election of one partition."""

    topic: str
    partition: int
    leader: int | None = Field(description="The winner, or null if there is none.")
    refusal: str | None = Field(description="Why there is no winner.")
    digest: str = Field(description="Send it back to elect only if nothing has changed.")
    replicas: list[ComparedReplica]


def election_info(plan: UncleanPlan) -> PartitionElection:
    row = plan.row
    return PartitionElection(
        topic=plan.name,
        partition=plan.logs.partition[1],
        leader=None if plan.leader == NO_LEADER else plan.leader,
        refusal=None if plan.refusal is None else plan.refusal.message,
        digest=plan.digest,
        replicas=[] if row is None else [_compare_replica(plan, row, node) for node in row.replicas],
    )


def _compare_replica(plan: UncleanPlan, row: PartitionRow, node: int) -> ComparedReplica:
    ends, in_sync = {each.node_id: each for each in plan.logs.ends}, node in row.synced
    if (own := ends.get(node)) is None:
        return ComparedReplica(node=node, state=_why_unknown(plan, row, node), in_sync=in_sync)
    return ComparedReplica(
        node=node,
        state="compared",
        in_sync=in_sync,
        start=own.log_start,
        end=own.end,
        epoch=None if own.empty else own.last_epoch,
        loses=len(own.offsets_lost_to(ends[plan.leader])) if plan.leader in ends else None,
    )


def _why_unknown(plan: UncleanPlan, row: PartitionRow, node: int) -> _State:
    if node in row.purged:
        return "purged"
    if node not in plan.running:
        return "down"
    return "offline" if node in row.failed else "silent"
