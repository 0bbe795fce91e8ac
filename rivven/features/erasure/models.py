"""The bodies and answers of the routes of erasure."""

from __future__ import annotations

from itertools import pairwise
from typing import Annotated, Literal, Self
from uuid import UUID

from pydantic import BaseModel, Field, model_validator

from rivven.config.settings import LONG_MAX
from rivven.http.admin.routes import Input

ORDER_RECORDS_MAX = 20_000
"""Limit (Admin API): records of one erasure order; the client splits a longer list. Refusal: 422."""

ORDER_PARTITIONS_MAX = 5_000
"""Limit (Admin API): partitions of one erasure order. Refusal: 422."""

ORDER_TOPICS_MAX = 100
"""Limit (Admin API): topics of one erasure order. Refusal: 422."""

ORDER_CAVEATS_MAX = 50
"""Limit (Admin API): known copies, doubts, and searched places of one erasure order, each; the client sums up
the rest in the last one. Refusal: 422.
"""

Caveat = Annotated[str, Field(max_length=600)]
Offset = Annotated[int, Field(ge=0, lt=LONG_MAX)]
State = Literal["waiting", "held", "running", "needs_tombstones", "complete", "failed", "cancelled"]


class SearchedPartition(Input):
    partition: int = Field(ge=0, lt=2**31)
    start: Offset = Field(description="Where the search began. What a copy has below it is removed too.")
    end: Offset
    offsets: list[Offset] = Field(default=[], description="Ascending, from `start` to before `end`.")
    timestamps: list[Annotated[int, Field(ge=-LONG_MAX - 1, le=LONG_MAX)]] = Field(
        default=[], description="One for each offset. A record with another timestamp stays."
    )

    @model_validator(mode="after")
    def _validate_offsets(self) -> Self:
        if any(one >= other for one, other in pairwise((self.start - 1, *self.offsets, self.end))):
            raise ValueError("the offsets must ascend, and be at least `start` and below `end`")
        if len(self.offsets) != len(self.timestamps):
            raise ValueError("`offsets` and `timestamps` differ in length: each offset needs its timestamp")
        return self


class SearchedTopic(Input):
    topic: str = Field(pattern="^[a-zA-Z0-9._-]{1,249}$")
    topic_id: UUID
    partitions: list[SearchedPartition] = Field(min_length=1)


class SearchedTopics(Input):
    topics: list[SearchedTopic] = Field(max_length=ORDER_TOPICS_MAX)

    @model_validator(mode="after")
    def _validate_limits(self) -> Self:
        partitions = [(topic.topic_id, each.partition) for topic in self.topics for each in topic.partitions]
        if len(partitions) > ORDER_PARTITIONS_MAX or self.records > ORDER_RECORDS_MAX:
            raise ValueError(
                f"an erasure order may name at most {ORDER_RECORDS_MAX} records in {ORDER_PARTITIONS_MAX}"
                " partitions"
            )
        if len(set(partitions)) < len(partitions) or len({each.topic_id for each in self.topics}) < len(
            self.topics
        ):
            raise ValueError("a topic or a partition is listed twice")
        return self

    @property
    def records(self) -> int:
        return sum(len(each.offsets) for topic in self.topics for each in topic.partitions)


class ErasureRequest(SearchedTopics):
    topics: list[SearchedTopic] = Field(min_length=1, max_length=ORDER_TOPICS_MAX)
    id: str = Field(pattern="^[0-9a-f]{32}$", description="Random. Repeating an order changes nothing.")
    ticket: str = Field(default="", max_length=100, description="It is audited, so it must name no person.")
    undecodable: int = Field(default=0, ge=0, le=LONG_MAX, description="Records that were not searched.")
    copies: list[Caveat] = Field(
        default=[],
        max_length=ORDER_CAVEATS_MAX,
        description="Known copies that the order omits, for the certificate.",
    )
    doubts: list[Caveat] = Field(
        default=[],
        max_length=ORDER_CAVEATS_MAX,
        description="Why the search may have missed records. They must name no person.",
    )
    places: list[Caveat] = Field(
        default=[],
        max_length=ORDER_CAVEATS_MAX,
        description="The keys, headers and fields that were searched, without the identifiers.",
    )


class CancelRequest(Input):
    abandon: bool = Field(default=False, description="Stop an order that has started. It ends as failed.")


class OrderedTopic(BaseModel):
    topic: str
    topic_id: UUID
    compacted: bool
    records: int


class CaveatsInfo(BaseModel):
    """What an order's certificate admits. The first four are the requester's word."""

    places: list[str] = Field(description="The keys, headers and fields that were searched.")
    doubts: list[str] = Field(description="Why the search may have missed records.")
    copies: list[str] = Field(description="Known copies that the order omits.")
    undecodable: int = Field(description="Records that the search could not decode, and has kept.")
    search_again: list[str] = Field(description="Where transforms and bridges copy to while it is open.")


class OrderInfo(BaseModel):
    """An erasure order with its state. Times are milliseconds since 1970."""

    id: str
    state: State
    requested_by: str
    requested_ms: int
    starts_ms: int = Field(description="When it started, or when its wait ends.")
    finished_ms: int | None
    ticket: str
    digest: str
    records: int
    topics: list[OrderedTopic]
    waiting_for: list[int] = Field(description="The nodes that have not confirmed it yet.")
    problems: list[str]
    done_bytes: int
    left_bytes: int
    caveats: CaveatsInfo | None = Field(description="Null unless you may see all of its topics.")


class ListedRecords(BaseModel):
    topic: str
    topic_id: UUID
    compacted: bool
    partitions: list[SearchedPartition]


class ErasureRecords(BaseModel):
    topics: list[ListedRecords]


class ErasureKey(BaseModel):
    key_id: str
    pem: str
