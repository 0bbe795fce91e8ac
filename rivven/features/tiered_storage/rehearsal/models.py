"""What `GET /v1/remote` says about a rehearsal."""

from __future__ import annotations

from typing import Literal

from pydantic import BaseModel, Field


class GoneOffsets(BaseModel):
    """Records of a rehearsal that production has deleted from the bucket since."""

    topic: str
    partition: int
    first_offset: int
    last_offset: int
    cause: Literal["expired", "rewritten", "deleted"]
    message: str


class RehearsalInfo(BaseModel):
    """A rehearsal of a restore."""

    made_ms: int
    complete_ms: int | None = Field(description="Up to then, the restored backup was complete.")
    gone: list[GoneOffsets] = Field(description="What reads and verifications have found since the start.")
