"""The part of a share group's description that counts its jobs."""

from __future__ import annotations

from pydantic import BaseModel, Field


class JobCounts(BaseModel):
    waiting: int | None = Field(
        default=None, description="Ready, and not yet taken. Null while a leader does not answer."
    )
    masked_reason: str | None = Field(default=None, description="Why a mask keeps jobs from a worker.")
    delayed: int = Field(default=0, description="Set aside until their first delivery is due.")
    running: int = Field(default=0, description="Locked for a worker.")
    retrying: int = Field(default=0, description="Delivered before, and not yet taken again.")
    next_due_ms: int | None = Field(default=None, description="When the next delay or pause ends.")
    full: bool = Field(default=False, description="No more jobs can be set aside, which holds up new ones.")
    dead: int | None = Field(
        default=None, description="The records of the dead-letter topic that no redrive has passed."
    )
    dead_letter_topic: str | None = Field(default=None, description="Null unless the caller may describe it.")
    lost: int | None = Field(
        default=None,
        description="Removed from the topic before they were done. The next fetch leaves a dead letter.",
    )
    unwritten: int = Field(default=0, description="Failed jobs whose dead letters are not yet written.")
    unwritten_reason: str | None = Field(default=None, description="Why the last attempt has failed.")
