"""Keeps the group in which a redrive stores its position from being deleted unawares.

It looks like a leftover. But without it all dead letters count as unsent, and the next redrive repeats their
jobs. `rivven group delete` and the console both ask here.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from rivven_client.jobs.dead_letters import owners_of_position_group


class LetterPosition(NamedTuple):
    """Where such a group stands in a partition of the dead-letter topic. None is an unknown number."""

    committed: int
    start: int | None
    end: int | None
    unfinished: int | None

    @property
    def may_have_passed_letters(self) -> bool:
        """Whether letters that are still kept may have been sent. A held letter keeps `committed` back."""
        if self.start is None or self.end is None or self.unfinished is None:
            return True
        return self.committed > self.start or self.unfinished < self.end - self.start


def purpose_of_share_group(name: str) -> str:
    """Says what a share group is for if it has the name of a redrive's position, or returns ""."""
    queues = owners_of_position_group(name)
    return f"remembers which dead letters of {queues[0]} were sent back" if queues else ""


def why_keep_share_group(name: str, positions: Collection[LetterPosition]) -> str:
    """Returns why a share group is deleted only by force, or "".

    Without `positions`, the dead-letter topic may be hidden from the caller, or deleted and restored later.
    """
    purpose = purpose_of_share_group(name)
    if not purpose or (positions and not any(each.may_have_passed_letters for each in positions)):
        return ""
    return f"the group {name} {purpose}; without it, the next redrive runs their jobs again"
