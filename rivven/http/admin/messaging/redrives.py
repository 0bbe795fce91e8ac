"""The routes with which `rivven group redrive` passes over records that wait for their erasure."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Annotated, Literal, Self

from pydantic import BaseModel, Field, model_validator

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.types import Operation, ResourceType

if TYPE_CHECKING:
    from rivven.http.relay.in_process_client import InProcessClient
    from rivven.http.views.redrive_state import RedriveFacts

_Index = Annotated[int, Field(ge=0, lt=2**31)]
_Offset = Annotated[int, Field(ge=0, lt=2**63)]


class RecordQuery(Input):
    partition: _Index = 0
    offset: _Offset = 0


class RecordErasure(BaseModel):
    fate: Literal["unlisted", "listed", "erased"] = Field(
        description="`listed` while an open order names the record, and `erased` once it is complete."
    )


class HeldPartition(Input):
    partition: _Index
    position: _Offset = Field(description="The first letter that no redrive has looked at.")
    held: list[_Offset] = Field(description="The letters before it that the next redrive looks at again.")

    @model_validator(mode="after")
    def _check_held_offsets(self) -> Self:
        from rivven_client.jobs.dead_letters import HELD_MAX

        if len(self.held) > HELD_MAX or any(offset >= self.position for offset in self.held):
            raise ValueError(f"`held` may have at most {HELD_MAX} offsets, all below `position`")
        return self


class HeldLetters(BaseModel):
    partitions: list[HeldPartition] = Field(description="Only those that have held letters.")


def routes(relay: Callable[[], InProcessClient]) -> list[AnyRoute]:
    @cache
    def facts() -> RedriveFacts:
        from rivven.http.views.redrive_state import RedriveFacts

        return RedriveFacts(relay())

    async def fate(call: AdminRequest[object, RecordQuery]) -> RecordErasure:
        query = call.query
        return RecordErasure(fate=await facts().fate(call, call.path["topic"], query.partition, query.offset))

    async def held(call: AdminRequest) -> HeldLetters:
        positions = await facts().held(call, call.path["id"], call.path["topic"])
        return HeldLetters(
            partitions=[
                HeldPartition(partition=index, position=position.offset, held=sorted(position.held))
                for index, position in sorted(positions.items())
            ]
        )

    async def hold(call: AdminRequest[HeldPartition]) -> None:
        from rivven_client.jobs.dead_letters import RedrivePosition

        position = RedrivePosition(call.body.position, frozenset(call.body.held))
        await facts().hold(call, call.path["id"], call.path["topic"], call.body.partition, position)

    letters = "/v1/groups/{id}/held-letters/{topic}", Reach.DATA
    reads_group = Permission(Operation.READ, ResourceType.GROUP, "{id}")
    return [
        Route(
            *("GET", "/v1/topics/{topic}/erasure", Reach.DATA),
            Permission(Operation.READ, ResourceType.TOPIC, "{topic}"),
            *(fate, "Whether an erasure order lists one record", RecordErasure),
            query=RecordQuery,
            in_realms=True,
        ),
        Route(
            *("GET", *letters, reads_group, held),
            "The letters that a redrive has held back, in a topic that the caller may read",
            HeldLetters,
            in_realms=True,
        ),
        Route(
            *("PUT", *letters, reads_group, hold),
            "Store a redrive's position with the letters that it holds back",
            request=HeldPartition,
            status=204,
            audited="group_change",
            action="hold_letters",
            target="group:{id}",
            facts=lambda call: {"topic": call.path["topic"], "letters": len(call.body.held)},
            in_realms=True,
        ),
    ]
