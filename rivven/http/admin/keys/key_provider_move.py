"""The route that moves the keys to another key provider."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, replace

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.config.storage import service_of
from rivven.http.admin.keys.erasures import NeedsKeys
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.keys.operations import KeyOperationRefused, KeyService, Moved
from rivven.types import Operation


class NodeMoveInfo(BaseModel):
    """One node's move to the key provider that its configuration names."""

    node: int
    provider: str = Field(description="Where its keys are wrapped now. It may be empty with a problem.")
    previous: str = Field(description="The provider that it leaves. Empty if its configuration names none.")
    moved: int
    unchanged: int = Field(description="Keys that already opened with the new provider.")
    bucket: str = Field(description="Where its key store is backed up, or empty.")
    bucket_problem: str = Field(description="Why that backup still needs the previous provider, or empty.")
    former_nodes: bool = Field(description="Whether the bucket may have key stores of former nodes.")
    erasures: list[str] = Field(description="Unfinished erasures, which need the previous provider.")
    problem: str = Field(description="Why it has not moved all its keys, or empty.")


class MoveInfo(BaseModel):
    """The result of a move to another key provider."""

    finished: bool = Field(description="No node, erasure or current backup needs a previous provider.")
    nodes: list[NodeMoveInfo]


def mark_nodes_left_behind(nodes: Sequence[Moved]) -> list[Moved]:
    """Gives a problem to each node that stays while others move, unless it is at their new provider."""
    moving = [node for node in nodes if node.previous]
    reached = {service_of(node.provider) for node in moving} - {service_of(node.previous) for node in moving}

    def is_left_behind(node: Moved) -> bool:
        stays = not (node.previous or node.problem)
        return stays and bool(moving) and service_of(node.provider) not in reached

    problem = "it stays with {}, because its configuration has no storage.encryption.previous"
    return [
        replace(node, problem=problem.format(node.provider)) if is_left_behind(node) else node
        for node in nodes
    ]


def routes(needs_keys: NeedsKeys) -> list[AnyRoute]:
    @needs_keys
    async def move(keys: KeyService, call: AdminRequest) -> MoveInfo:
        nodes = mark_nodes_left_behind(await keys.move(dry_run=call.dry_run))
        if not any(node.previous or node.problem for node in nodes):
            raise KeyOperationRefused(
                "no node's configuration has storage.encryption.previous: put the present provider's settings"
                " there, and the new one's in their place"
            )
        unfinished = any(node.problem or node.bucket_problem or node.erasures for node in nodes)
        return MoveInfo(
            finished=not (call.dry_run or unfinished),
            nodes=[NodeMoveInfo(**asdict(node)) for node in nodes],
        )

    return [
        Route(
            "POST",
            "/v1/keys/move",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            move,
            "Wrap every key at the key provider that the configuration names now",
            MoveInfo,
            audited="key_change",
            target="keys",
            facts=lambda _call: {"operation": "move"},
            has_dry_run=True,
            dry_run_answers=True,
        )
    ]
